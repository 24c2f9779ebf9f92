//! `quorate limit`: takes tokens from the buckets of rate limits, or fills them.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_machine::{number, span};
use quorate_services::limits::{MAX_TOKENS, Take};
use serde_json::json;

use super::lock::request::{print_change, send};
use crate::cli::connection::connect::{ConnectFlags, close, runtime};
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate limit take api/ada --rate 100/m --burst 20
  quorate limit take mail --rate 5/s --wait 10s && send-mail

`take` prints how many tokens are left. If there are too few, it takes none, says how long to wait,
and exits with code 1. Changing --rate does not reset the number of used tokens.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct LimitArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Take tokens from a bucket
    #[command(after_help = EXAMPLE)]
    Take(TakeArgs),
    /// Refill a bucket completely
    #[command(after_help = "Example:\n  quorate limit reset api/ada")]
    Reset {
        /// Name of the bucket
        #[arg(value_parser = config::name)]
        name: String,
    },
}

#[derive(Debug, Args)]
struct TakeArgs {
    /// Name of the bucket, 1 to 256 bytes. A new bucket is full
    #[arg(value_parser = config::name)]
    name: String,
    /// How fast the bucket refills, such as 100/m, 5/s or 1/10s
    #[arg(long, value_name = "N/TIME", value_parser = rate)]
    rate: Rate,
    /// Capacity of the bucket, in tokens [default: the N of --rate]
    #[arg(long, value_name = "N", value_parser = config::whole(1..=MAX_TOKENS))]
    burst: Option<u64>,
    /// Number of tokens to take
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = config::whole(1..=MAX_TOKENS))]
    amount: u64,
    /// Wait up to this long for the tokens, and for the servers [default: do not wait]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Rate {
    pub(crate) tokens: u64,
    pub(crate) per: Duration,
}

pub(crate) fn rate(text: &str) -> Result<Rate, String> {
    let (tokens, per) = text.split_once('/').ok_or("expected tokens and a time, such as 100/m or 1/10s")?;
    let per = match per.trim() {
        "sec" | "second" => "s",
        "minute" => "m",
        "hour" => "h",
        "day" => "d",
        per => per,
    };
    let one = if per.starts_with(char::is_alphabetic) { "1" } else { "" };
    Ok(Rate {
        tokens: number::parse(tokens.trim(), &(1..=MAX_TOKENS))?,
        per: span::parse_in(&format!("{one}{per}"), &(Duration::from_millis(1)..=span::MAX))?,
    })
}

pub(crate) fn run(arguments: LimitArgs, config: &Config) -> Result<Exit, CliError> {
    match arguments.action {
        Action::Take(fields) => take(fields, arguments.connect, config),
        Action::Reset { name } => {
            let connection = arguments.connect.resolve(config)?;
            send(&connection, async |client| client.reset_limit(&name).await)?;
            print_change(&connection, &Printed::local("reset".to_owned(), &json!({"name": name})))?;
            Ok(Exit::Done)
        }
    }
}

fn take(fields: TakeArgs, connect: ConnectFlags, config: &Config) -> Result<Exit, CliError> {
    let TakeArgs { name, rate, burst, amount, wait } = fields;
    let burst = burst.unwrap_or(rate.tokens);
    if amount > burst {
        return Err(CliError::usage(format!(
            "--amount is {amount}, but the full bucket holds only {burst} tokens; raise --burst"
        )));
    }
    let take = Take::new(name, rate.tokens, rate.per).burst(burst).amount(amount);
    let connection = connect.resolve(config)?;
    let client = connection.builder().build()?;
    crate::cli::log_to_stderr("warn")?;
    let result = runtime()?.block_on(async {
        let result = client.take_within(&take, wait.unwrap_or_default()).await;
        close(&client).await;
        result
    });
    match result {
        Ok(reply) => {
            let printed = Printed::new(reply.remaining.to_string(), reply.body);
            connection.output().reply(&printed).map_err(|error| CliError::unseen(&error))?;
            Ok(Exit::Done)
        }
        Err(error) => {
            connection.output().refusal(&error)?;
            match error.refused().filter(|_| error.retry_after().is_some()) {
                // The whole message would repeat the time to wait as JSON.
                Some(refused) => Err(CliError::failed(format!("refused (rate_limited): {}", refused.detail))),
                None => Err(error.into()),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_tokens_per_time() {
        for (text, tokens, ms) in [
            ("100/m", 100, 60_000),
            ("5/s", 5, 1_000),
            ("1/10s", 1, 10_000),
            ("2/1.5s", 2, 1_500),
            (" 3 / minute ", 3, 60_000),
        ] {
            assert_eq!(rate(text), Ok(Rate { tokens, per: Duration::from_millis(ms) }));
        }
        for bad in ["", "100", "100/", "/m", "0/m", "-1/m", "1.5/m", "1/0s", "1/us", "1/5", "1/week", "1/m/s"]
        {
            assert!(rate(bad).is_err(), "{bad}");
        }
    }
}

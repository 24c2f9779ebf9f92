//! `quorate client loop`: sets a register repeatedly.

use std::pin::pin;
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Error};
use tokio::time::{Instant, sleep_until};

use crate::cli::connection::common::Defaults;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal::whole;
use crate::config;
use quorate_agent::process::signals;

#[derive(Debug, Args)]
pub(crate) struct LoopArgs {
    /// Interval between commands
    #[arg(long, value_name = "TIME", default_value = "1s", value_parser = config::duration)]
    every: Duration,
    /// Text to set; the count follows it
    #[arg(long, default_value = "hello_world")]
    text: String,
    /// Name of the register, 1 to 256 bytes [default: default]
    #[arg(long, value_name = "NAME", value_parser = config::name)]
    name: Option<String>,
    /// Exit after this number of commands [default: never]
    #[arg(long, value_name = "N", value_parser = config::whole(0..=u64::MAX))]
    count: Option<u64>,
}

/// Sets the register to the text and a count. The count increases after each reply.
pub(crate) async fn run(
    client: &Client,
    arguments: &LoopArgs,
    defaults: &Defaults,
    output: Output,
) -> Result<Exit, CliError> {
    let register = client.register(arguments.name.as_ref().unwrap_or(&defaults.register));
    let mut ended = pin!(signals::ended());
    let mut due = Instant::now();
    for count in 1..=arguments.count.unwrap_or(u64::MAX) {
        let text = format!("{}{count}", arguments.text);
        let reply = tokio::select! {
            reply = register.set(&text) => reply,
            () = &mut ended => return Ok(Exit::Done),
        };
        match reply {
            Ok(reply) => {
                let printed = Printed::new(whole(reply.data.text.unwrap_or_default()), reply.body);
                if !output.reply(&printed)? {
                    return Ok(Exit::Done);
                }
            }
            Err(error) => {
                output.refusal(&error)?;
                return Err(failed(error, &text));
            }
        }
        if Some(count) == arguments.count {
            break;
        }
        let now = Instant::now();
        let next = next_due(due, arguments.every, now);
        due = next.unwrap_or(now);
        if let Some(next) = next {
            tokio::select! {
                () = sleep_until(next) => {}
                () = &mut ended => return Ok(Exit::Done),
            }
        }
    }
    Ok(Exit::Done)
}

/// Returns the time of the next command, or `None` if that is now. Then the loop must not sleep,
/// because a timer that is already due still takes up to 1 ms. After a slow reply, the loop does not
/// make up for missed intervals.
fn next_due(last: Instant, every: Duration, now: Instant) -> Option<Instant> {
    Some(last + every).filter(|next| *next > now)
}

/// Adds the text of the failed command to its error.
fn failed(error: Error, text: &str) -> CliError {
    let error = CliError::from(error);
    CliError { message: format!("at {text}: {}", error.message), ..error }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sleeps_only_if_the_next_command_is_not_due() {
        let last = Instant::now();
        let ms = Duration::from_millis;
        assert_eq!(next_due(last, Duration::ZERO, last), None);
        assert_eq!(next_due(last, ms(10), last + ms(10)), None);
        assert_eq!(next_due(last, ms(10), last + ms(25)), None);
        assert_eq!(next_due(last, ms(10), last + ms(4)), Some(last + ms(10)));
    }
}

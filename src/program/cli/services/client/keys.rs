//! The flags and commands of `quorate client` for expiry and bounds.
//!
//! Without these flags, a command goes to the service `counter` or `register`.

use std::time::Duration;

use clap::Args;
use quorate_client::{Client, Error, ReadLevel, Reply};
use quorate_machine::span;
use quorate_services::keys::{Amount, Expiry, Key, Operation, Outcome, Value};

use super::operands::Operands;
use crate::cli::text::output::Printed;
use crate::config;

/// The flags of `set`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct ExpiryFlags {
    /// Delete the key after this time, such as 30s
    #[arg(long, value_name = "TIME", value_parser = ttl, conflicts_with = "lease")]
    ttl: Option<Duration>,
    /// Delete the key when this lease expires or is revoked
    #[arg(long, value_name = "ID", value_parser = config::whole(1..=u64::MAX))]
    lease: Option<u64>,
}

impl ExpiryFlags {
    /// Returns `None` if no flag is given.
    pub(super) fn given(&self) -> Option<Expiry> {
        self.ttl.map(Expiry::ttl).or(self.lease.map(Expiry::lease))
    }
}

/// The arguments of `add` and `minus`.
#[derive(Debug, Clone, PartialEq, Eq, Args)]
pub(crate) struct AmountArgs {
    #[command(flatten)]
    pub(crate) operands: Operands<1>,
    /// Fail if the result would be below this value
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
    min: Option<i64>,
    /// Fail if the result would be above this value
    #[arg(long, value_name = "N", allow_negative_numbers = true, value_parser = config::whole(i64::MIN..=i64::MAX))]
    max: Option<i64>,
    #[command(flatten)]
    expiry: ExpiryFlags,
}

impl AmountArgs {
    pub(super) fn amount(&self) -> Amount {
        let mut amount =
            Amount::new(self.operands.numbers[0]).expiry(self.expiry.given().unwrap_or_default());
        (amount.min, amount.max) = (self.min, self.max);
        amount
    }

    /// Whether no flag is given.
    pub(super) fn is_plain(&self) -> bool {
        self.amount() == Amount::new(self.operands.numbers[0])
    }
}

/// Parses a time to live.
pub(crate) fn ttl(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_millis(1)..=span::MAX))
}

/// Changes a counter. The result is its new value.
pub(super) async fn change_counter(client: &Client, operation: Operation) -> Result<Printed, Error> {
    let reply = client.change_key(operation).await?;
    let value = reply.value.as_ref().and_then(Value::as_number).unwrap_or_default();
    Ok(Printed::new(value.to_string(), reply.body))
}

/// Runs `expire` or `persist`. The result is the new TTL.
pub(super) async fn change_ttl(client: &Client, operation: Operation) -> Result<Printed, Error> {
    client.change_key(operation).await.map(printed_ttl)
}

pub(super) async fn read_ttl(client: &Client, key: &Key, level: ReadLevel) -> Result<Printed, Error> {
    let reply = client.ttl(key, level).await?;
    if reply.exists {
        return Ok(printed_ttl(reply));
    }
    let note = format!("{} {} does not exist", key.kind.service(), key.name);
    Ok(Printed { note: Some(note), ..Printed::new(String::new(), reply.body) })
}

fn printed_ttl(reply: Reply<Outcome>) -> Printed {
    let note = reply.lease.map(|lease| format!("the key belongs to the lease {lease}"));
    let ttl = reply.ttl_ms.map_or_else(|| "none".to_owned(), seconds);
    Printed { note, ..Printed::new(ttl, reply.body) }
}

/// A value as text. A binary value has the form that it has in JSON.
pub(crate) fn shown(value: &Value) -> String {
    value.as_text().map_or_else(|| serde_json::to_string(value).unwrap_or_default(), str::to_owned)
}

/// Formats milliseconds as a TIME in seconds, such as `29.5s`.
fn seconds(ms: u64) -> String {
    let number = format!("{}.{:03}", ms / 1_000, ms % 1_000);
    format!("{}s", number.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_printed_ttl_is_a_time() {
        for (ms, text) in [(1, "0.001s"), (29_500, "29.5s"), (30_000, "30s"), (100_000, "100s")] {
            assert_eq!(seconds(ms), text);
            assert_eq!(ttl(text), Ok(Duration::from_millis(ms)));
        }
    }
}

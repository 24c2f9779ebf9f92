//! Rate limits: token buckets by name, with the generic cell rate algorithm (GCRA).
//!
//! - Each command states the rate and the burst, so a bucket needs no set-up. A take with another rate
//!   keeps the number of used tokens. They then return at its rate, even if the take is refused.
//! - Each take or reset emits an event on the topic named after the bucket. A refusal emits nothing.

use std::time::Duration;

use quorate_service::{Context, Millis, Names, QueryContext, Refusal, Service, Tables, View};
use serde::{Deserialize, Serialize};

use super::buckets::{Buckets, Size};
pub use super::buckets::{MAX_PERIOD_MS, MAX_TOKENS, Shortage, Taken};
use super::names;

const BUCKETS: Buckets = Buckets::of(<Limits as Service>::NAME);

/// The service `limits`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits;

/// A command of the service `limits`. Stored by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Command {
    /// Takes tokens from a bucket. If it has too few, takes none: the refusal `rate_limited` then has
    /// `remaining` and `retry_after_ms` in its current value.
    Take(Take),
    /// Fills a bucket.
    Reset {
        /// The name of the bucket.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
    },
}

/// The fields of [`Command::Take`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Take {
    /// The name of the bucket.
    #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
    pub name: String,
    /// The bucket gains this many tokens in each period, evenly.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TOKENS)))]
    pub rate: u64,
    /// The period, in milliseconds.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_PERIOD_MS)))]
    pub per_ms: Millis,
    /// How many tokens the full bucket holds. Null: as many as `rate`.
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TOKENS)))]
    pub burst: Option<u64>,
    /// How many tokens to take; 1 by default.
    #[serde(default = "one")]
    #[cfg_attr(feature = "schemas", schemars(range(min = 1, max = MAX_TOKENS)))]
    pub amount: u64,
}

fn one() -> u64 {
    1
}

impl Take {
    /// Takes one token from a bucket that gains `rate` tokens in each period `per`. The period is
    /// rounded up to milliseconds.
    pub fn new(name: impl Into<String>, rate: u64, per: Duration) -> Self {
        let per_ms = Millis::try_from(per.as_nanos().div_ceil(1_000_000)).unwrap_or(Millis::MAX);
        Self { name: name.into(), rate, per_ms, burst: None, amount: 1 }
    }

    /// Sets how many tokens the full bucket holds.
    #[must_use]
    pub fn burst(self, burst: u64) -> Self {
        Self { burst: Some(burst), ..self }
    }

    /// Sets how many tokens to take.
    #[must_use]
    pub fn amount(self, amount: u64) -> Self {
        Self { amount, ..self }
    }

    /// Checks the fields. Returns the size of the bucket.
    pub(crate) fn size(&self) -> Result<Size, Refusal> {
        names::check(&self.name)?;
        let burst = self.burst.unwrap_or(self.rate);
        for (field, value, max) in [
            ("rate", self.rate, MAX_TOKENS),
            ("per_ms", self.per_ms, MAX_PERIOD_MS),
            ("burst", burst, MAX_TOKENS),
            ("amount", self.amount, burst),
        ] {
            if !(1..=max).contains(&value) {
                let refusal = Refusal::of("bad_rate.range").with("field", field).with("value", value);
                return Err(refusal.with("max", max).with_status(400));
            }
        }
        if u128::from(self.per_ms) * u128::from(burst) / u128::from(self.rate) > u128::from(MAX_PERIOD_MS) {
            return Err(Refusal::of("bad_rate.slow").with("burst", burst).with_status(400));
        }
        Ok(Size::new(self.rate, self.per_ms, burst))
    }
}

/// A query of the service `limits`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Query {
    /// Returns the state of a bucket.
    Get {
        /// The name of the bucket.
        #[cfg_attr(feature = "schemas", schemars(length(min = 1, max = names::MAX_NAME_BYTES)))]
        name: String,
    },
}

/// The answer to [`Query::Get`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Bucket {
    /// The time until the bucket is full; 0 if it is full.
    pub full_in_ms: Millis,
}

/// The event of a take.
#[derive(Serialize)]
struct Changed<'a> {
    name: &'a str,
    remaining: u64,
}

/// The event of a reset.
#[derive(Serialize)]
struct WasReset<'a> {
    name: &'a str,
    reset: bool,
}

impl Service for Limits {
    const NAME: &'static str = "quorate-limits";
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Taken;
    type Query = Query;
    type Answer = Bucket;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Taken, Refusal> {
        match command {
            Command::Take(fields) => take(tables, context, &fields),
            Command::Reset { name } => reset(tables, context, &name),
        }
    }

    fn query(
        &self,
        view: &View<'_>,
        _: &QueryContext,
        Query::Get { name }: Query,
    ) -> Result<Bucket, Refusal> {
        names::check(&name)?;
        Ok(Bucket { full_in_ms: BUCKETS.full_in(view, &name) })
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Bucket>("Rate limits: token buckets by name.")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        Some(match key {
            "bad_rate.range" => "{field} is {value}; use 1 to {max}",
            "bad_rate.slow" => {
                "at this rate, a burst of {burst} takes more than 3,650 days to refill; use a smaller burst"
            }
            "rate_limited" => {
                "the bucket {name:?} has too few tokens, so none were taken; retry in {wait} ms"
            }
            _ => return names::refusal_text(key),
        })
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        BUCKETS.next_deadline(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, _: &mut Context<'_>) {
        BUCKETS.sweep(tables);
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        let (Command::Take(Take { name, .. }) | Command::Reset { name }) = command;
        Names::Prefix(name)
    }

    fn frees_space(&self, command: &Command) -> bool {
        matches!(command, Command::Reset { .. })
    }

    fn query_names<'a>(&self, Query::Get { name }: &'a Query) -> Names<'a> {
        Names::Prefix(name)
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        Names::Prefix(topic)
    }
}

fn take(tables: &mut Tables<'_>, context: &mut Context<'_>, take: &Take) -> Result<Taken, Refusal> {
    let name = &take.name;
    let offer = BUCKETS.offer(tables, context, name, take.size()?, take.amount).map_err(|shortage| {
        Refusal::of("rate_limited")
            .with("name", name)
            .with("wait", shortage.retry_after_ms)
            .with_current(shortage)
    })?;
    let taken = offer.take(tables);
    context.emit_packed(name, &Changed { name, remaining: taken.remaining });
    Ok(taken)
}

fn reset(tables: &mut Tables<'_>, context: &mut Context<'_>, name: &String) -> Result<Taken, Refusal> {
    names::check(name)?;
    BUCKETS.fill(tables, name);
    context.emit_packed(name, &WasReset { name, reset: true });
    Ok(Taken { remaining: 0, full_in_ms: 0 })
}

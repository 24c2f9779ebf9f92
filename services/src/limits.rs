//! Rate limits: token buckets by name, with the generic cell rate algorithm (GCRA).
//!
//! - A bucket is one number: the uptime at which it is full again. Taking tokens moves that time
//!   into the future, but at most as far as a whole burst needs to refill.
//! - Each command states the rate and the burst, so a bucket needs no set-up. All callers of a bucket
//!   should state the same.
//! - A bucket without a row is full. Ticks remove the rows of full buckets.
//! - Each take emits an event on the topic named after the bucket. A refusal emits nothing.
//!
//! Invariant: each row has one entry in `DEADLINES`, at most a second after the bucket is full. A take
//! does not move that entry. The tick moves it, if it finds that the bucket is not full yet.

use std::time::Duration;

use quorate_service::{Context, Millis, Names, QueryContext, Refusal, Service, Table, Tables, Timed, View};
use serde::{Deserialize, Serialize};

use super::index::Deadlines;
use super::names;

/// A time in picoseconds, so that rounding the time for one token hardly changes a rate.
type Picos = u128;
const PICOS_PER_MS: Picos = 1_000_000_000;

/// The uptime at which each bucket is full.
const BUCKETS: Table<String, Picos> = Table::new("buckets");
const DEADLINES: Deadlines = Deadlines::of(<Limits as Service>::NAME);
/// Deadlines are rounded up to this, so that one tick serves many buckets.
const SWEEP_EVERY_MS: Millis = 1_000;

/// Maximum rate and burst, in tokens.
pub const MAX_TOKENS: u64 = 1_000_000_000;
/// Maximum period of a rate, and maximum time to refill a whole burst: 3,650 days.
pub const MAX_PERIOD_MS: Millis = 3_650 * 24 * 3_600_000;

/// The service `limits`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Limits;

/// A command of the service `limits`. Stored by position.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Command {
    /// Takes tokens from a bucket. If it has too few, takes none: the refusal `rate_limited` then has
    /// `remaining` and `retry_after_ms` in its current value.
    Take(Take),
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

    /// Checks the fields. Returns the times in which the bucket gains one token, and a whole burst.
    fn refill_times(&self) -> Result<(Picos, Picos), Refusal> {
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
        let token = picos(self.per_ms).div_ceil(self.rate.into());
        Ok((token, token * Picos::from(burst)))
    }
}

/// The reply to [`Command::Take`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Taken {
    /// The whole tokens that are left.
    pub remaining: u64,
    /// The time until the bucket is full again.
    pub full_in_ms: Millis,
}

/// The current value of the refusal `rate_limited`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Shortage {
    /// The whole tokens in the bucket.
    pub remaining: u64,
    /// The time until the bucket has enough tokens, if nobody else takes any.
    pub retry_after_ms: Millis,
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

impl Service for Limits {
    const NAME: &'static str = "quorate-limits";
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Taken;
    type Query = Query;
    type Answer = Bucket;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        Command::Take(take): Command,
    ) -> Result<Taken, Refusal> {
        let (token, burst) = take.refill_times()?;
        // At most a burst, so it fits.
        let tokens_left = |debt: Picos| (burst.saturating_sub(debt) / token) as u64;
        let (now, stored) = (picos(context.uptime()), tables.get(&BUCKETS, &take.name));
        // The time that the bucket needs to be full, before and after this take.
        let before = stored.map_or(0, |full_at| full_at.saturating_sub(now));
        let after = before + token * Picos::from(take.amount);
        if after > burst {
            let shortage = Shortage { remaining: tokens_left(before), retry_after_ms: millis(after - burst) };
            return Err(Refusal::of("rate_limited")
                .with("name", &take.name)
                .with("wait", shortage.retry_after_ms)
                .with_current(shortage));
        }
        tables.put(&BUCKETS, &take.name, &(now + after));
        let remaining = tokens_left(after);
        context.emit_packed(&take.name, &Changed { name: &take.name, remaining });
        if stored.is_none() {
            schedule(tables, take.name, now + after);
        }
        Ok(Taken { remaining, full_in_ms: millis(after) })
    }

    fn query(
        &self,
        view: &View<'_>,
        _: &QueryContext,
        Query::Get { name }: Query,
    ) -> Result<Bucket, Refusal> {
        names::check(&name)?;
        Ok(Bucket {
            full_in_ms: view.get(&BUCKETS, &name).map_or(0, |full_at| view.remaining(millis(full_at))),
        })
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
        DEADLINES.next(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        let now = picos(context.uptime());
        DEADLINES.sweep(tables, |tables, (deadline, name)| {
            DEADLINES.remove(tables, *deadline, name.clone());
            let full_at = tables.get(&BUCKETS, name);
            tables.check(full_at.is_some(), "each deadline has a bucket");
            match full_at.filter(|full_at| *full_at > now) {
                Some(full_at) => schedule(tables, name.clone(), full_at),
                None => tables.remove(&BUCKETS, name),
            }
            size_of::<Picos>()
        });
    }

    fn command_names<'a>(&self, Command::Take(take): &'a Command) -> Names<'a> {
        Names::Prefix(&take.name)
    }

    fn query_names<'a>(&self, Query::Get { name }: &'a Query) -> Names<'a> {
        Names::Prefix(name)
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        Names::Prefix(topic)
    }
}

/// Lets a tick look at a bucket when it is full.
fn schedule(tables: &mut Tables<'_>, name: String, full_at: Picos) {
    DEADLINES.insert(tables, millis(full_at).div_ceil(SWEEP_EVERY_MS).saturating_mul(SWEEP_EVERY_MS), name);
}

fn picos(time: Millis) -> Picos {
    Picos::from(time) * PICOS_PER_MS
}

/// Rounds up, so that a caller who waits for this time is never early.
fn millis(time: Picos) -> Millis {
    Millis::try_from(time.div_ceil(PICOS_PER_MS)).unwrap_or(Millis::MAX)
}

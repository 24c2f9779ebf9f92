//! Rate limits: token buckets by name, with the generic cell rate algorithm (GCRA).
//!
//! - A bucket is one number: the uptime at which it is full again. Taking tokens moves that time
//!   into the future, but at most as far as a whole burst needs to refill.
//! - Each command states the rate and the burst, so a bucket needs no set-up. A take with another rate
//!   keeps the number of used tokens. They then return at its rate, even if the take is refused.
//! - A bucket without a row is full. Ticks remove the rows of full buckets.
//! - Each take or reset emits an event on the topic named after the bucket. A refusal emits nothing.
//!
//! Invariant: each row has one entry in `DEADLINES`, at most a second after the bucket is full. A take
//! moves that entry only if its rate is faster. The tick moves it, if it finds that the bucket is not full
//! yet. An entry from before cluster version 4 stays until its tick, because its row does not name it.

use std::time::Duration;

use quorate_service::{
    Context, Extended as _, Millis, Names, QueryContext, Refusal, Service, Table, Tables, Timed, View,
};
use serde::{Deserialize, Serialize};

use super::index::Deadlines;
use super::names;

/// A time in picoseconds, so that rounding the time for one token hardly changes a rate.
type Picos = u128;
const PICOS_PER_MS: Picos = 1_000_000_000;

/// The uptime at which each bucket is full, with a [`Refill`] as its extension.
const BUCKETS: Table<String, Picos> = Table::new("buckets");
const DEADLINES: Deadlines = Deadlines::of(<Limits as Service>::NAME);
/// Deadlines are rounded up to this, so that one tick serves many buckets.
const SWEEP_EVERY_MS: Millis = 1_000;
/// The first cluster version in which rows have a [`Refill`].
const REFILL_SINCE: u32 = 4;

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

/// The reply to a take or a reset.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct Taken {
    /// The whole tokens that are left. After a reset, this is 0: only a take states the burst.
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

/// The event of a reset.
#[derive(Serialize)]
struct WasReset<'a> {
    name: &'a str,
    reset: bool,
}

/// How a bucket fills. Stored by position.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Refill {
    /// The time in which it gains one token.
    token: Picos,
    /// Its entry in `DEADLINES`, unless that is from before cluster version 4.
    sweep_at: Option<Millis>,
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
            let row = read(tables, name);
            tables.check(row.is_some(), "each deadline has a bucket");
            match row.filter(|(full_at, _)| *full_at > now) {
                Some((full_at, refill)) => {
                    let sweep_at = Some(schedule(tables, name, full_at));
                    if let Some(refill) = refill {
                        tables.put_extended(&BUCKETS, name, &full_at, Some(&Refill { sweep_at, ..refill }));
                    }
                }
                None => tables.remove(&BUCKETS, name),
            }
            size_of::<Picos>()
        });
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
    let (name, (token, burst)) = (&take.name, take.refill_times()?);
    // At most a burst, so it fits.
    let tokens_left = |debt: Picos| (burst.saturating_sub(debt) / token) as u64;
    let (now, stored) = (picos(context.uptime()), read(tables, name));
    let (debt, old) = stored.map_or((0, None), |(full_at, refill)| (full_at.saturating_sub(now), refill));
    let keeps_rate = context.cluster_version() >= REFILL_SINCE;
    // The time that the bucket needs to be full, before and after this take.
    let before = match old {
        Some(old) => rescale(debt, old.token, token),
        // The earlier rate is unknown. At worst, the bucket is empty.
        None if keeps_rate => debt.min(burst),
        None => debt,
    };
    let after = before + token * Picos::from(take.amount);
    let mut store = |full_at: Picos| {
        let sweep_at = match old.and_then(|old| old.sweep_at) {
            None if stored.is_none() => Some(schedule(tables, name, full_at)),
            Some(late) if late > sweep_time(full_at) => {
                DEADLINES.remove(tables, late, name.clone());
                Some(schedule(tables, name, full_at))
            }
            kept => kept,
        };
        tables.put_extended(&BUCKETS, name, &full_at, keeps_rate.then_some(&Refill { token, sweep_at }));
    };
    if after > burst {
        // The time to wait is only true if the bucket fills at this rate from now on.
        if keeps_rate && old.is_none_or(|old| old.token != token) {
            store(now + before);
        }
        let shortage = Shortage { remaining: tokens_left(before), retry_after_ms: millis(after - burst) };
        let refusal = Refusal::of("rate_limited").with("name", name).with("wait", shortage.retry_after_ms);
        return Err(refusal.with_current(shortage));
    }
    store(now + after);
    let remaining = tokens_left(after);
    context.emit_packed(name, &Changed { name, remaining });
    Ok(Taken { remaining, full_in_ms: millis(after) })
}

fn reset(tables: &mut Tables<'_>, context: &mut Context<'_>, name: &String) -> Result<Taken, Refusal> {
    names::check(name)?;
    match read(tables, name) {
        Some((_, Some(Refill { sweep_at: Some(sweep_at), .. }))) => {
            DEADLINES.remove(tables, sweep_at, name.clone());
            tables.remove(&BUCKETS, name);
        }
        Some(_) => tables.put(&BUCKETS, name, &0),
        None => {}
    }
    context.emit_packed(name, &WasReset { name, reset: true });
    Ok(Taken { remaining: 0, full_in_ms: 0 })
}

fn read(tables: &Tables<'_>, name: &String) -> Option<(Picos, Option<Refill>)> {
    tables.get_extended(&BUCKETS, name)
}

/// Converts the time until a bucket is full, when the time for one token changes from `old` to `new`.
fn rescale(debt: Picos, old: Picos, new: Picos) -> Picos {
    /// Tokens are counted in these parts, because the product of two times can overflow.
    const PARTS: u128 = 1_000_000_000;
    if old == new {
        return debt;
    }
    let used = (debt * PARTS).div_ceil(old);
    used.saturating_mul(new).div_ceil(PARTS).min(picos(MAX_PERIOD_MS))
}

/// Lets a tick look at a bucket when it is full. Returns the uptime of that tick.
fn schedule(tables: &mut Tables<'_>, name: &str, full_at: Picos) -> Millis {
    let sweep_at = sweep_time(full_at);
    DEADLINES.insert(tables, sweep_at, name.to_owned());
    sweep_at
}

fn sweep_time(full_at: Picos) -> Millis {
    millis(full_at).div_ceil(SWEEP_EVERY_MS).saturating_mul(SWEEP_EVERY_MS)
}

fn picos(time: Millis) -> Picos {
    Picos::from(time) * PICOS_PER_MS
}

/// Rounds up, so that a caller who waits for this time is never early.
fn millis(time: Picos) -> Millis {
    Millis::try_from(time.div_ceil(PICOS_PER_MS)).unwrap_or(Millis::MAX)
}

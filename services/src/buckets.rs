//! Token buckets by name, for the service `limits` and for the rates of job queues.
//!
//! A bucket is one number: the uptime at which it is full again. Taking tokens moves that time into the future,
//! but at most as far as a whole burst needs to refill. A bucket without a row is full, and ticks remove the rows
//! of full buckets.
//!
//! Invariant: each row has one deadline, at most a second after the bucket is full. A take moves that entry only
//! if its rate is faster. The tick moves it, if it finds that the bucket is not full yet. An entry from before
//! cluster version 4 stays until its tick, because its row does not name it.

use quorate_service::{Context, Extended as _, Millis, Table, Tables, Timed as _, View};
use serde::{Deserialize, Serialize};

use crate::index::Deadlines;

/// Maximum rate and burst, in tokens.
pub const MAX_TOKENS: u64 = 1_000_000_000;
/// Maximum period of a rate, and maximum time to refill a whole burst: 3,650 days.
pub const MAX_PERIOD_MS: Millis = 3_650 * 24 * 3_600_000;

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

/// A time in picoseconds, so that rounding the time for one token hardly changes a rate.
type Picos = u128;
const PICOS_PER_MS: Picos = 1_000_000_000;

/// Deadlines are rounded up to this, so that one tick serves many buckets.
const SWEEP_EVERY_MS: Millis = 1_000;
/// The first cluster version in which rows have a [`Refill`].
const REFILL_SINCE: u32 = 4;

/// The times in which a bucket gains one token, and a whole burst.
#[derive(Clone, Copy)]
pub(crate) struct Size {
    token: Picos,
    burst: Picos,
}

impl Size {
    pub(crate) fn new(rate: u64, per_ms: Millis, burst: u64) -> Self {
        let token = picos(per_ms).div_ceil(rate.into());
        Self { token, burst: token * Picos::from(burst) }
    }

    /// Adds room for what the bucket gains in this time.
    pub(crate) fn with_slack(self, time: Millis) -> Self {
        Self { burst: self.burst + picos(time), ..self }
    }

    fn tokens_left(self, debt: Picos) -> u64 {
        // At most a burst, so it fits.
        (self.burst.saturating_sub(debt) / self.token) as u64
    }
}

/// How a bucket fills. Stored by position.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Refill {
    /// The time in which it gains one token.
    token: Picos,
    /// Its deadline, unless that is from before cluster version 4.
    sweep_at: Option<Millis>,
}

/// The buckets of one service.
pub(crate) struct Buckets {
    /// The uptime at which each bucket is full, with a [`Refill`] as its extension.
    rows: Table<String, Picos>,
    deadlines: Deadlines,
}

/// Tokens that a bucket has now.
pub(crate) struct Offer<'a> {
    buckets: &'a Buckets,
    name: &'a String,
    size: Size,
    stored: Option<(Picos, Option<Refill>)>,
    keeps_rate: bool,
    /// The time that the bucket needs to be full, once the tokens are taken.
    debt: Picos,
}

impl Offer<'_> {
    pub(crate) fn take(self, tables: &mut Tables<'_>) -> Taken {
        let Self { buckets, name, size, stored, keeps_rate, debt } = self;
        let full_at = picos(tables.uptime()) + debt;
        let sweep_at = match stored.and_then(|(_, refill)| refill?.sweep_at) {
            None if stored.is_none() => Some(buckets.schedule(tables, name, full_at)),
            Some(late) if late > sweep_time(full_at) => {
                buckets.deadlines.remove(tables, late, name.clone());
                Some(buckets.schedule(tables, name, full_at))
            }
            kept => kept,
        };
        let refill = Refill { token: size.token, sweep_at };
        tables.put_extended(&buckets.rows, name, &full_at, keeps_rate.then_some(&refill));
        Taken { remaining: size.tokens_left(debt), full_in_ms: millis(debt) }
    }
}

impl Buckets {
    /// Declares the buckets of the service `owner`.
    pub(crate) const fn of(owner: &'static str) -> Self {
        Self { rows: Table::of(owner, "buckets"), deadlines: Deadlines::of(owner) }
    }

    /// Offers `amount` tokens, if the bucket has them. Otherwise it fills at this rate from now on.
    pub(crate) fn offer<'a>(
        &'a self,
        tables: &mut Tables<'_>,
        context: &Context<'_>,
        name: &'a String,
        size: Size,
        amount: u64,
    ) -> Result<Offer<'a>, Shortage> {
        let now = picos(context.uptime());
        let stored = self.read(tables, name);
        let (debt, old) = stored.map_or((0, None), |(full_at, refill)| (full_at.saturating_sub(now), refill));
        let keeps_rate = context.cluster_version() >= REFILL_SINCE;
        let before = match old {
            Some(old) => rescale(debt, old.token, size.token),
            // The earlier rate is unknown. At worst, the bucket is empty.
            None if keeps_rate => debt.min(size.burst),
            None => debt,
        };
        let after = before + size.token * Picos::from(amount);
        let offer = Offer { buckets: self, name, size, stored, keeps_rate, debt: after };
        if after <= size.burst {
            return Ok(offer);
        }
        // The time to wait is only true if the bucket fills at this rate from now on.
        if keeps_rate && old.is_none_or(|old| old.token != size.token) {
            Offer { debt: before, ..offer }.take(tables);
        }
        Err(Shortage { remaining: size.tokens_left(before), retry_after_ms: millis(after - size.burst) })
    }

    pub(crate) fn fill(&self, tables: &mut Tables<'_>, name: &String) {
        match self.read(tables, name) {
            Some((_, Some(Refill { sweep_at: Some(sweep_at), .. }))) => {
                self.deadlines.remove(tables, sweep_at, name.clone());
                tables.remove(&self.rows, name);
            }
            Some(_) => tables.put(&self.rows, name, &0),
            None => {}
        }
    }

    pub(crate) fn full_in(&self, view: &View<'_>, name: &String) -> Millis {
        view.get(&self.rows, name).map_or(0, |full_at| view.remaining(millis(full_at)))
    }

    /// The uptime at which [`Self::sweep`] has work.
    pub(crate) fn next_deadline(&self, view: &View<'_>) -> Option<Millis> {
        self.deadlines.next(view)
    }

    /// Removes a bounded number of full buckets.
    pub(crate) fn sweep(&self, tables: &mut Tables<'_>) {
        let now = picos(tables.uptime());
        self.deadlines.sweep(tables, |tables, (deadline, name)| {
            self.deadlines.remove(tables, *deadline, name.clone());
            let row = self.read(tables, name);
            tables.check(row.is_some(), "each deadline has a bucket");
            match row.filter(|(full_at, _)| *full_at > now) {
                Some((full_at, refill)) => {
                    let sweep_at = Some(self.schedule(tables, name, full_at));
                    if let Some(refill) = refill {
                        tables.put_extended(&self.rows, name, &full_at, Some(&Refill { sweep_at, ..refill }));
                    }
                }
                None => tables.remove(&self.rows, name),
            }
            size_of::<Picos>()
        });
    }

    fn read(&self, tables: &Tables<'_>, name: &String) -> Option<(Picos, Option<Refill>)> {
        tables.get_extended(&self.rows, name)
    }

    /// Lets a tick look at a bucket when it is full. Returns the uptime of that tick.
    fn schedule(&self, tables: &mut Tables<'_>, name: &str, full_at: Picos) -> Millis {
        let sweep_at = sweep_time(full_at);
        self.deadlines.insert(tables, sweep_at, name.to_owned());
        sweep_at
    }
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

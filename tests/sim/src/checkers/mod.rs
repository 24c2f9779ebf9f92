//! The rules that a run must keep, one in each file.
//!
//! `copies`, `hashes`, `primaries` and `uptime` get reports from the servers while they run, through
//! [`Observer`]. `live_majority`, `notices` and `settled` judge the detectors and the manager, and
//! `leftovers` the final rows. The others read the [`History`], the [`Ledger`], the
//! [`Worklog`](crate::worklog::Worklog) or the [`Appends`](crate::appends::Appends) at the end.

mod atomic;
mod copies;
mod durable;
mod exactly_once;
mod exclusion;
mod expiry;
mod fences;
mod hashes;
mod jobs;
pub(crate) mod key_events;
pub(crate) mod leftovers;
mod linearizable;
pub(crate) mod live_majority;
mod not_applied;
pub(crate) mod notices;
mod observer;
mod primaries;
mod rate_limit;
mod redis;
pub(crate) mod settled;
mod stale_reads;
mod tokens;
mod transfers;
mod uptime;
mod watches;

pub(crate) use self::jobs::check as check_jobs;
pub(crate) use self::observer::Observer;
pub(crate) use self::redis::check as check_redis;
use self::uptime::Uptime;
use crate::history::History;
use crate::ledger::Ledger;
use crate::world::Broken;

/// Checks a history. The speed of each server's clock was within `drift` of the true speed.
pub(crate) fn check(history: &History, drift: f64) -> Result<(), Broken> {
    // The first three show that the journal fits the replies. The others rely on that.
    exactly_once::check(history)?;
    durable::check(history)?;
    not_applied::check(history)?;
    atomic::check(history)?;
    linearizable::check(history, drift)?;
    stale_reads::check(history, drift)?;
    watches::check(history)
}

/// Checks what the coordinating clients saw. `history` has their fenced writes.
pub(crate) fn check_ledger(
    ledger: &Ledger,
    history: &History,
    uptime: &Uptime,
    drift: f64,
) -> Result<(), Broken> {
    // This shows that a token identifies a grant. The next two rely on that.
    tokens::check(ledger)?;
    exclusion::check(ledger, drift)?;
    fences::check(history, ledger)?;
    expiry::check(ledger, uptime)?;
    transfers::check(ledger)?;
    rate_limit::check(ledger, uptime)
}

//! Decides whether a new idempotency key fits.
//!
//! All keys together may take half of the room that the other data leaves, so they never fill the cluster.
//! A principal's *share* is half of what the keys of others leave of that, so it never takes all from the
//! next one. With room for 64 MiB, one token gets 16 MiB, and a second one then 8 MiB. If both keep
//! writing, their shares meet at 10.7 MiB as the keys expire. Network switches divide their buffers in
//! this way (Choudhury and Hahne's dynamic thresholds).
//!
//! A client that always sends a key must still be able to delete data and to keep its leases. Such
//! commands can use a small *reserve*, which all principals have in common.

use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::tables::{Damage, Rows};
use quorate_service::{Level, Refusal};

use super::store::{self, Account};
use super::{NAMESPACE, SHARE_FULL, refusal_text};
use crate::bounds::{KeyShare, Room};
use crate::delta::Command;
use crate::envelope::{Envelope, Part};
use crate::{ErasedService, LOCKS_SERVICE, Machine, Reader, Registry, reader};

/// What becomes of a batch whose key is beyond its share. A batch is as urgent as its least urgent command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Urgency {
    /// It is refused.
    Ordinary,
    /// It frees space, or runs in a full cluster. It can use the reserve, and is refused beyond that.
    Remedy,
    /// It keeps or releases what its client holds, so a repeat does no harm. It can use half of the
    /// reserve, and passes without its key beyond that.
    Renewal,
}

impl Urgency {
    pub(crate) fn of(registry: &Registry, parts: &[Part<'_>]) -> Self {
        let of_part = |part: &Part<'_>| match registry.get(part.service) {
            Some(service) => Self::of_command(&**service, part.body),
            None => Self::Ordinary,
        };
        parts.iter().map(of_part).min().unwrap_or(Self::Renewal)
    }

    fn of_command(service: &dyn ErasedService, body: &[u8]) -> Self {
        let runs_when_full = service.runs_when_full(body);
        if runs_when_full && service.passes_overload(body) && !is_forced_release(service, body) {
            Self::Renewal
        } else if runs_when_full || service.frees_space(body) {
            Self::Remedy
        } else {
            Self::Ordinary
        }
    }
}

/// The repeat of such a command would end the grant of the next holder.
fn is_forced_release(service: &dyn ErasedService, body: &[u8]) -> bool {
    let mut is_forced = false;
    if service.name() == LOCKS_SERVICE {
        service.check_command(body, &mut |need| is_forced |= need.level == Level::Admin);
    }
    is_forced
}

/// The share of a principal whose keys take `used` bytes, if those of all principals take `total`.
fn share(room: Room, used: u64, total: u64) -> u64 {
    let pool = (room.free + total) / 2;
    pool.saturating_sub(total - used) / 2
}

fn reserve(room: Room) -> u64 {
    (room.limit / 32).max(16 << 10)
}

pub(super) fn refusal() -> Refusal {
    Refusal::of(SHARE_FULL).with_status(507).rendered(refusal_text)
}

/// The room under the tighter of the two limits on the data; `None` if it has no limit.
fn tighter(memory: Option<Room>, state_size: Option<u64>, max_state_size: Option<u64>) -> Option<Room> {
    let state = max_state_size.zip(state_size).map(|(limit, used)| Room::new(limit, used));
    memory.into_iter().chain(state).min_by_key(|room| room.free)
}

impl Machine {
    /// Returns what a new key of `cost` bytes counts against; `None` if it does not fit.
    pub(super) fn find_account(
        &self,
        rows: &dyn Rows,
        principal: u64,
        cost: u64,
        urgency: impl Fn(&Registry) -> Urgency,
    ) -> Result<Option<Account>, Damage> {
        let counted = self.state_size.as_ref().map(|count| count.bytes);
        let room = match tighter(self.meter.room(), counted, self.max_state_size) {
            Some(room) => room,
            None if self.is_disk_overgrown => Room::new(0, 0),
            None => return Ok(Some(Account::Share)),
        };
        let totals = reader::view(rows, &self.scratch, NAMESPACE, store::totals)?;
        let used = reader::view(rows, &self.scratch, NAMESPACE, |view| store::used_by(view, principal))?;
        if !self.is_disk_overgrown && used + cost <= share(room, used, totals.in_shares) {
            return Ok(Some(Account::Share));
        }
        let allowed = match urgency(&self.registry) {
            Urgency::Ordinary => 0,
            Urgency::Remedy => reserve(room),
            Urgency::Renewal => reserve(room) / 2,
        };
        Ok((totals.in_reserve + cost <= allowed).then_some(Account::Reserve))
    }
}

impl Registry {
    /// Whether a command only keeps or releases what its client holds, so that a repeat does no harm.
    pub fn is_renewal(&self, command: &Command) -> bool {
        self.urgency(command) == Urgency::Renewal
    }

    fn urgency(&self, command: &Command) -> Urgency {
        let urgency = || match Envelope::open(&command.service, &command.body) {
            Some(envelope) => Urgency::of(self, envelope.parts()),
            None => Urgency::of(self, &[command.into()]),
        };
        // This runs outside of `apply`, where a bug in a service must not stop the server.
        catch_unwind(AssertUnwindSafe(urgency)).unwrap_or(Urgency::Ordinary)
    }
}

impl Reader<'_> {
    /// The shares of the principals that have idempotency keys. Empty if the data has no limit. `memory` is
    /// the room in the memory; `None` if that does not limit the data.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn key_shares(&self, memory: Option<Room>) -> Result<Vec<KeyShare>, Damage> {
        let used = self.view(NAMESPACE, store::used_by_each)?;
        let room = tighter(memory, self.state_size(), self.settings()?.max_state_size());
        Ok(room.map_or_else(Vec::new, |room| shares(room, &used)))
    }
}

/// The share of each principal in `used`, which has the bytes of all keys.
fn shares(room: Room, used: &[(u64, u64)]) -> Vec<KeyShare> {
    let total = used.iter().map(|(_, bytes)| bytes).sum();
    used.iter()
        .map(|&(principal, used)| KeyShare { principal, used, limit: share(room, used, total) })
        .collect()
}

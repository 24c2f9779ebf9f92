//! Leases: their deadlines, their owners, and how much each owner may have.

use quorate_service::{Context, Millis, Readable, Refusal, Tables, Timed};

use super::forbidden;
use super::stored::{self, ENDED_WITH_KEYS, LEASE_CHECKS, LEASES, Lease, Owner, USAGE, Usage};

/// Maximum number of leases of one owner. There is no limit that owners share.
const MAX_LEASES: u64 = 1_000_000;
/// Maximum number of claims of one owner.
const MAX_CLAIMS: u64 = 1_000_000;

/// The lease with this id, unless it has ended.
pub(super) fn live(tables: &impl Timed, id: u64) -> Option<Lease> {
    tables.get(&LEASES, &id).filter(|lease| !tables.has_passed(lease.deadline))
}

/// The uptime at which a lease ends without a renewal; `None` if it has ended.
pub(crate) fn lease_deadline(tables: &impl Timed, id: u64) -> Option<Millis> {
    live(tables, id).map(|lease| lease.deadline)
}

pub(super) fn ended(id: u64) -> Refusal {
    Refusal::of("lease_ended").with("lease", id)
}

/// Like [`live`], but refuses a lease of another principal than the command's.
pub(super) fn own_if_live(
    tables: &Tables<'_>,
    context: &Context<'_>,
    id: u64,
) -> Result<Option<Lease>, Refusal> {
    match live(tables, id) {
        Some(lease) if lease.owner != caller(context) => Err(Refusal::of("not_owner").with("lease", id)),
        lease => Ok(lease),
    }
}

/// Like [`own_if_live`], but also refuses a lease that has ended.
pub(super) fn own(tables: &Tables<'_>, context: &Context<'_>, id: u64) -> Result<Lease, Refusal> {
    own_if_live(tables, context, id)?.ok_or_else(|| ended(id))
}

/// Like [`own`], but also refuses a lease with a lock or a key that its owner may no longer write.
pub(super) fn renewable(tables: &Tables<'_>, context: &Context<'_>, id: u64) -> Result<Lease, Refusal> {
    let lease = own(tables, context, id)?;
    forbidden::check(tables, context, id, lease.owner)?;
    Ok(lease)
}

fn caller(context: &Context<'_>) -> Owner {
    context.principal().unwrap_or(0)
}

/// The id and row for a new lease of the command's principal. Nothing is written yet.
pub(super) fn new(tables: &Tables<'_>, context: &Context<'_>, ttl: Millis) -> Result<(u64, Lease), Refusal> {
    let (owner, deadline) = (caller(context), tables.uptime() + ttl);
    if usage(tables, owner).leases >= MAX_LEASES {
        return Err(Refusal::of("too_many_leases").with("max", MAX_LEASES));
    }
    let lease = Lease { owner, ttl, deadline, check_at: deadline, first_request: 0, has_keys: false };
    Ok((context.new_id(), lease))
}

/// Writes a lease from [`new`].
pub(super) fn insert(tables: &mut Tables<'_>, id: u64, lease: Lease) {
    tables.put_new(&LEASES, &id, &lease);
    tables.put_new(&LEASE_CHECKS, &(lease.check_at, id), &());
    change_usage(tables, lease.owner, |_, usage| usage.leases += 1);
}

/// Lets a live lease live for its TTL from now on.
pub(super) fn renew(tables: &mut Tables<'_>, id: u64, lease: Lease) {
    let deadline = tables.uptime() + lease.ttl;
    tables.put(&LEASES, &id, &Lease { deadline, ..lease });
}

/// Ends a lease, and makes its check due.
pub(super) fn revoke(tables: &mut Tables<'_>, id: u64, lease: Lease) {
    let now = tables.uptime();
    schedule_check(tables, id, Lease { deadline: Lease::REVOKED, ..lease }, now);
}

pub(super) fn schedule_check(tables: &mut Tables<'_>, id: u64, lease: Lease, check_at: Millis) {
    tables.remove(&LEASE_CHECKS, &(lease.check_at, id));
    tables.put(&LEASE_CHECKS, &(check_at, id), &());
    tables.put(&LEASES, &id, &Lease { check_at, ..lease });
}

/// Removes the rows of a lease that has ended, and has no more claims.
pub(super) fn remove(tables: &mut Tables<'_>, id: u64, lease: Lease) {
    tables.remove(&LEASES, &id);
    tables.remove(&LEASE_CHECKS, &(lease.check_at, id));
    change_usage(tables, lease.owner, |tables, usage| {
        tables.count_down("the number of an owner's leases", &mut usage.leases, 1);
    });
    if lease.has_keys {
        tables.put(&ENDED_WITH_KEYS, &id, &());
    }
}

/// Checks that the command may attach a key to this lease. Its end then shows in [`ended_leases`].
pub(crate) fn attach(tables: &mut Tables<'_>, context: &Context<'_>, id: u64) -> Result<(), Refusal> {
    let lease = own(tables, context, id)?;
    if !lease.has_keys {
        tables.put(&LEASES, &id, &Lease { has_keys: true, ..lease });
    }
    Ok(())
}

/// At most `most` leases that have ended, and whose keys may still have rows.
pub(crate) fn ended_leases(tables: &impl Readable, most: usize) -> Vec<u64> {
    stored::keys(tables, &ENDED_WITH_KEYS, most)
}

/// Records that all keys of a lease from [`ended_leases`] are removed.
pub(crate) fn forget_ended(tables: &mut Tables<'_>, id: u64) {
    tables.remove(&ENDED_WITH_KEYS, &id);
}

/// Refuses a further claim of an owner that has its maximum.
pub(super) fn check_claims(tables: &Tables<'_>, owner: Owner) -> Result<(), Refusal> {
    if usage(tables, owner).claims >= MAX_CLAIMS {
        return Err(Refusal::of("too_many_claims").with("max", MAX_CLAIMS));
    }
    Ok(())
}

fn usage(tables: &Tables<'_>, owner: Owner) -> Usage {
    tables.get(&USAGE, &owner).unwrap_or_default()
}

pub(super) fn change_usage(
    tables: &mut Tables<'_>,
    owner: Owner,
    change: impl FnOnce(&Tables<'_>, &mut Usage),
) {
    let mut usage = usage(tables, owner);
    change(tables, &mut usage);
    if usage == Usage::default() {
        tables.remove(&USAGE, &owner);
    } else {
        tables.put(&USAGE, &owner, &usage);
    }
}

#[cfg(test)]
mod tests {
    use quorate_service::Moment;
    use quorate_service::events::Emitted;
    use quorate_service::tables::{MemRows, Scratch};

    use super::*;

    #[test]
    fn only_its_own_leases_and_claims_count_against_an_owner() {
        let (mut rows, scratch, mut emitted) = (MemRows::default(), Scratch::default(), Emitted::default());
        let mut tables = Tables::new(&mut rows, &scratch, stored::SERVICE);
        let context = Context::new(stored::SERVICE, Moment::default(), 0, &mut emitted);
        let full = Usage { leases: MAX_LEASES, claims: MAX_CLAIMS };
        tables.put(&USAGE, &7, &full);
        assert!(new(&tables, &context, 1_000).is_ok() && check_claims(&tables, 0).is_ok());
        tables.put(&USAGE, &0, &full);
        assert_eq!(new(&tables, &context, 1_000).unwrap_err().code, "too_many_leases");
        assert_eq!(check_claims(&tables, 0).unwrap_err().code, "too_many_claims");
    }
}

//! Leases, and locks that belong to them.
//!
//! A holder can be paused for longer than its lease, and then continue as if it still had the lock. The lock
//! cannot prevent that, but its token can: a write that carries it is refused once the grant has ended.
//!
//! ```text
//! A acquires "report"         granted, token 5
//! B acquires "report"         waits
//! A's lease expires           B is granted, token 6
//! A writes with the token 5   refused: fenced
//! ```
//!
//! - A *lease* lives until the uptime reaches its deadline, or it is revoked. It never lives
//!   again, and its id is never reused. Its rows go later, a bounded number at a time.
//! - A *claim* is a lease's request for a lock. It waits, or it has been *granted* with a fencing
//!   token. It ends with its lease.
//! - If its client has agreed, a grant is first *offered*, and ends unless the client collects it. The
//!   client gets no token until then, so it never works under a grant that can end this way.
//! - A claim states the lock's number of *permits*: how many claims may hold it together. Only claims
//!   with the same number do. So one lock is a mutex (1), a semaphore (N), or a reader-writer lock
//!   (1 and [`SHARED`]). An election is a mutex whose holder has a value.
//! - Claims are granted in the order of their arrival. Each token is larger than all earlier ones.
//!
//! The event topics are the names of locks, `$lease/ID` and `$claim/ID`. The last only wakes the long
//! polls of one claim.

mod answer;
mod blockers;
#[doc(hidden)]
pub mod census;
mod claims;
mod command;
mod events;
mod expiry;
mod forbidden;
mod leases;
mod lists;
mod orphans;
mod query;
mod refusals;
mod stored;

use quorate_service::{Context, Millis, Names, Need, QueryContext, Refusal, Service, Tables, View};

pub use self::answer::{
    Answer, ClaimState, Holder, LeaseKeys, LeaseLock, LeaseLocks, LeaseRow, LeaseRows, LockRow, LockState,
    Waiter,
};
#[doc(hidden)]
pub(crate) use self::claims::is_held;
pub use self::command::{Acquire, COLLECT_MS, Command, DEFAULT_TTL_MS, MAX_WAIT_MS, Reply, SHARED};
pub(crate) use self::expiry::leases_to_check;
pub(crate) use self::leases::{attach, ended_leases, forget_ended, lease_deadline};
pub use self::lists::LeaseListing;
pub use self::query::Query;
pub(crate) use self::refusals::refusal_text;

use self::claims::{Change, Delivery};
use crate::{names, tokens};

/// Maximum number of other claims that one command grants or removes. Ticks do the rest.
const STEPS_PER_COMMAND: usize = 128;

/// The service `locks`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Locks;

impl Service for Locks {
    const NAME: &'static str = stored::SERVICE;
    const IS_BUILT_IN: bool = true;
    const HAS_ALL_API_SCHEMAS: bool = cfg!(feature = "schemas");
    type Command = Command;
    type Reply = Reply;
    type Query = Query;
    type Answer = Answer;

    fn apply(
        &self,
        tables: &mut Tables<'_>,
        context: &mut Context<'_>,
        command: Command,
    ) -> Result<Reply, Refusal> {
        command.check()?;
        let mut change = Change { tables, context, steps: STEPS_PER_COMMAND };
        match command {
            Command::CreateLease { ttl_ms } => {
                let (lease, row) = leases::new(change.tables, change.context, ttl_ms)?;
                leases::insert(change.tables, lease, row);
                Ok(Reply::Lease { lease, ttl_ms })
            }
            Command::RenewLease { lease } => {
                let row = leases::renewable(change.tables, change.context, lease)?;
                leases::renew(change.tables, lease, row);
                Ok(Reply::Lease { lease, ttl_ms: row.ttl })
            }
            Command::RevokeLease { lease } => {
                let live = leases::own_if_live(change.tables, change.context, lease)?;
                Ok(Reply::Ended { ended: expiry::revoke(&mut change, lease, live) })
            }
            Command::ForceRevoke { lease } => {
                let live = leases::live(&*change.tables, lease);
                Ok(Reply::Ended { ended: expiry::revoke(&mut change, lease, live) })
            }
            Command::Acquire(acquire) => change.acquire(acquire, Delivery::Direct),
            Command::Enqueue(acquire) => change.acquire(acquire, Delivery::Collected),
            Command::Collect { name, lease, request } => change.collect(name, lease, request),
            Command::Release { name, token } => Ok(Reply::Ended { ended: change.release(&name, token)? }),
            Command::Cancel { name, lease, request } => {
                Ok(Reply::Ended { ended: change.cancel(&name, lease, request)? })
            }
            Command::ForceRelease { name } => Ok(Reply::Forced { released: change.force_release(&name) }),
        }
    }

    fn query(&self, view: &View<'_>, _: &QueryContext, query: Query) -> Result<Answer, Refusal> {
        query.answer(view)
    }

    #[cfg(feature = "schemas")]
    fn api_schemas() -> quorate_service::Schemas {
        crate::schemas::of::<Self, Answer>(
            "Leases, and the locks, semaphores and elections that belong to them.",
        )
        .reply_to(&["create_lease", "renew_lease"], "Lease")
        .reply_to(&["acquire", "enqueue", "collect"], "Claim")
        .reply_to(&["revoke_lease", "force_revoke", "release", "cancel"], "Ended")
        .reply_to(&["force_release"], "Forced")
        .answer_to(&["claim"], "Claim")
        .answer_to(&["held"], "Held")
        .answer_to(&["leader"], "Leader")
        .answer_to(&["show"], "Show")
        .answer_to(&["list"], "List")
        .answer_to(&["lease"], "Lease")
        .answer_to(&["leases"], "Leases")
        .answer_to(&["lease_locks"], "LeaseLocks")
        .answer_to(&["lease_counters", "lease_registers"], "LeaseKeys")
    }

    fn refusal_text(&self, key: &str) -> Option<&'static str> {
        refusal_text(key).or_else(|| names::refusal_text(key))
    }

    fn next_uptime_deadline(&self, view: &View<'_>) -> Option<Millis> {
        expiry::next_deadline(view)
    }

    fn tick(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        expiry::tick(tables, context);
    }

    fn restored(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        let blockers = blockers::of_grants(tables);
        expiry::end_all(tables, context);
        tokens::limit_to_clock(tables, context);
        tokens::skip_to_clock(tables, context);
        blockers::grant(tables, context, blockers);
    }

    fn cloned(&self, tables: &mut Tables<'_>, context: &mut Context<'_>) {
        // The holders are clients of the original.
        expiry::end_all(tables, context);
    }

    fn holds_fence(&self, view: &View<'_>, token: u64) -> bool {
        is_held(view, token)
    }

    fn command_names<'a>(&self, command: &'a Command) -> Names<'a> {
        // Only its owner can use a lease, and `forbidden` checks what a renewal keeps.
        command.name().map_or(Names::Any, Names::Prefix)
    }

    fn command_needs(&self, command: &Command, need: &mut dyn FnMut(Need<'_>)) {
        let names = self.command_names(command);
        match command {
            Command::ForceRelease { .. } => need(Need::admin(Self::NAME, names)),
            // No lock has this name, and the audit records it.
            Command::ForceRevoke { lease } => {
                need(Need::admin(Self::NAME, Names::Prefix(&events::lease_topic(*lease))));
            }
            _ => need(Need::write(Self::NAME, names)),
        }
    }

    fn query_needs(&self, query: &Query, need: &mut dyn FnMut(Need<'_>)) {
        let service = match query {
            Query::LeaseCounters(_) => "counter",
            Query::LeaseRegisters(_) => "register",
            _ => Self::NAME,
        };
        need(Need::read(service, self.query_names(query)));
    }

    fn query_names<'a>(&self, query: &'a Query) -> Names<'a> {
        match query {
            Query::List(listing) => Names::Prefix(&listing.prefix),
            Query::Leases { .. } => Names::All,
            Query::LeaseLocks(listing) | Query::LeaseCounters(listing) | Query::LeaseRegisters(listing) => {
                Names::Prefix(&listing.prefix)
            }
            _ => query.name().map_or(Names::Any, Names::Prefix),
        }
    }

    fn topic_names<'a>(&self, topic: &'a str) -> Names<'a> {
        if topic.starts_with(events::LEASE_TOPIC) { Names::Any } else { Names::Prefix(topic) }
    }

    fn runs_when_full(&self, command: &Command) -> bool {
        !command.takes_more()
    }

    fn passes_overload(&self, command: &Command) -> bool {
        !command.takes_more()
    }
}

//! Claims: how they join the queue of a lock, are granted, and end.

use quorate_service::{Context, Extended, Millis, Refusal, Tables, Timed, principals};

use super::command::{Acquire, COLLECT_MS, DEFAULT_TTL_MS, Reply, SHARED};
use super::events::{Cause, Event, claim_topic};
use super::forbidden::is_forbidden;
use super::leases;
use super::stored::{
    self, CLAIMS, Claim, GRANTS, Grant, LEASE_CLAIMS, LEASES, LOCKS, Lease, Lock, State, UNSERVED,
    WAIT_DEADLINES,
};
use crate::tokens;

/// A grant after a shorter wait needs no collecting, so the hand-over of a busy lock takes one command.
/// This counts on the logged time, which includes outages.
const SHORT_WAIT_MS: Millis = 250;

/// Whether a client has agreed to collect its grant.
#[derive(Clone, Copy)]
pub(super) enum Delivery {
    Direct,
    Collected,
}

/// The grant with this token, unless it has ended.
pub(super) fn live_grant(tables: &impl Timed, token: u64) -> Option<Grant> {
    tables.get(&GRANTS, &token).filter(|grant| leases::live(tables, grant.lease).is_some())
}

/// Whether the grant with this token is still held.
pub(crate) fn is_held(tables: &impl Timed, token: u64) -> bool {
    live_grant(tables, token).is_some()
}

/// Whether a claim is held or still waits. Otherwise it has ended, and only its rows are left.
pub(super) fn is_live(tables: &impl Extended, claim: &Claim) -> bool {
    let has_left = |deadline| tables.has_passed(deadline) || principals::has_ended(tables, claim.owner);
    !claim.state.waits_until().is_some_and(has_left) && leases::live(tables, claim.lease).is_some()
}

/// One command or tick at work.
pub(super) struct Change<'a, 't, 'c> {
    pub(super) tables: &'a mut Tables<'t>,
    pub(super) context: &'a mut Context<'c>,
    /// How many more claims or leases it may grant or remove.
    pub(super) steps: usize,
}

impl Change<'_, '_, '_> {
    /// Uses up one step, if one is left.
    pub(super) fn step(&mut self) -> bool {
        let Some(left) = self.steps.checked_sub(1) else { return false };
        self.steps = left;
        true
    }

    pub(super) fn acquire(&mut self, acquire: Acquire, delivery: Delivery) -> Result<Reply, Refusal> {
        let Acquire { name, lease, ttl_ms, request, permits, value, wait_ms } = acquire;
        let has_lease = lease.is_some();
        let (lease, row) = match lease {
            Some(lease) => (lease, leases::renewable(self.tables, self.context, lease)?),
            None => leases::new(self.tables, self.context, ttl_ms.unwrap_or(DEFAULT_TTL_MS))?,
        };
        match stored::find_claim(&*self.tables, &name, lease, request) {
            None => {}
            // Its wait is over, but no tick has removed it yet.
            Some((id, claim)) if !is_live(&*self.tables, &claim) => self.end(&name, id, Cause::Expired),
            Some((_, claim)) if (claim.permits, &claim.value) != (permits, &value) => {
                return Err(Refusal::of("claim_exists").with("lease", lease).with("name", name));
            }
            Some((id, claim)) => {
                leases::renew(self.tables, lease, row);
                return Ok(Reply::Claim { lease, token: self.deliver(name, id, claim) });
            }
        }
        if request < row.first_request {
            return Err(Refusal::of("cancelled").with("lease", lease).with("first", row.first_request));
        }
        let mut lock = self.lock(&name);
        let is_free = lock.waiting == 0 && lock.admits(permits);
        if !is_free && wait_ms == 0 {
            let refusal = Refusal::of("locked").with("name", name);
            return Err(refusal.with("held", lock.held).with("waiting", lock.waiting));
        }
        leases::check_claims(self.tables, row.owner)?;

        if has_lease {
            leases::renew(self.tables, lease, row);
        } else {
            leases::insert(self.tables, lease, row);
        }
        leases::change_usage(self.tables, row.owner, |_, usage| usage.claims += 1);
        let (id, deadline) = (self.context.new_id(), self.tables.uptime() + wait_ms);
        self.tables.put(&LEASE_CLAIMS, &(lease, (name.clone(), request)), &id);
        let state = match delivery {
            Delivery::Direct => State::Waiting { deadline },
            Delivery::Collected => State::Enqueued { deadline, since: self.context.time() },
        };
        let mut claim = Claim { lease, owner: row.owner, request, permits, value, state };
        if is_free {
            self.grant(&name, &mut lock, id, &mut claim);
        } else {
            lock.waiting += 1;
            self.tables.put_new(&WAIT_DEADLINES, &(deadline, id), &name);
        }
        self.tables.put(&LOCKS, &name, &lock);
        self.tables.put_new(&CLAIMS, &(name, id), &claim);
        Ok(Reply::Claim { lease, token: claim.state.token() })
    }

    pub(super) fn collect(&mut self, name: String, lease: u64, request: u64) -> Result<Reply, Refusal> {
        let row = leases::renewable(self.tables, self.context, lease)?;
        leases::renew(self.tables, lease, row);
        let found = stored::find_claim(&*self.tables, &name, lease, request);
        Ok(Reply::Claim { lease, token: found.and_then(|(id, claim)| self.deliver(name, id, claim)) })
    }

    /// Returns the token of a claim for a reply to its client. From now on, an offer cannot expire.
    fn deliver(&mut self, name: String, id: u64, mut claim: Claim) -> Option<u64> {
        if let State::Offered { deadline, token } = claim.state {
            claim.state = State::Held { token };
            self.tables.remove(&WAIT_DEADLINES, &(deadline, id));
            self.tables.put(&CLAIMS, &(name, id), &claim);
        }
        claim.state.token()
    }

    /// Returns whether the grant was held.
    pub(super) fn release(&mut self, name: &String, token: u64) -> Result<bool, Refusal> {
        let Some(grant) = self.tables.get(&GRANTS, &token).filter(|grant| grant.name == *name) else {
            return Ok(false);
        };
        let is_held = leases::own_if_live(self.tables, self.context, grant.lease)?.is_some();
        if is_held {
            self.end(name, grant.claim, Cause::Released);
        }
        Ok(is_held)
    }

    /// Returns whether the claim was held or waited.
    pub(super) fn cancel(&mut self, name: &String, lease: u64, request: u64) -> Result<bool, Refusal> {
        let Some(row) = leases::own_if_live(self.tables, self.context, lease)? else { return Ok(false) };
        // One number stands for all cancelled requests, so that they need no rows.
        let first_request = row.first_request.max(request + 1);
        self.tables.put(&LEASES, &lease, &Lease { first_request, ..row });
        let Some((id, claim)) = stored::find_claim(&*self.tables, name, lease, request) else {
            return Ok(false);
        };
        let was_live = is_live(&*self.tables, &claim);
        self.end(name, id, Cause::Released);
        Ok(was_live)
    }

    /// Returns the number of grants that were held. The permits limit the work.
    pub(super) fn force_release(&mut self, name: &String) -> u32 {
        let (mut lock, mut released) = (self.lock(name), 0);
        for (id, claim) in stored::holders(&*self.tables, name, &lock, SHARED as usize) {
            released += u32::from(is_live(&*self.tables, &claim));
            self.remove(name, &mut lock, id, &claim, Cause::Forced);
        }
        self.serve(name, lock);
        released
    }

    /// Ends a claim, unless it is gone already, and passes the lock on.
    pub(super) fn end(&mut self, name: &String, id: u64, cause: Cause) {
        if let Some(claim) = self.tables.get(&CLAIMS, &(name.clone(), id)) {
            let mut lock = self.lock(name);
            self.remove(name, &mut lock, id, &claim, cause);
            self.serve(name, lock);
        }
    }

    pub(super) fn lock(&self, name: &String) -> Lock {
        self.tables.get(&LOCKS, name).unwrap_or_default()
    }

    /// Grants the first waiters while the lock admits them, and removes those that have ended. Then
    /// stores the lock.
    pub(super) fn serve(&mut self, name: &String, mut lock: Lock) {
        while lock.waiting > 0 && !lock.is_full() {
            let first = stored::waiters(&*self.tables, name, &lock, 1).pop();
            let deadline = first.as_ref().and_then(|(_, claim)| claim.state.waits_until());
            let Some(((id, mut claim), deadline)) = first.zip(deadline) else {
                return self.tables.check(false, "the waiters of a lock follow its holders");
            };
            lock.served = id - 1;
            let is_live =
                is_live(&*self.tables, &claim) && !is_forbidden(self.tables, self.context, claim.owner, name);
            if is_live && !lock.admits(claim.permits) {
                break;
            }
            if !self.step() {
                self.tables.put(&UNSERVED, name, &());
                break;
            }
            if is_live {
                self.dequeue(&mut lock, id, deadline);
                self.grant(name, &mut lock, id, &mut claim);
                self.tables.put(&CLAIMS, &(name.clone(), id), &claim);
                self.context.emit_packed(claim_topic(id), &Event::Changed);
            } else {
                self.remove(name, &mut lock, id, &claim, Cause::Expired);
            }
        }
        if lock.held == 0 && lock.waiting == 0 {
            self.tables.remove(&LOCKS, name);
        } else {
            self.tables.put(&LOCKS, name, &lock);
        }
    }

    /// Makes a claim a holder. The caller stores the lock and the claim.
    fn grant(&mut self, name: &str, lock: &mut Lock, id: u64, claim: &mut Claim) {
        self.tables.check(lock.admits(claim.permits), "the grants of a lock do not conflict");
        self.tables.check(id > lock.served, "claims are granted in the order of their arrival");
        let (token, lease) = (tokens::next(self.tables, self.context), claim.lease);
        *lock = Lock { permits: claim.permits, held: lock.held + 1, served: id, ..*lock };
        self.context.emit_packed(name, &Event::Granted { name, token, lease, value: &claim.value });
        self.tables.put_new(&GRANTS, &token, &Grant { name: name.to_owned(), claim: id, lease });
        claim.state = match claim.state {
            State::Enqueued { since, .. } if self.context.time() >= since + SHORT_WAIT_MS => {
                let deadline = self.tables.uptime() + COLLECT_MS;
                self.tables.put(&WAIT_DEADLINES, &(deadline, id), &name.to_owned());
                State::Offered { deadline, token }
            }
            _ => State::Held { token },
        };
    }

    fn dequeue(&mut self, lock: &mut Lock, id: u64, deadline: Millis) {
        self.tables.count_down("the number of a lock's waiters", &mut lock.waiting, 1);
        self.tables.remove(&WAIT_DEADLINES, &(deadline, id));
    }

    /// Removes the rows of a claim.
    fn remove(&mut self, name: &str, lock: &mut Lock, id: u64, claim: &Claim, cause: Cause) {
        if let State::Offered { deadline, .. } = claim.state {
            self.tables.remove(&WAIT_DEADLINES, &(deadline, id));
        }
        match claim.state {
            State::Waiting { deadline } | State::Enqueued { deadline, .. } => {
                self.dequeue(lock, id, deadline)
            }
            State::Held { token } | State::Offered { token, .. } => {
                self.tables.count_down("the number of a lock's holders", &mut lock.held, 1);
                self.tables.remove(&GRANTS, &token);
                self.context.emit_packed(name, &Event::Released { name, token, lease: claim.lease, cause });
            }
        }
        self.tables.remove(&CLAIMS, &(name.to_owned(), id));
        self.tables.remove(&LEASE_CLAIMS, &(claim.lease, (name.to_owned(), claim.request)));
        leases::change_usage(self.tables, claim.owner, |tables, usage| {
            tables.count_down("the number of an owner's claims", &mut usage.claims, 1);
        });
        self.context.emit_packed(claim_topic(id), &Event::Changed);
    }
}

//! Checks leases and locks against a model that keeps all claims in one list, and ends them eagerly.
//! Replies, refusals, holders, waiters, offers, lists and fences must agree.

use std::collections::BTreeMap;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use quorate_service::Millis;

use super::locks_support::Cluster;
use crate::locks::{
    Acquire, COLLECT_MS, ClaimState, Command, LeaseLocks, LeaseRows, LockState, Reply, SHARED,
};

const NAMES: [&str; 2] = ["a", "b"];

/// Leases and grants are counted from the newest one, because their ids are not known beforehand.
#[derive(Debug, Clone)]
enum Step {
    Create { ttl_ms: Millis, principal: u64 },
    Renew { lease: usize },
    Revoke { lease: usize },
    Acquire { lease: usize, name: &'static str, request: u64, permits: u32, wait_ms: Millis, collects: bool },
    Collect { claim: usize },
    ForceRevoke { lease: usize },
    Release { grant: usize },
    Cancel { lease: usize, name: &'static str, request: u64 },
    Force { name: &'static str },
    Advance(Millis),
    Outage(Millis),
}

/// A step, and whether a stranger takes it instead of the lease's owner.
fn step() -> impl Strategy<Value = (Step, bool)> {
    let (lease, name, request) = (|| 0..4_usize, || select(NAMES.to_vec()), || 0..4_u64);
    let (permits, wait) = (select(vec![1, 1, 2, SHARED]), select(vec![0, 1_000, 60_000, 60_000]));
    let step = prop_oneof![
        4 => (select(vec![1_000_u64, 3_000, 9_000, 30_000]), 1..3_u64)
            .prop_map(|(ttl_ms, principal)| Step::Create { ttl_ms, principal }),
        2 => lease().prop_map(|lease| Step::Renew { lease }),
        1 => lease().prop_map(|lease| Step::Revoke { lease }),
        14 => (lease(), name(), request(), permits, wait, any::<bool>())
            .prop_map(|(lease, name, request, permits, wait_ms, collects)| {
                Step::Acquire { lease, name, request, permits, wait_ms, collects }
            }),
        3 => (0..4_usize).prop_map(|claim| Step::Collect { claim }),
        1 => lease().prop_map(|lease| Step::ForceRevoke { lease }),
        5 => (0..8_usize).prop_map(|grant| Step::Release { grant }),
        2 => (lease(), name(), request()).prop_map(|(lease, name, request)| Step::Cancel { lease, name, request }),
        1 => name().prop_map(|name| Step::Force { name }),
        6 => select(vec![1_u64, 249, 500, 999, 1_000, COLLECT_MS - 1]).prop_map(Step::Advance),
        1 => Just(Step::Outage(65_000)),
    ];
    (step, prop::bool::weighted(0.05))
}

#[derive(Clone, Copy)]
struct Lease {
    owner: u64,
    ttl: Millis,
    deadline: Millis,
    first_request: u64,
}

struct Claim {
    name: String,
    lease: u64,
    request: u64,
    permits: u32,
    deadline: Millis,
    is_held: bool,
    /// The time of its `enqueue`.
    enqueued: Option<Millis>,
    /// Whether it is held only until its deadline.
    is_offered: bool,
    /// The model takes tokens from the service, because it does not fix their order between locks.
    token: Option<u64>,
}

#[derive(Default)]
struct Model {
    time: Millis,
    uptime: Millis,
    leases: BTreeMap<u64, Lease>,
    /// In the order of their arrival.
    claims: Vec<Claim>,
    /// The id and owner of each lease that ever existed, oldest first.
    created: Vec<(u64, u64)>,
    /// The lock, lease and token of each grant that ever existed, by token.
    granted: Vec<(String, u64, u64)>,
}

impl Model {
    /// The command for a step, and the owner of its lease.
    fn command(&self, step: &Step) -> Option<(Command, u64)> {
        let nth = |nth: usize| self.created.iter().rev().nth(nth).copied();
        Some(match *step {
            Step::Create { ttl_ms, principal } => (Command::CreateLease { ttl_ms }, principal),
            Step::Renew { lease } => {
                nth(lease).map(|(lease, owner)| (Command::RenewLease { lease }, owner))?
            }
            Step::Revoke { lease } => {
                nth(lease).map(|(lease, owner)| (Command::RevokeLease { lease }, owner))?
            }
            Step::Acquire { lease, name, request, permits, wait_ms, collects } => {
                let (lease, owner) = nth(lease)?;
                let acquire = Acquire { lease: Some(lease), request, permits, wait_ms, ..Acquire::new(name) };
                (if collects { Command::Enqueue(acquire) } else { Command::Acquire(acquire) }, owner)
            }
            Step::Collect { claim } => {
                let Claim { ref name, lease, request, .. } = *self.claims.get(claim)?;
                (Command::Collect { name: name.clone(), lease, request }, self.leases[&lease].owner)
            }
            Step::ForceRevoke { lease } => (Command::ForceRevoke { lease: nth(lease)?.0 }, 0),
            Step::Release { grant } => {
                let (name, lease, token) = self.granted.iter().rev().nth(grant)?.clone();
                (Command::Release { name, token }, self.created.iter().find(|(id, _)| *id == lease)?.1)
            }
            Step::Cancel { lease, name, request } => {
                let (lease, owner) = nth(lease)?;
                (Command::Cancel { name: name.to_owned(), lease, request }, owner)
            }
            Step::Force { name } => (Command::ForceRelease { name: name.to_owned() }, 0),
            Step::Advance(_) | Step::Outage(_) => return None,
        })
    }

    fn own(&mut self, lease: u64, caller: u64) -> Result<Option<&mut Lease>, &'static str> {
        match self.leases.get_mut(&lease) {
            Some(lease) if lease.owner != caller => Err("not_owner"),
            lease => Ok(lease),
        }
    }

    fn renew(&mut self, lease: u64, caller: u64) -> Result<Millis, &'static str> {
        let now = self.uptime;
        let lease = self.own(lease, caller)?.ok_or("lease_ended")?;
        lease.deadline = now + lease.ttl;
        Ok(lease.ttl)
    }

    /// Returns the number of claims that it removes.
    fn remove(&mut self, which: impl Fn(&Claim) -> bool) -> usize {
        self.claims.extract_if(.., |claim| which(claim)).count()
    }

    /// `id` is the command's id. The token of a new grant is 0.
    fn apply(&mut self, command: &Command, caller: u64, id: u64) -> Result<Reply, &'static str> {
        Ok(match command {
            Command::CreateLease { ttl_ms } => {
                let lease =
                    Lease { owner: caller, ttl: *ttl_ms, deadline: self.uptime + ttl_ms, first_request: 0 };
                self.leases.insert(id, lease);
                self.created.push((id, caller));
                Reply::Lease { lease: id, ttl_ms: *ttl_ms }
            }
            Command::RenewLease { lease } => {
                Reply::Lease { lease: *lease, ttl_ms: self.renew(*lease, caller)? }
            }
            Command::RevokeLease { lease } => {
                self.own(*lease, caller)?;
                Reply::Ended { ended: self.leases.remove(lease).is_some() }
            }
            Command::Acquire(acquire) => self.acquire(acquire, caller, None)?,
            Command::Enqueue(acquire) => self.acquire(acquire, caller, Some(self.time))?,
            Command::Collect { name, lease, request } => {
                self.renew(*lease, caller)?;
                Reply::Claim { lease: *lease, token: self.collect(name, *lease, *request) }
            }
            Command::ForceRevoke { lease } => Reply::Ended { ended: self.leases.remove(lease).is_some() },
            Command::Release { token, .. } => {
                let is_it = |claim: &Claim| claim.token == Some(*token);
                if let Some(lease) = self.claims.iter().find(|claim| is_it(claim)).map(|claim| claim.lease) {
                    self.own(lease, caller)?;
                }
                Reply::Ended { ended: self.remove(is_it) > 0 }
            }
            Command::Cancel { name, lease, request } => {
                if let Some(lease) = self.own(*lease, caller)? {
                    lease.first_request = lease.first_request.max(request + 1);
                }
                let is_it =
                    |claim: &Claim| (&claim.name, claim.lease, claim.request) == (name, *lease, *request);
                Reply::Ended { ended: self.remove(is_it) > 0 }
            }
            Command::ForceRelease { name } => {
                Reply::Forced { released: self.remove(|claim| claim.name == *name && claim.is_held) as u32 }
            }
        })
    }

    fn collect(&mut self, name: &str, lease: u64, request: u64) -> Option<u64> {
        let claim =
            self.claims.iter_mut().find(|it| (&*it.name, it.lease, it.request) == (name, lease, request))?;
        claim.is_offered = false;
        claim.token
    }

    fn acquire(
        &mut self,
        acquire: &Acquire,
        caller: u64,
        enqueued: Option<Millis>,
    ) -> Result<Reply, &'static str> {
        let Acquire { ref name, request, permits, wait_ms, .. } = *acquire;
        let lease = acquire.lease.unwrap();
        let first_request = self.own(lease, caller)?.ok_or("lease_ended")?.first_request;
        let others: Vec<_> = self.claims.iter().filter(|claim| claim.name == *name).collect();
        let is_free = fits(&others, permits);
        let token = match others.iter().find(|claim| (claim.lease, claim.request) == (lease, request)) {
            Some(claim) if claim.permits != permits => return Err("claim_exists"),
            Some(_) => self.collect(name, lease, request),
            None if request < first_request => return Err("cancelled"),
            None if !is_free && wait_ms == 0 => return Err("locked"),
            None => {
                let (name, deadline) = (name.clone(), self.uptime + wait_ms);
                self.claims.push(Claim {
                    name,
                    lease,
                    request,
                    permits,
                    deadline,
                    is_held: is_free,
                    enqueued,
                    is_offered: false,
                    token: None,
                });
                is_free.then_some(0)
            }
        };
        self.renew(lease, caller)?;
        Ok(Reply::Claim { lease, token })
    }

    /// Removes what has ended, and grants each waiter that fits to all claims before it.
    fn settle(&mut self) {
        let now = self.uptime;
        self.leases.retain(|_, lease| lease.deadline > now);
        self.claims.retain(|claim| {
            self.leases.contains_key(&claim.lease)
                && ((claim.is_held && !claim.is_offered) || claim.deadline > now)
        });
        for at in 0..self.claims.len() {
            let (before, claim) = (&self.claims[..at], &self.claims[at]);
            let before: Vec<_> = before.iter().filter(|other| other.name == claim.name).collect();
            if !claim.is_held && fits(&before, claim.permits) {
                let claim = &mut self.claims[at];
                (claim.is_held, claim.deadline) = (true, now + COLLECT_MS);
                claim.is_offered = claim.enqueued.is_some_and(|time| self.time - time >= 250);
            }
        }
    }

    /// Compares the locks, and takes over the tokens of new grants.
    fn compare(&mut self, cluster: &Cluster) {
        let (last, mut new) = (self.granted.last().map_or(0, |(_, _, token)| *token), Vec::new());
        for name in NAMES {
            let lock: LockState =
                serde_json::from_value(cluster.get("show", &format!("name={name}"))).unwrap();
            let claims = self.claims.iter_mut().filter(|claim| claim.name == name);
            let (held, waiting): (Vec<_>, Vec<_>) = claims.partition(|claim| claim.is_held);
            assert_eq!((lock.held as usize, lock.waiting as usize), (held.len(), waiting.len()), "{lock:?}");
            let remaining = |lease: u64| self.leases[&lease].deadline - self.uptime;
            let waiters =
                lock.waiters.iter().map(|waiter| (waiter.lease, waiter.permits, waiter.remaining_ms));
            let expected = waiting.iter().map(|claim| (claim.lease, claim.permits, remaining(claim.lease)));
            assert!(waiters.eq(expected), "{lock:?}");
            assert_eq!(lock.holders.len(), held.len());
            for (holder, claim) in lock.holders.iter().zip(held) {
                assert_eq!((holder.lease, holder.remaining_ms), (claim.lease, remaining(claim.lease)));
                match claim.token.replace(holder.token) {
                    Some(token) => assert_eq!(token, holder.token),
                    None => new.push((name.to_owned(), claim.lease, holder.token)),
                }
            }
        }
        new.sort_by_key(|(_, _, token)| *token);
        let tokens = new.iter().map(|(_, _, token)| *token);
        assert!([last].into_iter().chain(tokens).is_sorted_by(|a, b| a < b), "{last}, then {new:?}");
        self.granted.extend(new);
    }

    /// Compares the list of leases, and the claims of those that steps can name.
    fn compare_lists(&self, cluster: &Cluster) {
        let list: LeaseRows = serde_json::from_value(cluster.get("leases", "")).unwrap();
        let expected = self.leases.iter().map(|(id, lease)| (*id, Some(lease.owner)));
        assert!(list.leases.iter().map(|row| (row.lease, row.owner)).eq(expected), "{list:?}");
        for lease in self.leases.keys().rev().take(4) {
            let list: LeaseLocks =
                serde_json::from_value(cluster.get("lease_locks", &format!("lease={lease}"))).unwrap();
            let mut claims = Vec::from_iter(self.claims.iter().filter(|claim| claim.lease == *lease));
            claims.sort_by_key(|claim| (claim.name.clone(), claim.request));
            let expected = claims.iter().map(|claim| match (claim.is_held, claim.is_offered) {
                (false, _) => (&claim.name, ClaimState::Waiting, None),
                (true, true) => (&claim.name, ClaimState::Offered, None),
                (true, false) => (&claim.name, ClaimState::Held, claim.token),
            });
            assert!(list.locks.iter().map(|row| (&row.name, row.state, row.token)).eq(expected), "{list:?}");
        }
    }
}

/// Whether a claim with these permits can hold a lock, given the claims before it.
fn fits(before: &[&Claim], permits: u32) -> bool {
    before.len() < permits as usize && before.iter().all(|claim| claim.is_held && claim.permits == permits)
}

fn run(steps: &[(Step, bool)]) {
    let (mut cluster, mut model) = (Cluster::new(), Model::default());
    for (step, is_stranger) in steps {
        if let Some((command, owner)) = model.command(step) {
            cluster.principal = if *is_stranger { 9 } else { owner };
            let found = cluster.send(&command);
            let expected = model.apply(&command, cluster.principal, cluster.replicas.reader().revision());
            match (expected, found) {
                (Ok(Reply::Claim { token: Some(0), .. }), Ok(Reply::Claim { token: Some(token), .. })) => {
                    let claim = model.claims.last_mut().unwrap();
                    claim.token = Some(token);
                    assert!(model.granted.last().is_none_or(|(_, _, last)| *last < token));
                    model.granted.push((claim.name.clone(), claim.lease, token));
                }
                (expected, found) => assert_eq!(found, expected.map_err(str::to_owned), "{command:?}"),
            }
        } else if let Step::Advance(time) = step {
            cluster.advance(*time);
            model.uptime += time;
        } else if let Step::Outage(length) = step {
            cluster.outage(*length);
            cluster.settle();
        }
        model.time = cluster.time;
        model.settle();
        model.compare(&cluster);
        model.compare_lists(&cluster);
        for (_, _, token) in model.granted.iter().rev().take(3) {
            assert_eq!(
                cluster.writes_with(*token),
                model.claims.iter().any(|claim| claim.token == Some(*token))
            );
        }
    }
    cluster.advance(30_000);
    cluster.assert_is_empty();
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Default::default()
    })]

    #[test]
    fn locks_agree_with_a_model(steps in vec(step(), 1..120)) {
        run(&steps);
    }
}

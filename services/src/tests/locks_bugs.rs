//! Faults that users of other lock services have reported, work that exceeds one command, and the
//! stored bytes. The client's tests cover a holder that is cut off.

use quorate_machine::delta::{Command as Delta, DeltaResult};
use quorate_machine::versions::VERSION_3;
use quorate_machine::{GAP, SystemCommand, passes_overload};
use quorate_service::{Service, codec};
use quorate_testing::Kit;

use super::locks_support::{Cluster, claim};
use super::{open, session_in, system};
use crate::locks::{Acquire, Command, Locks, Reply, SHARED};

/// A cluster in which a lease of 10 s holds the lock `x`. Also returns the lease and the token.
fn held() -> (Cluster, u64, u64) {
    let mut cluster = Cluster::new();
    let lease = cluster.lease(10_000);
    let token = cluster.acquire(claim("x", lease)).unwrap().unwrap();
    (cluster, lease, token)
}

fn release(token: u64) -> Command {
    Command::Release { name: "x".to_owned(), token }
}

/// etcd#15247, etcd#12528: an old primary saw the lease expire, and its decision arrives late.
#[test]
fn a_tick_that_follows_a_renewal_ends_nothing() {
    let (mut cluster, lease, token) = held();
    cluster.time = 9_999;
    cluster.send(&Command::RenewLease { lease }).unwrap();
    cluster.advance(1);
    assert!(cluster.writes_with(token));
    cluster.advance(9_998);
    assert!(cluster.writes_with(token));
    cluster.advance(1);
    assert!(!cluster.writes_with(token));
}

/// etcd#9888, etcd#17132
#[test]
fn repeated_elections_do_not_renew_a_lease() {
    let (mut cluster, _, token) = held();
    for _ in 0..10 {
        assert!(cluster.writes_with(token));
        cluster.outage(2_000);
        cluster.replicas.reopen();
        cluster.advance(1_000);
    }
    assert!(!cluster.writes_with(token));
    cluster.assert_is_empty();
}

/// consul#1162
#[test]
fn an_outage_takes_no_lock_and_no_place_in_the_queue() {
    let (mut cluster, lease, token) = held();
    let waiter = cluster.lease(10_000);
    cluster.acquire(Acquire { wait_ms: 5_000, ..claim("x", waiter) }).unwrap();
    cluster.outage(65_000);
    cluster.advance(1_000);
    cluster.send(&Command::RenewLease { lease }).unwrap();
    assert_eq!(cluster.send(&release(token)), Ok(Reply::Ended { ended: true }));
    assert!(cluster.token("x", waiter) > Some(token));
}

/// etcd#11456, etcd#9921. No tick has removed the expired lease yet.
#[test]
fn a_lock_is_never_granted_to_an_expired_lease() {
    let (mut cluster, _, token) = held();
    let [expired, live] = [1_000, 10_000].map(|ttl| cluster.lease(ttl));
    for lease in [expired, live] {
        assert_eq!(cluster.acquire(claim("x", lease)), Ok(None));
    }
    cluster.time = 1_000;
    assert_eq!(cluster.acquire(claim("y", expired)).unwrap_err(), "lease_ended");
    cluster.send(&release(token)).unwrap();
    assert_eq!(cluster.token("x", expired), None);
    assert!(cluster.token("x", live) > Some(token));
}

/// etcd PR 20590
#[test]
fn a_renewal_fails_after_a_revocation_or_an_expiry() {
    let (mut cluster, revoked, _) = held();
    let expired = cluster.lease(1_000);
    cluster.send(&Command::RevokeLease { lease: revoked }).unwrap();
    cluster.time = 1_000;
    for lease in [revoked, expired] {
        assert_eq!(cluster.send(&Command::RenewLease { lease }).unwrap_err(), "lease_ended");
    }
}

/// etcd#10686
#[test]
fn many_leases_expire_in_bounded_steps_also_across_a_restart() {
    let mut cluster = Cluster::new();
    let acquire = |n| Command::Acquire(Acquire::new(format!("lock{n}")));
    let deltas: Vec<_> =
        (0..600).map(|n| Delta::sessionless(Locks::NAME, codec::encode(&acquire(n)))).collect();
    cluster.replicas.apply(0, &deltas);
    cluster.time = 10_000;
    cluster.tick();
    cluster.replicas.reopen();
    assert!(cluster.settle() > 1);
    cluster.assert_is_empty();
}

/// etcd#10686
#[test]
fn only_commands_that_take_more_are_stopped_by_overload() {
    let registry = Cluster::new().replicas.registry().clone();
    let name = || "x".to_owned();
    for (command, passes) in [
        (Command::CreateLease { ttl_ms: 1_000 }, false),
        (Command::Acquire(Acquire::new("x")), false),
        (Command::RenewLease { lease: 1 }, true),
        (Command::RevokeLease { lease: 1 }, true),
        (Command::Enqueue(Acquire::new("x")), false),
        (Command::Collect { name: name(), lease: 1, request: 0 }, true),
        (Command::ForceRevoke { lease: 1 }, true),
        (release(1), true),
        (Command::Cancel { name: name(), lease: 1, request: 0 }, true),
        (Command::ForceRelease { name: name() }, true),
    ] {
        assert_eq!(passes_overload(&registry, Locks::NAME, &codec::encode(&command)), passes, "{command:?}");
        assert_eq!(Locks.runs_when_full(&command), passes, "{command:?}");
    }
}

/// CURATOR-696: a leader returns with a new lease, and must not take the old grant for its own.
#[test]
fn a_grant_belongs_to_one_lease() {
    let (mut cluster, old, token) = held();
    let new = cluster.lease(60_000);
    assert_eq!(cluster.acquire(claim("x", new)), Ok(None));
    assert_eq!([old, new].map(|lease| cluster.token("x", lease)), [Some(token), None]);
    cluster.advance(10_000);
    let next = cluster.token("x", new).unwrap();
    assert!(next > token && cluster.token("x", old).is_none());
    assert_eq!(cluster.send(&release(token)), Ok(Reply::Ended { ended: false }));
    assert_eq!([token, next].map(|token| cluster.writes_with(token)), [false, true]);
}

/// CURATOR-202
#[test]
fn an_orphaned_waiter_blocks_others_only_until_its_lease_ends() {
    let mut cluster = Cluster::new();
    let [reader, orphan, late] = [60_000, 1_000, 60_000].map(|ttl| cluster.lease(ttl));
    let shared = |lease| Acquire { permits: SHARED, ..claim("x", lease) };
    assert!(cluster.acquire(shared(reader)).unwrap().is_some());
    assert_eq!(cluster.acquire(claim("x", orphan)), Ok(None));
    assert_eq!(cluster.acquire(shared(late)), Ok(None));
    cluster.advance(1_000);
    assert!(cluster.token("x", late).is_some());
}

/// CURATOR-202
#[test]
fn a_cancel_covers_an_acquire_that_arrives_after_it() {
    let (mut cluster, lease, _) = held();
    let cancel = Command::Cancel { name: "y".to_owned(), lease, request: 5 };
    assert_eq!(cluster.send(&cancel), Ok(Reply::Ended { ended: false }));
    assert_eq!(cluster.acquire(Acquire { request: 5, ..claim("y", lease) }).unwrap_err(), "cancelled");
    assert!(cluster.acquire(Acquire { request: 6, ..claim("y", lease) }).unwrap().is_some());
}

/// nats-server#3653, redis#1525
#[test]
fn neither_a_query_nor_the_wall_clock_ends_a_lease() {
    let (mut cluster, _, token) = held();
    let params = format!("token={token}");
    let (answer, waits) =
        cluster.replicas.ask(|reader| reader.ask(Locks::NAME, "held", &params, Some(10_000)));
    assert_eq!(answer.unwrap(), br#"{"held":true}"#);
    assert_eq!(waits.uptime, Some(10_000), "the server must wait for the tick, and ask again");
    cluster.outage(3_600_000);
    cluster.settle();
    assert!(cluster.writes_with(token));
}

#[test]
fn a_retry_renews_nothing() {
    let (mut cluster, lease, token) = held();
    let session = session_in(&cluster.apply(open()));
    let renew = codec::encode(&Command::RenewLease { lease });
    let renew = Delta { session, sequence: 1, ..Delta::sessionless(Locks::NAME, renew) };
    let first = cluster.apply(renew.clone());
    cluster.advance(9_000);
    assert_eq!(cluster.apply(renew), first);
    cluster.advance(1_000);
    assert!(!cluster.writes_with(token));
}

#[test]
fn an_acquire_after_the_end_of_its_wait_queues_again_also_before_the_tick() {
    let (mut cluster, _, token) = held();
    let lease = cluster.lease(10_000);
    for time in [0, 1_000] {
        cluster.time = time;
        assert_eq!(cluster.acquire(Acquire { wait_ms: 1_000, ..claim("x", lease) }), Ok(None));
    }
    cluster.send(&release(token)).unwrap();
    assert!(cluster.token("x", lease) > Some(token));
}

#[test]
fn ticks_finish_a_release_and_a_revocation_with_many_claims() {
    let (mut cluster, _, token) = held();
    let lease = cluster.lease(10_000);
    let read = |request| Command::Acquire(Acquire { request, permits: SHARED, ..claim("x", lease) });
    let deltas: Vec<_> = (0..500).map(|n| Delta::sessionless(Locks::NAME, codec::encode(&read(n)))).collect();
    cluster.replicas.apply(0, &deltas);
    let counted = |cluster: &Cluster| cluster.get("show", "name=x")["held"].as_u64().unwrap();

    cluster.send(&release(token)).unwrap();
    assert_eq!(counted(&cluster), 128);
    cluster.settle();
    assert_eq!(counted(&cluster), 500);
    let last = cluster.token("x", lease).unwrap() + 499;
    assert!(cluster.writes_with(last), "each grant has its own token");

    cluster.send(&Command::RevokeLease { lease }).unwrap();
    assert_eq!(counted(&cluster), 500 - 128);
    assert!(!cluster.writes_with(last), "all grants end at once");
    cluster.advance(10_000);
    cluster.assert_is_empty();
}

#[test]
fn a_restore_ends_all_leases_and_its_tokens_are_larger() {
    let (mut cluster, lease, token) = held();
    let waiter = cluster.lease(60_000);
    cluster.acquire(claim("x", waiter)).unwrap();
    cluster.replicas.restore(0);
    assert!(!cluster.writes_with(token));
    assert_eq!(cluster.acquire(Acquire::new("x")).unwrap_err(), "locked", "its holder may still work");
    cluster.advance(60_000);
    cluster.assert_is_empty();
    assert_eq!(cluster.send(&Command::RenewLease { lease }).unwrap_err(), "lease_ended");
    assert!(cluster.acquire(Acquire::new("x")).unwrap().unwrap() > token + GAP);
}

#[test]
fn a_second_restore_of_a_backup_gives_larger_tokens_than_the_first() {
    const NOW: u64 = 1_800_000_000_000;
    let [first, second] = [NOW, NOW + 1_000].map(|now| {
        let (mut cluster, ..) = held();
        cluster.time = now;
        cluster.replicas.restore(now);
        cluster.acquire(Acquire::new("y")).unwrap().unwrap()
    });
    assert!(first > 1_000 * GAP, "the old cluster may have granted more locks than the gap");
    assert!(second >= first + 1_000_000 && second < 1 << 53, "{first}, then {second}");
}

#[test]
fn a_return_to_the_first_state_gives_larger_tokens_than_a_chain_of_restores() {
    const NOW: u64 = 1_800_000_000_000;
    let token_after = |restores: &[u64]| {
        let (mut cluster, ..) = held();
        let tokens = restores.iter().map(|now| {
            cluster.time = *now;
            cluster.replicas.restore(*now);
            cluster.acquire(Acquire::new(now.to_string())).unwrap().unwrap()
        });
        Vec::from_iter(tokens)
    };
    let tokens = [token_after(&[NOW, NOW + 1_000, NOW + 2_000]), token_after(&[NOW + 3_000])].concat();
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");
}

#[test]
fn commands_replies_and_rows_keep_their_bytes() {
    let mut kit = Kit::new(Locks);
    let (session, name) = (kit.session(), || "x".to_owned());
    let Ok(Reply::Lease { lease, .. }) = kit.call(session, &Command::CreateLease { ttl_ms: 2_000 }) else {
        panic!("no lease");
    };
    let reader = Acquire { ttl_ms: Some(3_000), permits: 2, value: "v".to_owned(), ..Acquire::new("x") };
    for command in [
        Command::Acquire(reader),
        Command::Acquire(Acquire { request: 4, ..claim("x", lease) }),
        Command::RenewLease { lease },
        Command::Cancel { name: name(), lease, request: 3 },
        Command::RevokeLease { lease: 99 },
        release(99),
        Command::ForceRelease { name: "y".to_owned() },
        Command::Enqueue(Acquire { request: 5, ..claim("x", lease) }),
        Command::Collect { name: name(), lease, request: 5 },
        Command::ForceRevoke { lease: 99 },
    ] {
        kit.call(session, &command).unwrap();
    }
    kit.pins(concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/locks.pins"));
}

#[test]
fn a_full_state_leaves_locks_a_bounded_reserve_from_version_4() {
    let mut cluster = Cluster::at_version(VERSION_3);
    let newest = cluster.replicas.registry().versions().clone();
    let add = |n: usize| {
        let add = crate::counter::Command::Add { name: format!("{n:0200}"), amount: 1 };
        Delta::sessionless("counter", codec::encode(&add))
    };
    // The other data exceeds the limit by more than the reserve.
    for part in [0..3_000, 3_000..6_000] {
        cluster.replicas.apply(0, &Vec::from_iter(part.map(add)));
    }
    cluster.apply(system(SystemCommand::Set { name: "max-state-size".to_owned(), value: "1KiB".to_owned() }));
    assert_eq!(cluster.acquire(Acquire::new("x")).unwrap_err(), "state_full");
    cluster.apply(system(SystemCommand::Finalize(newest)));
    assert!(matches!(cluster.apply(open()), DeltaResult::Reply(_)));
    let large =
        |n| Command::Acquire(Acquire { value: "v".repeat(1_000), ..Acquire::new(format!("lock{n}")) });
    let claims =
        Vec::from_iter((0..1_100).map(|n| Delta::sessionless(Locks::NAME, codec::encode(&large(n)))));
    // Leases that end give their part back.
    for _ in 0..2 {
        let outcomes = cluster.replicas.apply(cluster.time, &claims);
        let granted =
            outcomes.iter().filter(|outcome| matches!(outcome.result, DeltaResult::Reply(_))).count();
        assert!((600..1_048).contains(&granted), "{granted} locks");
        cluster.replicas.reopen();
        assert_eq!(cluster.send(&large(2_000)).unwrap_err(), "state_full");
        cluster.time += 10_000;
        cluster.tick();
        cluster.settle();
        assert!(matches!(cluster.apply(add(6_000)), DeltaResult::Refused(_)));
    }
}

//! A lease with many claims or keys must not delay the end of other leases.

use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command as Delta, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::versions::{VERSION_3, VERSION_4};
use quorate_service::{Service as _, codec};

use super::locks_support::{Cluster, claim};
use crate::keys::Keys;
use crate::locks::{Acquire, Command, Locks, SHARED};

fn acquire_all(cluster: &mut Cluster, claims: impl Iterator<Item = Acquire>) {
    let commands = claims.map(|claim| codec::encode(&Command::Acquire(claim)));
    apply_all(cluster, Locks::NAME, commands.collect());
}

fn apply_all(cluster: &mut Cluster, service: &'static str, commands: Vec<Vec<u8>>) {
    let deltas: Vec<_> = commands.into_iter().map(|body| Delta::sessionless(service, body)).collect();
    for outcome in cluster.replicas.apply(cluster.time, &deltas) {
        assert!(matches!(outcome.result, DeltaResult::Reply(_)), "{:?}", outcome.result);
    }
}

/// Lets the leases of 10 s end, and counts the ticks until `is_done`. Then checks that an upgrade in the
/// middle of the sweep leaves no rows behind.
fn ticks_until(mut cluster: Cluster, is_done: impl Fn(&Cluster) -> bool) -> u64 {
    let ticks = (1..100).find(|tick| {
        cluster.time = 10_000 + tick;
        cluster.tick();
        is_done(&cluster)
    });
    let finalize = SystemCommand::Finalize(cluster.replicas.registry().versions().clone());
    cluster.apply(Delta::sessionless(SYSTEM_SERVICE, codec::encode(&finalize)));
    cluster.replicas.reopen();
    cluster.advance(60_000);
    cluster.assert_is_empty();
    assert!(!has_row(&cluster, "lease_cursors") && !has_row(&cluster, "key-"));
    ticks.unwrap()
}

fn has_row(cluster: &Cluster, part: &str) -> bool {
    cluster.replicas.rows().iter().any(|(key, _)| String::from_utf8_lossy(key).contains(part))
}

fn ticks_until_hand_over(version: u32, leases: usize, claims: usize) -> u64 {
    let mut cluster = Cluster::at_version(version);
    for _ in 0..leases {
        let large = cluster.lease(10_000);
        acquire_all(&mut cluster, (0..claims).map(|n| claim(&format!("{large}/{n}"), large)));
    }
    let [holder, waiter] = [10_000, 60_000].map(|ttl| cluster.lease(ttl));
    acquire_all(&mut cluster, [claim("x", holder), claim("x", waiter)].into_iter());
    ticks_until(cluster, |cluster| cluster.token("x", waiter).is_some())
}

#[test]
fn a_lease_with_many_claims_delays_no_other_lock() {
    assert_eq!(ticks_until_hand_over(VERSION_4, 1, 2_000), 1);
    assert_eq!(ticks_until_hand_over(VERSION_3, 1, 2_000), 8, "as in release 0.3.0");
}

#[test]
fn a_lease_that_had_its_turn_goes_to_the_end_of_the_queue() {
    assert_eq!(ticks_until_hand_over(VERSION_4, 100, 20), 2);
}

#[test]
fn a_lock_with_many_dead_waiters_delays_no_other_lock() {
    let mut cluster = Cluster::new();
    let [dead, readers] = [10_000, 60_000].map(|ttl| cluster.lease(ttl));
    acquire_all(&mut cluster, (0..3_000).map(|request| Acquire { request, ..claim("a", dead) }));
    let holder = cluster.lease(10_000);
    cluster.acquire(claim("x", holder)).unwrap();
    let read = |request| Acquire { request, permits: SHARED, ..claim("x", readers) };
    acquire_all(&mut cluster, (0..300).map(read));
    assert_eq!(ticks_until(cluster, |cluster| cluster.get("show", "name=x")["held"] == 300), 2);
}

#[test]
fn a_lease_with_many_keys_delays_no_other_expiry() {
    for (version, ticks) in [(VERSION_4, 1), (VERSION_3, 4)] {
        let mut cluster = Cluster::at_version(version);
        for (name, keys) in [("large", 2_000), ("small", 1)] {
            let lease = cluster.lease(10_000);
            let fields =
                (0..keys).map(|n| format!(r#"{{"counter":"key-{name}{n}","value":1,"lease":{lease}}}"#));
            let sets =
                fields.map(|fields| cluster.replicas.encode(Keys::NAME, "set", &fields).unwrap()).collect();
            apply_all(&mut cluster, Keys::NAME, sets);
        }
        assert_eq!(
            ticks_until(cluster, |cluster| !has_row(cluster, "key-small")),
            ticks,
            "version {version}"
        );
    }
}

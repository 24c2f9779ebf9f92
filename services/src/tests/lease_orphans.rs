//! The leases of an access token that has ended, or has lost a permission.

use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{ACCESS_SERVICE, Command as Delta, DeltaResult};
use quorate_machine::versions::{VERSION_3, VERSION_4, VERSION_6, VERSION_7};
use quorate_service::{Service as _, codec};

use super::locks_support::{Cluster, claim};
use crate::locks::{Command, Locks};

fn administer(cluster: &mut Cluster, command: &AccessCommand) {
    cluster.principal = 0;
    let result = cluster.apply(Delta::sessionless(ACCESS_SERVICE, codec::encode(command)));
    assert!(matches!(result, DeltaResult::Reply(_)), "{result:?}");
}

/// Creates a token, which sends the next commands.
fn log_in(cluster: &mut Cluster, name: &str, ttl_ms: Option<u64>) {
    let (hash, allow) = ([name.as_bytes()[0]; 32], vec!["*=write".parse().unwrap()]);
    administer(cluster, &AccessCommand::CreateToken { name: name.to_owned(), hash, allow, ttl_ms });
    cluster.principal = cluster.replicas.reader().revision();
}

fn secured(version: u32) -> Cluster {
    let mut cluster = Cluster::at_version(version);
    let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
    administer(&mut cluster, &AccessCommand::SetAuthority(authority));
    cluster
}

fn revoke(cluster: &mut Cluster, name: &str) {
    administer(cluster, &AccessCommand::RevokeToken { name: name.to_owned() });
}

fn lives(cluster: &Cluster, lease: u64) -> bool {
    cluster.replicas.query(Locks::NAME, "lease", &format!("lease={lease}")).is_ok()
}

#[test]
fn they_end_at_once_from_version_4_but_a_lock_lasts_for_its_ttl() {
    for (version, ends) in [(VERSION_4, true), (VERSION_3, false)] {
        let mut cluster = secured(version);
        log_in(&mut cluster, "ada", None);
        let [holder, waiter, idle] = [10_000, 60_000, 60_000].map(|ttl| cluster.lease(ttl));
        let token = cluster.acquire(claim("x", holder)).unwrap();
        cluster.acquire(claim("x", waiter)).unwrap();
        log_in(&mut cluster, "bob", None);
        let next = cluster.lease(60_000);
        cluster.acquire(claim("x", next)).unwrap();

        revoke(&mut cluster, "ada");
        assert_eq!(cluster.replicas.reader().next_uptime_deadline().unwrap() == Some(0), ends);
        cluster.advance(9_999);
        assert_eq!([waiter, idle, next].map(|lease| lives(&cluster, lease)), [!ends, !ends, true]);
        assert_eq!(cluster.token("x", holder), token);
        cluster.advance(1);
        assert_eq!(cluster.token("x", next).is_some(), ends);
        cluster.advance(60_000);
        cluster.assert_is_empty();
    }
}

#[test]
fn a_lease_that_keeps_one_lock_gets_no_other() {
    let mut cluster = secured(VERSION_4);
    let first = cluster.lease(2_000);
    cluster.acquire(claim("y", first)).unwrap();
    log_in(&mut cluster, "ada", Some(1_000));
    let lease = cluster.lease(60_000);
    let token = cluster.acquire(claim("x", lease)).unwrap();
    cluster.acquire(claim("y", lease)).unwrap();
    cluster.advance(2_000);
    assert_eq!(["x", "y"].map(|name| cluster.token(name, lease)), [token, None]);
}

#[test]
fn the_search_takes_steps_and_misses_no_token_that_ends_meanwhile() {
    let mut cluster = secured(VERSION_4);
    log_in(&mut cluster, "ada", None);
    let first = cluster.lease(60_000);
    let create = |_| Delta::sessionless(Locks::NAME, codec::encode(&Command::CreateLease { ttl_ms: 60_000 }));
    cluster.replicas.apply(0, &Vec::from_iter((0..1_100).map(create)));
    log_in(&mut cluster, "bob", None);
    let last = cluster.lease(60_000);
    revoke(&mut cluster, "bob");
    cluster.tick();
    assert!(lives(&cluster, last));
    revoke(&mut cluster, "ada");
    cluster.replicas.reopen();
    cluster.settle();
    assert_eq!([first, first + 1, last].map(|lease| lives(&cluster, lease)), [false, true, false]);
}

/// Replaces the permissions of `ada`, who sends the next commands.
fn update(cluster: &mut Cluster, ada: u64, allow: &[&str]) {
    let allow = allow.iter().map(|grant| grant.parse().unwrap()).collect();
    administer(cluster, &AccessCommand::UpdateToken { name: "ada".to_owned(), allow });
    cluster.principal = ada;
}

#[test]
fn nothing_renews_a_lock_without_its_permission_from_version_7() {
    for (version, refusal) in [(VERSION_7, Some("lease_forbidden")), (VERSION_6, None)] {
        let mut cluster = secured(version);
        log_in(&mut cluster, "ada", None);
        let ada = cluster.principal;
        let lease = cluster.lease(10_000);
        let token = cluster.acquire(claim("x", lease)).unwrap().unwrap();
        update(&mut cluster, ada, &["quorate-locks:y*=write"]);
        cluster.advance(9_999);
        for renewal in [
            Command::RenewLease { lease },
            Command::Acquire(claim("y", lease)),
            Command::Collect { name: "y".to_owned(), lease, request: 0 },
        ] {
            assert_eq!(cluster.send(&renewal).err().as_deref(), refusal, "{renewal:?}");
        }
        assert!(cluster.writes_with(token), "a holder that is cut off works until its timer ends");
        cluster.advance(1);
        assert_eq!(cluster.writes_with(token), refusal.is_none());
    }
}

#[test]
fn a_lease_is_renewed_exactly_if_a_permission_covers_each_claim() {
    let mut cluster = secured(VERSION_7);
    log_in(&mut cluster, "ada", None);
    let ada = cluster.principal;
    let last = String::from(char::MAX).repeat(64);
    let names = ["a", "a/", "a/b", "a/\u{10ffff}", "a0", "b", "c", "cc", &last];
    let leases = names.map(|name| {
        let lease = cluster.lease(60_000);
        cluster.acquire(claim(name, lease)).unwrap();
        lease
    });
    for prefixes in [&["a/"][..], &["cc", "a/b", "a"], &["b", "b", "\u{10ffff}"], &["c", ""]] {
        let mut allow =
            Vec::from_iter(prefixes.iter().map(|prefix| format!("quorate-locks:{prefix}*=write")));
        allow.extend(["*=read", "counter=write"].map(str::to_owned));
        update(&mut cluster, ada, &Vec::from_iter(allow.iter().map(String::as_str)));
        for (name, lease) in names.into_iter().zip(leases) {
            let is_covered = prefixes.iter().any(|prefix| name.starts_with(prefix));
            assert_eq!(
                cluster.send(&Command::RenewLease { lease }).is_ok(),
                is_covered,
                "{name} {prefixes:?}"
            );
        }
    }
}

#[test]
fn a_waiter_without_the_permission_is_passed_over() {
    let mut cluster = secured(VERSION_7);
    let [holder, next] = [1_000, 60_000].map(|ttl| cluster.lease(ttl));
    cluster.acquire(claim("x", holder)).unwrap();
    log_in(&mut cluster, "ada", None);
    let ada = cluster.principal;
    let waiter = cluster.lease(60_000);
    cluster.acquire(claim("x", waiter)).unwrap();
    update(&mut cluster, ada, &["quorate-locks:y*=write"]);
    cluster.principal = 0;
    cluster.acquire(claim("x", next)).unwrap();
    cluster.advance(1_000);
    assert!(cluster.token("x", next).is_some());
}

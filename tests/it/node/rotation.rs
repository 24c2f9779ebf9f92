//! Nodes are replaced between the two steps of `cluster ca rotate`, and the second step is interrupted.

use std::fs;
use std::time::Duration;

use quorate_harness::{Cluster, Server, Setup, ensure};
use quorate_tls::{ClusterKeys, Keyring};

use super::peers::{as_user, log_in};
use super::{ALL, until_settled};

fn keyring(node: &Server) -> Keyring {
    Keyring::open(&node.data).expect("readable keys").expect("keys")
}

fn keys(node: &Server) -> ClusterKeys {
    keyring(node).cluster_keys()
}

/// Returns a cluster after the first step, with S1 as its primary, and its keys before that step.
async fn rotating_cluster() -> (Cluster, ClusterKeys) {
    let mut cluster = Cluster::new(Setup { has_secret: true, ..Setup::nodes(3) }).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let first = cluster.server("S1");
    until_settled(first).await;
    let earlier = keys(first);
    first.soon("cluster transfer S1").await;
    first.soon("cluster ca rotate").await;
    (cluster, earlier)
}

/// Gives a node an empty disk.
async fn replace(cluster: &Cluster, name: &str) {
    cluster.wipe(name);
    cluster.join(name, "S1").await;
    cluster.server(name).soon("health --ready").await;
    until_settled(cluster.server(name)).await;
}

/// Restarts a node with other keys, as if no primary had sent it the current ones.
async fn restart_with(cluster: &Cluster, name: &str, keys: ClusterKeys) {
    cluster.kill9(name);
    keyring(cluster.server(name)).adopt(keys).expect("stored keys");
    cluster.start_server(name);
    cluster.server(name).soon("health --ready").await;
}

async fn finish(cluster: &Cluster, name: &str) {
    ALL.iter().for_each(|name| cluster.advance_clock(name, Duration::from_secs(120)));
    // An attempt that has timed out may have finished. The next one then says so.
    let attempt = async || {
        let run = cluster.server(name).admin("cluster ca rotate --finish").await;
        ensure(run.code == 0 || says_finished(&run.stderr), run.stderr)
    };
    cluster.until("the rotation is finished", attempt).await;
}

fn says_finished(error: &str) -> bool {
    error.contains("not being replaced") && !error.contains("incomplete")
}

fn check_keys(cluster: &Cluster, expected: &ClusterKeys) {
    for name in ALL {
        assert_eq!(keys(cluster.server(name)), *expected, "{name}");
    }
}

#[tokio::test]
async fn nodes_that_join_with_different_secrets_get_both_authorities() {
    let (cluster, _) = rotating_cluster().await;
    let [first, second, third] = ALL.map(|name| cluster.server(name));
    let rotating = keys(first);
    let until_equipped = async |node| {
        cluster.until("it has both authorities", async || ensure(keys(node) == rotating, "other keys")).await
    };

    replace(&cluster, "S2").await;
    until_equipped(second).await;
    let secret = cluster.run(&["node", "secret", "--data", &first.data.to_string_lossy()]).await.expect(0);
    fs::write(cluster.dir().join("cluster.secret"), secret.stdout).expect("a file");
    replace(&cluster, "S3").await;
    until_equipped(third).await;

    cluster.kill9("S1");
    third.soon("cluster set stabilization 1s").await;
}

#[tokio::test]
async fn a_primary_with_only_the_new_authority_finishes_the_rotation() {
    let (cluster, earlier) = rotating_cluster().await;
    let [first, _, last] = ALL.map(|name| cluster.server(name));
    let rotating = keys(first);
    let lead_with = async |keys: ClusterKeys| {
        let attempt = async || {
            restart_with(&cluster, "S3", keys.clone()).await;
            last.soon("cluster transfer S3").await;
            ensure(self::keys(last) == keys, "the earlier primary has sent its keys")
        };
        cluster.until("S3 leads with these keys", attempt).await;
    };

    lead_with(earlier).await;
    last.admin("cluster ca rotate --finish").await.fails(1, "earlier secret");

    lead_with(rotating.without_earlier()).await;
    last.soon("cluster ca rotate").await;
    assert_eq!(keys(first), rotating, "the first step was repeated with another CA");
    finish(&cluster, "S3").await;
    check_keys(&cluster, &rotating.without_earlier());
}

#[tokio::test]
async fn a_repeated_finish_reaches_a_member_that_an_earlier_primary_has_missed() {
    let (cluster, _) = rotating_cluster().await;
    let first = cluster.server("S1");
    let rotating = keys(first);
    finish(&cluster, "S1").await;
    restart_with(&cluster, "S3", rotating.clone()).await;
    first.soon("cluster transfer S1").await;

    let repeat = async || {
        let run = first.admin("cluster ca rotate --finish").await;
        ensure(says_finished(&run.stderr), run.stderr)
    };
    cluster.until("all servers have answered", repeat).await;
    check_keys(&cluster, &rotating.without_earlier());
}

/// Returns a cluster before the second step, in which a user has logged in twice with the secret.
async fn with_logins() -> Cluster {
    let (cluster, _) = rotating_cluster().await;
    let first = cluster.server("S1");
    let secret = cluster.run(&["node", "secret", "--data", &first.data.to_string_lossy()]).await.expect(0);
    fs::write(cluster.dir().join("secret"), secret.stdout).expect("a file");
    log_in(&cluster).await;
    log_in(&cluster).await;
    ALL.iter().for_each(|name| cluster.advance_clock(name, Duration::from_secs(120)));
    cluster
}

async fn count_logins(cluster: &Cluster) -> usize {
    cluster.server("S1").soon("token list").await.stdout.matches("login-").count()
}

#[tokio::test]
async fn the_second_step_revokes_the_tokens_of_the_secret_even_if_the_caller_has_one() {
    let cluster = with_logins().await;
    cluster.server("S1").soon("token create login-service --allow *=admin").await;
    as_user(&cluster, "cluster ca rotate --revoke-logins").await.fails(2, "--finish");
    let finish = async || as_user(&cluster, "cluster ca rotate --finish").await.ok();
    cluster.until("the rotation is finished", finish).await;
    assert_eq!(count_logins(&cluster).await, 1);
    as_user(&cluster, "token list").await.expect(1);
}

#[tokio::test]
async fn the_second_step_refuses_to_pause_the_schedules_of_a_login() {
    let cluster = with_logins().await;
    let first = cluster.server("S1");
    for name in ["nightly", "weekly"] {
        as_user(&cluster, &format!("jobs schedule add {name} --every 24h x")).await.expect(0);
    }
    let rotating = keys(first);
    first.admin("cluster ca rotate --finish").await.fails(1, "nightly, weekly");
    assert_eq!(keys(first), rotating);

    let token = first.soon("token create scheduler --allow jobs=write").await.stdout;
    fs::write(cluster.dir().join("scheduler.token"), token).expect("a file");
    as_user(&cluster, "jobs schedule resume nightly --token-file scheduler.token").await.expect(0);
    let refusal = first.admin("cluster ca rotate --finish").await.expect(1).stderr;
    assert!(refusal.contains("weekly") && !refusal.contains("nightly"), "{refusal}");

    first.soon("cluster ca rotate --finish --revoke-logins").await;
    as_user(&cluster, "token list").await.expect(1);
}

#[tokio::test]
async fn they_can_also_be_revoked_after_the_second_step() {
    let cluster = with_logins().await;
    cluster.server("S1").soon("cluster ca rotate --finish --revoke-logins=false").await;
    cluster.server("S1").admin("cluster ca rotate --finish").await.fails(1, "login-");
    assert_eq!(count_logins(&cluster).await, 2);
    cluster.server("S1").soon("cluster ca rotate --finish --revoke-logins").await;
    assert!(count_logins(&cluster).await <= 1, "only the last administrator may be listed");
    as_user(&cluster, "token list").await.expect(1);
}

#[tokio::test]
async fn a_removed_machine_that_has_missed_a_rotation_returns_with_the_new_secret() {
    let mut cluster = Cluster::new(Setup { has_secret: true, ..Setup::nodes(3) }).await;
    cluster.use_preloaded_faults();
    cluster.launch().await;
    let [first, _, last] = ALL.map(|name| cluster.server(name));
    first.soon("cluster set stabilization 1s").await;
    until_settled(first).await;
    first.soon("cluster transfer S1").await;
    cluster.kill9("S3");
    first.soon("cluster resize 2 --retire S3").await;
    first.soon("cluster set target-size 3").await;
    first.soon("cluster ca rotate").await;
    finish(&cluster, "S1").await;
    let secret_of =
        async |data: &str| cluster.cli(&format!("node secret --data {data}")).await.expect(0).stdout;
    let use_secret = |secret| fs::write(cluster.dir().join("cluster.secret"), secret).expect("a file");

    // The CA of another cluster is newer too.
    let earlier = keys(last);
    let identity = "--name X --data other --listen 127.0.0.1:1 --peer-listen 127.0.0.1:2";
    cluster.cli(&format!("cluster init --tls {identity}")).await.expect(0);
    use_secret(secret_of("other").await);
    cluster.start_server("S3");
    cluster.until_logged("S3", "another CA than the cluster").await;
    assert_eq!(keys(last), earlier);

    cluster.kill9("S3");
    use_secret(secret_of("S1").await);
    cluster.start_server("S3");
    until_settled(first).await;
    check_keys(&cluster, &keys(first));
}

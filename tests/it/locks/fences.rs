//! The fences that commands inherit from the locks and jobs around them.

use quorate_harness::Cluster;
use quorate_harness::cli::{Run, with_environment};

use super::run_script;

/// Runs a command as a process does that has kept these values of `QUORATE_FENCE` and `QUORATE_FENCES`.
async fn inside(cluster: &Cluster, (fence, fences): (&str, &str), line: &str) -> Run {
    let url = cluster.url("S1");
    let variables = [("QUORATE_SERVERS", url.as_str()), ("QUORATE_FENCE", fence), ("QUORATE_FENCES", fences)];
    with_environment(line.split(' '), &variables).await
}

#[tokio::test]
async fn after_an_outer_lock_is_lost_only_renewals_and_releases_work() {
    let cluster = Cluster::start(1).await;
    let lost =
        run_script(&cluster, "lock run outer --ttl 1h", "printf %s $QUORATE_FENCES").await.expect(0).stdout;
    let (id, _) = lost.split_once(':').expect("the cluster's id");
    let held = cluster.cli("call locks acquire name=inner ttl_ms=3600000 --json").await.expect(0).json();
    let (inner, lease) = (held["token"].to_string(), &held["lease"]);
    let both = format!("{lost},{id}:{inner}:lock");
    let file = cluster.dir().join("keys.csv");
    std::fs::write(&file, "name,value\ndefault,7").unwrap();
    let import = format!("import {} --overwrite", file.display());
    cluster.cli("jobs submit x --queue dead --attempts 1").await.expect(0);
    cluster.cli("jobs work --queue dead --until-empty -- false").await.expect(1);
    let (_, token) = lost.trim_end_matches(":lock").split_once(':').expect("a token");
    inside(&cluster, (token, ""), &import).await.fails(1, "fenc");
    for line in [
        &import,
        "jobs retry --dead dead",
        "jobs cancel --queue dead --yes",
        "client add 1",
        "client add 1 --session off",
        "call counter add amount=1",
        "jobs submit x",
        "limit reset x",
        "lease create",
        "lock run third -- true",
    ] {
        inside(&cluster, (&inner, &both), line).await.fails(1, "fenced");
    }

    // The ways to choose another fence, or none.
    inside(&cluster, ("", &both), "client add 1").await.expect(0);
    inside(&cluster, ("1", &lost), &format!("client add 1 --fence {inner}")).await.expect(0);
    let foreign = lost.replace(id, &"f".repeat(32));
    inside(&cluster, ("1", &foreign), "jobs submit x").await.expect(0);
    inside(&cluster, ("1", &foreign), "client add 1").await.fails(1, "fenced");
    inside(&cluster, ("1", "1"), "jobs submit x").await.fails(2, "QUORATE_FENCES");

    for action in ["renew", "revoke"] {
        inside(&cluster, (&inner, &both), &format!("lease {action} {lease}")).await.expect(0);
    }
    assert_eq!(cluster.cli("client get").await.expect(0).stdout, "2\n");
    let nested = format!("\"$QUORATE\" lock run b -- \"$QUORATE\" {import}");
    run_script(&cluster, "lock run a", &nested).await.expect(0);
    assert_eq!(cluster.cli("client get").await.expect(0).stdout, "7\n");
}

#[tokio::test]
async fn a_command_carries_the_fences_of_all_locks_and_jobs_around_it() {
    let cluster = Cluster::start(1).await;
    let script = r#""$QUORATE" jobs submit x && "$QUORATE" jobs work --name W --lease 1h --until-empty -- \
        "$QUORATE" lock run inner --ttl 1h -- "$QUORATE" client add 1"#;
    run_script(&cluster, "lock run outer --ttl 1h", script).await.expect(0);
    let log = cluster.cli("cluster log --limit 1000 --json").await.expect(0).json();
    let mut deltas = log["deltas"].as_array().expect("deltas").iter();
    let add = deltas.find(|delta| delta["service"] == "counter").expect("the add");
    assert_eq!(add["fences"].as_array().map(Vec::len), Some(3), "{add}");
}

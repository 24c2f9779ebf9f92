//! `quorate lock`, `elect` and `lease`. `scripts/scenarios/locks.sh` runs many holders through faults.

mod fences;
mod processes;
mod terminal;

use quorate_harness::cli::{Run, quorate, quorate_command, run};
use quorate_harness::{Cluster, Process, Signal, ensure, program};
use serde_json::json;

/// A command that says when it runs, and exits when it gets a line.
const HOLD: &str = "echo running; read line";

/// Returns the words of `quorate LINE --servers URL`, followed by `-- sh -c SCRIPT` if there is a script.
fn words(cluster: &Cluster, line: &str, script: Option<&str>) -> Vec<String> {
    let (url, script) = (cluster.url("S1"), script.map(|script| ["--", "sh", "-c", script]));
    let words = line.split(' ').chain(["--servers", url.as_str()]).chain(script.into_iter().flatten());
    words.map(str::to_owned).collect()
}

async fn run_script(cluster: &Cluster, line: &str, script: &str) -> Run {
    let mut command = quorate_command();
    command.env("QUORATE", program()).args(words(cluster, line, Some(script)));
    run(command).await
}

fn start(cluster: &Cluster, line: &str, script: Option<&str>) -> Process {
    Process::quorate("quorate", &Vec::from_iter(words(cluster, line, script).iter().map(String::as_str)))
}

/// Starts a script under a lock, and waits until it prints `running`.
async fn holder(cluster: &Cluster, line: &str, script: &str) -> Process {
    let holder = start(cluster, line, Some(script));
    holder.until_says("running").await;
    holder
}

/// Waits until `lock show x` prints `text`.
async fn until_shown(cluster: &Cluster, text: &str) {
    let shows = |run: Run| ensure(run.stdout.contains(text), run);
    let probe = async || shows(cluster.cli("lock show x").await);
    cluster.until(&format!("the lock shows {text:?}"), probe).await;
}

#[tokio::test]
async fn the_command_gets_a_fence_and_decides_the_exit_code() {
    let cluster = Cluster::start(1).await;
    let script = r#"{ "$QUORATE" client add 1 && "$QUORATE" lock held "$QUORATE_FENCE"; } >/dev/null && echo "$QUORATE_FENCE" && exit 7"#;
    let first = run_script(&cluster, "lock run x", script).await.expect(7);
    assert_eq!(first.stderr, "");
    let second = run_script(&cluster, "lock run x --try", script).await.expect(7);
    assert!(first.json().as_u64().expect("a token") < second.json().as_u64().expect("a token"));
    cluster.cli(&format!("client add 1 --fence {}", second.json())).await.fails(1, "fenced");
    assert_eq!(cluster.cli(&format!("lock held {}", second.json())).await.expect(1).stdout, "not held\n");
    run_script(&cluster, "lock run x", "kill -KILL $$").await.expect(137);
    assert_eq!(cluster.cli("lock show x").await.expect(0).stdout, "x: free\n");
}

#[tokio::test]
async fn a_command_without_the_lock_does_not_run() {
    let cluster = Cluster::start(1).await;
    let _reader = holder(&cluster, "lock run x --shared --ttl 1h", HOLD).await;
    run_script(&cluster, "lock run x --shared --try", "true").await.expect(0);
    for line in ["lock run x --try", "lock run x --wait 100ms", "lock run x --permits 2 --try"] {
        assert_eq!(run_script(&cluster, line, "echo ran").await.expect(75).stdout, "", "{line}");
    }
    run_script(&cluster, "lock run $x", "true").await.expect(1);
    quorate(["lock", "run", "x", "--servers", &cluster.url("S1"), "--", "no-such-program"]).await.expect(2);
    cluster.kill9("S1");
    run_script(&cluster, "lock run y --try --timeout 100ms", "true").await.expect(75);
}

#[tokio::test]
async fn a_waiter_that_is_interrupted_leaves_the_queue() {
    let cluster = Cluster::start(1).await;
    let _holder = holder(&cluster, "lock run x --ttl 1h", HOLD).await;
    // In the background of a script or under nohup, the tests inherit that these signals are ignored.
    let start_waiter = || {
        let mut command = quorate_harness::cli::command("env");
        command.arg("--default-signal").arg(program());
        command.args(words(&cluster, "lock run x --ttl 1h --timeout 40s", Some("echo ran")));
        Process::spawn("waiter", command)
    };
    let waiter = start_waiter();
    until_shown(&cluster, "1 held, 1 waiting").await;
    assert_eq!(waiter.stop(Signal::INT).await.expect(-Signal::INT.as_raw()).stdout, "");
    let waiter = start_waiter();
    until_shown(&cluster, "1 held, 1 waiting").await;
    waiter.signal(Signal::USR1);
    waiter.stop(Signal::HUP).await.expect(129);
    let list = cluster.cli("lock list --json").await.expect(0).json();
    assert_eq!(list["locks"], json!([{"name": "x", "permits": 1, "held": 1, "waiting": 0}]));
}

#[tokio::test]
async fn a_standby_leads_after_a_forced_release() {
    let cluster = Cluster::start(1).await;
    assert_eq!(cluster.cli("elect x --json").await.expect(1).json(), json!({"leader": null}));
    let watch = start(&cluster, "elect x --watch", None);
    watch.until_says("\n").await;
    let leader = holder(&cluster, "elect x --as ada --ttl 1h", HOLD).await;
    let standby = start(&cluster, "elect x --as bob --ttl 1h", Some(HOLD));
    until_shown(&cluster, "1 held, 1 waiting").await;
    assert_eq!(cluster.cli("elect x").await.expect(0).stdout, "ada\n");
    watch.until_says("ada").await;

    assert_eq!(cluster.cli("lock release x --force").await.expect(0).stdout, "released 1 holder\n");
    assert_eq!(leader.finish().await.code, 75);
    watch.until_says("bob").await;
    standby.types("done");
    assert_eq!(standby.finish().await.code, 0);
    watch.until_says("bob\n\n").await;
    assert_eq!(watch.stop(Signal::INT).await.expect(0).stdout, "\nada\nbob\n\n");
}

#[tokio::test]
async fn a_lease_is_shown_and_renewed_until_it_is_revoked() {
    let cluster = Cluster::start(1).await;
    let lease = cluster.cli("lease create --ttl 1h").await.expect(0).json();
    let (renew, revoke) = (format!("lease renew {lease}"), format!("lease revoke {lease} --json"));
    cluster.cli(&renew).await.expect(0);
    cluster.cli(&format!("client register set v --name r --lease {lease}")).await.expect(0);
    cluster.cli(&format!("call locks acquire name=x lease={lease}")).await.expect(0);
    assert_eq!(cluster.cli("lease list --json").await.expect(0).json()["leases"][0]["lease"], lease);
    let shown = cluster.cli(&format!("lease show {lease} --json")).await.expect(0).json();
    assert_eq!((&shown["registers"], &shown["locks"][0]["name"]), (&json!(["r"]), &json!("x")));
    assert_eq!(cluster.cli(&revoke).await.expect(0).json(), json!({"ended": true}));
    assert_eq!(cluster.cli(&revoke).await.expect(0).json(), json!({"ended": false}));
    cluster.cli(&renew).await.fails(1, "lease_ended");
}

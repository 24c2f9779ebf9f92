//! Holders on machines of their own read a counter and write it back, plus one, under `lock run`.

use std::collections::BTreeSet;
use std::fs;
use std::time::{Duration, Instant};

use futures_util::future::try_join_all;
use quorate_harness::family::read_proc;
use quorate_harness::net::Net;
use quorate_harness::process::kill;
use quorate_harness::{Cluster, Process, Signal, ensure, ok, program, step, story};
use rustix::process::{Pid, kill_process_group};
use serde_json::{Value, json};
use tokio::time::sleep;

use self::Fault::{Cut, Freeze, Kill, Pause};
use crate::common::{bare, read};

const SERVERS: u8 = 3;
const LOCK_TTL: Duration = Duration::from_secs(2);
const REPEAT: &str = r#"until [ -e stop ]; do "$BIN" lock run total --ttl "$0" -- sh -c "$@"; done"#;
/// If the file `trap` exists, one holder waits between its read and its write until `caught` is gone.
/// Only a lost update makes the two counters differ. `lock run` is the parent of the watchdog, `$PPID`.
const UPDATE: &str = r#"
value=$("$BIN" client get total) || exit
if [ -e trap ] && [ ! -e caught ]; then
    echo "[$0, $(cut -d' ' -f4 /proc/$PPID/stat), $$]" >caught
    while [ -e caught ]; do sleep 0.05; done
fi
printf '{"then": [{"set": {"counter": "total", "value": %s}}, {"add": {"counter": "updates", "amount": 1}}]}' \
    $((value + 1)) | "$BIN" client transaction - >/dev/null && echo $((value + 1)) >>written"#;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Kill,
    Pause,
    /// Pauses the whole machine.
    Freeze,
    Cut,
}

pub(crate) async fn run() {
    let (count, seconds, of_holders, of_primaries): (_, _, &[_], &[_]) = if story::quick() {
        // tests/it/locks/processes.rs covers the other faults of holders.
        (3, 0, &[Freeze, Cut], &[Kill])
    } else {
        (8, 300, &[Kill, Pause, Freeze, Cut], &[Kill, Pause, Cut])
    };
    step!("Start three servers and {count} holders, each on a machine of its own");
    let mut cluster = Cluster::new(bare(SERVERS.into())).await;
    cluster.net = Some(Net::new(SERVERS + count));
    cluster.use_namespaces();
    cluster.launch().await;
    let holders = Vec::from_iter((SERVERS + 1..=SERVERS + count).map(|machine| {
        let mut command = cluster.tool("env");
        command.args(cluster.net().wrapper(machine)).env("BIN", program()).env_remove("QUORATE_TIMEOUT");
        // Without a terminal, each command gets a process group of its own.
        command.args(["setsid", "sh", "-c", REPEAT, &format!("{LOCK_TTL:?}"), UPDATE, &machine.to_string()]);
        Process::spawn(&format!("holder {machine}"), command)
    }));
    ok!("the holders take turns: {} updates so far", updates_continue(&cluster).await);

    step!("Kill, pause and cut off holders and primaries");
    let begun = Instant::now();
    for round in (1..).take_while(|round| *round == 1 || begun.elapsed().as_secs() < seconds) {
        for fault in of_holders {
            fail_holder(&cluster, &holders, *fault).await;
        }
        for fault in of_primaries {
            fail_primary(&cluster, *fault).await;
        }
        let updates = written(&cluster);
        ok!("round {round}: holders {of_holders:?}, primaries {of_primaries:?}; {updates} updates");
    }

    step!("Check that no update is lost");
    fs::write(cluster.dir().join("stop"), "").expect("a file");
    for holder in &holders {
        holder.wait().await;
    }
    let total: usize = cluster.soon("client get total").await.parse();
    assert_eq!(total, cluster.soon("client get updates").await.parse::<usize>(), "an update is lost");
    assert!(total >= written(&cluster), "more than {total} updates were acknowledged");
    ok!("each of {total} updates has raised the counter; stale writes refused: {}", fenced(&holders));
    outage(&cluster).await;
}

/// Counts the acknowledged updates, and checks that no two wrote the same value.
fn written(cluster: &Cluster) -> usize {
    let (log, mut values) = (read(cluster, "written"), BTreeSet::new());
    log.lines().for_each(|value| assert!(values.insert(value), "a stale write of {value} was applied"));
    values.len()
}

async fn updates_continue(cluster: &Cluster) -> usize {
    let goal = written(cluster) + 2;
    cluster.until("the updates continue", async || ensure(written(cluster) >= goal, goal)).await;
    goal
}

fn fenced(holders: &[Process]) -> usize {
    holders.iter().map(|holder| holder.log().matches("(fenced)").count()).sum()
}

/// Hits a holder between its read and its write.
async fn fail_holder(cluster: &Cluster, holders: &[Process], fault: Fault) {
    fs::write(cluster.dir().join("trap"), "").expect("a file");
    let caught = async || serde_json::from_str(&read(cluster, "caught")).map_err(|error| error.to_string());
    let (machine, runner, command): (u8, u32, u32) = cluster.until("a holder is caught", caught).await;
    fs::remove_file(cluster.dir().join("trap")).expect("the file");
    let (family, refused) = (&holders[usize::from(machine - SERVERS - 1)].family, fenced(holders));
    // On a busy machine, a holder can lose its lock and exit before it gets a signal.
    match fault {
        Kill => _ = kill(Signal::KILL, runner),
        Pause => _ = kill(Signal::STOP, runner),
        Freeze => family.signal(Signal::STOP),
        Cut => cluster.net().link(machine, false),
    }
    updates_continue(cluster).await;
    let (is_frozen, has_ended) = (matches!(fault, Freeze), || read_proc(command, "cmdline").is_empty());
    assert!(is_frozen || has_ended(), "the lock has passed on, but the command still runs after {fault:?}");
    fs::remove_file(cluster.dir().join("caught")).expect("the file");
    if is_frozen {
        // The command continues first, so only the fence stops its stale write.
        _ = kill_process_group(Pid::from_raw(command.cast_signed()).expect("a pid"), Signal::CONT);
        cluster.until("the command ends", async || ensure(has_ended(), command)).await;
    }
    family.signal(Signal::CONT);
    cluster.net().link(machine, true);
    if is_frozen && fenced(holders) == refused {
        Box::pin(fail_holder(cluster, holders, fault)).await;
    }
}

async fn fail_primary(cluster: &Cluster, fault: Fault) {
    let primary = cluster.primary().await;
    match fault {
        Kill => cluster.kill9(&primary),
        Pause | Freeze => cluster.pause(&primary),
        Cut => cluster.plug(&primary, false),
    }
    sleep(if matches!(fault, Kill) { Duration::ZERO } else { LOCK_TTL }).await;
    updates_continue(cluster).await;
    match fault {
        Kill => cluster.start_server(&primary),
        Pause | Freeze => cluster.resume(&primary),
        Cut => cluster.plug(&primary, true),
    }
    cluster.wait_ready(&primary).await;
}

/// An outage that is longer than their TTL ends no session or lease whose client keeps trying.
async fn outage(cluster: &Cluster) {
    let (seconds, kept, ttl_ms) = if story::quick() { (6, 2, 5_000) } else { (65, 40, 10_000) };
    step!("Take the majority away for {seconds} s");
    let survivor = cluster.primary().await;
    let url = |path: &str| format!("{}/v1/{path}", cluster.url(&survivor));
    let post = async |path: &str, body: &Value| {
        let reply = cluster.http.post(&url(path), body).await?;
        ensure(reply.status < 300, &reply).map(|()| reply.json())
    };
    let create =
        async |path| cluster.until(path, async || post(path, &json!({"ttl_ms": ttl_ms})).await).await;
    let mut renewals = Vec::new();
    for _ in 0..kept {
        let (session, lease) = tokio::join!(create("sessions"), create("locks/create_lease"));
        renewals.push((format!("sessions/{}/keepalive", session["session"]), json!({})));
        renewals.push(("locks/renew_lease".to_owned(), json!({"lease": lease["lease"]})));
    }
    let renew = async || try_join_all(renewals.iter().map(|(path, body)| post(path, body))).await;
    let keep_renewing = async {
        loop {
            _ = tokio::time::timeout(Duration::from_secs(2), renew()).await;
            sleep(Duration::from_millis(500)).await;
        }
    };
    let interruption = async {
        let abandoned = url(&format!("locks/lease?lease={}", create("locks/create_lease").await["lease"]));
        let others = || cluster.names().into_iter().filter(|name| *name != survivor);
        others().for_each(|name| cluster.kill9(&name));
        sleep(Duration::from_secs(seconds)).await;
        others().for_each(|name| cluster.start_server(&name));
        let ended = async || {
            let reply = cluster.http.get(&abandoned).await?;
            ensure(reply.json()["refusal"] == "lease_ended", reply)
        };
        cluster.until("the abandoned lease expires", ended).await;
    };
    tokio::select! { () = keep_renewing => {}, () = interruption => {} }
    ok!("the cluster serves again, and a lease that nobody renews has expired");
    cluster.until("all renewals succeed", renew).await;
    ok!("all {kept} sessions and {kept} leases with a TTL of {ttl_ms} ms have survived");
}

//! `quorate node --secret-file … --peers …`. The simulator searches the races of a founding.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use quorate_harness::cli::{self, Run};
use quorate_harness::http::Keys;
use quorate_harness::{Cluster, Server, Setup, Signal, ensure, until};
use serde_json::Value;

use super::{ALL, until_settled};

/// Three machines without nodes, and the file `secret`.
pub(crate) async fn machines() -> Cluster {
    let cluster = Cluster::new(Setup::nodes(3)).await;
    new_secret(&cluster, "secret").await;
    cluster
}

pub(super) async fn new_secret(cluster: &Cluster, file: &str) {
    fs::write(cluster.dir().join(file), cluster.cli("node secret").await.expect(0).stdout).expect("a file");
}

pub(super) fn addresses(cluster: &Cluster, names: &[&str]) -> String {
    Vec::from_iter(names.iter().map(|name| cluster.server(name).peer.address())).join(",")
}

/// The command of every machine. Later flags replace earlier ones.
pub(super) fn command(cluster: &Cluster, name: &str, flags: &[&str]) -> Command {
    let mut command = cluster.server(name).node_with_ports(&["--name", name]);
    command.current_dir(cluster.dir()).args(flags);
    command.env("QUORATE_SECRET_FILE", "secret").env("QUORATE_PEERS", addresses(cluster, &ALL));
    // Most tests need no person to confirm a loss. The node stores the mode.
    if !cluster.server(name).data.join("node/settings.json").exists() {
        command.env("QUORATE_RESTORE_MODE", "auto");
    }
    command
}

pub(crate) fn start(cluster: &Cluster, names: &[&str], flags: &[&str]) {
    names.iter().for_each(|name| cluster.server(name).start(command(cluster, name, flags)));
}

/// Like [`start`], with a wall clock that is two hours ahead.
pub(super) fn start_ahead(cluster: &Cluster, name: &str, flags: &[&str]) {
    let mut command = command(cluster, name, flags);
    command.env("LD_PRELOAD", cluster.compile_preload("tests/harness/scenarios/faults.c"));
    command.env("AHEAD_SECS", "7200");
    cluster.server(name).start(command);
}

/// Runs a command of a user who has only logged in.
pub(crate) async fn as_user(cluster: &Cluster, line: &str) -> Run {
    let mut command = cli::quorate_command();
    command.current_dir(cluster.dir()).env("XDG_CONFIG_HOME", cluster.dir().join("user"));
    command.env("QUORATE_TIMEOUT", "30s").args(line.split(' '));
    cli::run(command).await
}

pub(crate) async fn log_in(cluster: &Cluster) {
    as_user(cluster, &format!("login --secret-file secret --servers {}", cluster.url("S1"))).await.expect(0);
}

/// Waits until the node gives `reason` for its wait, and checks that it has no replica.
pub(crate) async fn until_waits(node: &Server, reason: &str) {
    until(&format!("{} waits because of {reason:?}", node.name), async || {
        let answer = node.admin("health --ready").await;
        let last = node.log().lines().rfind(|line| line.contains("waiting for its peers")).map(str::to_owned);
        ensure(
            answer.stderr.contains("waiting for its peers")
                && last.as_ref().is_some_and(|line| line.contains(reason)),
            (answer, last),
        )
    })
    .await;
    assert!(!node.data.join("identity.json").exists());
}

/// The last value of this setting in a message.
pub(super) fn value_in(text: &str, setting: &str) -> Option<String> {
    let (_, rest) = text.rsplit_once(&format!("{setting}="))?;
    Some(rest.chars().take_while(|it| it.is_ascii_alphanumeric() || *it == ':').collect())
}

/// Waits until the empty node asks for a confirmation, and returns that.
pub(super) async fn confirmation(node: &Server) -> String {
    until("the node asks for a confirmation", async || {
        let answer = node.admin("health --ready").await.stderr;
        value_in(&answer, "QUORATE_REPLACES").ok_or(answer)
    })
    .await
}

/// Kills the only server of `lost`, and gives its peer address to `name`. Elsewhere, a restore would wait for minutes.
fn take_over_machine(cluster: &mut Cluster, name: &str, lost: &mut Cluster) {
    lost.kill9_all();
    std::mem::swap(&mut cluster.server_mut(name).peer, &mut lost.server_mut("S1").peer);
}

/// Restarts all empty nodes with the confirmation that they ask for.
async fn confirm_loss(cluster: &Cluster, flags: &[&str]) {
    let confirmation = confirmation(cluster.server("S1")).await;
    cluster.kill9_all();
    start(cluster, &ALL, &[flags, &["--replaces", &confirmation]].concat());
}

pub(super) async fn findings(node: &Server) -> Vec<String> {
    let report = node.admin("doctor --json").await.json();
    let findings = report["findings"].as_array().expect("findings").iter();
    findings.map(|finding| finding["code"].as_str().expect("a code").to_owned()).collect()
}

#[tokio::test]
async fn the_same_command_founds_replaces_lost_disks_and_waits_without_a_majority() {
    let cluster = machines().await;
    let [a, b, c] = ALL.map(|name| cluster.server(name));
    start(&cluster, &["S1", "S2"], &[]);
    for node in [a, b] {
        until_waits(node, &c.peer.address()).await;
    }
    a.admin("doctor --timeout 3s").await.fails(1, &c.peer.address());
    a.admin("health").await.expect(0);
    b.stop(Signal::TERM).await.expect(0);
    b.admin("health").await.expect(1);
    start(&cluster, &["S2", "S3"], &[]);
    log_in(&cluster).await;
    assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), 1);
    let founded = until_settled(a).await.cluster_id.clone();
    a.soon("cluster set stabilization 1s").await;
    a.soon("health --ready").await;
    let ca = cluster.cli("node ca --secret-file secret").await.expect(0).stdout;
    assert_eq!(fs::read_to_string(c.data.join("ca.pem")).expect("a file"), ca);

    for (machine, value) in [(a, 2), (b, 3), (c, 4)] {
        cluster.wipe(&machine.name);
        start(&cluster, &[&machine.name], &[]);
        assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), value);
        machine.until_status("the old replica is gone", |status| status.servers.len() == 3).await;
        assert_eq!(until_settled(machine).await.cluster_id, founded);
    }
    let found = findings(a).await;
    assert!(!found.iter().any(|code| code == "unlisted_member" || code == "wrong_secret"), "{found:?}");

    cluster.kill9_all();
    ["S1", "S2"].iter().for_each(|name| cluster.wipe(name));
    start(&cluster, &["S1", "S2"], &[]);
    until_waits(b, &c.peer.address()).await;
    // The stored flags are enough.
    c.start(c.node(&[]));
    until_waits(b, "does not admit this node").await;
    until("the doctor knows that S2 is empty", async || {
        let report = c.admin("doctor").await.stdout;
        ensure(report.contains("S2 runs there without data"), report)
    })
    .await;
    cluster.wipe("S3");
    start(&cluster, &["S3"], &[]);
    assert_ne!(until_settled(c).await.cluster_id, founded);
    log_in(&cluster).await;
    assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), 1);
    assert_eq!(fs::read_to_string(c.data.join("ca.pem")).expect("a file"), ca);
}

#[tokio::test]
async fn peers_that_differ_wait_and_say_how() {
    let cluster = machines().await;
    new_secret(&cluster, "other").await;
    fs::create_dir(cluster.dir().join("backups")).expect("a directory");
    start(&cluster, &["S1", "S2"], &[]);
    let fewer = addresses(&cluster, &["S1", "S3"]);
    for (flags, reason) in [
        (["--peers", &fewer], "has other --peers"),
        (["--secret-file", "other"], "authority"),
        (["--name", "S2"], "has the name S2"),
        (["--restore-from", "nowhere"], "cannot read --restore-from"),
    ] {
        start(&cluster, &["S3"], &flags);
        until_waits(cluster.server("S1"), reason).await;
        cluster.kill9("S3");
    }
    // An empty destination gives an empty cluster.
    start(&cluster, &["S3"], &["--restore-from", "backups"]);
    until_settled(cluster.server("S1")).await;
}

#[tokio::test]
async fn wrong_flags_fail_at_once_and_leave_no_replica() {
    let cluster = machines().await;
    let secret = fs::read_to_string(cluster.dir().join("secret")).expect("a file");
    fs::write(cluster.dir().join("cut"), &secret[..secret.len() - 10]).expect("a file");
    let ten = Vec::from_iter((1..=10).map(|n| format!("127.0.0.{n}:1"))).join(",");
    for (flags, cause) in [
        (&["--secret-file", "missing"][..], "cannot read the secret"),
        (&["--secret-file", "cut"], "damaged or incomplete"),
        (&["--peers", "127.0.0.1:1,127.0.0.1:1"], "listed twice"),
        (&["--peers", &ten], "at most 9"),
        (&["--peers", "https://db1"], "is not a HOST"),
        (&["--join", "127.0.0.1:1"], "--peers replaces --join"),
        (&["--restore-from", "s3:/bucket"], "mistyped URL"),
        (&["--clone-from", "s3:/bucket"], "mistyped URL"),
        (&["--at", "7"], "--at needs"),
        (&["--restore-from", "backups", "--at", "10m"], "with its zone"),
        (&["--restore-from", "backups", "--at", "end"], "with its zone"),
        (&["--cluster-name", "two words"], "1 to 64 letters"),
        (&["--confirm-move", "https://db1"], "is not a HOST"),
        (&["--no-start"], "does not work with --peers"),
    ] {
        let run = cli::run(command(&cluster, "S1", flags)).await.fails(2, cause);
        assert!(!run.text().contains(&secret[3..40]), "{run:?}");
    }
    let node = cluster.server("S1");
    cli::run(node.node(&["--peers", "127.0.0.1:1"])).await.fails(2, "--peers needs --secret-file");
    assert!(!node.data.join("identity.json").exists());
}

#[tokio::test]
async fn an_existing_cluster_changes_to_the_secret_and_the_doctor_checks_it() {
    let cluster = Cluster::with(Setup::nodes(3)).await;
    let [a, _, c] = ALL.map(|name| cluster.server(name));
    a.soon("cluster set stabilization 1s").await;
    let before = until_settled(a).await.cluster_id.clone();
    new_secret(&cluster, "secret").await;
    a.stop(Signal::TERM).await.expect(0);
    start(&cluster, &["S1"], &["--peers", &addresses(&cluster, &["S1", "S2"])]);
    until_settled(a).await;
    let found = findings(a).await;
    assert!(
        ["unlisted_member", "wrong_secret"].iter().all(|code| found.contains(&code.to_string())),
        "{found:?}"
    );

    let secret = cluster.run(&["node", "secret", "--data", &a.data.to_string_lossy()]).await.expect(0).stdout;
    fs::write(cluster.dir().join("secret"), secret).expect("a file");
    assert!(!findings(a).await.contains(&"wrong_secret".to_owned()));
    cluster.wipe("S3");
    start(&cluster, &["S3"], &[]);
    c.until_status("the old replica is gone", |status| status.servers.len() == 3).await;
    assert_eq!(until_settled(c).await.cluster_id, before);
    log_in(&cluster).await;
    let status = format!("cluster status --secret-file secret --servers {}", a.listen.address());
    as_user(&cluster, &status).await.expect(0).says("S3");
    as_user(&cluster, &format!("{status} --data .")).await.fails(2, "--secret-file replaces --data");
    as_user(&cluster, "cluster status --secret-file secret").await.fails(2, "needs --servers");

    // While S3 is down, S1 must not stop.
    cluster.kill9("S3");
    until("S1 is needed", async || ensure(a.admin("cluster safe-to-stop").await.code == 1, "safe")).await;
    let (waited, ()) = tokio::join!(a.admin("cluster safe-to-stop --wait 60s --linger 1ms"), async {
        a.admin("cluster safe-to-stop --wait 1s").await.expect(1);
        start(&cluster, &["S3"], &[]);
    });
    waited.expect(0).says("without S1");
}

pub(super) async fn until_archived(cluster: &Cluster, revision: u64) {
    until(&format!("the archive has revision {revision}"), async || {
        let backups: Vec<Value> = cluster.cli("backup list backups --json").await.ok()?.parse();
        ensure(backups.iter().any(|it| it["archive_until"]["revision"].as_u64() >= Some(revision)), backups)
    })
    .await;
}

#[tokio::test]
async fn peers_that_have_lost_all_data_return_from_the_archive_twice() {
    let mut cluster = machines().await;
    let flags = ["--restore-from", "backups"];
    start(&cluster, &ALL, &flags);
    until_waits(cluster.server("S1"), "backups does not exist").await;
    fs::create_dir(cluster.dir().join("backups")).expect("a directory");
    until_settled(cluster.server("S1")).await;
    // After a timeout, the token may exist, so a second command would fail.
    let created = cluster.admin("S1", "token create app --allow *=admin --timeout 30s").await;
    let token = created.expect(0).stdout.trim().to_owned();
    let ca = cluster.cli("node ca --secret-file secret").await.expect(0).stdout;
    cluster.use_keys(Keys { ca, token });
    cluster.cli("backup schedule --every 1h --to backups --continuous").await.expect(0);
    let acquire = async |name: &str, ttl_ms: u64| {
        cluster.cli(&format!("call locks acquire name={name} ttl_ms={ttl_ms} --json")).await
    };
    let held = acquire("long", 3_600_000).await.expect(0).json();
    let mut ids = Vec::new();

    for value in [1, 2] {
        ids.push(until_settled(cluster.server("S1")).await.cluster_id.clone());
        let short = acquire("short", 5_000).await.expect(0).json();
        let added = cluster.cli("client add 1 --json").await.expect(0).json();
        assert_eq!(added["value"], value);
        until_archived(&cluster, added["revision"].as_u64().expect("a revision")).await;
        cluster.kill9_all();
        ALL.iter().for_each(|name| cluster.wipe(name));
        start(&cluster, &ALL, &flags);

        assert_eq!(cluster.soon("client get").await.parse::<i64>(), value);
        acquire("long", 1_000).await.fails(1, "locked");
        cluster.cli(&format!("lease renew {}", held["lease"])).await.expect(1);
        cluster.soon("lock run short -- true").await;
        cluster.cli(&format!("client add 1 --fence {}", short["token"])).await.expect(1);
        cluster.equal_hashes().await;
    }
    ids.push(until_settled(cluster.server("S1")).await.cluster_id.clone());
    assert!(!findings(cluster.server("S1")).await.contains(&"no_restore".to_owned()));
    assert!(ids[0] != ids[1] && ids[1] != ids[2] && ids[0] != ids[2], "{ids:?}");
}

/// The entries of a directory, by name.
pub(super) fn entries(dir: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(dir).expect("a directory").flatten().map(|entry| entry.path());
    BTreeSet::from_iter(paths).into_iter().collect()
}

#[tokio::test]
async fn peers_wait_until_a_person_has_removed_the_damage_from_the_destination() {
    let (mut cluster, mut lost) = (machines().await, Cluster::start(1).await);
    let destination = lost.dir().join("backups");
    let to = destination.to_string_lossy();
    lost.run(&["backup", "schedule", "--every", "1h", "--to", &to, "--continuous"]).await.expect(0);
    until_archived(&lost, 0).await;
    let parts = || {
        let archive = entries(&destination)
            .into_iter()
            .rfind(|it| it.to_string_lossy().contains("/archive-"))
            .expect("an archive");
        let files = entries(&archive).into_iter().flat_map(|day| entries(&day));
        Vec::from_iter(files.filter(|file| file.extension().is_some_and(|it| it == "zst")))
    };
    let add = async || {
        let added = lost.cli("client add 1 --json").await.expect(0).json();
        until_archived(&lost, added["revision"].as_u64().expect("a revision")).await;
    };
    add().await;
    let kept = parts().len();
    add().await;
    add().await;
    take_over_machine(&mut cluster, "S1", &mut lost);
    let (old, parts) = (entries(&destination).remove(0), parts().split_off(kept));

    let (aside, block) = (lost.dir().join("aside"), entries(&old).remove(0));
    let intact = fs::read(&block).expect("a block");
    fs::write(&block, Vec::from_iter(intact.iter().map(|byte| !byte))).expect("a block");
    fs::rename(&old, &aside).expect("a backup");
    start(&cluster, &ALL, &["--restore-from", &to]);
    until_waits(cluster.server("S1"), "there is no complete backup. Put one back").await;

    fs::remove_file(&parts[0]).expect("a part");
    fs::rename(&aside, &old).expect("a backup");
    until_waits(cluster.server("S1"), "the archive has a gap").await;
    assert!(cluster.server("S1").log().contains("If that is damaged, move"));

    parts[1..].iter().for_each(|part| fs::remove_file(part).expect("a part"));
    until("the founder names the damage and the way out", async || {
        let is_wanted = |line: &str| line.contains("is damaged") && line.contains("If that is damaged, move");
        ensure(ALL.iter().any(|name| cluster.server(name).log().lines().any(is_wanted)), "none does")
    })
    .await;
    fs::write(&block, intact).expect("a block");
    confirm_loss(&cluster, &["--restore-from", &to]).await;
    until_settled(cluster.server("S1")).await;
    log_in(&cluster).await;
    assert_eq!(as_user(&cluster, "client get").await.expect(0).parse::<i64>(), 1);
}

#[tokio::test]
async fn backups_of_unrelated_clusters_are_not_restored() {
    let mut cluster = machines().await;
    let destination = cluster.dir().join("backups");
    for name in ["S1", "S2"] {
        let mut lost = Cluster::start(1).await;
        lost.run(&["backup", "create", &destination.to_string_lossy()]).await.expect(0);
        take_over_machine(&mut cluster, name, &mut lost);
    }
    start(&cluster, &ALL, &["--restore-from", "backups"]);
    until_waits(cluster.server("S1"), "does not continue").await;
    // The backup of a cluster that was not secured gives a secured one.
    let first = fs::read_dir(&destination).expect("backups").flatten().next().expect("a backup");
    fs::remove_dir_all(first.path()).expect("a backup");
    confirm_loss(&cluster, &["--restore-from", "backups"]).await;
    until_settled(cluster.server("S1")).await;
    log_in(&cluster).await;
}

#[tokio::test]
async fn one_peer_grows_to_three_voters_although_a_newcomer_first_has_a_wrong_secret() {
    let cluster = machines().await;
    let (first, destination) = (cluster.server("S1"), cluster.dir().join("backups"));
    fs::create_dir(&destination).expect("a directory");
    start(&cluster, &["S1"], &["--peers", &addresses(&cluster, &["S1"]), "--restore-from", "backups"]);
    first.soon("cluster set stabilization 1s").await;
    new_secret(&cluster, "other").await;
    start(&cluster, &["S2"], &[]);
    start(&cluster, &["S3"], &["--secret-file", "other"]);
    until_waits(cluster.server("S3"), "authority").await;
    fs::copy(cluster.dir().join("secret"), cluster.dir().join("other")).expect("a file");
    assert_eq!(until_settled(cluster.server("S3")).await.membership.voters.len(), 3);

    // After the loss of all disks, S1 would restore this stranger.
    assert!(!findings(first).await.contains(&"no_restore".to_owned()));
    Cluster::start(1).await.run(&["backup", "create", &destination.to_string_lossy()]).await.expect(0);
    assert!(findings(first).await.contains(&"no_restore".to_owned()));
}

#[tokio::test]
async fn peers_whose_backup_has_vanished_get_the_state_from_the_one_that_has_read_it() {
    let cluster = machines().await;
    let original = Cluster::start(1).await;
    original.cli("client add 7").await.expect(0);
    let backup = PathBuf::from(original.cli("backup create backups").await.expect(0).stdout.trim());
    let copy = |name: &str, file: &str| {
        let dir = cluster.dir().join(format!("seen-by-{name}")).join(backup.file_name().unwrap());
        fs::create_dir_all(&dir).and_then(|()| fs::copy(backup.join(file), dir.join(file))).unwrap();
    };
    for name in ALL {
        copy(name, "manifest.json");
        start(&cluster, &[name], &["--clone-from", &format!("seen-by-{name}")]);
    }
    let first = until("one peer reads the backup", async || {
        let reads = |name: &&str| cluster.server(name).log().contains("reading the backups");
        ALL.into_iter().find(reads).ok_or_else(|| "none does".to_owned())
    })
    .await;
    copy(first, "000000.zst");

    assert_eq!(until_settled(cluster.server(first)).await.membership.voters.len(), 3);
    log_in(&cluster).await;
    assert_eq!(as_user(&cluster, "client add 1").await.expect(0).parse::<i64>(), 8);
}

//! A disk that fills up. Writes must stop early, with a clear error, or move to another server.
//! Reads must continue. When there is space again, everything must recover by itself.

use std::collections::BTreeMap;
use std::process::Command;

use crate::node::machine::Machine;
use crate::support::cli::quorate;
use crate::support::http::Reply;
use crate::support::load::Load;
use crate::support::mount::Mount;
use crate::support::{Cluster, Setup};
use serde_json::{Value, json};

const MIB: u64 = 1 << 20;
/// Large enough for the files of a server, which are small in these tests, and for the filler.
const DISK: u64 = 192 * MIB;
const RESERVE: u64 = 64 * MIB;

fn small_disk() -> Mount {
    Mount::new(DISK).expect("a small disk")
}

/// Starts a cluster in which S1 stores its data on `mount`.
async fn cluster_on(mount: &Mount, servers: usize) -> Cluster {
    let places = BTreeMap::from([("S1".to_owned(), mount.path())]);
    let flags = vec!["--disk-reserve".to_owned(), RESERVE.to_string()];
    Cluster::with(Setup { servers, flags, places, ..Setup::default() }).await
}

async fn add(cluster: &Cluster, name: &str) -> Reply {
    let url = format!("{}/v1/counter/add", cluster.url(name));
    cluster.http.post(&url, &json!({"name": "disk", "amount": 1})).await.expect("an answer")
}

async fn get(cluster: &Cluster, name: &str, read: &str) -> Result<i64, String> {
    let url = format!("{}/v1/counter/get?name=disk&read={read}", cluster.url(name));
    let body = cluster.http.json(&url).await?;
    body["value"].as_i64().ok_or_else(|| body.to_string())
}

/// Fills the registers `numbers` with large texts, in one batch.
async fn set_large(cluster: &Cluster, name: &str, numbers: std::ops::Range<usize>) {
    // Random letters, because the tables are compressed.
    let text = || (0..250 << 10).map(|_| rand::random_range('0'..='z')).collect::<String>();
    let set = |n| json!({"register": {"set": {"name": format!("r{n}"), "text": text()}}});
    let body: Value = numbers.map(set).collect();
    let url = format!("{}/v1/batch", cluster.url(name));
    cluster
        .until("the registers are set", async || match cluster.http.post(&url, &body).await?.status {
            200 => Ok(()),
            status => Err(status.to_string()),
        })
        .await;
}

/// Waits until `name` refuses writes with `disk_full`. Returns the problem.
async fn until_refused(cluster: &Cluster, name: &str) -> Value {
    cluster
        .until(&format!("{name} refuses writes"), async || {
            let reply = add(cluster, name).await;
            if reply.status == 507 { Ok(reply.json()) } else { Err(format!("{reply:?}")) }
        })
        .await
}

/// Waits until `name` accepts writes. Returns the value of the counter.
async fn accepted(cluster: &Cluster, name: &str) -> i64 {
    cluster
        .until(&format!("{name} accepts writes"), async || {
            let reply = add(cluster, name).await;
            let value = reply.json()["value"].as_i64();
            value.filter(|_| reply.status == 200).ok_or_else(|| format!("{reply:?}"))
        })
        .await
}

fn check_problem(problem: &Value) {
    assert_eq!(problem["code"], "disk_full", "{problem}");
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
    assert!(problem["retry_after_ms"].is_u64(), "{problem}");
    let detail = problem["detail"].as_str().expect("a detail");
    assert!(detail.contains("disk") && detail.contains("reserve"), "{detail}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_single_server_refuses_writes_until_there_is_space() {
    let mount = small_disk();
    let cluster = cluster_on(&mount, 1).await;
    accepted(&cluster, "S1").await;
    // First slightly below the reserve, then with almost no space left.
    for left in [RESERVE - 4 * MIB, 2 * MIB] {
        mount.fill(left);
        check_problem(&until_refused(&cluster, "S1").await);
        let value = get(&cluster, "S1", "linearizable").await.expect("a read");
        for read in ["linearizable", "lease", "stale"] {
            assert_eq!(get(&cluster, "S1", read).await, Ok(value), "{read} reads continue");
        }
        let url = cluster.url("S1");
        cluster
            .until("a session for deletes opens only if some space is left", async || {
                let reply = cluster.http.post(&format!("{url}/v1/sessions"), &json!({})).await?;
                let is_expected = if left > RESERVE / 2 { reply.status < 300 } else { reply.status == 507 };
                if is_expected { Ok(()) } else { Err(format!("{reply:?}")) }
            })
            .await;
        let snapshot = cluster.http.post(&format!("{url}/v1/cluster/snapshot"), &json!({})).await;
        assert_eq!(snapshot.expect("an answer").code(), "disk_full", "a snapshot needs space too");
        assert_eq!(cluster.status("S1").await.expect("its status")["disk_low"], true);
        cluster.http.ok(&format!("{url}/healthz")).await.expect("the server is alive");
        mount.empty();
        // The refused writes were not applied.
        assert_eq!(accepted(&cluster, "S1").await, value + 1);
    }
    let value = get(&cluster, "S1", "linearizable").await.expect("a read");
    // A server that starts on a full disk serves reads and refuses writes.
    mount.fill(2 * MIB);
    cluster.kill9("S1");
    cluster.restart("S1").await;
    check_problem(&until_refused(&cluster, "S1").await);
    assert_eq!(get(&cluster, "S1", "linearizable").await, Ok(value));
    mount.empty();
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn leadership_moves_to_a_server_with_space() {
    let mount = small_disk();
    let cluster = cluster_on(&mount, 3).await;
    let load = Load::start(4, &["hits", "stock"], &cluster.client());
    // Slightly below the reserve, S1 continues as a backup. With almost no space left, it accepts
    // no entries either.
    for left in [RESERVE - 4 * MIB, 2 * MIB] {
        cluster
            .until("S1 is the primary", async || {
                let url = format!("{}/v1/cluster/transfer", cluster.url("S2"));
                let reply = cluster.http.post(&url, &json!({"to": "S1"})).await?;
                if cluster.primary().await == "S1" { Ok(()) } else { Err(format!("{reply:?}")) }
            })
            .await;
        load.progress(&cluster, 100).await;
        mount.fill(left);
        cluster
            .until("another server is the primary", async || match cluster.primary().await.as_str() {
                "S1" => Err("S1 is still the primary".to_owned()),
                _ => Ok(()),
            })
            .await;
        load.progress(&cluster, 300).await;
        // A client that only knows S1 can still write and read while S1 follows the log.
        cluster.http.ok(&format!("{}/healthz", cluster.url("S1"))).await.expect("the server is alive");
        let value = accepted(&cluster, "S2").await;
        if left > RESERVE / 2 {
            assert_eq!(add(&cluster, "S1").await.status, 200, "S1 forwards writes");
            assert_eq!(get(&cluster, "S1", "linearizable").await, Ok(value + 1));
        }
        get(&cluster, "S1", "stale").await.expect("a stale read");
        assert_eq!(cluster.status("S1").await.expect("its status")["disk_low"], true);
        mount.empty();
        let (value, last) = (accepted(&cluster, "S3").await, "S1 has caught up");
        cluster
            .until(last, async || match get(&cluster, "S1", "linearizable").await? {
                read if read >= value => Ok(()),
                read => Err(format!("S1 reads {read} instead of {value}")),
            })
            .await;
    }
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_cluster_that_has_filled_its_disk_frees_itself() {
    let mount = small_disk();
    let cluster = cluster_on(&mount, 1).await;
    let url = cluster.url("S1");
    let post = async |path: &str, body: Value| {
        let reply = cluster.http.post(&format!("{url}/v1/{path}"), &body).await.expect("an answer");
        assert_eq!(reply.status, 200, "{reply:?}");
    };
    post("jobs/submit", json!({"queue": "mails", "payload": "x"})).await;
    for n in 0..64 {
        post("register/set", json!({"name": format!("r{n}"), "text": "x".repeat(250 << 10)})).await;
    }
    // First the log gives its space back, so that only deletes can help.
    mount.fill(RESERVE / 2);
    cluster.until_purged("S1", 48).await;
    mount.fill(RESERVE - 8 * MIB);
    check_problem(&until_refused(&cluster, "S1").await);
    quorate(["client", "register", "delete", "--name", "r0", "--servers", &url]).await.expect(0);
    quorate(["lock", "run", "clean-up", "--servers", &url, "--", "true"]).await.expect(0);
    quorate(["jobs", "purge", "--queue", "mails", "--servers", &url]).await.expect(0);
    let deletes = (1..64).map(|n| json!({"register": {"delete": {"name": format!("r{n}")}}})).collect();
    post("batch", deletes).await;
    accepted(&cluster, "S1").await;
}

/// Instead of a small disk, this test sets a reserve that exceeds the free space. Even if no backup
/// accepts commands, a primary is elected, so that reads continue.
#[tokio::test]
async fn without_space_anywhere_all_servers_refuse_writes_and_serve_reads() {
    let cluster = Cluster::start(3).await;
    accepted(&cluster, "S1").await;
    let value = accepted(&cluster, "S2").await;
    let free = quorate_storage::node_disk::free_bytes(&cluster.server("S1").data).expect("what is free");
    for reserve in [free + free / 2, 1 << 60] {
        cluster.kill9_all();
        let flags = ["--disk-reserve".to_owned(), reserve.to_string()];
        for name in cluster.names() {
            cluster.server(&name).start("", &flags);
        }
        cluster.wait_all_ready().await;
        for name in cluster.names() {
            check_problem(&until_refused(&cluster, &name).await);
            for read in ["linearizable", "stale"] {
                let found = cluster.until("a read succeeds", async || get(&cluster, &name, read).await).await;
                assert_eq!(found, value, "{name} has lost data");
            }
        }
    }
}

/// There is more free space than the reserve, but the snapshot would exceed it. So the server
/// neither accepts a snapshot nor writes one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_snapshot_that_does_not_fit_waits_for_space() {
    let mount = small_disk();
    let places = BTreeMap::from([("S1".to_owned(), mount.path())]);
    let flags = ["--disk-reserve", &RESERVE.to_string(), "--log-keep", "10"].map(str::to_owned).to_vec();
    let cluster = Cluster::with(Setup { flags, places, ..Setup::default() }).await;
    cluster.kill9("S1");
    let (registers, value) = (120, accepted(&cluster, "S2").await);
    for n in 0..registers {
        set_large(&cluster, "S2", n..n + 1).await;
    }
    for name in ["S2", "S3"] {
        cluster.until_purged(name, value as u64 + 20).await;
    }
    let room = RESERVE + 20 * MIB;
    mount.fill(room);
    cluster.wipe("S1");
    cluster.start_server("S1");
    // The snapshot is offered repeatedly. Meanwhile it uses no disk space, and the server stays
    // alive.
    let refused = || cluster.server("S1").log().matches("no room for a snapshot").count();
    cluster
        .until("S1 refuses the snapshot", async || {
            assert!(mount.free() > RESERVE, "the snapshot uses the reserve");
            match refused() {
                0 | 1 => Err(format!("S1 has refused {} snapshots", refused())),
                _ => Ok(()),
            }
        })
        .await;
    cluster.http.ok(&format!("{}/healthz", cluster.url("S1"))).await.expect("the server is alive");
    assert_eq!(snapshot_files(&cluster), [] as [String; 0]);
    accepted(&cluster, "S2").await;
    mount.empty();
    cluster.settle("S1").await;
    let value = accepted(&cluster, "S1").await;
    // The server does not write its own snapshot either, but accepts writes.
    mount.fill(room);
    let url = format!("{}/v1/cluster/snapshot", cluster.url("S1"));
    let answer = cluster.http.post(&url, &json!({})).await.expect("an answer");
    assert_eq!(answer.status, 507, "{answer:?}");
    check_problem(&answer.json());
    assert!(format!("{answer:?}").contains("no room for a snapshot"), "{answer:?}");
    assert_eq!(snapshot_files(&cluster), [] as [String; 0]);
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
    mount.empty();
    cluster
        .until("a snapshot is written", async || match cluster.http.post(&url, &json!({})).await? {
            answer if answer.status == 200 => Ok(()),
            answer => Err(format!("{answer:?}")),
        })
        .await;
    cluster.equal_hashes().await;
}

/// The tables are on their own disk, which fills up. The reserve does not cover that disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_failed_write_of_the_tables_stops_the_server_without_losing_data() {
    let mount = small_disk();
    let cluster = Cluster::start(1).await;
    accepted(&cluster, "S1").await;
    cluster.kill9("S1");
    let link = cluster.server("S1").data.join("state");
    let copied = Command::new("cp").arg("-a").args([&link.canonicalize().unwrap(), &mount.path()]).status();
    assert!(copied.unwrap().success());
    let moved = mount.path().join(link.read_link().unwrap());
    std::fs::remove_file(&link).unwrap();
    std::os::unix::fs::symlink(moved, &link).unwrap();
    cluster.restart("S1").await;
    let value = accepted(&cluster, "S1").await;
    mount.fill(0);
    // Four at a time, because a part of a single one might still fit.
    set_large(&cluster, "S1", 0..4).await;
    let status = cluster.ended("S1").await;
    assert_eq!(status.code(), Some(5), "the exit code for a full disk");
    let said = cluster.server("S1").tail();
    assert!(said.contains("No space left on device") && said.contains("the server stopped: "), "{said}");
    mount.empty();
    cluster.start_server("S1");
    cluster.wait_ready("S1").await;
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
    let url = format!("{}/v1/register/get?name=r3", cluster.url("S1"));
    assert_eq!(
        cluster.http.json(&url).await.expect("a register")["text"].as_str().map(str::len),
        Some(250 << 10)
    );
    cluster.kill9("S1");
}

fn snapshot_files(cluster: &Cluster) -> Vec<String> {
    let files = std::fs::read_dir(cluster.server("S1").data.join("snapshots")).into_iter().flatten();
    files.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_disk_that_fills_during_a_backup_loses_nothing() {
    let (own, target) = (small_disk(), small_disk());
    let cluster = cluster_on(&own, 1).await;
    let client = cluster.client().timeout(std::time::Duration::from_secs(60)).build().expect("a client");
    let to = target.path().join("backups").display().to_string();
    let before = accepted(&cluster, "S1").await;
    let first = client.create_backup(&to).await.expect("a backup").data.backup;
    for batch in 0..5 {
        set_large(&cluster, "S1", batch * 10..(batch + 1) * 10).await;
    }
    client.snapshot().await.expect("a flush");

    // The destination has room for the first of two blocks.
    target.fill(8 * MIB);
    let error = client.create_backup(&to).await.expect_err("a full destination").to_string();
    assert!(error.contains("No space left"), "{error}");
    let left: Vec<_> = std::fs::read_dir(&to).unwrap().map(|entry| entry.unwrap().path()).collect();
    assert_eq!(left, [std::path::Path::new(&first.location)]);
    target.empty();

    // The server's own disk has no room for the snapshot file.
    assert_eq!(accepted(&cluster, "S1").await, before + 1);
    std::fs::remove_dir_all(cluster.server("S1").data.join("snapshots")).unwrap();
    own.fill(RESERVE - 44 * MIB);
    let beside = json!({"to": own.path().join("backups")});
    let url = format!("{}/v1/cluster/backups", cluster.url("S1"));
    cluster
        .until("the disk is low", async || match cluster.status("S1").await? {
            status if status["disk_low"] == true => Ok(()),
            status => Err(status.to_string()),
        })
        .await;
    check_problem(&cluster.http.post(&url, &beside).await.expect("an answer").json());
    target.fill(2 * MIB);
    client.create_backup(&to).await.expect_err("a full destination");
    target.empty();
    let unspooled = client.create_backup(&to).await.expect("a backup from the tables").data.backup;
    assert_eq!(snapshot_files(&cluster), [] as [String; 0]);
    own.empty();

    assert_eq!(accepted(&cluster, "S1").await, before + 2);
    client.create_backup(&to).await.expect("a backup");
    for backup in [&first.location, &unspooled.location, &to] {
        let verified =
            Command::new(env!("CARGO_BIN_EXE_quorate")).args(["backup", "verify", backup]).output().unwrap();
        assert!(verified.status.success(), "{verified:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn the_doctor_finds_a_disk_with_few_inodes() {
    let mount = small_disk();
    let cluster = cluster_on(&mount, 1).await;
    let free = rustix::fs::statvfs(mount.path()).unwrap().f_favail;
    for number in 500..free {
        std::fs::File::create(mount.path().join(number.to_string())).unwrap();
    }
    let mut doctor = std::process::Command::new(env!("CARGO_BIN_EXE_quorate"));
    doctor.args(["doctor", "--servers"]).arg(cluster.url("S1"));
    cluster
        .until("the doctor reports the inodes", async || {
            let findings = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
            if findings.contains("inodes are free") { Ok(()) } else { Err(findings) }
        })
        .await;
}

#[tokio::test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn without_any_server_the_hints_name_the_full_disk_of_the_node() {
    let (disk, mut machine) = (small_disk(), Machine::new("a"));
    machine.data = disk.path().join("data");
    machine.init().await.expect(0);
    disk.fill(MIB);
    for words in [&["doctor", "--timeout=200ms"][..], &["cluster", "status", "--timeout=200ms"]] {
        let error = machine.admin(words).await.expect(1).stderr;
        assert!(error.contains(&format!("`df -h {}`", machine.data.display())), "{error}");
    }
}

//! A disk that fills up. Writes must stop early, with a clear error, or move to another server.
//! Reads must continue. When there is space again, everything must recover by itself.

use std::io::Write as _;
use std::process::Command;

use futures_util::future::join_all;
use quorate_harness::cli::quorate;
use quorate_harness::disk::Disk;
use quorate_harness::sink::Sink;
use quorate_harness::wire::{self, Connection};
use quorate_harness::{Cluster, Load, Setup, Signal, ensure};
use serde_json::{Value, json};

use crate::support::{until_answers, until_applied};

const MIB: u64 = 1 << 20;
/// Large enough for the files of a server, which are small in these tests, and for the filler.
const DISK: u64 = 192 * MIB;
const RESERVE: u64 = 64 * MIB;

/// S1 stores its data on `disk`.
pub(super) fn on(disk: &Disk, servers: usize, reserve: u64) -> Setup {
    let places = [("S1".to_owned(), disk.path())].into();
    Setup { places, ..Setup::bare(servers) }.flags(&["--disk-reserve", &reserve.to_string()])
}

/// Moves the tables of S1 to `disk`. The server watches only its data directory, so a flush then meets a
/// full disk without warning.
pub(super) async fn move_tables(cluster: &Cluster, disk: &Disk) {
    cluster.kill9("S1");
    let link = cluster.server("S1").data.join("state");
    let copied =
        Command::new("cp").arg("-a").args([&link.canonicalize().expect("the tables"), &disk.path()]).status();
    assert!(copied.expect("cp").success());
    let moved = disk.path().join(link.read_link().expect("a link"));
    std::fs::remove_file(&link).expect("a link");
    std::os::unix::fs::symlink(moved, &link).expect("a new link");
    cluster.restart("S1").await;
}

fn one() -> Value {
    json!({"name": "disk", "amount": 1})
}

async fn get(cluster: &Cluster, name: &str, read: &str) -> Result<i64, String> {
    let url = format!("{}/v1/counter/get?name=disk&read={read}", cluster.url(name));
    let body = cluster.http.json(&url).await?;
    body["value"].as_i64().ok_or_else(|| body.to_string())
}

/// A batch that fills the registers `numbers` with large texts.
pub(super) fn large(numbers: std::ops::Range<usize>) -> Value {
    // Random letters, because the tables are compressed.
    let text = || (0..250 << 10).map(|_| rand::random_range('0'..='z')).collect::<String>();
    let set = |n| json!({"register": {"set": {"name": format!("r{n}"), "text": text()}}});
    numbers.map(set).collect()
}

/// Waits until `name` refuses writes with `disk_full`.
async fn until_refused(cluster: &Cluster, name: &str) {
    let url = format!("{}/v1/counter/add", cluster.url(name));
    check_problem(&until_answers(cluster, 507, &url, one()).await);
}

async fn until_low(cluster: &Cluster) {
    let is_low = async || ensure(cluster.status("S1").await?["disk_low"] == true, "it has room");
    cluster.until("the disk of S1 is low", is_low).await;
}

/// Waits until `name` accepts writes. Returns the value of the counter.
async fn accepted(cluster: &Cluster, name: &str) -> i64 {
    until_applied(cluster, name, "counter/add", one()).await["value"].as_i64().expect("a value")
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
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 1, RESERVE)).await;
    accepted(&cluster, "S1").await;
    // First slightly below the reserve, then with almost no space left.
    for left in [RESERVE - 4 * MIB, 2 * MIB] {
        disk.fill(left);
        until_refused(&cluster, "S1").await;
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
        disk.empty();
        // The refused writes were not applied.
        assert_eq!(accepted(&cluster, "S1").await, value + 1);
    }
    let value = get(&cluster, "S1", "linearizable").await.expect("a read");
    // A server that starts on a full disk serves reads and refuses writes.
    disk.fill(2 * MIB);
    cluster.kill9("S1");
    cluster.restart("S1").await;
    until_refused(&cluster, "S1").await;
    assert_eq!(get(&cluster, "S1", "linearizable").await, Ok(value));
    disk.empty();
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn leadership_moves_to_a_server_with_space() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 3, RESERVE)).await;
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
        disk.fill(left);
        cluster.until("another server leads", async || ensure(cluster.primary().await != "S1", "S1")).await;
        load.progress(&cluster, 300).await;
        // A client that only knows S1 can still write and read while S1 follows the log.
        cluster.http.ok(&format!("{}/healthz", cluster.url("S1"))).await.expect("the server is alive");
        let value = accepted(&cluster, "S2").await;
        if left > RESERVE / 2 {
            let reply = cluster.http.post(&format!("{}/v1/counter/add", cluster.url("S1")), &one()).await;
            assert_eq!(reply.expect("an answer").status, 200, "S1 forwards writes");
            assert_eq!(get(&cluster, "S1", "linearizable").await, Ok(value + 1));
        }
        get(&cluster, "S1", "stale").await.expect("a stale read");
        assert_eq!(cluster.status("S1").await.expect("its status")["disk_low"], true);
        disk.empty();
        let value = accepted(&cluster, "S3").await;
        let found =
            cluster.until("S1 has caught up", async || get(&cluster, "S1", "linearizable").await).await;
        assert!(found >= value);
    }
    load.verify(&cluster).await;
    cluster.equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_cluster_that_has_filled_its_disk_frees_itself() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 1, RESERVE)).await;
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
    disk.fill(RESERVE / 2);
    cluster.until_purged("S1", 48).await;
    disk.fill(RESERVE - 8 * MIB);
    until_refused(&cluster, "S1").await;
    quorate(["client", "register", "delete", "--name", "r0", "--servers", &url]).await.expect(0);
    quorate(["lock", "run", "clean-up", "--servers", &url, "--", "true"]).await.expect(0);
    quorate(["jobs", "purge", "--queue", "mails", "--servers", &url]).await.expect(0);
    let deletes = (1..64).map(|n| json!({"register": {"delete": {"name": format!("r{n}")}}})).collect();
    post("batch", deletes).await;
    accepted(&cluster, "S1").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn new_ttls_take_only_a_part_of_the_reserve() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 1, RESERVE)).await;
    // Otherwise old events leave during a slow run, and the TTLs may take their room.
    cluster.set("event-retention", "0s").await;
    // Returns the refusals.
    let for_all_counters = async |command: fn(String) -> Value| {
        let mut refusals = Vec::new();
        for thousand in 0..40 {
            let batch = (0..1_000).map(|n| command(format!("{thousand}-{n:0240}"))).collect();
            let items = until_applied(&cluster, "S1", "batch", batch).await;
            let items = items.as_array().expect("a list").iter();
            refusals.extend(items.filter_map(|item| item["refused"]["refusal"].as_str().map(str::to_owned)));
        }
        refusals
    };
    assert!(
        for_all_counters(|name| json!({"counter": {"add": {"name": name, "amount": 1}}})).await.is_empty()
    );
    disk.fill(RESERVE * 3 / 4);
    until_low(&cluster).await;
    let expire = |name| json!({"keys": {"expire": {"counter": name, "ttl_ms": 86_400_000}}});
    let refusals = for_all_counters(expire).await;
    assert!((1..35_000).contains(&refusals.len()), "{} TTLs were refused", refusals.len());
    assert!(refusals.iter().all(|code| code == "state_full"), "{:?}", refusals.first());
    assert!(for_all_counters(|name| json!({"counter": {"delete": {"name": name}}})).await.is_empty());
}

/// A new TTL rewrites the whole value.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_flush_that_does_not_fit_waits_for_space_and_so_does_the_next_start() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 1, RESERVE / 2)).await;
    for first in (0..120).step_by(10) {
        until_applied(&cluster, "S1", "batch", large(first..first + 10)).await;
    }
    let (value, server) = (accepted(&cluster, "S1").await, cluster.server("S1"));
    server.stop(Signal::TERM).await.expect(0);
    cluster.restart("S1").await;
    disk.fill(16 * MIB);
    let has_shrunk = async || {
        let files = std::fs::read_dir(server.data.join("log")).expect("the log").flatten();
        let bytes: u64 = files.filter_map(|file| file.metadata().ok()).map(|file| file.len()).sum();
        ensure(bytes < 8 * MIB, bytes)
    };
    cluster.until("the log has given its space back", has_shrunk).await;
    disk.fill(16 * MIB);
    let expire = |n| json!({"keys": {"expire": {"register": format!("r{n}"), "ttl_ms": 86_400_000}}});
    until_applied(&cluster, "S1", "batch", (0..120).map(expire).collect()).await;
    server.stop(Signal::TERM).await.expect(0);
    assert!(server.log().contains("flush waits for disk space"), "{}", server.tail());

    cluster.restart("S1").await;
    assert_eq!(get(&cluster, "S1", "linearizable").await, Ok(value));
    disk.empty();
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
}

/// Instead of a small disk, this test sets a reserve that exceeds the free space. Even if no backup
/// accepts commands, a primary is elected, so that reads continue.
#[tokio::test]
async fn without_space_anywhere_all_servers_refuse_writes_and_serve_reads() {
    let cluster = Cluster::start(3).await;
    accepted(&cluster, "S1").await;
    let value = accepted(&cluster, "S2").await;
    let disk = rustix::fs::statvfs(&cluster.server("S1").data).expect("what is free");
    let free = disk.f_bavail * disk.f_frsize;
    for reserve in [free + free / 2, 1 << 60] {
        cluster.kill9_all();
        let flags = ["--disk-reserve".to_owned(), reserve.to_string()];
        for name in cluster.names() {
            cluster.server(&name).serve("", &flags);
        }
        cluster.wait_all_ready().await;
        for name in cluster.names() {
            until_refused(&cluster, &name).await;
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
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 3, RESERVE).flags(&["--log-keep", "10"])).await;
    cluster.kill9("S1");
    let (registers, value) = (120, accepted(&cluster, "S2").await);
    for n in 0..registers {
        until_applied(&cluster, "S2", "batch", large(n..n + 1)).await;
    }
    for name in ["S2", "S3"] {
        cluster.until_purged(name, value as u64 + 20).await;
    }
    let room = RESERVE + 20 * MIB;
    disk.fill(room);
    cluster.wipe("S1");
    cluster.start_server("S1");
    // The snapshot is offered repeatedly. Meanwhile it uses no disk space, and the server stays
    // alive.
    let refused = || cluster.server("S1").log().matches("no room for a snapshot").count();
    cluster
        .until("S1 refuses the snapshot", async || {
            assert!(disk.free() > RESERVE, "the snapshot uses the reserve");
            ensure(refused() > 1, refused())
        })
        .await;
    cluster.http.ok(&format!("{}/healthz", cluster.url("S1"))).await.expect("the server is alive");
    assert_eq!(snapshot_files(&cluster), [] as [String; 0]);
    accepted(&cluster, "S2").await;
    disk.empty();
    cluster.settle("S1").await;
    let value = accepted(&cluster, "S1").await;
    // The server does not write its own snapshot either, but accepts writes.
    disk.fill(room);
    // The room for a snapshot is a part of the reserve, and the server looks at its disk only now and then.
    until_low(&cluster).await;
    let url = format!("{}/v1/cluster/snapshot", cluster.url("S1"));
    let answer = cluster.http.post(&url, &json!({})).await.expect("an answer");
    assert_eq!(answer.status, 507, "{answer:?}");
    check_problem(&answer.json());
    assert!(format!("{answer:?}").contains("no snapshot was written"), "{answer:?}");
    assert_eq!(snapshot_files(&cluster), [] as [String; 0]);
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
    disk.empty();
    until_applied(&cluster, "S1", "cluster/snapshot", json!({})).await;
    cluster.equal_hashes().await;
}

/// The tables are on their own disk, which fills up. The reserve does not cover that disk.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_failed_write_of_the_tables_stops_the_server_without_losing_data() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::start(1).await;
    accepted(&cluster, "S1").await;
    move_tables(&cluster, &disk).await;
    let value = accepted(&cluster, "S1").await;
    disk.fill(0);
    // Four at a time, because a part of a single one might still fit.
    until_applied(&cluster, "S1", "batch", large(0..4)).await;
    let status = cluster.ended("S1").await;
    assert_eq!(status.code(), Some(5), "the exit code for a full disk");
    let said = cluster.server("S1").tail();
    assert!(said.contains("No space left on device") && said.contains("the server stopped: "), "{said}");
    disk.empty();
    cluster.restart("S1").await;
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
    let url = format!("{}/v1/register/get?name=r3", cluster.url("S1"));
    let register = cluster.http.json(&url).await.expect("a register");
    assert_eq!(register["text"].as_str().map(str::len), Some(250 << 10));
}

fn snapshot_files(cluster: &Cluster) -> Vec<String> {
    let files = std::fs::read_dir(cluster.server("S1").data.join("snapshots")).into_iter().flatten();
    files.map(|file| file.expect("a file").file_name().to_string_lossy().into_owned()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_disk_that_fills_during_a_backup_loses_nothing() {
    let (own, target) = (Disk::new(DISK), Disk::new(DISK));
    let cluster = Cluster::with(on(&own, 1, RESERVE)).await;
    let client = cluster.client().timeout(std::time::Duration::from_secs(60)).build().expect("a client");
    let to = target.path().join("backups").display().to_string();
    let before = accepted(&cluster, "S1").await;
    let first = client.create_backup(&to).await.expect("a backup").data.backup;
    for batch in 0..5 {
        until_applied(&cluster, "S1", "batch", large(batch * 10..(batch + 1) * 10)).await;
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
    until_low(&cluster).await;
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
        quorate(["backup", "verify", backup]).await.expect(0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn the_doctor_finds_a_disk_with_few_inodes() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(on(&disk, 1, RESERVE)).await;
    let free = rustix::fs::statvfs(disk.path()).unwrap().f_favail;
    for number in 500..free {
        std::fs::File::create(disk.path().join(number.to_string())).unwrap();
    }
    let reports = |findings: String| ensure(findings.contains("inodes are free"), findings);
    cluster
        .until("the doctor reports the inodes", async || reports(cluster.cli("doctor").await.stdout))
        .await;
}

#[tokio::test]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn without_any_server_the_hints_name_the_full_disk_of_the_node() {
    let mut cluster = Cluster::new(Setup::nodes(1)).await;
    cluster.use_disks(DISK);
    let machine = cluster.server("S1");
    machine.init_node().await.expect(0);
    cluster.disk("S1").fill(MIB);
    for words in ["doctor --timeout=200ms", "cluster status --timeout=200ms"] {
        let error = machine.admin(words).await.expect(1).stderr;
        assert!(error.contains(&format!("`df -h {}`", machine.data.display())), "{error}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_server_with_its_log_file_on_the_full_disk_stops_and_recovers() {
    let disk = Disk::new(DISK);
    let log = disk.path().join("S1.log");
    // Without a reserve, writes fill the disk completely.
    let setup = on(&disk, 1, 0).flags(&["--transcript"]);
    let cluster = Cluster::with(Setup { sink: Sink::File(log.clone()), ..setup }).await;
    let value = accepted(&cluster, "S1").await;
    disk.fill(0);
    // Fill the last block, so that not even a log line fits.
    let mut log = std::fs::File::options().append(true).open(log).expect("the log");
    while log.write_all(&[b'.'; 16]).is_ok() {}
    for n in 0..8 {
        // The server may exit before it replies.
        let _ = cluster.http.post(&format!("{}/v1/batch", cluster.url("S1")), &large(4 * n..4 * n + 4)).await;
    }
    assert_eq!(cluster.ended("S1").await.code(), Some(5), "the server exits with the code for a full disk");
    disk.empty();
    cluster.restart("S1").await;
    assert_eq!(accepted(&cluster, "S1").await, value + 1);
    assert_eq!(cluster.terminate("S1").await.code(), Some(0));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn a_follower_that_takes_no_entries_sends_its_clients_elsewhere() {
    let disk = Disk::new(DISK);
    let cluster = Cluster::with(Setup { redis: true, ..on(&disk, 3, RESERVE) }).await;
    let server = cluster.server("S1");
    let mut redis =
        Connection::open(&server.redis.as_ref().expect("a port").address()).await.expect("a connection");
    let is_behind = async || {
        // The log gives back space.
        disk.leave(2 * MIB);
        accepted(&cluster, "S2").await;
        let status = cluster.status("S1").await?;
        ensure(status["ready"] == false && status["primary"].is_string(), &status)
    };
    cluster.until("S1 hears a primary, but is not ready", is_behind).await;
    // The client's own mistake must not send the rest of its transaction to another connection.
    for (request, reply) in [("MULTI", "+OK"), ("HSET a b c", "-ERR"), ("EXEC", "-EXECABORT")] {
        redis.send(format!("{request}\r\n").as_bytes()).await.expect("a request");
        assert!(redis.line().await.expect("a reply").starts_with(reply), "{request}");
    }
    redis.send(b"GET disk\r\n").await.expect("a request");
    assert!(redis.line().await.expect("a reply").starts_with('-'));
    assert_eq!(redis.take(1).await.expect("the end of the connection"), 0);
    disk.empty();
    cluster.wait_all_ready().await;
}

/// The shortage lasts until the primary refuses new claims and long results.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root, loop devices and mkfs.ext4"]
async fn refused_claims_and_results_take_no_renewal_or_delete_with_them() {
    let disk = Disk::new(DISK);
    // The quorum needs S1, which then follows.
    let cluster = Cluster::with(on(&disk, 2, 24 * MIB)).await;
    let url = |path: &str| format!("{}/v1/{path}", cluster.url("S1"));
    let post = async |path: &str, body: Value| until_applied(&cluster, "S1", path, body).await;
    let claim = post("locks/acquire", json!({"name": "x", "ttl_ms": 600_000})).await;
    post("batch", json!(vec![json!({"jobs": {"submit": {"payload": ""}}}); 100])).await;
    let worker = post("jobs/join", json!({"worker": "w", "lease_ms": 600_000})).await;
    let taken = post("queues/take", json!({"member": worker["member"], "count": 100})).await;
    let jobs = taken["jobs"].as_array().expect("jobs");
    disk.fill(20 * MIB);
    cluster.until("S2 leads", async || ensure(cluster.primary().await == "S2", "S1 leads")).await;
    until_refused(&cluster, "S1").await;

    let claims = json!(vec![json!({"locks": {"acquire": {"name": "x"}}}); 2_500]);
    until_answers(&cluster, 507, &url("batch"), claims).await;
    let status =
        async |path: &str, body: Value| cluster.http.post(&url(path), &body).await.expect("a reply").status;
    let pair = async |_| {
        let renewal = status("locks/renew_lease", json!({"lease": claim["lease"]}));
        tokio::join!(status("locks/acquire", json!({"name": "y"})), renewal)
    };
    assert_eq!(join_all((0..30).map(pair)).await, [(507, 200); 30]);

    let result = "x".repeat(60_000);
    let complete = |job: &Value| json!({"jobs": {"complete": {"id": job["id"], "token": job["token"], "result": result}}});
    post("batch", jobs[40..].iter().map(complete).collect()).await;
    let running = Value::from_iter(jobs[..40].iter().map(|job| job["token"].clone()));
    let renewal = json!({"member": worker["member"], "after": taken["after"], "running": running});
    assert_eq!(status("queues/renew", renewal).await, 200);

    // Clients combine the commands of independent callers.
    let session = cluster.http.post(&url("sessions"), &json!({})).await.expect("a session").json();
    let batch = json!([complete(&jobs[0]), {"counter": {"delete": {}}}]).to_string();
    let request = format!(
        "POST /v1/batch HTTP/1.1\r\nhost: localhost\r\nquorate-session: {}\r\nquorate-sequence: 1-2\r\n\
         content-length: {}\r\n\r\n{batch}",
        session["session"],
        batch.len()
    );
    let address = cluster.server("S1").listen.address();
    let items = wire::exchange(&address, request.as_bytes()).await.expect("an answer").json();
    assert!(items[0]["refused"]["code"] == "disk_full" && items[1]["revision"].is_u64(), "{items}");
}

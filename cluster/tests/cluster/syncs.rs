//! Disks whose syncs fail or stall. After a failed sync, the server acknowledges nothing more,
//! reports the cause and stops, and does not retry. A server whose disk is only slow does not count
//! as dead.

use std::ffi::c_int;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::message::{MemberOp, Reply, Request, SnapshotChunk};
use quorate_cluster::node::ReadLevel;
use quorate_machine::SystemCommand;
use quorate_storage::raft_types::Vote;
use quorate_storage::state_machine::OVERLOADED_BYTES;

use crate::forgeries::forge;
use crate::support::client::Client;
use crate::support::{Cluster, Options, PATIENCE, eventually, tally, throughout, within};

/// Directories where syncs fail.
static BROKEN: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
/// Directories where syncs stall.
static HUNG: Mutex<Vec<PathBuf>> = Mutex::new(Vec::new());
const EIO: c_int = 5;

#[expect(unsafe_code, reason = "std and rustix have no equivalent of this libc function")]
unsafe extern "C" {
    safe fn __errno_location() -> *mut c_int;
}

/// The linker uses this function and `fsync` below instead of libc's, so all syncs of the process
/// go through them. That simulates a failing disk without root.
#[expect(unsafe_code, reason = "a symbol that replaces libc's")]
#[unsafe(no_mangle)]
extern "C" fn fdatasync(fd: c_int) -> c_int {
    sync(fd)
}

/// The tables use `fsync`.
#[expect(unsafe_code, reason = "a symbol that replaces libc's")]
#[unsafe(no_mangle)]
extern "C" fn fsync(fd: c_int) -> c_int {
    sync(fd)
}

/// Each write to the delta log is a sync, too.
#[expect(unsafe_code, reason = "a symbol that replaces libc's, whose caller passes a valid buffer")]
#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, bytes: *const u8, length: usize, offset: i64) -> isize {
    let write = |file: BorrowedFd<'_>| {
        rustix::io::pwrite(file, unsafe { std::slice::from_raw_parts(bytes, length) }, offset as u64)
    };
    let written = on_disk(fd, |path| path.extension().is_some_and(|kind| kind == "wal"), write);
    written.map_or(-1, |bytes| bytes as isize)
}

fn sync(fd: c_int) -> c_int {
    on_disk(fd, |_| true, |file| rustix::fs::fsync(file)).map_or(-1, |()| 0)
}

/// Does `work` with the file `fd`. If `concerns` accepts its path, the work waits or fails like the
/// disk. On an error, sets the error number and returns `None`.
#[expect(unsafe_code, reason = "the caller keeps the file open, and the error number belongs to this thread")]
fn on_disk<T>(
    fd: c_int,
    concerns: impl Fn(&Path) -> bool,
    work: impl FnOnce(BorrowedFd<'_>) -> rustix::io::Result<T>,
) -> Option<T> {
    let file = std::fs::read_link(format!("/proc/self/fd/{fd}")).unwrap_or_default();
    let concerned = concerns(&file);
    while concerned && covers(&HUNG, &file) {
        std::thread::sleep(Duration::from_millis(5));
    }
    // rustix calls the kernel directly, so this does not recurse.
    let done = match concerned && covers(&BROKEN, &file) {
        true => Err(EIO),
        false => work(unsafe { BorrowedFd::borrow_raw(fd) }).map_err(|e| e.raw_os_error()),
    };
    done.map_err(|error| unsafe { *__errno_location() = error }).ok()
}

/// Whether `file` is in one of the directories.
fn covers(dirs: &Mutex<Vec<PathBuf>>, file: &Path) -> bool {
    dirs.lock().unwrap().iter().any(|dir| file.starts_with(dir))
}

/// Makes the syncs in a directory fail.
fn break_syncs(dir: &Path) {
    BROKEN.lock().unwrap().push(dir.canonicalize().unwrap());
}

/// Stalls the syncs in these directories until this is dropped.
pub(crate) struct Hang(Vec<PathBuf>);

impl Hang {
    /// Stalls the syncs in a subdirectory, `log` or `state`, of the given servers.
    pub(crate) fn of(cluster: &Cluster, names: &[String], part: &str) -> Self {
        let dirs = names.iter().map(|name| cluster.dir(name).join(part).canonicalize().unwrap());
        let dirs: Vec<PathBuf> = dirs.collect();
        HUNG.lock().unwrap().extend(dirs.clone());
        Self(dirs)
    }
}

impl Drop for Hang {
    fn drop(&mut self) {
        HUNG.lock().unwrap().retain(|hung| !self.0.contains(hung));
    }
}

/// Makes the syncs in a directory succeed again.
fn repair_syncs(dir: &Path) {
    let dir = dir.canonicalize().unwrap();
    BROKEN.lock().unwrap().retain(|broken| *broken != dir);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_whose_log_sync_fails_acknowledges_nothing_and_reports_the_cause() {
    let cluster = Cluster::start_with(Options { servers: 1, ..Options::default() }).await;
    let node = cluster.node("S1");
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    let log = cluster.dir("S1").join("log");
    break_syncs(&log);
    let error = node.propose(tally::add("hits"), within(5000)).await.unwrap_err();
    assert_eq!(error.attempt, Attempt::Unknown, "{error:?}");
    let cause = tokio::time::timeout(PATIENCE, node.failed()).await.unwrap();
    assert!(cause.cause.contains("Input/output error"), "{cause}");
    // The disk works again, but the server does not retry: the kernel may have dropped data that it
    // could not write.
    repair_syncs(&log);
    let error = node.propose(tally::add("hits"), within(5000)).await.unwrap_err();
    assert!(matches!(error.code, Code::Failed | Code::NoPrimary), "{error:?}");
    let error = node.read_point(ReadLevel::Linearizable, within(5000)).await.unwrap_err();
    assert_eq!((error.code, error.detail.contains("Input/output error")), (Code::Failed, true), "{error:?}");
    let error = node.state().flush().await.unwrap_err().to_string();
    assert!(error.contains("the delta log failed and accepts no more writes"), "{error}");
    let error = node.state().flush().await.unwrap_err().to_string();
    assert!(error.contains("an earlier flush failed"), "{error}");
    drop(node);
    cluster.kill("S1").await;
    cluster.start("S1").await;
    eventually("it is ready", async || cluster.node("S1").ready()).await;
    let held = tally::held(&cluster.node("S1"), "hits");
    assert!((1..=2).contains(&held), "one add was acknowledged, the other is unknown: {held}");
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_cluster_continues_without_a_primary_whose_log_sync_fails() {
    let cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    client.add().await;
    let broken = cluster.primary().await;
    let log = cluster.dir(&broken).join("log");
    break_syncs(&log);
    client.add().await;
    let cause = tokio::time::timeout(PATIENCE, cluster.node(&broken).failed()).await.unwrap();
    assert!(cause.cause.contains("Input/output error"), "{cause}");
    // The real process would exit now.
    cluster.kill(&broken).await;
    cluster.primary().await;
    client.add().await;
    repair_syncs(&log);
    cluster.start(&broken).await;
    eventually("it is ready again", async || cluster.node(&broken).ready()).await;
    cluster.converge().await;
    for node in cluster.nodes.all() {
        assert_eq!(tally::held(&node, "hits"), 3);
    }
    cluster.finish().await;
}

/// All servers may share one disk. An election would not make it faster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_all_disks_stall_the_primary_stays_and_reads_work() {
    let cluster = Cluster::start_three().await;
    let primary = cluster.primary().await;
    let term = cluster.status(&primary).term;
    let node = cluster.node(&primary);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    let hang = Hang::of(&cluster, &cluster.names(), "log");
    let proposed = tokio::spawn({
        let node = node.clone();
        async move { node.propose(tally::add("hits"), within(20_000)).await }
    });
    // This is longer than a lease and two election timeouts, and longer than a connection may be
    // silent.
    let undisturbed = || cluster.names().iter().all(|name| cluster.status(name).term == term);
    throughout("the term stays while the disks stall", Duration::from_secs(6), undisturbed).await;
    for name in cluster.names() {
        let read = cluster.node(&name).read_point(ReadLevel::Linearizable, within(5000)).await;
        assert!(read.is_ok(), "{name}: {read:?}");
        assert!(!cluster.node(&name).ready(), "{name} must not be ready while its disk stalls");
    }
    assert!(!proposed.is_finished(), "the write was acknowledged before it was on disk");
    // New writes would only make the log longer and end with an unknown outcome.
    let before = cluster.status(&primary).last_log;
    let error = node.propose(tally::add("hits"), within(500)).await.unwrap_err();
    assert_eq!((error.code, error.attempt), (Code::NoPrimary, Attempt::NotApplied), "{error:?}");
    assert!(error.detail.contains("cannot commit"), "{error}");
    assert_eq!(cluster.status(&primary).last_log, before);
    drop(hang);
    proposed.await.unwrap().unwrap();
    assert_eq!(cluster.status(&primary).term, term);
    cluster.converge().await;
    assert_eq!(tally::held(&node, "hits"), 2);
    drop(node);
    cluster.finish().await;
}

/// The other servers acknowledge entries without this disk, and the primary would fill up with
/// entries that it cannot flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_transfers_leadership_if_only_its_own_disk_stalls() {
    let cluster = Cluster::start_three().await;
    let mut client = Client::open(&cluster.nodes, "hits").await;
    let hung = cluster.primary().await;
    let hang = Hang::of(&cluster, std::slice::from_ref(&hung), "log");
    let mut adds = 0;
    eventually("another server leads", async || {
        client.add().await;
        adds += 1;
        let others = cluster.others(&hung);
        others.iter().any(|name| cluster.node(name).is_primary())
    })
    .await;
    drop(hang);
    eventually("it is ready again", async || cluster.node(&hung).ready()).await;
    cluster.converge().await;
    for node in cluster.nodes.all() {
        assert_eq!(tally::held(&node, "hits"), adds);
    }
    cluster.finish().await;
}

/// No client writes after the stall is noticed, so no commit shows that the other disks work.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_disk_stalls_on_a_quiet_cluster_transfers_leadership() {
    let cluster = Cluster::start_three().await;
    let hung = cluster.primary().await;
    let hang = Hang::of(&cluster, std::slice::from_ref(&hung), "log");
    cluster.node(&hung).propose(tally::add("hits"), within(5000)).await.unwrap();
    let new = cluster.primary_among(&cluster.others(&hung)).await;
    assert_eq!(
        tally::value(&cluster.node(&new).propose(tally::add("hits"), within(20_000)).await.unwrap()),
        2
    );
    drop(hang);
    cluster.finish().await;
}

/// Waits until another server than `old` is the primary and accepts writes.
async fn await_writes_at_successor(cluster: &Cluster, old: &str) {
    let new = cluster.node(&cluster.primary_among(&cluster.others(old)).await);
    eventually("it accepts writes", async || new.propose(tally::add("hits"), within(5000)).await.is_ok())
        .await;
}

/// The log may be on another disk than the tables.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_cannot_flush_transfers_leadership() {
    let cluster = Cluster::start_with(Options::patient()).await;
    let hung = cluster.primary().await;
    let node = cluster.node(&hung);
    node.set("checkpoint-interval", "never", within(10_000)).await.unwrap();
    let hang = Hang::of(&cluster, std::slice::from_ref(&hung), "state");
    for number in 0..200 {
        match node.propose(tally::put(&format!("text{number}"), 4 << 20), within(20_000)).await {
            Ok(_) => {}
            Err(error) if error.code == Code::Overloaded => break,
            // A slow machine may stall the commits of such large entries.
            Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
        }
    }
    await_writes_at_successor(&cluster, &hung).await;
    drop((hang, node));
    cluster.finish().await;
}

/// Apply waits for the running flush at a checkpoint, long before many rows are dirty.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_that_waits_for_its_flush_at_a_checkpoint_transfers_leadership() {
    let cluster = Cluster::start_with(Options::patient()).await;
    let hung = cluster.primary().await;
    let node = cluster.node(&hung);
    let hang = Hang::of(&cluster, std::slice::from_ref(&hung), "state");
    // The first checkpoint starts the flush that hangs.
    eventually("apply waits for the flush", async || {
        let _ = node.run_system(&SystemCommand::Checkpoint, within(5000)).await;
        node.state().waits_for_flush().unwrap()
    })
    .await;
    await_writes_at_successor(&cluster, &hung).await;
    drop((hang, node));
    cluster.finish().await;
}

/// The primary would count the entries as durable there, and fence the server after a power cut.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_snapshot_of_entries_that_are_not_synced_is_acknowledged_after_their_sync() {
    let cluster = Cluster::start_with(Options::patient()).await;
    let primary = cluster.primary().await;
    let (node, slow) = (cluster.node(&primary), cluster.others(&primary).remove(0));
    let hang = Hang::of(&cluster, std::slice::from_ref(&slow), "log");
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    eventually("it knows the commit", async || tally::held(&cluster.node(&slow), "hits") == 1).await;
    node.state().flush().await.unwrap();
    let bytes = std::fs::read(node.state().snapshot_file().await.unwrap().0).unwrap().into();
    let vote = Vote::new_committed(cluster.status(&primary).term, node.node_id());
    let snapshot = Request::Snapshot(SnapshotChunk { transfer: 1, vote, offset: 0, bytes, last: true });
    let mut reply = Box::pin(forge(&cluster, &slow, node.node_id(), snapshot));
    let early = tokio::time::timeout(Duration::from_millis(500), &mut reply).await;
    assert!(early.is_err(), "acknowledged before the sync: {early:?}");
    drop(hang);
    assert!(matches!(reply.await, Ok(Reply::Snapshot(Some(_)))));
    drop(node);
    cluster.finish().await;
}

/// The witnesses still commit, so the primary's log would grow without limit.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_whose_disk_stalls_rejects_writes_after_five_seconds_if_nobody_can_take_over() {
    let mut cluster = Cluster::single(Options::default()).await;
    for witness in ["W", "W2"] {
        cluster.join(witness).await;
        cluster.change(MemberOp::Promote, witness).await;
    }
    let primary = cluster.primary().await;
    let node = cluster.node(&primary);
    let hang = Hang::of(&cluster, std::slice::from_ref(&primary), "log");
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    // The followers may have committed the entry before the primary began its own sync.
    eventually("its sync has begun", async || node.state().log().sync_time().is_some()).await;
    throughout("it stays the primary", Duration::from_secs(5), || node.is_primary()).await;
    let before = cluster.status(&primary).last_log;
    // The deadline may pass in the middle of an attempt, whose outcome is then unknown.
    eventually("a write is rejected because the disk hangs", async || {
        let error = node.propose(tally::add("hits"), within(500)).await.unwrap_err();
        (error.code, error.attempt) == (Code::NotReady, Attempt::NotApplied)
            && error.detail.contains("the primary's disk hangs")
    })
    .await;
    assert_eq!(cluster.status(&primary).last_log, before, "its log grew");
    drop(hang);
    eventually("it accepts writes again", async || {
        node.propose(tally::add("hits"), within(5000)).await.is_ok()
    })
    .await;
    drop(node);
    cluster.finish().await;
}

#[test]
fn std_uses_the_replaced_sync() {
    let dir = tempfile::tempdir().unwrap();
    let file = std::fs::File::create(dir.path().join("file")).unwrap();
    file.sync_data().unwrap();
    break_syncs(dir.path());
    assert_eq!(file.sync_data().unwrap_err().raw_os_error(), Some(EIO));
    repair_syncs(dir.path());
    file.sync_data().unwrap();
}

/// Applied rows stay in memory until they are flushed, so memory is limited only if writes are
/// rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_rejected_while_a_flush_stalls_and_accepted_after_it() {
    const TEXT: usize = 4 << 20;
    let cluster = Cluster::start_with(Options { servers: 1, ..Options::default() }).await;
    let node = cluster.node("S1");
    let hang = Hang::of(&cluster, &cluster.names(), "state");
    let (mut written, mut refused) = (0, None);
    while refused.is_none() && written * TEXT < 2 * OVERLOADED_BYTES {
        refused = node.propose(tally::put(&format!("text{written}"), TEXT), within(20_000)).await.err();
        written += usize::from(refused.is_none());
    }
    let refused = refused.expect("nothing limits the number of dirty rows");
    assert_eq!((refused.code, refused.attempt), (Code::Overloaded, Attempt::NotApplied), "{refused:?}");
    assert!(refused.retry_after_ms.is_some() && refused.detail.contains("the disk"), "{refused:?}");
    assert!(written * TEXT >= OVERLOADED_BYTES - 2 * TEXT, "rejected after only {written} texts");
    node.read_point(ReadLevel::Linearizable, within(5000)).await.unwrap();
    drop(hang);
    eventually("there is room again", async || node.propose(tally::add("hits"), within(5000)).await.is_ok())
        .await;
    drop(node);
    cluster.finish().await;
}

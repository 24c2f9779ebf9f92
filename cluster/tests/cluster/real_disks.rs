//! What a simulated disk cannot show: the log's writer thread and sled, when a system call fails or
//! blocks its thread. These tests run on real time.

use std::ffi::c_int;
use std::os::fd::BorrowedFd;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use quorate_cluster::error::{Attempt, Code};
use quorate_cluster::node::ReadLevel;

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
    let done = if concerned && covers(&BROKEN, &file) {
        Err(EIO)
    } else {
        work(unsafe { BorrowedFd::borrow_raw(fd) }).map_err(|e| e.raw_os_error())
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
struct Hang(Vec<PathBuf>);

impl Hang {
    /// Stalls the syncs in a subdirectory, `log` or `state`, of all servers.
    fn of(cluster: &Cluster, part: &str) -> Self {
        let dirs =
            cluster.names().into_iter().map(|name| cluster.dir(&name).join(part).canonicalize().unwrap());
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

async fn start(servers: usize) -> Cluster {
    Cluster::start_with(Options { servers, real_disks: true, ..Options::default() }).await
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_server_whose_log_sync_fails_acknowledges_nothing_and_reports_the_cause() {
    let cluster = start(1).await;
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
    cluster.restart("S1").await;
    let held = tally::held(&cluster.node("S1"), "hits");
    assert!((1..=2).contains(&held), "one add was acknowledged, the other is unknown: {held}");
    cluster.finish().await;
}

/// All servers may share one disk. An election would not make it faster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn while_all_disks_stall_the_primary_stays_and_reads_work() {
    let cluster = start(3).await;
    let primary = cluster.primary().await;
    let term = cluster.status(&primary).term;
    let node = cluster.node(&primary);
    node.propose(tally::add("hits"), within(5000)).await.unwrap();
    let hang = Hang::of(&cluster, "log");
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
    cluster.converge_on("hits", 2).await;
    cluster.finish().await;
}

/// Applied rows stay in memory until they are flushed, so memory is limited only if writes are
/// rejected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn writes_are_rejected_while_a_flush_stalls_and_accepted_after_it() {
    const TEXT: usize = 4 << 20;
    let cluster = start(1).await;
    let node = cluster.node("S1");
    let hang = Hang::of(&cluster, "state");
    let (mut written, mut refused) = (0, None);
    let overloaded = node.state().dirty_limits().overloaded;
    while refused.is_none() && written * TEXT < 2 * overloaded {
        refused = node.propose(tally::put(&format!("text{written}"), TEXT), within(20_000)).await.err();
        written += usize::from(refused.is_none());
    }
    let refused = refused.expect("nothing limits the number of dirty rows");
    assert_eq!((refused.code, refused.attempt), (Code::Overloaded, Attempt::NotApplied), "{refused:?}");
    assert!(refused.retry_after_ms.is_some() && refused.detail.contains("the disk"), "{refused:?}");
    assert!(written * TEXT >= overloaded - 2 * TEXT, "rejected after only {written} texts");
    node.read_point(ReadLevel::Linearizable, within(5000)).await.unwrap();
    drop(hang);
    tally::await_commit(&node, tally::add("hits")).await;
    cluster.finish().await;
}

/// A few large entries must not fill the disk, so the size of the log is limited as well as the
/// number of its entries.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_size_of_the_log_is_limited() {
    let cluster = start(1).await;
    let node = cluster.node("S1");
    for n in 0..360 {
        node.propose(tally::put(&format!("text{}", n % 4), 1 << 20), within(20_000)).await.unwrap();
    }
    eventually("the oldest entries are gone", async || node.state().log().disk_bytes() <= 256 << 20).await;
    assert!(node.state().log().range().unwrap().0 > 1);
    cluster.finish().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_primary_with_a_flipped_bit_hands_over_and_gets_a_new_copy() {
    let mut cluster =
        Cluster::start_with(Options { real_disks: true, log_keep: 1, ..Options::default() }).await;
    cluster.finalize().await;
    cluster.put_texts(20, 10_000).await;
    let damaged = cluster.primary().await;
    let (node, last) = (cluster.node(&damaged), cluster.status(&damaged).last_log);
    let is_flushed = async || node.state().log().purged().is_some_and(|purged| purged.index + 1 >= last);
    eventually("the texts are only in the tables", is_flushed).await;
    let values = std::fs::File::options().write(true).open(cluster.dir(&damaged).join("state/values"));
    values.unwrap().write_all_at(b"y", 5_000).unwrap();
    cluster.join("S4").await;
    assert_ne!(cluster.primary().await, damaged);
    eventually("it has a new copy", async || node.state().damage().borrow().is_none()).await;
    assert!(node.is_voter() && node.state().snapshot_file().await.is_ok());
    drop(node);
    cluster.finish().await;
}

//! Tests that run on both the real and a simulated disk.

use super::*;
use crate::medium::Medium;
use crate::simulated::{Part, SimDisk};

/// A server's directory, and the medium of its log.
struct Fixture {
    dir: TempDir,
    medium: Medium,
    simulated: Option<SimDisk>,
}

impl Fixture {
    fn on(simulated: Option<SimDisk>) -> Self {
        let medium = simulated.as_ref().map_or_else(Medium::default, SimDisk::boot);
        Self { dir: tempfile::tempdir().unwrap(), medium, simulated }
    }

    /// The number of the log's files.
    fn files(&self) -> usize {
        let names = self.medium.fs.names(&self.dir.path().join(DIR)).unwrap();
        names.filter_map(|name| segment_number(&name.unwrap())).count()
    }

    fn try_open(&self) -> io::Result<DeltaLog> {
        let (log, torn) = self.medium.open_log(self.dir.path(), &options(), &LogMark::default())?;
        assert_eq!(torn, []);
        Ok(log)
    }

    fn open(&self) -> DeltaLog {
        self.try_open().unwrap()
    }

    /// Opens the files as they were before the log closed. Real files are copied for that.
    fn kill(mut self, log: DeltaLog) -> (Self, DeltaLog) {
        match &self.simulated {
            Some(disk) => self.medium = disk.boot(),
            None => self.dir = copy_of(&self.dir),
        }
        drop(log);
        let log = self.open();
        (self, log)
    }
}

macro_rules! on_each_medium {
    ($($test:ident)+) => {$(
        mod $test {
            use super::*;

            #[tokio::test]
            async fn in_files() {
                super::$test(Fixture::on(None)).await;
            }

            #[tokio::test]
            async fn simulated() {
                super::$test(Fixture::on(Some(SimDisk::new(1)))).await;
            }
        }
    )+};
}

on_each_medium! {
    appended_entries_are_readable_at_once_and_acknowledged_in_order
    one_sync_covers_all_waiting_appends
    no_callback_comes_before_the_sync
    save_committed_does_not_sync_but_the_next_append_does
    a_vote_is_on_disk_when_save_vote_returns
    every_acknowledged_append_survives_a_kill
    purge_then_reopen
    truncate_then_reopen
    a_read_is_bounded_in_bytes_but_returns_at_least_one_entry
    the_entries_stream_reads_page_by_page
    a_second_opening_is_refused_as_in_use
    a_failed_log_takes_no_more_writes
    a_rejected_entry_ends_the_log_but_loses_nothing
}

async fn appended_entries_are_readable_at_once_and_acknowledged_in_order(fixture: Fixture) {
    let mut log = fixture.open();
    let durable = log.inner.progress.durable.subscribe();
    let mut syncs = Vec::new();
    for index in 0..200 {
        syncs.push(start(&mut log, entries(1, index..index + 1)).await);
        assert_eq!(log.read(index, index + 1).unwrap().len(), 1, "entry {index} cannot be read yet");
    }
    for (number, synced) in (1..).zip(syncs) {
        synced.await.unwrap().unwrap();
        // The n-th append is the n-th write, so its callback must come after a sync of n writes.
        let reached = *durable.borrow().as_ref().unwrap();
        assert!(reached >= number, "append {number} was acknowledged with {reached} writes on disk");
    }
}

async fn one_sync_covers_all_waiting_appends(fixture: Fixture) {
    let mut log = fixture.open();
    // Pretend that a sync is running.
    assert!(log.inner.progress.try_start());
    let mut waiting = Vec::new();
    for index in 0..100 {
        waiting.push(start(&mut log, entries(1, index..index + 1)).await);
    }
    let mut durable = log.inner.progress.durable.subscribe();
    SyncCallback::new(&log.inner, 0, log.synced(), Vec::new()).send(Ok(()));
    durable.wait_for(|durable| *durable != Ok(0)).await.unwrap();
    assert_eq!(*durable.borrow(), Ok(100), "the first sync covers all 100 appends");
    for synced in waiting {
        synced.await.unwrap().unwrap();
    }
}

async fn no_callback_comes_before_the_sync(fixture: Fixture) {
    let mut log = fixture.open();
    // Pretend that a sync is running, so that nothing can become durable until it ends.
    assert!(log.inner.progress.try_start());
    let mut synced = start(&mut log, entries(1, 0..3)).await;
    let mut saving = Box::pin({
        let mut log = log.clone();
        async move { log.save_vote(&vote(1)).await }
    });
    for _ in 0..100 {
        tokio::task::yield_now().await;
        assert!(synced.try_recv().is_err(), "acknowledged without a sync");
        let mut context = Context::from_waker(Waker::noop());
        assert!(matches!(saving.as_mut().poll(&mut context), Poll::Pending), "vote saved without a sync");
    }
    assert_eq!(*log.inner.progress.durable.borrow(), Ok(0));
    // End the pretended sync.
    SyncCallback::new(&log.inner, 0, log.synced(), Vec::new()).send(Ok(()));
    synced.await.unwrap().unwrap();
    saving.await.unwrap();
}

async fn save_committed_does_not_sync_but_the_next_append_does(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, entries(1, 0..10)).await;
    // The append is acknowledged shortly before its sync counts as ended.
    while log.sync_time().is_some() {
        tokio::task::yield_now().await;
    }
    let durable = log.inner.progress.durable.subscribe();
    for index in 0..8 {
        log.save_committed(Some(log_id(1, index))).await.unwrap();
        assert_eq!(log.sync_time(), None, "save_committed syncs");
    }
    assert!(!durable.has_changed().unwrap(), "save_committed synced");
    // A position beyond the end, an earlier one and `None` are ignored.
    log.save_committed(Some(log_id(1, 99))).await.unwrap();
    log.save_committed(Some(log_id(1, 2))).await.unwrap();
    log.save_committed(None).await.unwrap();
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 7)));
    append(&mut log, entries(1, 10..11)).await;
    let (_fixture, mut log) = fixture.kill(log);
    assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 7)));
}

async fn a_vote_is_on_disk_when_save_vote_returns(mut fixture: Fixture) {
    let mut log = fixture.open();
    for term in 1..20 {
        log.save_vote(&vote(term)).await.unwrap();
        (fixture, log) = fixture.kill(log);
        assert_eq!(log.read_vote().await.unwrap(), Some(vote(term)));
    }
    assert!(log.save_vote(&vote(3)).await.is_err(), "a vote of an earlier term was accepted");
}

async fn every_acknowledged_append_survives_a_kill(mut fixture: Fixture) {
    let mut log = fixture.open();
    for index in 0..60 {
        append(&mut log, vec![entry_of(1, index, 300)]).await;
        (fixture, log) = fixture.kill(log);
        assert_eq!(ids(&log), expected(1, 0..index + 1));
    }
    assert!(fixture.files() > 3, "the test should go through several files");
}

async fn purge_then_reopen(fixture: Fixture) {
    let mut log = fixture.open();
    append_singly(&mut log, 200, 300).await;
    let before = fixture.files();
    log.purge(log_id(1, 179)).await.unwrap();
    assert_eq!(log.range(), Some((180, 199)));
    log.sync().await.unwrap();
    // Some files are kept, to be used again.
    let deadline = Instant::now() + Duration::from_secs(10);
    while fixture.files() > before / 2 {
        assert!(Instant::now() < deadline, "purged files were not removed");
        tokio::task::yield_now().await;
    }
    // A smaller purge is ignored.
    log.purge(log_id(1, 10)).await.unwrap();
    drop(log);
    let mut log = fixture.open();
    assert_eq!(log.purged(), Some(log_id(1, 179)));
    assert_eq!(ids(&log), expected(1, 180..200));
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 179)), Some(log_id(1, 199))));
    // Purges beyond the end, as after an installed snapshot.
    log.purge(log_id(2, 500)).await.unwrap();
    assert_eq!(log.range(), None);
    append(&mut log, entries(2, 501..503)).await;
    drop(log);
    assert_eq!(ids(&fixture.open()), expected(2, 501..503));
}

async fn truncate_then_reopen(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, entries(1, 0..50)).await;
    log.truncate_after(Some(log_id(1, 19))).await.unwrap();
    log.truncate_after(Some(log_id(1, 30))).await.unwrap();
    append(&mut log, entries(2, 20..25)).await;
    let both = [expected(1, 0..20), expected(2, 20..25)].concat();
    assert_eq!(ids(&log), both);
    drop(log);
    let mut log = fixture.open();
    assert_eq!(ids(&log), both);
    log.truncate_after(None).await.unwrap();
    log.sync().await.unwrap();
    drop(log);
    assert_eq!(fixture.open().range(), None);
}

async fn a_read_is_bounded_in_bytes_but_returns_at_least_one_entry(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, (0..20).map(|index| entry_of(1, index, 1_000)).collect()).await;
    assert_eq!(log.read_bounded(0, 20, 5_500).unwrap().len(), 5);
    assert_eq!(log.read_bounded(3, 20, 1).unwrap().len(), 1);
    assert_eq!(log.read(5, 8).unwrap().len(), 3);
    assert_eq!(log.read(20, 30).unwrap(), []);
    assert_eq!(log.try_get_log_entries(2..=4).await.unwrap().len(), 3);
}

async fn the_entries_stream_reads_page_by_page(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, (0..8).map(|index| entry_of(1, index, 1 << 20)).collect()).await;
    let indexes = |entries: Vec<Entry>| entries.iter().map(|entry| entry.log_id.index).collect::<Vec<_>>();
    let all: Vec<Entry> = log.entries_stream(1..7).await.try_collect().await.unwrap();
    assert_eq!(indexes(all), [1, 2, 3, 4, 5, 6]);

    let mut reader = log.get_log_reader().await;
    let mut stream = Box::pin(reader.entries_stream(0..8).await);
    let first = stream.try_next().await.unwrap();
    log.truncate_after(Some(log_id(1, 5))).await.unwrap();
    let rest: Vec<Entry> = stream.try_collect().await.unwrap();
    let read = first.into_iter().chain(rest).collect();
    assert_eq!(indexes(read), [0, 1, 2, 3, 4, 5], "all entries were read at once");

    // Missing entries at the beginning are an error, not the end of the stream.
    log.purge(log_id(1, 2)).await.unwrap();
    let error = log.entries_stream(2..6).await.try_collect::<Vec<_>>().await.unwrap_err();
    assert_eq!(error.to_string(), "entry 2 must be applied but is missing in the log");
}

async fn a_second_opening_is_refused_as_in_use(fixture: Fixture) {
    let _log = fixture.open();
    assert_eq!(fixture.try_open().map(drop).unwrap_err().kind(), io::ErrorKind::WouldBlock);
}

async fn a_failed_log_takes_no_more_writes(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, entries(1, 0..3)).await;
    log.inner.progress.fail(&io::Error::other("the disk is gone"));
    let (done, _synced) = TypeConfig::oneshot();
    let error = log.append(entries(1, 3..4), IOFlushed::signal(done)).await.unwrap_err();
    assert!(error.to_string().contains("the disk is gone"), "{error}");
    assert!(log.save_vote(&vote(9)).await.is_err());
    assert!(log.sync().await.is_err());
    assert!(log.purge(log_id(1, 1)).await.is_err());
    assert!(log.truncate_after(None).await.is_err());
}

/// Otherwise the server would report that somebody has deleted the file.
#[tokio::test]
async fn a_file_that_a_failed_sync_could_not_create_is_not_listed() {
    let disk = SimDisk::new(1);
    let fixture = Fixture::on(Some(disk.clone()));
    let mut log = fixture.open();
    append(&mut log, entries(1, 0..1)).await;
    let files = log.files();
    disk.set_failing(Part::Log, true);
    let overflowing = start(&mut log, vec![entry_of(1, 1, 40 << 10)]).await;
    let waiting = start(&mut log, entries(1, 2..3)).await;
    assert!(overflowing.await.unwrap().is_err() && waiting.await.unwrap().is_err());
    assert_eq!(log.files(), files);
}

async fn a_rejected_entry_ends_the_log_but_loses_nothing(fixture: Fixture) {
    let mut log = fixture.open();
    append(&mut log, entries(1, 0..3)).await;
    let (done, _synced) = TypeConfig::oneshot();
    log.append(entries(1, 7..8), IOFlushed::signal(done)).await.expect_err("a gap was accepted");
    drop(log);
    assert_eq!(ids(&fixture.open()), expected(1, 0..3));
}

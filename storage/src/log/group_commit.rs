//! Group commit: one sync runs at a time, and covers all earlier writes.
//!
//! Writes during a sync wait for the next one. The thread that syncs calls [`SyncCallback`], which
//! completes the waiting callbacks and starts the next sync. So a sync wakes only the tasks that
//! wait for it.

use std::io;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use openraft::storage::IOFlushed;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use super::mark::MarkFile;
use super::{Inner, LogMark};
use crate::observer::Observer;
use crate::raft_types::TypeConfig;
use crate::sometimes;

/// The progress of syncs, shared by the log and the thread that syncs.
pub(super) struct SyncProgress {
    /// The start time of the current sync.
    running: Mutex<Option<Instant>>,
    /// The durations of the last two syncs.
    durations: Mutex<[Duration; 2]>,
    /// The number of writes that are on disk, or the error that ended the log.
    pub(super) durable: watch::Sender<Result<u64, String>>,
    /// Notified when the log fails. Separate from `durable`, which changes with every sync.
    failing: Notify,
    /// The log mark, written after each sync.
    mark: Mutex<MarkFile>,
    /// The end of the log on disk.
    synced: Mutex<LogMark>,
    pub(super) observer: OnceLock<Arc<dyn Observer>>,
}

impl SyncProgress {
    pub(super) fn new(mark: MarkFile, synced: LogMark) -> Arc<Self> {
        Arc::new(Self {
            running: Mutex::default(),
            durations: Mutex::default(),
            durable: watch::Sender::new(Ok(0)),
            failing: Notify::new(),
            mark: Mutex::new(mark),
            synced: Mutex::new(synced),
            observer: OnceLock::new(),
        })
    }

    /// Calls the observer, if there is one.
    pub(super) fn report(&self, report: impl FnOnce(&dyn Observer)) {
        if let Some(observer) = self.observer.get() {
            report(&**observer);
        }
    }

    /// Reserves the next sync. Returns false if one is running.
    pub(super) fn try_start(&self) -> bool {
        let mut running = self.running.lock();
        let free = running.is_none();
        running.get_or_insert_with(Instant::now);
        free
    }

    /// The duration of the current sync so far.
    pub(super) fn sync_time(&self) -> Option<Duration> {
        self.running.lock().map(|begun| begun.elapsed())
    }

    /// The shorter of the last two syncs, so that a single stall does not count.
    pub(super) fn usual_sync_time(&self) -> Duration {
        let [last, earlier] = *self.durations.lock();
        last.min(earlier)
    }

    fn note_duration(&self, duration: Duration) {
        let mut durations = self.durations.lock();
        *durations = [duration, durations[0]];
    }

    pub(super) fn synced(&self) -> MutexGuard<'_, LogMark> {
        self.synced.lock()
    }

    /// Fails the log; the first error is kept. A failed sync is never retried, because the kernel
    /// may have dropped the pages that it could not write.
    pub(super) fn fail(&self, error: &io::Error) {
        self.durable.send_if_modified(|durable| {
            let first = durable.is_ok();
            if first {
                *durable = Err(error.to_string());
            }
            first
        });
        self.failing.notify_waiters();
    }

    /// Waits until the log fails, and returns the cause.
    pub(super) async fn failed(&self) -> String {
        loop {
            // Created before the check, so that a failure in between is not missed.
            let failing = self.failing.notified();
            if let Err(cause) = &*self.durable.borrow() {
                return cause.clone();
            }
            failing.await;
        }
    }

    /// The error that ended the log, if one did.
    pub(super) fn failure(&self) -> Option<io::Error> {
        let durable = self.durable.borrow();
        durable.as_ref().err().map(|cause| failed(cause))
    }
}

/// The error of every call after the log has failed.
pub(super) fn failed(cause: &str) -> io::Error {
    io::Error::other(format!("the delta log failed and accepts no more writes: {cause}"))
}

/// The callback for the end of a sync.
pub(crate) struct SyncCallback {
    progress: Arc<SyncProgress>,
    /// The log, unless it was closed during the sync.
    log: Weak<Inner>,
    /// The number of the last write that this sync covers.
    upto: u64,
    /// The end of the log that this sync covers.
    mark: LogMark,
    waiters: Vec<IOFlushed<TypeConfig>>,
    sent: bool,
}

impl SyncCallback {
    pub(super) fn new(
        log: &Arc<Inner>,
        upto: u64,
        mark: LogMark,
        waiters: Vec<IOFlushed<TypeConfig>>,
    ) -> Self {
        let progress = Arc::clone(&log.progress);
        let log = Arc::downgrade(log);
        Self { progress, log, upto, mark, waiters, sent: false }
    }

    /// Reports the result of the sync, and starts the next one if writes are waiting.
    pub(crate) fn send(mut self, result: io::Result<()>) {
        // The log may have failed meanwhile.
        let result = self.progress.failure().map_or(result, Err);
        sometimes::SYNC_FAILS.reach_if(result.is_err());
        match &result {
            Ok(()) => {
                let before = std::mem::replace(&mut *self.progress.synced(), self.mark.clone());
                assert!(before.end <= self.mark.end, "syncs of the log end out of order");
                // Before anything is acknowledged: the mark must cover all acknowledged writes.
                self.progress.mark.lock().note(&self.mark);
                self.progress.durable.send_if_modified(|durable| {
                    if let Ok(upto) = durable {
                        *upto = self.upto.max(*upto);
                    }
                    true
                });
            }
            Err(e) => self.progress.fail(e),
        }
        for waiter in std::mem::take(&mut self.waiters) {
            waiter.io_completed(match &result {
                Ok(()) => Ok(()),
                Err(e) => Err(io::Error::new(e.kind(), e.to_string())),
            });
        }
        let begun = self.progress.running.lock().take();
        if let Some(begun) = begun {
            let duration = begun.elapsed();
            self.progress.note_duration(duration);
            self.progress.report(|observer| observer.synced(duration));
        }
        if let Some(log) = self.log.upgrade() {
            log.start_sync(&mut log.lock());
        }
        // Last, so that a panic fails the log.
        self.sent = true;
    }
}

/// If the callback is dropped without a result, the thread that syncs has ended, for example after a
/// failed sync. The log then fails, and the waiting callbacks get an error.
impl Drop for SyncCallback {
    fn drop(&mut self) {
        if self.sent {
            return;
        }
        self.progress.fail(&io::Error::other("its writer thread has ended"));
        for waiter in self.waiters.drain(..) {
            waiter.io_completed(Err(failed("its writer thread has ended")));
        }
    }
}

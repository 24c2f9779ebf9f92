//! Copies the committed entries to the archive, on the primary.
//!
//! The log is the spool, so commits never wait for the location. If the log has dropped an entry
//! before it was copied, the archive has a gap, and a full backup follows. A new primary may lack entries
//! only because it got a snapshot, so it first offers the lead to a server that may still have them.

use std::io;
use std::time::Duration;

use quorate_api::events::EventKind;
use quorate_backup::{Archive, BackupError, Entries, PART_BYTES, Part};
use quorate_cluster::error::Code;
use quorate_cluster::repeated::Repeated;
use quorate_machine::SystemCommand;
use quorate_machine::access::AccessCommand;
use quorate_machine::archive::{Advance, End};
use quorate_machine::backups::Record;
use quorate_machine::delta::{ACCESS_SERVICE, Delta, EntryReader, SYSTEM_SERVICE};
use quorate_policy::epochs::WriterTerm;
use quorate_service::codec;
use quorate_storage::raft_types::Payload;
use quorate_storage::state_machine::State;
use tokio::time::{Instant, sleep, timeout};

use super::conflict::Occasion;
use super::error::{Error, Result};
use super::{Backups, PROBE_LIMIT, STEP_LIMIT, limited};
use crate::pipeline::deadline;

const POLL: Duration = Duration::from_millis(100);
/// The time between two parts while data changes.
const BUSY: Duration = Duration::from_secs(5);
/// The same while nothing changes. These parts show that the location still works.
const IDLE: Duration = Duration::from_secs(60);
/// How long a caller waits for an urgent part. After 1 s, a client tries the next server, and the reply to a
/// rotation would be lost.
const URGENT_LIMIT: Duration = Duration::from_millis(700);
/// The pause after a failure.
const RETRY: Duration = Duration::from_secs(2);
/// How often the same part is tried before it gets later entries, and so another name. A failed write may have
/// left its object, and each listing reads the parts that overlap. But that object may also be damaged.
const ATTEMPTS: u32 = 32;
/// The first write of a part of up to this many bytes gets only this long. Its connection may be dead, and the
/// whole archive waits for it.
const SMALL_PART: (usize, Duration) = (256 << 10, Duration::from_secs(30));
/// Interval at which a recurring failure is reported.
const REPORT: Duration = Duration::from_secs(60);

/// The time between two checks that the location still has the backup on which the archive rests.
const CHECK: Duration = Duration::from_secs(15);
/// How long a new primary that lacks entries looks for a successor.
const HAND_OVER: Duration = Duration::from_secs(1);
/// How often it does so for the same entries. The lead also returns to it if its successor fails.
const HAND_OVERS: u32 = 4;

/// Limits how often this server hands the lead over, and how often it checks the location.
#[derive(Default)]
struct Last {
    /// The index of an end, and how often this server has handed the lead over for the entries after it.
    hand_overs: (u64, u32),
    check: Option<Instant>,
    claim: Option<Claim>,
}

/// What was true before the location was claimed. The claim holds until that changes.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Claim {
    directory: Option<(u64, u64)>,
    has_rival: bool,
    /// The current one in the state, and that of the last epoch.
    terms: [Option<WriterTerm>; 2],
}

/// The entries after the archive's end that were read from the log.
struct Pending {
    to: String,
    archive: Archive,
    after: End,
    /// The last entry that was read.
    index: u64,
    part: Part,
    entries: Entries,
    bytes: usize,
    /// Whether there is more than the record of the previous part.
    has_changes: bool,
    /// Whether a caller waits for it: see [`takes_access_away`].
    is_urgent: bool,
    begun: Instant,
    /// How often its write has begun.
    attempts: u32,
}

impl Pending {
    fn new(to: String, archive: Archive, after: End) -> Self {
        let part = Part { first: after.revision + 1, last: after.revision, time_ms: 0, bytes: 0 };
        let entries = Entries::default();
        let begun = Instant::now();
        Self {
            to,
            archive,
            after,
            index: after.index,
            part,
            entries,
            bytes: 0,
            has_changes: false,
            is_urgent: false,
            begun,
            attempts: 0,
        }
    }

    /// Reads applied entries until the part is full. Returns false if the log lacks the next one.
    fn read(&mut self, state: &State) -> io::Result<bool> {
        let applied = state.applied().borrow().log_id.map_or(0, |id| id.index);
        while self.index < applied && !self.is_full() {
            let entries = state.log().read(self.index + 1, applied + 1)?;
            if entries.first().is_none_or(|entry| entry.log_id.index != self.index + 1) {
                return Ok(false);
            }
            for entry in entries {
                self.index = entry.log_id.index;
                let Payload::Normal(payload) = entry.payload else { continue };
                let deltas = EntryReader::new(&payload.0).map_err(io::Error::other)?;
                self.part.last += deltas.left() as u64;
                self.part.time_ms = self.part.time_ms.max(deltas.time());
                for delta in deltas {
                    let delta = delta.map_err(io::Error::other)?;
                    self.is_urgent |= delta.service == ACCESS_SERVICE
                        && codec::decode(delta.body).is_ok_and(|command| takes_access_away(&command));
                    self.has_changes = self.has_changes || !is_record(delta);
                }
                self.bytes += payload.0.len();
                self.entries.entries.push(payload.0);
            }
        }
        Ok(true)
    }

    /// Whether it takes no more entries.
    fn is_full(&self) -> bool {
        self.bytes >= PART_BYTES || !self.attempts.is_multiple_of(ATTEMPTS)
    }

    /// Makes one attempt to write the part.
    async fn write(&mut self) -> Result<()> {
        let (bytes, short) = SMALL_PART;
        let limit = if self.attempts == 0 && self.bytes <= bytes { short } else { STEP_LIMIT };
        self.attempts += 1;
        let writing = self.archive.write(self.part, &self.entries);
        limited(limit, self.archive.location(), writing).await?.map_err(Error::Location)
    }

    fn is_due(&self) -> bool {
        let pause = if self.has_changes { BUSY } else { IDLE };
        self.part.last > self.after.revision
            && (self.is_urgent || self.is_full() || self.begun.elapsed() >= pause)
    }
}

/// Whether the delta only records the archive's end.
pub fn is_record(delta: Delta<'_>) -> bool {
    delta.service == SYSTEM_SERVICE && matches!(codec::decode(delta.body), Ok(SystemCommand::Archive(_)))
}

/// Whether a restore without this command would let somebody in again.
pub(crate) fn takes_access_away(command: &AccessCommand) -> bool {
    matches!(
        command,
        AccessCommand::RevokeToken { .. }
            | AccessCommand::RotateToken { .. }
            | AccessCommand::RotateWithGrace { .. }
            | AccessCommand::UpdateToken { .. }
    )
}

impl Backups {
    /// Waits briefly until the archive has this revision. Returns whether the schedule has not written it.
    pub(crate) async fn lacks_after_wait(&self, revision: u64) -> bool {
        if matches!(self.schedule(), Ok(None)) {
            // Peers would restore the backups of an earlier schedule.
            return self.restore_from.is_some() && self.status().is_ok_and(|status| status.age_ms.is_some());
        }
        let mut applied = self.node.state().applied();
        let waiting = async {
            while self.backed_up_revision().ok()? < Some(revision) {
                self.archive_position().ok()?.0?;
                applied.changed().await.ok()?;
            }
            Some(())
        };
        timeout(URGENT_LIMIT, waiting).await.ok().flatten().is_none()
    }

    /// The time since the archive last had every change; `None` without an archive.
    pub(crate) fn archive_age_ms(&self) -> Result<Option<u64>> {
        let end = self.pipeline.read_state(|reader| reader.archive_end())?;
        Ok(end.map(|end| self.node.wall().abs_diff(end.time)))
    }

    pub(super) async fn follow_log(&self) {
        let mut pending = None;
        let mut last = Last::default();
        let failures = Repeated::every(REPORT);
        loop {
            self.node.elected_after(0).await;
            if timeout(POLL, self.until_writer()).await.is_ok() {
                let begun = self.begin_writer_term().await;
                sleep(POLL).await;
                if begun.is_err() {
                    // The log takes no entries now, so the archive could not advance either.
                    continue;
                }
            }
            if let Err(error) = self.archive(&mut pending, &mut last).await {
                if self.may_write() && failures.note().is_some() {
                    tracing::error!(%error, "archive not written, retrying");
                    self.record_archive_failure("it cannot write the archive; its log has the error");
                }
                sleep(RETRY).await;
            } else if failures.over().is_some() {
                tracing::info!("archive no longer failing");
            }
        }
    }

    /// Returns so soon that a writer's term begins before nearly all writes of clients.
    async fn until_writer(&self) {
        while !self.may_write() {
            let is_urgent = self.schedule().is_ok_and(|schedule| schedule.is_some());
            sleep(if is_urgent { POLL / 20 } else { POLL }).await;
        }
    }

    /// Writes the parts that are due.
    async fn archive(&self, slot: &mut Option<Pending>, last: &mut Last) -> Result<()> {
        loop {
            let (to, end) = self.archive_position()?;
            let earlier = slot.take();
            let Some(to) = to else { return Ok(()) };
            if !self.may_write() {
                return Ok(());
            }
            let Some(end) = end else { return self.skip(None).await };
            let is_new_primary = earlier.is_none();
            let pending = match earlier.filter(|earlier| earlier.to == to) {
                Some(same) if same.after == end => same,
                // The next entries have waited for the retries.
                Some(late) if late.attempts > 1 => {
                    Pending { begun: late.begun, ..Pending::new(to, late.archive, end) }
                }
                Some(earlier) => Pending::new(to, earlier.archive, end),
                None if !self.has_backup_in(&to, end)? => return Ok(()),
                None => {
                    let destination = self.open(&to).await?;
                    // Old disks must notice their backups before they overtake them.
                    limited(
                        STEP_LIMIT,
                        &destination,
                        self.check_not_behind(&destination, Occasion::Schedule),
                    )
                    .await??;
                    last.claim = None;
                    let archive = Archive::new(&destination, self.node.cluster_id());
                    // The last part may be old, and was not written by this server.
                    Pending { begun: Instant::now() - BUSY, ..Pending::new(to, archive, end) }
                }
            };
            let time = self.node.wall();
            let (has_all, pending) = self.fill(pending).await?;
            if !has_all && pending.part.last == end.revision {
                let count = if last.hand_overs.0 == end.index { last.hand_overs.1 } else { 0 };
                if !is_new_primary || count == HAND_OVERS {
                    return self.skip(Some(end)).await;
                }
                tracing::info!("the log lacks entries for the archive, handing the lead over");
                last.hand_overs = (end.index, count + 1);
                self.node.hand_over(HAND_OVER).await;
                return Ok(());
            }
            let pending = slot.insert(pending);
            if has_all && !pending.is_due() {
                return Ok(());
            }
            // More entries wait, so the archive is only as new as this part.
            let time = if pending.is_full() || !has_all { pending.part.time_ms } else { time };
            self.renew_claim(&pending.archive, &mut last.claim).await?;
            self.write_part(pending).await?;
            let to = End { index: pending.index, revision: pending.part.last, time };
            let skips = self.has_lost_backup(&pending.to, last).await;
            self.advance(Advance { from: Some(end.index), to, skips }).await?;
        }
    }

    /// Writes the applied entries that the archive lacks, when the server stops. Nothing can commit the new
    /// end, so the next primary writes them again.
    pub(crate) async fn archive_tail(&self) -> Result<()> {
        let (Some(to), Some(mut end)) = self.archive_position()? else { return Ok(()) };
        if !self.has_backup_in(&to, end)? {
            return Ok(());
        }
        let archive = Archive::new(&self.open(&to).await?, self.node.cluster_id());
        let mut claim = None;
        loop {
            let (_, mut pending) = self.fill(Pending::new(to.clone(), archive.clone(), end)).await?;
            if !pending.has_changes {
                return Ok(());
            }
            self.renew_claim(&archive, &mut claim).await?;
            let is_last = !pending.is_full();
            self.write_part(&mut pending).await?;
            end = End { index: pending.index, revision: pending.part.last, ..end };
            if is_last {
                return Ok(());
            }
        }
    }

    /// Claims the location, unless the `held` claim is still valid. A listing for each part would cost too much.
    async fn renew_claim(&self, archive: &Archive, held: &mut Option<Claim>) -> Result<()> {
        // The second round notices a mount during the first one.
        for _ in 0..2 {
            let directory = limited(STEP_LIMIT, archive.location(), archive.location().identity()).await?;
            let writer = self.locations.borrow().as_ref().and_then(|locations| locations.epoch.writer);
            let terms = [self.current_writer_term()?, writer];
            let claim = Claim { directory, terms, has_rival: self.location_status.borrow().has_rival };
            if *held == Some(claim) {
                break;
            }
            self.claim(&archive.destination()).await?;
            *held = Some(claim);
        }
        Ok(())
    }

    /// The location of the archive, and its end.
    fn archive_position(&self) -> Result<(Option<String>, Option<End>)> {
        Ok(self.pipeline.read_state(|reader| Ok((reader.archive_destination()?, reader.archive_end()?)))?)
    }

    /// Parts without a backup are useless, and would keep a restore from taking the predecessor's backups.
    fn has_backup_in(&self, to: &str, end: End) -> Result<bool> {
        let (last, run) =
            self.pipeline.read_state(|reader| Ok((reader.last_backup()?, reader.backup_run()?)))?;
        // The parts continue a requested backup only if it is not older than their beginning.
        let is_base = |last: Record| last.to == to && (last.run.is_some() || last.revision >= end.revision);
        Ok(run.is_done && run.to == to || last.is_some_and(is_base))
    }

    /// Runs [`Pending::read`] on another thread.
    async fn fill(&self, mut pending: Pending) -> Result<(bool, Pending)> {
        let state = self.node.state().clone();
        let reading = self.node.state().blocking().run(move || Ok((pending.read(&state)?, pending)));
        reading.await.flatten().map_err(BackupError::Local).map_err(Error::Location)
    }

    async fn write_part(&self, pending: &mut Pending) -> Result<()> {
        let checkpoints = self.node.checkpoints().borrow().clone();
        let hashes = checkpoints.iter().map(|checkpoint| (checkpoint.revision, checkpoint.hash));
        pending.entries.hashes =
            hashes.filter(|(at, _)| (pending.part.first..=pending.part.last).contains(at)).collect();
        pending.write().await
    }

    /// Whether the newest backup has vanished, for example with a volume. The parts are useless without it.
    async fn has_lost_backup(&self, to: &str, last: &mut Last) -> bool {
        if last.check.is_some_and(|time| time.elapsed() < CHECK) {
            return false;
        }
        last.check = Some(Instant::now());
        let Ok(destination) = self.open(to).await else { return false };
        // The schedule may replace a backup between the listing and the reading.
        for _ in 0..2 {
            let finding = limited(PROBE_LIMIT, &destination, self.finds_newest(&destination, to));
            if finding.await.flatten().unwrap_or(true) {
                return false;
            }
        }
        tracing::error!(to, "newest backup is missing, a full backup follows");
        self.record_archive_failure("the newest backup is missing; a full backup follows");
        true
    }

    /// Begins the archive at the current entry: for the first time, or after a gap that follows `end`.
    async fn skip(&self, end: Option<End>) -> Result<()> {
        let applied = self.node.state().applied().borrow().clone();
        let index = applied.log_id.map_or(0, |id| id.index);
        let revision = applied.revision;
        let to = End { index, revision, time: end.map_or_else(|| self.node.wall(), |end| end.time) };
        let has_moved = self.advance(Advance { from: end.map(|end| end.index), to, skips: true }).await?;
        if let Some(End { revision: after, .. }) = end
            && has_moved
        {
            tracing::error!(after, through = revision, "archive has a gap, a full backup follows");
            self.record_archive_failure(&format!(
                "the archive lacks revisions {} to {revision}; a full backup follows",
                after + 1
            ));
        }
        Ok(())
    }

    /// Returns false if a record of an earlier primary, or a new schedule, came first.
    async fn advance(&self, advance: Advance) -> Result<bool> {
        match self.node.run_system(&SystemCommand::Archive(advance), deadline()).await {
            Err(error) if error.code == Code::BadRequest => Ok(false),
            done => Ok(done.map(|()| true)?),
        }
    }

    fn record_archive_failure(&self, cause: &str) {
        self.pipeline.metrics().backup_failures.inc();
        self.node.record_event(EventKind::BackupFailed.as_str(), cause);
    }
}

#[cfg(test)]
mod tests {
    use quorate_backup::{Credentials, Location};

    use super::*;

    /// Attempts a write whose I/O stalls for a minute, because the runtime's only blocking thread is busy.
    async fn survives_a_stall(pending: &mut Pending) -> bool {
        let (release, released) = std::sync::mpsc::channel::<()>();
        let stall = tokio::task::spawn_blocking(move || released.recv());
        let minute = sleep(Duration::from_secs(60));
        let waiting = async {
            // A blocking task keeps the paused clock from advancing on its own.
            tokio::time::advance(Duration::from_secs(61)).await;
            minute.await;
            release.send(()).unwrap();
        };
        let (written, ()) = tokio::join!(biased; pending.write(), waiting);
        stall.await.unwrap().unwrap();
        written.is_ok()
    }

    #[test]
    fn only_the_first_write_of_a_small_part_times_out_early() {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).max_blocking_threads(1).build().unwrap();
        for (bytes, outcomes) in [(100, vec![false, true]), (PART_BYTES, vec![true])] {
            let dir = tempfile::tempdir().unwrap();
            let location = Location::open(dir.path().to_str().unwrap(), &Credentials::default()).unwrap();
            let end = End { index: 0, revision: 0, time: 0 };
            let mut pending =
                Pending { bytes, ..Pending::new(String::new(), Archive::new(&location, "c1"), end) };
            pending.part.last = 1;
            for is_written in outcomes {
                assert_eq!(runtime.block_on(survives_a_stall(&mut pending)), is_written, "{bytes} bytes");
                assert_eq!(runtime.block_on(pending.archive.read(pending.part)).is_ok(), is_written);
            }
        }
    }
}

//! Writes backups, on request and by the schedule.
//!
//! The server first writes a snapshot file to its own disk, and then copies that. Without room for that file,
//! it copies straight from its tables.

mod archive;
mod challenge;
mod conflict;
mod error;
mod lineage;
mod location_status;
mod poll;
mod prune;
mod replaced;
mod source;
mod writer;

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use futures_util::TryFutureExt as _;
use futures_util::future::BoxFuture;
use quorate_api::backup::{Backup, BackupStatus, Created, Manifest};
use quorate_api::events::EventKind;
use quorate_backup::{BackupError, Credentials, Depth, FORMAT, Listing, Location, Upload};
use quorate_cluster::node::{Consent, Node, ProbeReader, ReadLevel};
use quorate_machine::backups::{Record, Run, Schedule};
use quorate_machine::{SystemCommand, secrets};
use quorate_policy::epochs::{Locations, SHORT_WAIT};
use quorate_storage::store::FlushMeta;
use quorate_storage::{snapshot, task};
use tokio::fs::{self, File};
use tokio::sync::{Mutex, watch};

pub use self::archive::is_record;
pub(crate) use self::archive::takes_access_away;
use self::conflict::Occasion;
use self::error::{Error, Result};
use self::location_status::LocationStatus;
use self::poll::Current;
pub(crate) use self::replaced::check_not_replaced;
pub use self::replaced::stored_locations;
use self::source::Source;
use crate::pipeline::{Pipeline, deadline};
use crate::restore_check::RestoreCheck;
use crate::status::hex;

/// Interval at which the primary checks whether a backup is due.
const POLL: Duration = Duration::from_secs(1);
/// Time limit for a test of the location.
const PROBE_LIMIT: Duration = Duration::from_secs(10);
/// Time limit for the other steps. A location that hangs must not block later backups.
const STEP_LIMIT: Duration = Duration::from_secs(300);
/// Time limit for writing a block and reading it back. It leaves room to repeat a request.
const BLOCK_LIMIT: Duration = Duration::from_mins(20);

/// The backups of one server.
pub(crate) struct Backups {
    node: Node,
    pipeline: Pipeline,
    credentials: Credentials,
    /// The `--restore-from` of this server's node.
    restore_from: Option<String>,
    consent: Consent,
    /// Held during a poll of the current location.
    current: Mutex<Current>,
    /// What this server has stored of its locations.
    locations: watch::Sender<Option<Locations>>,
    /// Held while that is changed.
    storing: Mutex<()>,
    /// The last term in which this process has begun a writer's term.
    writer_term: AtomicU64,
    /// The result of the last check of the location.
    location_status: watch::Sender<LocationStatus>,
    /// The run after which the periodic check has found a gap in the archive. Only a new backup closes it.
    gap_after: watch::Sender<Option<u64>>,
    /// Held during a backup, because each needs room for its snapshot file.
    writing: Mutex<()>,
    /// Held while the notes on conflicts are read and replaced.
    noting: Mutex<()>,
}

impl Backups {
    /// Follows the schedule until `stop` becomes true.
    pub(crate) fn start(
        pipeline: Pipeline,
        credentials: Credentials,
        RestoreCheck { restore_from, consent, .. }: RestoreCheck,
        stop: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let node = pipeline.node().clone();
        let backups = Arc::new(Self {
            consent,
            writer_term: AtomicU64::default(),
            current: Mutex::default(),
            storing: Mutex::default(),
            locations: watch::Sender::new(stored_locations(
                &**node.state().fs(),
                node.state().dir(),
                node.cluster_id(),
            )),
            node,
            pipeline,
            credentials,
            restore_from,
            location_status: watch::Sender::default(),
            gap_after: watch::Sender::default(),
            writing: Mutex::default(),
            noting: Mutex::default(),
        });
        backups.node.read_probes_with(Arc::<Self>::downgrade(&backups));
        let follower = Arc::clone(&backups);
        task::spawn_restarting("scheduled backups", move || {
            let backups = Arc::clone(&follower);
            let mut stop = stop.clone();
            async move {
                tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => {}
                    () = backups.follow_schedule() => {}
                    () = backups.follow_log() => {}
                    () = backups.follow_location() => {}
                    () = backups.follow_current_location() => {}
                    () = backups.follow_former_locations() => {}
                }
            }
        });
        backups
    }

    /// Parses and checks a location.
    pub(crate) async fn destination(&self, to: &str) -> Result<Location> {
        secrets::refuse("the location", to).map_err(Error::BadLocation)?;
        let location = self.open(to).await?;
        // A program that resolves `s3:/bucket` as a relative path gives such a one.
        if location.dir().is_some_and(|dir| dir.iter().any(|part| part.eq_ignore_ascii_case("s3:"))) {
            return Err(Error::BadLocation(format!(
                "{to} is a directory on the server's machine, but looks like a mistyped URL. Write s3://BUCKET/PATH"
            )));
        }
        if limited(PROBE_LIMIT, &location, location.is_private_tmp()).await? {
            return Err(Error::BadLocation(format!(
                "{to} is in the private temporary directory of the server's unit, which systemd deletes when \
                 the unit stops. Choose another location, such as /var/backups/quorate"
            )));
        }
        limited(PROBE_LIMIT, &location, self.check_not_originals(&location)).await??;
        Ok(location)
    }

    /// Like [`Self::destination`], for a schedule that is already set: an odd name must not end its backups.
    async fn open(&self, to: &str) -> Result<Location> {
        let text = to.to_owned();
        let credentials = self.credentials.clone();
        let opened = self.node.state().blocking().run(move || Location::open(&text, &credentials)).await;
        let location = opened.map_err(BackupError::Local)??;
        let data = fs::canonicalize(self.node.state().dir()).await.map_err(BackupError::Local)?;
        let existing = limited(PROBE_LIMIT, &location, location.existing_part()).await?;
        if existing.is_some_and(|(dir, _)| dir.starts_with(data)) {
            return Err(Error::BadLocation(format!(
                "{to} is in the server's data directory, and would be lost with it. Choose another location"
            )));
        }
        Ok(location)
    }

    /// Checks that this server can write the backups of a new schedule.
    pub(crate) async fn check_schedule(&self, to: &str) -> Result<()> {
        if self.node.is_witness() {
            // A witness writes no backups. This error sends the client to another server.
            self.node.check_serves(Duration::ZERO).await?;
        }
        let destination = self.destination(to).await?;
        let id = rand::random();
        let is_new = self.schedule()?.is_none_or(|current| current.to != to);
        let asking = async { if is_new { self.node.find_unread_probe(to, id).await } else { None } };
        if let Some((server, error)) =
            limited(PROBE_LIMIT, &destination, destination.probe_during(id, asking)).await??
        {
            return Err(Error::Conflict(format!(
                "{server} does not see what {} writes to {to}, so a restore would miss writes. All data servers must \
                 share the location: use S3 or a shared file system. {server} says: {error}",
                self.node.name()
            )));
        }
        let taking = self.take_location(&destination, Occasion::Schedule);
        limited(PROBE_LIMIT + SHORT_WAIT, &destination, taking).await?.map(drop)
    }

    /// Writes a backup now. With `stale`, this also works without a majority, when a backup is needed most.
    pub(crate) async fn create(&self, to: &str, stale: bool) -> Result<Created> {
        let destination = self.destination(to).await?;
        let report = |error: &Error| {
            tracing::warn!(%error, "backup failed");
            self.record_failure("requested");
        };
        let current = self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_ok();
        if !current && !stale {
            let text = "this server cannot catch up with a majority, so its backup could lack acknowledged \
                        writes. To save what it has, run `quorate backup create --stale`";
            return Err(Error::Outdated(text.to_owned())).inspect_err(report);
        }
        limited(STEP_LIMIT, &destination, self.claim_for_request(&destination))
            .await
            .flatten()
            .inspect_err(report)?;
        tracing::info!(to, "requested backup started");
        let backup = self.write(&destination, None).await.inspect_err(report)?;
        if current && let Err(error) = self.record(&backup, to).await {
            tracing::warn!(%error, "backup written, but not recorded for the metrics");
        }
        Ok(Created { backup, server: self.node.name().to_owned(), current })
    }

    pub(crate) fn status(&self) -> Result<BackupStatus> {
        let (schedule, last) = self
            .pipeline
            .read_state(|reader| Ok((reader.settings()?.backup_schedule(), reader.last_backup()?)))?;
        Ok(BackupStatus {
            every_ms: schedule.as_ref().map(|schedule| schedule.every.as_millis() as u64),
            // A backup from a clock that was ahead must not count as new until that time.
            age_ms: last.as_ref().map(|last| self.node.wall().abs_diff(last.time)),
            to: schedule.map(|schedule| schedule.to).or(last.map(|last| last.to)),
        })
    }

    /// Checks that this server could write the scheduled backups, if it became the primary. Returns
    /// the location if the newest backup is missing there, as with a local directory on each host.
    pub(crate) async fn inspect(&self) -> Result<Option<String>> {
        if self.node.is_witness() {
            return Ok(None);
        }
        let Some(Schedule { to, .. }) = self.schedule()? else { return Ok(None) };
        let destination = self.destination(&to).await?;
        let inspecting = async {
            self.check_owner()?;
            destination.probe(rand::random()).await?;
            // The primary may replace a backup between the listing and the reading.
            Ok(self.finds_newest(&destination, &to).await? || self.finds_newest(&destination, &to).await?)
        };
        Ok((!limited(PROBE_LIMIT, &destination, inspecting).await.flatten()?).then_some(to))
    }

    /// Returns the location of the schedule if it ignores the condition of a write.
    pub(crate) async fn unconditional(&self) -> Option<String> {
        if !self.may_write() {
            return None;
        }
        let to = self.schedule().ok()??.to;
        let bucket = self.destination(&to).await.ok().filter(|location| location.dir().is_none())?;
        limited(PROBE_LIMIT, &bucket, bucket.overwrites(rand::random())).await.ok()?.ok()?.then_some(to)
    }

    /// Whether empty peers would replace this cluster without a person.
    pub(crate) fn restores_unattended(&self) -> bool {
        self.restore_from.is_some() && !self.consent.asks
    }

    /// Returns false if the cluster has recorded a backup to `to`, but neither that one nor a later
    /// one is there.
    async fn finds_newest(&self, destination: &Location, to: &str) -> Result<bool> {
        let (last, run) =
            self.pipeline.read_state(|reader| Ok((reader.last_backup()?, reader.backup_run()?)))?;
        let (revision, number) = match last {
            Some(last) if last.to == to => (last.revision, last.run),
            _ if run.is_done && run.to == to => (0, Some(run.number)),
            _ => return Ok(true),
        };
        let entries = match destination.list().await {
            Err(BackupError::Missing(_)) => Vec::new(),
            listed => listed?,
        };
        for entry in entries.iter().rev() {
            if self.node.cluster_id().starts_with(entry.cluster())
                && entry.run_of(self.node.cluster_id()) >= number
                && let Ok(Some(stored)) = entry.read().await
                && stored.manifest().revision >= revision
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn schedule(&self) -> Result<Option<Schedule>> {
        Ok(self.pipeline.read_state(|reader| reader.settings())?.backup_schedule())
    }

    async fn follow_schedule(&self) {
        loop {
            tokio::time::sleep(POLL).await;
            if self.may_write()
                && let Err(error) = self.run_if_due().await
            {
                tracing::error!(%error, "scheduled backup failed, retrying");
                self.record_failure("scheduled");
            }
        }
    }

    /// Whether the scheduled backups and the archive are this server's task.
    fn may_write(&self) -> bool {
        self.node.is_primary() && self.node.is_in_sync() && !self.node.is_witness()
    }

    /// The event leaves out the error, because that names the location.
    fn record_failure(&self, occasion: &str) {
        self.pipeline.metrics().backup_failures.inc();
        let cause = format!("a {occasion} backup failed; the server's log has the error");
        self.node.record_event(EventKind::BackupFailed.as_str(), &cause);
    }

    async fn run_if_due(&self) -> Result<()> {
        let Some(schedule) = self.schedule()? else { return Ok(()) };
        let last = self.pipeline.read_state(|reader| reader.backup_run())?;
        let holder = self.node.node_id();
        let has_gap = *self.gap_after.borrow() == Some(last.number);
        if !schedule.is_due(&last, holder, self.node.wall()) && !has_gap {
            return Ok(());
        }
        if self.pipeline.read_state(|reader| {
            Ok(reader.archive_destination()?.is_some() && reader.archive_end()?.is_none())
        })? {
            // The archive is about to begin, and needs a backup from after that.
            return Ok(());
        }
        self.begin_writer_term().await?;
        let number = last.number + 1;
        let run = Run { number, holder, begun: self.node.wall(), to: schedule.to.clone(), is_done: false };
        self.node.run_system(&SystemCommand::BeginBackup(run), deadline()).await?;
        tracing::info!(run = number, to = schedule.to, "backup started");
        self.check_holds(Some(number)).await?;
        let destination = self.open(&schedule.to).await?;
        self.check_claim(&destination).await?;
        let backing_up = async {
            limited(STEP_LIMIT, &destination, self.own(&destination)).await??;
            // Otherwise, each retry for a broken destination would cost a snapshot.
            limited(STEP_LIMIT, &destination, destination.probe(rand::random())).await??;
            let backup = self.write(&destination, Some(number)).await?;
            self.record(&backup, &schedule.to).await
        };
        let result = backing_up.await;
        // Also after a failure: the next run may need the space of the expired backups.
        if let Err(error) =
            limited(STEP_LIMIT, &destination, self.prune(&destination, number, &schedule)).await.flatten()
        {
            tracing::warn!(%error, "old backups not deleted");
        }
        result
    }

    /// Fails if another server has begun a run after this one.
    async fn check_holds(&self, run: Option<u64>) -> Result<()> {
        let Some(number) = run else { return Ok(()) };
        self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        if self.pipeline.read_state(|reader| reader.backup_run())?.number == number {
            Ok(())
        } else {
            Err(Error::Outdated("another server has begun a later backup".to_owned()))
        }
    }

    async fn write(&self, destination: &Location, run: Option<u64>) -> Result<Backup> {
        let _alone = self.writing.lock().await;
        let time_ms = self.node.wall();
        let own = fs::metadata(self.node.state().dir()).await.map_err(BackupError::Local)?;
        let existing = limited(STEP_LIMIT, destination, destination.existing_part()).await?;
        let shares_disk = existing.is_some_and(|(_, device)| device == own.dev());
        let (mut source, meta) = match self.spool().await {
            Ok((file, meta)) => {
                if shares_disk {
                    let bytes = file.metadata().await.map_err(BackupError::Local)?.len();
                    self.node
                        .state()
                        .check_room(bytes)
                        .map_err(|error| Error::DiskFull(error.to_string()))?;
                }
                (Source::File(file), meta)
            }
            Err(Error::DiskFull(cause)) if shares_disk => {
                return Err(Error::DiskFull(format!(
                    "{cause}. A backup to another disk or to S3 needs no room here"
                )));
            }
            Err(Error::DiskFull(_)) => Source::tables(&self.node).await?,
            Err(error) => return Err(error),
        };

        let name = self.pipeline.read_state(|reader| reader.settings())?.cluster_name().map(str::to_owned);
        let mut upload =
            Upload::new(destination, self.manifest(&meta, time_ms, run)?).of_cluster(name, self.ancestry()?);
        let copying = async {
            while limited(BLOCK_LIMIT, destination, source.copy_block(&mut upload)).await?? {
                self.check_holds(run).await?;
            }
            // Since the claim, another volume may have been mounted, or another writer's term may have begun.
            match run {
                Some(_) => self.claim(destination).await,
                None => {
                    limited(STEP_LIMIT, destination, self.check_not_behind(destination, Occasion::Request))
                        .await?
                }
            }
        };
        if let Err(error) = copying.await {
            drop(source);
            // The first error is the useful one.
            let _ = limited(PROBE_LIMIT, destination, upload.abandon()).await;
            return Err(error);
        }
        let backup = limited(STEP_LIMIT, destination, upload.finish()).await??;
        tracing::info!(
            location = backup.location,
            revision = meta.revision,
            bytes = backup.bytes,
            "backup written"
        );
        let occasion = if run.is_some() { "scheduled" } else { "requested" };
        let cause =
            format!("it wrote a {occasion} backup of revision {}, {} bytes", meta.revision, backup.bytes);
        self.node.record_event(EventKind::BackupDone.as_str(), &cause);
        Ok(backup)
    }

    /// Writes a snapshot file, and checks it. An open file stays readable if the next snapshot replaces it.
    pub(crate) async fn spool(&self) -> Result<(File, FlushMeta)> {
        let mut is_retry = false;
        loop {
            let (path, meta) = snapshot_file(&self.node).await?;
            let source = path.clone();
            match self.node.state().blocking().run(move || snapshot::open_verified(&source)).await.flatten() {
                Ok(file) => return Ok((File::from_std(file), meta)),
                Err(error) if is_retry => return Err(Error::Location(BackupError::Local(error))),
                // An existing file was damaged, or the next snapshot has just replaced it.
                Err(_) => drop(fs::remove_file(path).await),
            }
            is_retry = true;
        }
    }

    fn manifest(&self, meta: &FlushMeta, time_ms: u64, run: Option<u64>) -> Result<Manifest> {
        let versions = self.pipeline.read_state(|reader| Ok(reader.versions().clone()))?;
        let services = self.node.state().registry().iter().filter_map(|service| {
            Some((service.name().to_owned(), versions.of(service.name())?.version.min(service.version())))
        });
        Ok(Manifest {
            format: FORMAT,
            cluster_id: self.node.cluster_id().to_owned(),
            revision: meta.revision,
            state_hash: hex(meta.hash),
            services: services.collect(),
            time_ms,
            run,
        })
    }

    async fn record(&self, backup: &Backup, to: &str) -> Result<()> {
        let Manifest { run, time_ms: time, revision, .. } = backup.manifest;
        let record = Record { run, time, revision, bytes: backup.bytes, to: to.to_owned() };
        Ok(self.node.run_system(&SystemCommand::EndBackup(record), deadline()).await?)
    }
}

impl ProbeReader for Backups {
    fn read_probe<'a>(
        &'a self,
        location: &'a str,
        id: u64,
    ) -> BoxFuture<'a, std::result::Result<(), String>> {
        let reading = async move { Ok(self.open(location).await?.read_probe(id).await?) };
        Box::pin(reading.map_err(|error: Error| error.to_string()))
    }
}

/// Lists a location. One that does not exist yet is empty.
async fn list(location: &Location, depth: Depth) -> Result<Listing> {
    match location.listing(depth).await {
        Err(BackupError::Missing(_)) => Ok(Listing::default()),
        listed => listed.map_err(Error::Location),
    }
}

/// Limits the time of a step that uses the location.
async fn limited<T>(limit: Duration, destination: &Location, step: impl Future<Output = T>) -> Result<T> {
    tokio::time::timeout(limit, step).await.map_err(|_| Error::Location(destination.timed_out(limit)))
}

/// Writes the node's state to a snapshot file in its data directory.
pub(crate) async fn snapshot_file(node: &Node) -> Result<(PathBuf, FlushMeta)> {
    let status = node.status()?;
    if status.differs_at.is_some() {
        let text = "the state of this server differs from the majority's, so its snapshot would be wrong";
        return Err(Error::WrongState(text.to_owned()));
    }
    if status.disk_low {
        let text = "the disk of this server has less free space than its reserve, so no snapshot was \
                    written; free some space there, or use another server";
        return Err(Error::DiskFull(text.to_owned()));
    }
    node.state().snapshot_file().await.map_err(|error| match error.kind() {
        io::ErrorKind::StorageFull => Error::DiskFull(format!("cannot write the snapshot: {error}")),
        io::ErrorKind::InvalidData => Error::WrongState(error.to_string()),
        _ => Error::Snapshot(error),
    })
}

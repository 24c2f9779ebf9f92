//! Writes backups, on request and by the schedule.
//!
//! The server first writes a snapshot file to its own disk, and then copies that. So a slow
//! destination does not hold back flushes.

use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use quorate_api::backup::{Backup, BackupStatus, Created, Manifest};
use quorate_api::problem::code;
use quorate_backup::{BackupError, Credentials, FORMAT, Location, Upload};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::{Node, ReadLevel};
use quorate_machine::SystemCommand;
use quorate_machine::backups::{Record, Retention, Run};
use quorate_machine::versions::FIRST_RELEASE;
use quorate_storage::store::FlushMeta;
use quorate_storage::{snapshot, task};
use tokio::sync::{Mutex, watch};

use crate::pipeline::{Pipeline, deadline};
use crate::ports::Problem;
use crate::status::hex;

/// Interval at which the primary checks whether a backup is due.
const POLL: Duration = Duration::from_secs(1);
/// Time limit for a test of the destination.
const PROBE_LIMIT: Duration = Duration::from_secs(10);

/// The backups of one server.
pub(crate) struct Backups {
    node: Node,
    pipeline: Pipeline,
    credentials: Credentials,
    /// Held during a backup, because each needs room for its snapshot file.
    writing: Mutex<()>,
}

impl Backups {
    /// Follows the schedule until `stop` becomes true.
    pub(crate) fn start(
        pipeline: Pipeline,
        credentials: Credentials,
        stop: watch::Receiver<bool>,
    ) -> Arc<Self> {
        let backups = Arc::new(Self {
            node: pipeline.node().clone(),
            pipeline,
            credentials,
            writing: Mutex::default(),
        });
        let follower = Arc::clone(&backups);
        task::spawn_restarting("scheduled backups", move || {
            let (backups, mut stop) = (Arc::clone(&follower), stop.clone());
            async move {
                tokio::select! {
                    _ = stop.wait_for(|stop| *stop) => {}
                    () = backups.follow_schedule() => {}
                }
            }
        });
        backups
    }

    /// Parses and checks a destination.
    pub(crate) fn destination(&self, to: &str) -> Result<Location, Problem> {
        let location = Location::open(to, &self.credentials)?;
        let data = self.node.state().dir().canonicalize().map_err(BackupError::Local)?;
        if location.dir().and_then(existing_part).is_some_and(|dir| dir.starts_with(data)) {
            return Err(Problem::bad_request(format!(
                "{to} is in the server's data directory, and would be lost with it. Choose another destination"
            )));
        }
        Ok(location)
    }

    /// Writes a backup now. This also works without a majority, when a backup is needed most.
    pub(crate) async fn create(&self, to: &str) -> Result<Created, Problem> {
        let destination = self.destination(to)?;
        let current = self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_ok();
        let backup = self.write(&destination, None).await?;
        // Servers of earlier versions would stop at the record.
        let can_record = self.pipeline.look(|reader| Ok(reader.versions().cluster >= FIRST_RELEASE))?;
        if current
            && can_record
            && let Err(problem) = self.record(&backup, to).await
        {
            tracing::warn!(error = problem.detail(), "backup written, but not recorded for the metrics");
        }
        Ok(Created { backup, server: self.node.name().to_owned(), current })
    }

    pub(crate) fn status(&self) -> Result<BackupStatus, Problem> {
        let (schedule, last) =
            self.pipeline.look(|reader| Ok((reader.settings()?.backup_schedule(), reader.last_backup()?)))?;
        Ok(BackupStatus {
            every_ms: schedule.as_ref().map(|schedule| schedule.every.as_millis() as u64),
            age_ms: last.as_ref().map(|last| SystemClock.wall().saturating_sub(last.time)),
            to: schedule.map(|schedule| schedule.to).or(last.map(|last| last.to)),
        })
    }

    /// Checks that this server could write the scheduled backups, if it became the primary.
    pub(crate) async fn probe(&self) -> Result<(), Problem> {
        let schedule = self.pipeline.look(|reader| reader.settings())?.backup_schedule();
        let Some(schedule) = schedule.filter(|_| !self.node.is_witness()) else { return Ok(()) };
        let destination = self.destination(&schedule.to)?;
        match tokio::time::timeout(PROBE_LIMIT, destination.probe(rand::random())).await {
            Ok(probed) => Ok(probed?),
            Err(_) => Err(refused(format!("{destination} did not answer within {PROBE_LIMIT:?}"))),
        }
    }

    async fn follow_schedule(&self) {
        loop {
            tokio::time::sleep(POLL).await;
            let may_hold = self.node.is_primary() && self.node.ready() && !self.node.is_witness();
            if may_hold && let Err(problem) = self.run_if_due().await {
                tracing::error!(error = problem.detail(), "scheduled backup failed, retrying");
            }
        }
    }

    async fn run_if_due(&self) -> Result<(), Problem> {
        let (schedule, last) =
            self.pipeline.look(|reader| Ok((reader.settings()?.backup_schedule(), reader.backup_run()?)))?;
        let (holder, begun, number) = (self.node.node_id(), SystemClock.wall(), last.number + 1);
        let Some(schedule) = schedule.filter(|schedule| schedule.is_due(&last, holder, begun)) else {
            return Ok(());
        };
        let run = Run { number, holder, begun, to: schedule.to.clone(), is_done: false };
        self.node.run_system(&SystemCommand::BeginBackup(run), deadline()).await?;
        tracing::info!(run = number, to = schedule.to, "backup started");
        self.check_holds(Some(number)).await?;
        let destination = self.destination(&schedule.to)?;
        let backup = self.write(&destination, Some(number)).await?;
        self.record(&backup, &schedule.to).await?;
        if let Err(problem) = self.prune(&destination, number, &schedule.keep).await {
            tracing::warn!(error = problem.detail(), "old backups not deleted");
        }
        Ok(())
    }

    /// Fails if another server has begun a run after this one.
    async fn check_holds(&self, run: Option<u64>) -> Result<(), Problem> {
        let Some(number) = run else { return Ok(()) };
        self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        match self.pipeline.look(|reader| reader.backup_run())?.number == number {
            true => Ok(()),
            false => Err(refused("another server has begun a later backup")),
        }
    }

    async fn write(&self, destination: &Location, run: Option<u64>) -> Result<Backup, Problem> {
        let _alone = self.writing.lock().await;
        let time_ms = SystemClock.wall();
        let (path, meta) = snapshot_file(&self.node).await?;
        let (state, dir) = (self.node.state().clone(), destination.dir().map(Path::to_owned));
        let opening = self.node.state().blocking().run(move || {
            // An open file stays readable if the next snapshot replaces it.
            let file = snapshot::open_verified(&path)?;
            let (size, device) = file.metadata().map(|file| (file.len(), file.dev()))?;
            let target = dir.as_deref().and_then(existing_part).map(|dir| dir.metadata()).transpose()?;
            if target.is_some_and(|target| target.dev() == device) {
                state.check_room(size)?;
            }
            Ok(file)
        });
        let mut file = tokio::fs::File::from_std(opening.await.flatten().map_err(BackupError::Local)?);

        let mut upload = Upload::new(destination, self.manifest(&meta, time_ms, run)?);
        let copying = async {
            while upload.copy_block(&mut file).await? {
                self.check_holds(run).await?;
            }
            Ok(())
        };
        if let Err(problem) = copying.await {
            upload.abandon().await;
            return Err(problem);
        }
        let backup = upload.finish().await?;
        tracing::info!(
            location = backup.location,
            revision = meta.revision,
            bytes = backup.bytes,
            "backup written"
        );
        Ok(backup)
    }

    fn manifest(&self, meta: &FlushMeta, time_ms: u64, run: Option<u64>) -> Result<Manifest, Problem> {
        let versions = self.pipeline.look(|reader| Ok(reader.versions().clone()))?;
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

    async fn record(&self, backup: &Backup, to: &str) -> Result<(), Problem> {
        let Manifest { run, time_ms: time, revision, .. } = backup.manifest;
        let record = Record { run, time, revision, bytes: backup.bytes, to: to.to_owned() };
        Ok(self.node.run_system(&SystemCommand::EndBackup(record), deadline()).await?)
    }

    /// Deletes expired backups after the run `own` has succeeded. It only deletes earlier runs, so even
    /// a server that has lost its run without noticing cannot delete the newest verified backup.
    async fn prune(&self, destination: &Location, own: u64, keep: &Retention) -> Result<(), Problem> {
        let (mut complete, mut candidates) = (Vec::new(), Vec::new());
        for entry in destination.list().await? {
            let Some(run) = entry.run_of(self.node.cluster_id()).filter(|run| *run <= own) else { continue };
            match entry.read().await {
                Ok(Some(stored)) => complete.push((run, stored.manifest().time_ms)),
                Ok(None) if run + 1 < own => {}
                // The previous holder may still be writing its manifest.
                Ok(None) => continue,
                Err(error) => {
                    tracing::warn!(%error, "unreadable backup kept");
                    continue;
                }
            }
            candidates.push((run, entry));
        }
        let kept = keep.select(complete);
        for (_, entry) in candidates.iter().filter(|(run, _)| !kept.contains(run)) {
            self.check_holds(Some(own)).await?;
            entry.delete().await?;
            tracing::info!(location = %entry.location(), "backup deleted");
        }
        Ok(())
    }
}

/// The longest beginning of `path` that exists, without symbolic links.
fn existing_part(path: &Path) -> Option<PathBuf> {
    path.ancestors().find_map(|part| part.canonicalize().ok())
}

fn refused(detail: impl Into<String>) -> Problem {
    Problem::new(409, code::REFUSED, detail)
}

impl From<BackupError> for Problem {
    fn from(error: BackupError) -> Self {
        match error {
            BackupError::Invalid => Self::bad_request(error.to_string()),
            _ => refused(error.to_string()),
        }
    }
}

/// Writes the node's state to a snapshot file in its data directory.
pub(crate) async fn snapshot_file(node: &Node) -> Result<(PathBuf, FlushMeta), Problem> {
    let status = node.status()?;
    if status.differs_at.is_some() {
        let text = "the state of this server differs from the majority's, so its snapshot would be wrong; \
                    use another server";
        return Err(Problem::new(503, code::NOT_READY, text));
    }
    if status.disk_low {
        let text = "the disk of this server has less free space than its reserve, so no snapshot was \
                    written; free some space there, or use another server";
        return Err(Problem::new(507, code::DISK_FULL, text));
    }
    node.state().snapshot_file().await.map_err(|e| match e.kind() {
        io::ErrorKind::StorageFull => {
            Problem::new(507, code::DISK_FULL, format!("cannot write the snapshot: {e}")).retry_after(1000)
        }
        io::ErrorKind::InvalidData => {
            node.fail(&e);
            Problem::new(503, code::SHUTTING_DOWN, e.to_string())
        }
        _ => Problem::new(500, code::FAILED, format!("cannot write the snapshot: {e}")),
    })
}

//! Looks for clusters that were restored in the place of this one (design/identity.md).
//!
//! Invariants:
//! - A server stops only for a successor that began in its absence. So a rehearsal stops no running majority.
//! - Such a server writes nothing beside its successor, because that would pass for a sign of life.
//!   Neither does a server without a majority.
//! - An unreadable location stops no server that has not seen its successor.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_backup::{Credentials, Location, Successor};
use quorate_cluster::node::ReadLevel;
use quorate_machine::backups::Run;
use quorate_ports::ErrorResponse;
use quorate_service::Millis;
use quorate_storage::fence::Fence;
use quorate_storage::fs::FileSystem;
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::DiskError;
use tokio::time::sleep;

use super::attendance::Attendance;
use super::{Backups, POLL, PROBE_LIMIT, STEP_LIMIT, failed, limited, refused};
use crate::pipeline::deadline;

/// The time between two looks at a location. Most take one request.
const PERIOD: Duration = Duration::from_secs(10);
/// How long a location that does not answer delays a start.
const ANSWER_LIMIT: Duration = Duration::from_secs(3);
/// The same for one that has answered, and has folders of other clusters.
const START_LIMIT: Duration = Duration::from_secs(60);

/// What the last look at a location has found.
struct Look {
    location: Location,
    foreign: Vec<String>,
    /// How many looks in a row have found these folders.
    count: u64,
}

/// Fails if a successor has replaced the cluster in `data`. Call it before the server can vote.
pub(crate) async fn check_not_replaced(
    fs: &dyn FileSystem,
    data: &Path,
    restore_from: Option<&str>,
    credentials: &Credentials,
) -> Result<(), DiskError> {
    // The start of the node reports damage and fences.
    let (Ok(Some(identity)), Ok(None)) = (Identity::read_on(fs, data), Fence::read_on(fs, data)) else {
        return Ok(());
    };
    let stored = Attendance::load(fs, data, &identity.cluster_id);
    let mut attendance = stored.clone();
    attendance.watch(restore_from);
    for text in attendance.locations() {
        match read_at_start(&text, credentials, &identity.cluster_id).await {
            Ok((inode, successors)) => attendance.note_successors(&text, inode, &successors, None),
            Err(problem) => {
                let error = problem.detail();
                tracing::warn!(error, "cannot check whether a restore has replaced this cluster");
            }
        }
    }
    if attendance != stored {
        warn_unless_stored(attendance.store(fs, data));
    }
    reason_to_stop(&attendance, data).map_or(Ok(()), |cause| Err(DiskError::Unusable(cause)))
}

/// Returns the inode of the location, and the successors there.
async fn read_at_start(
    text: &str,
    credentials: &Credentials,
    cluster_id: &str,
) -> Result<(Option<u64>, Vec<Successor>), ErrorResponse> {
    let location = Location::open(text, credentials).map_err(failed)?;
    let answering = async { (inode(&location).await, location.folders_for(cluster_id).await) };
    let (inode, folders) = limited(ANSWER_LIMIT, &location, answering).await?;
    let folders = folders.map_err(failed)?;
    if location.dir().is_some_and(|dir| !dir.exists()) {
        return Err(refused(format!("{location} does not exist")));
    }
    Ok((inode, limited(START_LIMIT, &location, location.successors(&folders)).await?.map_err(failed)?))
}

/// Unlike the number of its device, the inode of a directory outlasts a reboot.
async fn inode(location: &Location) -> Option<u64> {
    location.identity().await.map(|(_, inode)| inode)
}

fn reason_to_stop(attendance: &Attendance, data: &Path) -> Option<String> {
    let (location, successor) = attendance.replacement()?;
    Some(format!(
        "while this server was down, its cluster was restored as cluster {successor}. Both would accept writes, so \
         this server stops. If the other members still serve, run `quorate backup create {location}` on one of \
         them. If that was a rehearsal, or to return to these disks, stop that cluster for good, and \
         move the folders with its id out of {location}. If it has taken over, move {} away to join it; that \
         directory may have writes that the backups lack. If the folders are gone and it still stops, delete {}",
        data.display(),
        Attendance::file(data).display()
    ))
}

fn warn_unless_stored(stored: io::Result<()>) {
    if let Err(error) = stored {
        tracing::warn!(%error, "cannot store what this server has seen in the backup location");
    }
}

impl Backups {
    /// Keeps the list of watched locations current, also while one of them hangs.
    pub(super) async fn follow_destination(&self) {
        loop {
            // Before that, the schedule may be an old one. A witness need not have access to its destination.
            if self.node.ready()
                && !self.node.is_witness()
                && let Ok(schedule) = self.schedule()
            {
                let to = schedule.map(|schedule| schedule.to);
                self.attend(|attendance| attendance.note_schedule(to, self.node.wall())).await;
            }
            sleep(POLL).await;
        }
    }

    pub(super) async fn follow_successors(&self) {
        let mut last: BTreeMap<String, Look> = BTreeMap::new();
        loop {
            let mut looks = Vec::new();
            let locations = self.attendance.lock().await.locations();
            for text in locations {
                let earlier = last.remove(&text);
                looks.push(async move {
                    let look = self.look(&text, earlier).await.ok();
                    // The verdict reports the error.
                    if look.is_none() {
                        self.note_blind(&text).await;
                    }
                    look.map(|look| (text, look))
                });
            }
            last = join_all(looks).await.into_iter().flatten().collect();
            sleep(PERIOD).await;
        }
    }

    async fn look(&self, text: &str, earlier: Option<Look>) -> Result<Look, ErrorResponse> {
        let Look { location, foreign, count } = match earlier {
            Some(earlier) => earlier,
            None => Look { location: self.open(text).await?, foreign: Vec::new(), count: 0 },
        };
        let run = self.pipeline.look(|reader| reader.backup_run())?;
        let listing = location.folders_for(self.node.cluster_id());
        let folders = limited(PROBE_LIMIT, &location, listing).await?.map_err(failed)?;
        let count = if folders.foreign == foreign { count + 1 } else { 1 };
        // A folder appears before its manifest, so the same folders are read again, ever more rarely.
        if count.is_power_of_two() {
            let successors =
                limited(STEP_LIMIT, &location, location.successors(&folders)).await?.map_err(failed)?;
            self.judge_successors(&location, &successors).await?;
            if successors.iter().any(|it| !it.is_contested) {
                self.show_life(&location, text, &run).await?;
            }
        }
        // This may be a mount point without its volume.
        if folders.own.is_empty() && self.pipeline.look(|reader| reader.last_backup())?.is_some() {
            self.note_blind(text).await;
        }
        Ok(Look { location, foreign: folders.foreign, count })
    }

    /// Answers a successor with a backup. `run` is the last one from before the listing.
    async fn show_life(&self, location: &Location, text: &str, run: &Run) -> Result<(), ErrorResponse> {
        if self.schedule()?.is_some() {
            if run.is_done && location.is_named_by(&run.to) {
                self.succeeded_after.send_replace(Some(run.number));
            }
        } else if self.may_write() {
            // It reports its own failure, and a later look retries.
            let _ = self.create(text).await;
        }
        Ok(())
    }

    /// Fails if this server must not write there because of a successor, or cannot list the location.
    pub(super) async fn check_no_successor(&self, location: &Location) -> Result<(), ErrorResponse> {
        let folders = location.folders_for(self.node.cluster_id()).await.map_err(failed)?;
        let successors = location.successors(&folders).await.map_err(failed)?;
        self.judge_successors(location, &successors).await?;
        if let Some(Successor { id, .. }) = successors.iter().find(|it| !it.is_contested)
            && self.node.read_point(ReadLevel::Linearizable, deadline()).await.is_err()
        {
            return Err(refused(format!(
                "cluster {id} has replaced this one in {location}, and no majority confirms that this one still \
                 runs. Choose another destination"
            )));
        }
        Ok(())
    }

    /// Stops this server, and fails, if one of the successors began in its absence.
    async fn judge_successors(
        &self,
        location: &Location,
        successors: &[Successor],
    ) -> Result<(), ErrorResponse> {
        let inode = limited(PROBE_LIMIT, location, inode(location)).await?;
        let judging = self.attend(|attendance| {
            // Only a start lifts a verdict.
            for text in attendance.locations() {
                if location.is_named_by(&text) && attendance.replacement().is_none() {
                    attendance.note_successors(&text, inode, successors, Some(self.start_time()));
                }
            }
            reason_to_stop(attendance, self.node.state().dir())
        });
        let Some(cause) = judging.await else { return Ok(()) };
        self.node.fail(&cause);
        Err(refused(cause))
    }

    async fn note_blind(&self, location: &str) {
        self.attend(|attendance| attendance.note_blind(location, self.start_time(), self.node.wall())).await;
    }

    /// Counts back from now, because a machine may boot with a wrong clock. Rounding keeps the result steady.
    fn start_time(&self) -> Millis {
        self.node.wall().saturating_sub(self.started.elapsed().as_millis() as Millis).next_multiple_of(100)
    }

    /// Changes the attendance, and its file.
    async fn attend<T>(&self, change: impl FnOnce(&mut Attendance) -> T) -> T {
        let mut attendance = self.attendance.lock().await;
        let before = attendance.clone();
        let result = change(&mut attendance);
        attendance.watch(self.restore_from.as_deref());
        if *attendance != before {
            let state = self.node.state();
            let fs = Arc::clone(state.fs());
            let data = state.dir().to_owned();
            let changed = attendance.clone();
            warn_unless_stored(state.blocking().run(move || changed.store(&*fs, &data)).await.flatten());
        }
        result
    }
}

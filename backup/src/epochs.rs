//! Reads and creates the objects `DEST/epochs-ROOT/N`. `quorate_policy::epochs` decides what they say.
//!
//! Invariant: an epoch is never changed or deleted, because that would reopen its number.

use std::io;
use std::time::Duration;

use quorate_policy::epochs::{
    Action, Challenger, Contents, Decision, Epoch, Kind, Observation, POLL, SHORT_WAIT, Stopwatch, Trail,
};
use tokio::time::{Instant, sleep};

use crate::error::{BackupError, StoreErrorKind};
use crate::format::{self, short_id};
use crate::location::Location;
use crate::settings::Credentials;

pub(crate) const PREFIX: &str = "epochs-";
/// Enough for 20,000 former owners.
const MAX_BYTES: u64 = 1 << 20;
/// Time limit for each method.
const LIMIT: Duration = Duration::from_secs(20);

/// The epochs of a cluster, its ancestors and its successors in one location.
#[derive(Clone)]
pub struct Epochs {
    location: Location,
    root: String,
    folder: Location,
}

impl Epochs {
    /// `root` is the id of the first cluster of that family. The folder has the end of that id, so that it stays
    /// when a person moves the cluster's other folders away, which have its beginning.
    pub fn new(location: &Location, root: &str) -> Self {
        let end = root.get(root.len() - short_id(root).len()..).unwrap_or(root);
        Self {
            location: location.clone(),
            root: end.to_owned(),
            folder: location.child(&format!("{PREFIX}{end}")),
        }
    }

    /// The location that contains the folder.
    pub fn location(&self) -> &Location {
        &self.location
    }

    /// Lists the folder, and reads its last epoch. If a lifecycle rule has left none, `assumed` stands for it.
    ///
    /// # Errors
    /// If the location does not exist or cannot be read, or that epoch is damaged.
    pub async fn last(&self, assumed: &Epoch) -> Result<Epoch, BackupError> {
        self.limited(async {
            self.location.check_exists().await?;
            let objects = self.folder.objects().await?;
            let Some(number) = objects.iter().filter_map(|(name, _)| parse(name)).max() else {
                return Ok(assumed.assumed_at(0));
            };
            match self.get(number).await {
                Err(error) if error.is_in_cold_storage() => Ok(assumed.assumed_at(number)),
                read => read?.ok_or_else(|| self.folder.failed(io::ErrorKind::NotFound.into())),
            }
        })
        .await
    }

    /// Like [`Self::last`], if `known` was the last epoch a moment ago. In S3, this needs no listing, and
    /// it may stop early at a new challenge.
    ///
    /// # Errors
    /// As [`Self::last`].
    pub async fn last_since(&self, known: &Epoch) -> Result<Epoch, BackupError> {
        // A mount can replace a directory, and NFS caches the absence of a file.
        if self.location.dir().is_some() {
            return self.last(known).await;
        }
        self.limited(async {
            let mut last = known.clone();
            while let Some(next) = self.get(last.number + 1).await? {
                last = next;
                // The answer is urgent, and its create finds a later epoch anyway.
                if last.kind == Kind::Challenge {
                    break;
                }
            }
            Ok(last)
        })
        .await
    }

    /// Tries to create `epoch`, and returns the epoch that has its number afterwards. Some stores ignore the
    /// condition of a write, so this also reads before and after it.
    ///
    /// # Errors
    /// If the location does not exist or cannot be written. The epoch may then exist all the same.
    pub async fn create(&self, epoch: &Epoch) -> Result<Epoch, BackupError> {
        assert!(epoch.kind != Kind::Assumed && !epoch.has_replaced(&epoch.owner), "{epoch:?}");
        self.limited(async {
            self.location.check_exists().await?;
            if let Some(earlier) = self.get(epoch.number).await? {
                return Ok(earlier);
            }
            let bytes = format::encode(epoch).map_err(io::Error::other)?;
            match self.folder.create(&epoch.number.to_string(), bytes.into()).await {
                Ok(()) | Err(BackupError::Store { kind: StoreErrorKind::Exists, .. }) => {}
                Err(error) => return Err(error),
            }
            self.get(epoch.number).await?.ok_or_else(|| self.folder.failed(io::ErrorKind::NotFound.into()))
        })
        .await
    }

    /// Reads all that a server of this cluster decides on. `assumed` is as in [`Self::last`].
    ///
    /// # Errors
    /// As [`Self::last`], and if the other folders cannot be read.
    pub async fn observe(
        &self,
        cluster_id: &str,
        ancestors: &[String],
        assumed: &Epoch,
    ) -> Result<Observation, BackupError> {
        let last = self.last(assumed).await?;
        // An answer to a challenge must not wait for a listing of all backups.
        let contents = if last.governs(cluster_id) {
            Contents::default()
        } else {
            self.limited(self.location.contents(cluster_id, ancestors)).await?
        };
        Ok(Observation { location: self.location.to_string(), last, contents })
    }

    /// The spelling by which the cluster knows this location.
    pub fn name(&self, last: &Epoch, scheduled_to: Option<&str>) -> String {
        let known =
            scheduled_to.into_iter().chain(last.location.as_deref()).find(|it| self.location.is_named_by(it));
        known.map_or_else(|| self.location.to_string(), str::to_owned)
    }

    /// Reads the last epochs of the locations to which the `last` one here, and the schedule, point.
    pub async fn trail(&self, last: Epoch, scheduled_to: Option<&str>, credentials: &Credentials) -> Trail {
        let mut trail = Trail::new(&self.name(&last, scheduled_to), last, scheduled_to);
        while let Some(location) = trail.unread() {
            let reading = async { self.in_location(&location, credentials)?.last(&Epoch::default()).await };
            let last = reading.await.ok();
            trail.add(location, last);
        }
        trail
    }

    /// Challenges the owner here, and waits for its answer. The folders are read for the cluster `cluster_id`, as in
    /// [`Self::observe`]. Returns the last decision, whose epoch is yet to be created.
    ///
    /// # Errors
    /// If this location cannot be read, or the challenge cannot be created.
    pub async fn challenge(
        &self,
        challenger: &Challenger,
        cluster_id: &str,
        ancestors: &[String],
        credentials: &Credentials,
    ) -> Result<(Decision, Trail), BackupError> {
        let mut open = Stopwatch::default();
        loop {
            let waited = open.waited(SHORT_WAIT, Instant::now());
            let seen = self.observe(cluster_id, ancestors, &Epoch::assumed(cluster_id)).await?;
            let trail = self.trail(seen.epoch_for(cluster_id), None, credentials).await;
            let decision = challenger.decide(&trail, waited);
            open.note(&decision, Instant::now());
            match &decision.action {
                Action::Challenge(next) => {
                    drop(self.in_location(&decision.location, credentials)?.create(next).await?)
                }
                Action::Wait => sleep(POLL / 4).await,
                Action::Replace(_) | Action::Own | Action::Ask | Action::Skip => {
                    return Ok((decision, trail));
                }
            }
        }
    }

    /// The epochs of the same clusters in any location.
    ///
    /// # Errors
    /// As [`Location::open`].
    pub fn in_location(&self, location: &str, credentials: &Credentials) -> Result<Self, BackupError> {
        if self.location.is_named_by(location) {
            return Ok(self.clone());
        }
        Ok(Self::new(&Location::open(location, credentials)?, &self.root))
    }

    async fn get(&self, number: u64) -> Result<Option<Epoch>, BackupError> {
        let name = number.to_string();
        let Some(bytes) = self.folder.get(&name, MAX_BYTES).await? else { return Ok(None) };
        let epoch =
            format::decode(&bytes).filter(|it: &Epoch| it.number == number && !it.has_replaced(&it.owner));
        epoch.map(Some).ok_or_else(|| BackupError::Epoch(self.folder.child(&name).to_string()))
    }

    async fn limited<T>(&self, work: impl Future<Output = Result<T, BackupError>>) -> Result<T, BackupError> {
        tokio::time::timeout(LIMIT, work).await.map_err(|_| self.location.timed_out(LIMIT))?
    }
}

/// Returns the number of an epoch. Other names, such as those of temporary files, have none.
fn parse(name: &str) -> Option<u64> {
    name.parse::<u32>().ok().filter(|number| number.to_string() == name).map(u64::from)
}

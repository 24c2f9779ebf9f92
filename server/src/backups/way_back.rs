//! Looks at the home before a server can vote, and lets replaced disks return (design/identity.md).
//!
//! Invariants:
//! - An unreadable home stops no server that has not read of its successor.
//! - One that has read of it in an epoch starts only when a later epoch has replaced that successor.

use std::path::Path;
use std::time::Duration;

use quorate_backup::{BackupError, Credentials, Epochs, Location};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::Consent;
use quorate_policy::epochs::{
    Epoch, Kind, Mandate, POLL, Party, SHORT_WAIT, Server, Step, Stopwatch, decide,
};
use quorate_storage::fence::Fence;
use quorate_storage::fs::FileSystem;
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::DiskError;
use tokio::time::{Instant, sleep, timeout};

use super::known::Known;

/// How long a home that does not answer delays a start.
pub(super) const START_LIMIT: Duration = Duration::from_secs(3);

/// Fails if the cluster in `data` was replaced, and cannot take its place back.
pub(crate) async fn check_not_replaced(
    fs: &dyn FileSystem,
    data: &Path,
    consent: &Consent,
    credentials: &Credentials,
) -> Result<(), DiskError> {
    // The start of the node reports damage and fences.
    let (Ok(Some(identity)), Ok(None)) = (Identity::read_on(fs, data), Fence::read_on(fs, data)) else {
        return Ok(());
    };
    let Some(stored) = Known::load(fs, data, &identity.cluster_id) else { return Ok(()) };
    let mut known = stored.clone();
    let looked = look(&mut known, consent, credentials).await;
    if known != stored {
        known.store(fs, data);
    }
    match looked {
        Ok(()) if known.is_replaced() => Err(DiskError::Unusable(known.reason_to_stop(data))),
        Err(error) if known.is_replaced() => Err(DiskError::Unusable(format!(
            "{}. That needs the location: {error}. If it is lost for good, delete {}",
            known.reason_to_stop(data),
            Known::file(data).display()
        ))),
        Ok(()) => Ok(()),
        Err(error) => {
            tracing::warn!(%error, "cannot check whether a restore has replaced this cluster");
            Ok(())
        }
    }
}

async fn look(known: &mut Known, consent: &Consent, credentials: &Credentials) -> Result<(), BackupError> {
    let epochs = Epochs::new(&Location::open(&known.home, credentials)?, &known.root);
    if !known.is_replaced() {
        let reading = async {
            known.epoch = epochs.last(&known.epoch).await?;
            known.epoch = with_record(&epochs, known.epoch.clone(), &known.cluster_id).await?;
            Ok::<_, BackupError>(())
        };
        timeout(START_LIMIT, reading).await.map_err(|_| epochs.location().timed_out(START_LIMIT))??;
    }
    let mut open = Stopwatch::default();
    while known.is_replaced() {
        let waited = open.waited(SHORT_WAIT, Instant::now());
        let found = epochs.last(&known.epoch).await?;
        if known.epoch.kind == Kind::Assumed
            && (found.kind == Kind::Assumed || found.owner == known.cluster_id)
        {
            return review_record(&epochs, known, consent).await;
        }
        // A mount point without its volume, or an old copy of the location, knows nothing of the successor.
        let is_current = found.number >= known.epoch.number
            && (found.owner == known.epoch.owner || found.has_replaced(&known.epoch.owner));
        if !is_current {
            return Err(BackupError::Outdated(known.home.clone()));
        }
        known.epoch =
            if found.owner == known.cluster_id { found } else { replacing(found, &known.cluster_id) };
        let is_moved = are_folders_moved(epochs.location(), known).await?;
        let party = Party {
            mandate: if is_moved { Mandate::Person } else { Mandate::None },
            ..party(known, consent)
        };
        match decide(&known.epoch, &party, waited) {
            Step::Create(next) => {
                tracing::warn!(epoch = next.number, kind = ?next.kind, "returning to replaced disks");
                epochs.create(&next).await?;
            }
            Step::Wait => {
                open.note(&known.epoch, Instant::now());
                sleep(POLL).await;
            }
            Step::Own | Step::Ask(_) | Step::Stop => break,
        }
    }
    Ok(())
}

fn party(known: &Known, consent: &Consent) -> Party {
    Party {
        cluster: known.cluster_id.clone(),
        names: vec![known.cluster_id.clone()],
        word: consent.word.clone().filter(|word| known.epoch.accepts(word)),
        asks: consent.asks,
        time_ms: SystemClock.wall(),
        ..Party::default()
    }
}

/// Only a record has stopped this server. It starts if that is gone, or if its cluster has written since.
async fn review_record(epochs: &Epochs, known: &mut Known, consent: &Consent) -> Result<(), BackupError> {
    let id = &known.cluster_id;
    if epochs.location().folders_of(id).await?.is_empty() {
        return Err(BackupError::Outdated(known.home.clone()));
    }
    known.epoch = with_record(epochs, epochs.last(&Epoch::assumed(id)).await?, id).await?;
    // Such a successor cannot answer, so a word needs no challenge.
    let mut theirs = known.epoch.clone();
    theirs.former.retain(|former| former != id);
    let party = Party { server: Some(Server::default()), ..party(known, consent) };
    if let (true, Step::Create(next)) = (known.is_replaced(), decide(&theirs, &party, None)) {
        known.epoch = with_record(epochs, epochs.create(&next).await?, id).await?;
    }
    Ok(())
}

/// Whether a person has moved the successor's folders away, and has left those of this cluster.
pub(super) async fn are_folders_moved(home: &Location, known: &Known) -> Result<bool, BackupError> {
    Ok(known.epoch.has_folder
        && home.folders_of(&known.epoch.owner).await?.is_empty()
        && !home.folders_of(&known.cluster_id).await?.is_empty())
}

/// Adds what a successor's record says. Release 0.5.0 neither creates an epoch nor is named in one.
pub(super) async fn with_record(
    epochs: &Epochs,
    last: Epoch,
    cluster_id: &str,
) -> Result<Epoch, BackupError> {
    if last.has_replaced(cluster_id) {
        return Ok(last);
    }
    // Only a cluster that has returned has overruled its successors. Their own successors inherit their claim.
    let overruled = if last.owner == cluster_id { &last.former[..] } else { &[] };
    Ok(match epochs.location().recorded_successor(cluster_id, overruled).await? {
        Some(_) if last.owner != cluster_id => replacing(last, cluster_id),
        Some(owner) => replacing(
            Epoch { owner, can_answer: true, has_folder: true, ..last.assumed_at(last.number) },
            cluster_id,
        ),
        None => last,
    })
}

fn replacing(mut epoch: Epoch, cluster_id: &str) -> Epoch {
    if !epoch.has_replaced(cluster_id) {
        epoch.former.insert(0, cluster_id.to_owned());
    }
    epoch
}

//! Polls the epochs in the cluster's backup locations, and does what [`Locations::decide`] says
//! (design/identity.md).
//!
//! The *current* location is that of the schedule, or else `--restore-from`, or else the last one. A server answers
//! challenges there. It also polls each *former* location until it has said there that the cluster has left. For a
//! successor, those include all locations of its original, which it thereby fences.
//!
//! Invariants:
//! - A server creates an epoch only after a quorum has confirmed its cluster.
//! - A server that reads that its cluster was replaced stops. An unreadable location stops nobody.
//! - Only the owner writes scheduled backups.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_backup::{Epochs, Location};
use quorate_cluster::node::ReadLevel;
use quorate_machine::FENCE_ORIGINAL;
use quorate_machine::versions::VERSION_7;
use quorate_policy::epochs::{Contents, Epoch, Kind, Locations, Observation, POLL, Server, Step};
use tokio::time::{Instant, sleep, timeout};

use super::error::{Error, Result};
use super::location_status::PERIOD;
use super::replaced::{self, START_LIMIT};
use super::{Backups, STEP_LIMIT, limited};
use crate::pipeline::deadline;

/// State kept between two polls of the current location.
#[derive(Default)]
pub(super) struct Current {
    /// Its name, and its epochs.
    opened: Option<(String, Epochs)>,
    /// When it was listed, unless a read has failed since, and what its other folders said then.
    listed: Option<(Instant, Contents)>,
}

impl Backups {
    /// Delays the first client of a server that could not poll before its start, because it knew no location.
    pub(crate) async fn first_poll(&self) {
        if self.locations.borrow().is_none()
            && let Ok(Err(error)) = timeout(START_LIMIT, self.poll_current(false)).await
        {
            tracing::warn!(%error, "cannot check whether a restore has replaced this cluster");
        }
    }

    pub(super) async fn follow_current_location(&self) {
        let mut is_failing = false;
        loop {
            sleep(POLL).await;
            let result = self.poll_current(false).await;
            if let (Err(error), false) = (&result, is_failing) {
                tracing::warn!(%error, "cannot answer in the backup location, retrying");
            }
            is_failing = result.is_err();
        }
    }

    /// Runs apart from the current location, because a former one often hangs, and may be gone for good.
    pub(super) async fn follow_former_locations(&self) {
        let mut polled = (Vec::new(), Instant::now());
        loop {
            sleep(POLL).await;
            let former = self.locations.borrow().as_ref().map(|it| it.former.clone()).unwrap_or_default();
            // The original serves beside this cluster until it is fenced.
            let pause = if self.must_fence() { Duration::ZERO } else { PERIOD };
            if self.node.is_in_sync() && (former != polled.0 || polled.1.elapsed() >= pause) {
                let results = join_all(former.iter().map(|former| self.poll_former(&former.location))).await;
                for error in results.into_iter().chain([self.finish_fencing().await]).filter_map(Result::err)
                {
                    tracing::debug!(%error, "former backup location not reached");
                }
                polled = (former, Instant::now());
            }
        }
    }

    /// Makes sure that this cluster owns the location of its schedule, and has its writer and its record there.
    pub(super) async fn own(&self, destination: &Location) -> Result<()> {
        // An epoch creates no directory.
        if destination.check_exists().await.is_err() {
            destination.probe(rand::random()).await?;
        }
        loop {
            self.poll_current(true).await?;
            self.check_owner()?;
            let locations = self.locations.borrow().clone().filter(|locations| {
                destination.is_named_by(&locations.current) && locations.epoch.kind != Kind::Assumed
            });
            let Some(Locations { root, epoch, .. }) = locations else {
                return Err(Error::Outdated(
                    "the schedule has changed, or this server is not ready".to_owned(),
                ));
            };
            if self.become_writer(&Epochs::new(destination, &root), &epoch).await? {
                return self.record_takeover(destination).await;
            }
        }
    }

    /// Fails if another cluster owns the current location.
    pub(super) fn check_owner(&self) -> Result<()> {
        match &*self.locations.borrow() {
            Some(Locations { cluster_id, current, epoch, .. }) if epoch.owner != *cluster_id => {
                Err(Error::Conflict(format!(
                    "{current} belongs to cluster {}, which may still run. Choose another location. If that cluster \
                     is lost, `quorate backup schedule --to {current}` challenges it, and takes its place",
                    epoch.owner
                )))
            }
            _ => Ok(()),
        }
    }

    /// The id of the original, if this cluster was restored, and that one could still pass for the real one.
    pub(crate) fn unconfirmed_restore(&self) -> Result<Option<String>> {
        let provenance = self.provenance()?;
        let has_rival = if self.must_fence() { !self.has_fenced() } else { self.check_owner().is_err() };
        let rival = if has_rival && self.may_write() { provenance.replaceable() } else { None };
        Ok(provenance.unconfirmed().or(rival).map(str::to_owned))
    }

    fn must_fence(&self) -> bool {
        self.provenance().is_ok_and(|provenance| !provenance.replaced.locations.is_empty())
    }

    fn has_fenced(&self) -> bool {
        let unfenced = self.provenance().map(|provenance| provenance.replaced.locations).unwrap_or_default();
        self.locations.borrow().as_ref().is_some_and(|locations| locations.has_fenced(&unfenced))
    }

    /// Tells the servers that join later, because the original's locations may be gone by then.
    async fn finish_fencing(&self) -> Result<()> {
        let version = self.pipeline.read_state(|reader| Ok(reader.versions().cluster))?;
        if version >= VERSION_7 && self.may_write() && self.must_fence() && self.has_fenced() {
            self.node.set(FENCE_ORIGINAL, "done", deadline()).await?;
        }
        Ok(())
    }

    fn current_location(&self) -> Result<Option<String>> {
        // Until then, the schedule may be an old one. A server that joins does not even know its cluster's root.
        let last = self.locations.borrow().as_ref().map(|locations| locations.current.clone());
        if !self.node.is_in_sync()
            && (last.is_some()
                || !self.node.is_voter()
                || self.pipeline.read_state(|reader| Ok(reader.revision()))? == 0)
        {
            return Ok(last);
        }
        let inherited = self.provenance()?.replaced.locations.into_iter().next();
        let scheduled = self.schedule()?.map(|schedule| schedule.to);
        let current = scheduled.or_else(|| self.restore_from.clone()).or(last).or(inherited);
        // A witness need not have access to the location.
        Ok(current.filter(|current| !self.node.is_witness() || self.restore_from.as_ref() == Some(current)))
    }

    /// `lists` also finds epochs that were moved or deleted, which otherwise takes up to a minute.
    async fn poll_current(&self, lists: bool) -> Result<()> {
        let mut current = self.current.lock().await;
        let Some(location) = self.current_location()? else {
            return self.update_locations(|locations| *locations = None).await;
        };
        let id = self.node.cluster_id();
        let provenance = self.provenance()?;
        let unfenced = if self.node.is_witness() { &[][..] } else { &provenance.replaced.locations };
        let follow_schedule = |locations: &mut Option<Locations>| {
            let first = || Locations::new(id, provenance.root(id), &location, unfenced);
            let locations = locations.get_or_insert_with(first);
            locations.move_to(&location);
            (locations.root.clone(), locations.epoch.clone())
        };
        let (root, known) = self.update_locations(follow_schedule).await?;
        let epochs = match &current.opened {
            Some((name, epochs)) if *name == location => epochs.clone(),
            _ => {
                let epochs = Epochs::new(&self.open(&location).await?, &root);
                *current = Current { opened: Some((location.clone(), epochs.clone())), listed: None };
                epochs
            }
        };
        let (listed, last, contents) =
            match current.listed.take().filter(|(at, _)| !lists && at.elapsed() < PERIOD) {
                Some((listed, contents)) => (listed, epochs.last_since(&known).await?, contents),
                None => {
                    let Observation { last, contents, .. } =
                        epochs.observe(id, &provenance.ancestors(), &known).await?;
                    (Instant::now(), last, contents)
                }
            };
        self.act(&epochs, Observation { location, last, contents: contents.clone() }).await?;
        current.listed = Some((listed, contents));
        Ok(())
    }

    async fn poll_former(&self, former: &str) -> Result<()> {
        let id = self.node.cluster_id();
        let provenance = self.provenance()?;
        let location = self.open(former).await?;
        let epochs = Epochs::new(&location, provenance.root(id));
        let seen = epochs.observe(id, &provenance.ancestors(), &Epoch::assumed(id)).await?;
        self.act(&epochs, Observation { location: former.to_owned(), ..seen }).await
    }

    /// Creates the epochs that the cluster owes in one location.
    async fn act(&self, epochs: &Epochs, mut seen: Observation) -> Result<()> {
        loop {
            let server = self.server()?;
            let decide = |locations: &mut Option<Locations>| {
                let locations = locations.as_mut()?;
                Some((locations.decide(&seen, &server), locations.current.clone(), locations.is_owner()))
            };
            let Some((Step::Create(next), current, is_owner)) = self.update_locations(decide).await? else {
                return Ok(());
            };
            if !self.node.is_in_sync() {
                return Ok(());
            }
            self.node.read_point(ReadLevel::Linearizable, deadline()).await?;
            if self.current_location()? != Some(current) {
                return Ok(());
            }
            if !is_owner {
                limited(STEP_LIMIT, epochs.location(), self.check_not_originals(epochs.location())).await??;
            }
            seen.last = epochs.create(&next).await?;
            if seen.last == next {
                tracing::info!(location = seen.location, epoch = next.number, kind = ?next.kind, "epoch created");
            }
        }
    }

    pub(super) fn server(&self) -> Result<Server> {
        let replaced = self.provenance()?.replaced;
        Ok(Server {
            replaced: replaced.clusters,
            unfenced: replaced.locations,
            is_primary: self.may_write(),
            asks: self.consent.asks,
            confirmation: self.consent.confirmation.clone(),
            time_ms: self.node.wall(),
        })
    }

    /// Stores a change. Stops this server, and fails, from the first epoch that has replaced its cluster.
    async fn update_locations<T>(&self, change: impl FnOnce(&mut Option<Locations>) -> T) -> Result<T> {
        let state = self.node.state();
        let _alone = self.storing.lock().await;
        let mut new = self.locations.borrow().clone();
        let result = change(&mut new);
        if new != *self.locations.borrow()
            && !self.locations.borrow().as_ref().is_some_and(Locations::is_replaced)
        {
            self.locations.send_replace(new.clone());
            let fs = Arc::clone(state.fs());
            let data = state.dir().to_owned();
            let storing = state.blocking().run(move || replaced::store(&*fs, &data, new.as_ref()));
            // A disk that hangs must delay neither an answer nor the stop.
            let _ = timeout(POLL / 4, storing).await;
        }
        let Some(locations) = self.locations.borrow().clone().filter(Locations::is_replaced) else {
            return Ok(result);
        };
        let cause = replaced::reason_to_stop(&locations, self.node.name(), state.dir());
        self.node.fail(&cause);
        Err(Error::Conflict(cause))
    }
}

//! The clients that coordinate. They use the built-in services, and record a [`Ledger`].
//!
//! `holders` take locks and write under their fences, and `observers` follow those locks. `expiry`
//! lets keys, leases and sessions expire. `quotas` transfers between accounts, and takes from a rate
//! limit. `keys` changes keys at random, and follows their events.

mod expiry;
mod holders;
mod keys;
mod observers;
mod quotas;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Client, LockOptions};
use tokio::task::spawn_local;
use tokio::time::sleep;

use super::recorder::Recorder;
use super::{POLL, catches_up, eventually, impatient_client};
use crate::checkers::{self, Observer};
use crate::cluster::Cluster;
use crate::ledger::Ledger;
use crate::world::{Broken, Host, Process, trace};

/// The names of all locks begin with this.
const LOCK_PREFIX: &str = "lock/";
/// The locks that the holders take. The first one is also observed as an election.
const LOCKS: [&str; 2] = ["lock/a", "lock/b"];

/// What these clients share.
pub(super) struct Coordination {
    cluster: &'static Cluster,
    host: Host,
    recorder: Rc<Recorder>,
    ledger: RefCell<Ledger>,
    /// Once this is set, each client only finishes what it has begun.
    is_ending: Cell<bool>,
    holders_have_ended: Cell<bool>,
    all_has_expired: Cell<bool>,
    keys_have_expired: Cell<bool>,
}

impl Coordination {
    pub(super) fn new(cluster: &'static Cluster, recorder: Rc<Recorder>) -> Rc<Self> {
        Rc::new(Self {
            cluster,
            host: Host::new("C2"),
            recorder,
            ledger: RefCell::default(),
            is_ending: Cell::default(),
            holders_have_ended: Cell::default(),
            all_has_expired: Cell::default(),
            keys_have_expired: Cell::default(),
        })
    }

    pub(super) fn start(self: &Rc<Self>) {
        let shared = Rc::clone(self);
        self.host.spawn("clients", async move {
            spawn_local(holders::run(Rc::clone(&shared)));
            spawn_local(expiry::run(Rc::clone(&shared)));
            spawn_local(keys::change(Rc::clone(&shared)));
            spawn_local(keys::follow(Rc::clone(&shared), "counter", "value"));
            spawn_local(keys::follow(Rc::clone(&shared), "register", "text"));
            spawn_local(quotas::transfer(Rc::clone(&shared)));
            spawn_local(quotas::take(Rc::clone(&shared)));
            spawn_local(observers::follow_leaders(Rc::clone(&shared)));
            observers::follow_grants(shared).await;
        });
    }

    /// Lets the clients finish their work. All faults must have ended.
    pub(super) async fn stop(&self) -> Result<(), Broken> {
        self.is_ending.set(true);
        eventually("every waiter is served", || self.holders_have_ended.get(), || "one still waits").await?;
        let follows = || format!("a client still follows {:?}", self.ledger.borrow().lives.last());
        eventually("everything expires", || self.all_has_expired.get(), follows).await?;
        eventually("everything expires", || self.keys_have_expired.get(), || "a key still exists").await?;
        // The watches may still lack the last events.
        let check = || checkers::key_events::check(&self.ledger.borrow());
        catches_up(|| check().is_ok()).await;
        check()
    }

    /// Checks the ledger. The history must have its journal.
    pub(super) async fn finish(&self, observer: &Observer) -> Result<(), Broken> {
        // The event of this grant follows all events that the checkers need.
        let last = self.grant_once().await;
        let has_last = || self.ledger.borrow().grant(last).is_some();
        eventually("watches have no gap or double", has_last, || format!("one lacks grant {last}")).await?;
        self.host.processes().into_iter().for_each(Process::kill);
        let (ledger, history) = (self.ledger.borrow(), self.recorder.history.borrow());
        checkers::check_ledger(&ledger, &history, &observer.uptime(), self.cluster.config.drift)
    }

    /// Takes a lock that nobody else uses, and returns its token.
    async fn grant_once(&self) -> u64 {
        let (client, name) = (self.client(), format!("{LOCK_PREFIX}last"));
        loop {
            match client.lock_with(&name, &with_permits(1).ttl(Duration::from_secs(2))).await {
                Ok(Some(guard)) => return guard.token(),
                outcome => trace!("the last lock is not granted: {outcome:?}"),
            }
            sleep(POLL).await;
        }
    }

    fn client(&self) -> Client {
        impatient_client(self.cluster)
    }

    /// Sleeps for a random time below `most`. Returns whether the client should begin more work.
    async fn pause(&self, most: Duration) -> bool {
        sleep(rand::random_range(Duration::ZERO..most)).await;
        !self.is_ending.get()
    }
}

/// The event of a grant has its value, but not its permits. So the value repeats them.
fn with_permits(permits: u32) -> LockOptions {
    LockOptions::default().permits(permits).value(permits.to_string())
}

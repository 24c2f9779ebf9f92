//! The clients of the service [`Buggy`], and the upgrade that mends it.
//!
//! The rule: a poke that was refused has no effect, and none is refused after the mend.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Error, ReadLevel};
use tokio::time::sleep;

use super::{impatient_client, insist};
use crate::buggy::{Buggy, IS_MENDED, Pokes, Request};
use crate::cluster::Cluster;
use crate::world::{self, Broken, Host, Process};
use crate::{agent, server};

const RULE: &str = "a panic fails only its call";
const CLIENTS: usize = 3;

pub(super) struct Pokers {
    cluster: &'static Cluster,
    host: Host,
    /// The pokes that were acknowledged.
    applied: Cell<u64>,
    /// The pokes that were sent, without those that certainly had no effect.
    possible: Cell<u64>,
    is_finalized: Cell<bool>,
}

impl Pokers {
    pub(super) fn new(cluster: &'static Cluster) -> Rc<Self> {
        let (applied, possible, is_finalized) = Default::default();
        Rc::new(Self { cluster, host: Host::new("C7"), applied, possible, is_finalized })
    }

    pub(super) fn start(self: &Rc<Self>) {
        // Each restart from now on is a step of the rolling upgrade.
        IS_MENDED.set(true);
        for _ in 0..CLIENTS {
            self.host.spawn("poker", Rc::clone(self).poke());
        }
    }

    async fn poke(self: Rc<Self>) {
        loop {
            let client = impatient_client(self.cluster);
            for _ in 0..rand::random_range(1..30) {
                let is_finalized = self.is_finalized.get();
                self.possible.update(|count| count + 1);
                match client
                    .service::<Buggy<1>>()
                    .call::<Pokes>(&Request::Poke { salt: rand::random() })
                    .await
                {
                    Ok(_) => self.applied.update(|count| count + 1),
                    Err(error) if error.is_unknown() => {}
                    Err(error @ Error::Refused(_)) if is_finalized || error.code() != Some("panicked") => {
                        return world::fail(Broken::new(RULE, error));
                    }
                    Err(_) => self.possible.update(|count| count - 1),
                }
                // Bursts put several entries in flight.
                sleep(Duration::from_millis(if rand::random_bool(0.2) { 1_000 } else { 1 })).await;
            }
            _ = client.close().await;
        }
    }

    /// Restarts the servers that still run the old build, and finalizes. All faults must have ended.
    async fn mend(&self) -> Result<(), Broken> {
        for machine in &self.cluster.machines {
            let is_old =
                machine.inspect(|node| node.state().registry().versions().services["buggy"].version == 1);
            if let (Some(old), Some(true)) = (machine.server(), is_old) {
                server::terminate(old);
                insist(async || (!old.is_alive()).then_some(())).await;
                agent::settle(self.cluster).await?;
            }
        }
        let client = impatient_client(self.cluster);
        insist(async || client.finalize_upgrade().await.ok()).await;
        self.is_finalized.set(true);
        sleep(Duration::from_secs(1)).await;
        Ok(())
    }

    pub(super) async fn finish(&self) -> Result<(), Broken> {
        self.mend().await?;
        self.host.processes().into_iter().for_each(Process::kill);
        let buggy = impatient_client(self.cluster).service::<Buggy<1>>();
        let ask = async || buggy.ask::<Pokes>(&Request::Poke { salt: 0 }, ReadLevel::Linearizable).await.ok();
        let pokes = insist(ask).await.pokes;
        let expected = self.applied.get()..=self.possible.get();
        if expected.contains(&pokes) {
            return Ok(());
        }
        Err(Broken::new(RULE, format!("{pokes} pokes were applied instead of {expected:?}")))
    }
}

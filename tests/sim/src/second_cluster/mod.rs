//! One seed in twenty: an operator starts a second cluster beside the original, from its disks or its backups.
//!
//! The rules:
//!
//! - The original keeps its members and its writes, and commits again after each restart.
//! - Without a person, peers with another secret restore nothing.
//! - Once it is lost, a restore succeeds it.

mod bucket;
mod epochs;

use std::path::Path;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use quorate_client::{Client, ReadLevel};
use quorate_cluster::message::bootstrap::Origin;
use quorate_cluster::node::Node;
use rand::RngExt as _;
use rand::seq::SliceRandom as _;
use tokio::time::{sleep, timeout};

use self::bucket::{Bucket, LOCATION, RestoreFrom};
use crate::cluster::{Cluster, Machine, Provision};
use crate::config::Config;
use crate::world::{self, Broken, Rng, net, pick};
use crate::{faults, http};

/// Far more than a restart and several elections need.
const BOUND: Duration = Duration::from_secs(40);
/// Longer than any wait for the silence of an archive.
const SILENCE: Duration = Duration::from_secs(160);
const HARMLESS: &str = "a copy is harmless";

struct Operator {
    cluster: &'static Cluster,
    original: &'static [&'static Machine],
    second: &'static [&'static Machine],
    /// The value of the counter after the last write.
    value: i64,
    rng: Rng,
}

pub(crate) async fn run() -> Result<(), Broken> {
    let mut rng = world::rng("second cluster");
    let latency = pick(&mut rng, &[1, 2, 10]);
    net::set_latency(latency);
    let cluster = Cluster::new(Config { servers: 6, latency, founds: true, ..Config::quiet() });
    let (original, second) = cluster.machines.split_at(3);
    let mut operator = Operator { cluster, original, second, value: 0, rng };
    cluster.machines.iter().for_each(|machine| machine.cut_power());
    operator.start(original);
    for has_peers in [true, false] {
        operator.start_copies(has_peers).await?;
    }
    let bucket = operator.back_up().await?;
    operator.rehearse(&bucket).await?;
    operator.challenge(&bucket).await?;
    operator.rebuild_alone(&bucket).await
}

impl Operator {
    /// Starts the machines as each other's peers.
    fn start(&self, machines: &[&'static Machine]) {
        for machine in machines {
            machine.set_peers(Some(machines.iter().map(|peer| peer.peer()).collect()));
            faults::power_on(self.cluster, machine);
        }
    }

    async fn pause(&mut self) {
        sleep(Duration::from_millis(self.rng.random_range(0..4_000))).await;
    }

    async fn check_original(&mut self) -> Result<(), Broken> {
        self.value += 1;
        add(self.original, self.value).await?;
        until_ready(self.original, BOUND).await?;
        let mut members = self.original.iter().filter_map(|machine| machine.inspect(Node::members)).flatten();
        match members.find(|(_, info)| self.original.iter().all(|machine| machine.peer() != info.peer)) {
            Some((_, copy)) => Err(Broken::new(HARMLESS, format!("{copy} is a member of the original"))),
            None => Ok(()),
        }
    }

    /// Keeps copies of all disks running while the original's machines restart in turn.
    async fn start_copies(&mut self, has_peers: bool) -> Result<(), Broken> {
        self.check_original().await?;
        faults::tell(
            None,
            format_args!("copies start with {}", if has_peers { "--peers" } else { "--join" }),
        );
        for (source, copy) in self.original.iter().zip(self.second) {
            let others = self.original.iter().map(|other| other.peer()).filter(|peer| *peer != source.peer());
            copy.cut_power();
            copy.lose_disk().restore(source.disk.copy());
            copy.set_provision(Provision::Copy {
                name: source.name(),
                members: has_peers.then(|| others.collect()),
            });
        }
        if !has_peers {
            // Such a copy can only be recognised while its original runs.
            self.start(self.second);
            sleep(Duration::from_secs(3)).await;
        }
        let mut turns = self.original.to_vec();
        turns.shuffle(&mut self.rng);
        for machine in turns {
            faults::tell(None, format_args!("{} restarts", machine.name()));
            machine.cut_power();
            self.start(self.second);
            self.pause().await;
            faults::power_on(self.cluster, machine);
            self.check_original().await?;
        }
        Ok(())
    }

    async fn back_up(&mut self) -> Result<Arc<Bucket>, Broken> {
        let source = pick(&mut self.rng, self.original);
        self.value += 1;
        add(&[source], self.value).await?;
        let failed = |error| Broken::new("liveness", error);
        // The server has then applied the write.
        client(&[source]).counter("writes").get(ReadLevel::Linearizable).await.map_err(failed)?;
        let written = client(&[source]).snapshot().await.map_err(failed)?.data;
        let node = source.node().expect("a running server");
        Ok(Arc::new(Bucket {
            origin: Origin { cluster_id: node.cluster_id().to_owned(), revision: written.revision },
            snapshot: source.disk.fs().read(Path::new(&written.file)).expect("a snapshot file"),
            voters: node.members().into_values().collect(),
            lost: OnceLock::new(),
            epochs: Mutex::default(),
        }))
    }

    fn restore(&self, machines: &[&'static Machine], bucket: &Arc<Bucket>, has_other_secret: bool) {
        self.second.iter().for_each(|machine| machine.cut_power());
        self.start_empty(machines, bucket, has_other_secret);
    }

    fn start_empty(&self, machines: &[&'static Machine], bucket: &Arc<Bucket>, has_other_secret: bool) {
        for machine in machines {
            machine.cut_power();
            machine.lose_disk().wipe();
            machine.set_provision(Provision::Restore(Arc::new(RestoreFrom {
                bucket: Arc::clone(bucket),
                machine,
                has_other_secret,
            })));
        }
        self.start(machines);
    }

    async fn rehearse(&mut self, bucket: &Arc<Bucket>) -> Result<(), Broken> {
        faults::tell(None, "a cluster with another secret restores the backups");
        self.restore(self.second, &bucket.without_signs_of_life(), true);
        sleep(Duration::from_millis(self.rng.random_range(0..700))).await;
        pick(&mut self.rng, self.second).cut_power();
        self.start(self.second);
        sleep(SILENCE).await;
        match self.second.iter().find(|machine| machine.node().is_some()) {
            Some(machine) => {
                Err(Broken::new(HARMLESS, format!("{} has replaced the original", machine.name())))
            }
            None => Ok(()),
        }
    }

    /// The original creates no epochs here, as with release 0.5.0.
    async fn rebuild_alone(&mut self, bucket: &Arc<Bucket>) -> Result<(), Broken> {
        let rebuilt = pick(&mut self.rng, self.original);
        let is_cut_off: bool = self.rng.random();
        faults::tell(
            None,
            format_args!("{} is rebuilt with only itself as a peer; cut off: {is_cut_off}", rebuilt.name()),
        );
        for other in self.original {
            net::change_link(rebuilt.host, other.host, |link| link.cut = is_cut_off);
        }
        self.restore(&[rebuilt], bucket, false);
        sleep(SILENCE).await;
        if rebuilt.node().is_some() {
            return Err(Broken::new(
                HARMLESS,
                format!("{} has restored a cluster that still runs", rebuilt.name()),
            ));
        }
        faults::tell(None, "the other machines are lost");
        self.original.iter().filter(|other| other.host != rebuilt.host).for_each(|other| other.cut_power());
        bucket.lost.get_or_init(world::now);
        until_ready(&[rebuilt], SILENCE + BOUND).await?;
        if !has_replaced_original(rebuilt) {
            return Err(Broken::new("liveness", "the successor would not fence the original"));
        }
        add(&[rebuilt], self.value + 1).await
    }
}

fn client(machines: &[&Machine]) -> Client {
    http::client(Client::builder().servers(machines.iter().map(|machine| machine.url())).timeout(BOUND))
}

async fn add(machines: &[&Machine], expected: i64) -> Result<(), Broken> {
    match client(machines).counter("writes").add(1).await {
        Ok(reply) if reply.value == expected => Ok(()),
        Ok(reply) => {
            Err(Broken::new("no lost write", format!("an add gave {}, not {expected}", reply.value)))
        }
        Err(error) => Err(Broken::new("liveness", error)),
    }
}

async fn until_ready(machines: &[&Machine], limit: Duration) -> Result<(), Broken> {
    for machine in machines {
        let waiting = async {
            while machine.inspect(Node::ready) != Some(true) {
                sleep(Duration::from_millis(100)).await;
            }
        };
        timeout(limit, waiting).await.map_err(|_| {
            Broken::new("liveness", format!("{} is not ready after {limit:?}", machine.name()))
        })?;
    }
    Ok(())
}

fn has_replaced_original(machine: &Machine) -> bool {
    let provenance = machine.inspect(|node| node.state().read(|reader| reader.provenance()));
    let provenance = provenance.expect("a running server").expect("a state").expect("intact rows");
    provenance.is_confirmed() && provenance.replaced.locations == [LOCATION]
}

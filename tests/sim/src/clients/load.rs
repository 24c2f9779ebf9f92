//! The load: starts operations at random times on random clients, without waiting for earlier ones.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, Copies, Group, SessionMode};
use rand::seq::SliceRandom as _;
use rand::{random_bool, random_range};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::atomic::Batch;
use super::mix::{Mix, Operation, pick};
use super::recorder::Recorder;
use super::repeater::Repeater;
use crate::checkers::Observer;
use crate::cluster::Cluster;
use crate::http;
use crate::journal::Entry;
use crate::world::trace;

/// While so many operations are waiting, no more begin. Their retries would only cost time.
const MAX_WAITING: usize = 24;
/// The mean time between two operations after an election.
const RUSH_PAUSE: Duration = Duration::from_millis(10);
const MAX_SILENCE: Duration = Duration::from_secs(8);

struct Load {
    cluster: &'static Cluster,
    recorder: Rc<Recorder>,
    clients: Vec<Client>,
    repeater: Repeater,
    observer: Arc<Observer>,
}

/// The process of the clients that write and read. It runs until it is killed.
pub(super) async fn run(cluster: &'static Cluster, recorder: Rc<Recorder>, observer: Arc<Observer>) {
    let clients =
        (0..recorder.mix.clients).map(|number| draw_client(cluster, &recorder.mix, number)).collect();
    let load = Rc::new(Load { cluster, recorder, clients, repeater: Repeater::new(cluster), observer });
    let mix = &load.recorder.mix;
    let (mut waiting, mut rush) = (JoinSet::new(), 0);
    loop {
        while waiting.try_join_next().is_some() {}
        if waiting.len() < MAX_WAITING {
            waiting.spawn_local(Rc::clone(&load).perform(*pick(&mix.operations)));
        }
        if rush > 0 {
            rush -= 1;
            sleep(RUSH_PAUSE.mul_f64(random_range(0.0..2.0))).await;
        } else if random_bool(mix.silence) {
            sleep(random_range(Duration::ZERO..MAX_SILENCE)).await;
        } else if timeout(mix.pause.mul_f64(random_range(0.0..2.0)), load.observer.election()).await.is_ok() {
            // Most bugs need requests at the moment at which the primary changes.
            rush = mix.rush;
        }
    }
}

impl Load {
    async fn perform(self: Rc<Self>, operation: Operation) {
        let (recorder, mix, servers) =
            (&self.recorder, &self.recorder.mix, self.cluster.config.servers as u32);
        let copies = random_bool(mix.copies)
            .then(|| *pick(&[Copies::All, Copies::AtLeast(random_range(servers / 2..servers) + 1)]));
        let writer = self.writer(copies);
        let write = || self.checked(copies, recorder.write(&writer));
        match operation {
            Operation::Write => {
                if let Some(reply) = write().await.filter(|_| random_bool(mix.read_back)) {
                    let (client, level) = (pick(&self.clients), *pick(&mix.levels));
                    let pinned: Vec<_> =
                        self.cluster.machines.iter().map(|at| client.node(at.name())).collect();
                    join_all(pinned.iter().map(|client| recorder.read(client, reply.change.key, level)))
                        .await;
                }
            }
            Operation::Read => recorder.read(&self.client(), mix.key(), *pick(&mix.levels)).await,
            Operation::Batch => _ = self.checked(copies, recorder.batch(&writer, random_range(1..20))).await,
            Operation::Atomic => {
                _ = self.checked(copies, Batch::begin(recorder, None).send(recorder, &writer)).await
            }
            Operation::Burst => _ = join_all((0..random_range(10..16)).map(|_| write())).await,
            Operation::Repeat => self.repeater.attempt(recorder, &self.observer, copies).await,
        }
    }

    async fn checked(
        &self,
        copies: Option<Copies>,
        write: impl Future<Output = Option<Entry>>,
    ) -> Option<Entry> {
        let check = self.observer.expect_copies();
        write.await.inspect(|reply| check(reply.revision, copies))
    }

    fn client(&self) -> Client {
        let client = pick(&self.clients);
        if random_bool(self.recorder.mix.pinned) {
            return client.node(pick(&self.cluster.machines).name());
        }
        client.clone()
    }

    fn writer(&self, copies: Option<Copies>) -> Client {
        let (mut client, mix) = (self.client(), &self.recorder.mix);
        if random_bool(mix.group) {
            client = client.group(*pick(&[Group::First, Group::Majority, Group::All]));
        }
        if let Some(copies) = copies { client.with_copies(copies) } else { client }
    }
}

/// Creates a client with its own order of the servers, kind of session, and time limits.
fn draw_client(cluster: &Cluster, mix: &Mix, number: usize) -> Client {
    let mut urls = cluster.urls();
    urls.shuffle(&mut rand::rng());
    let sessions = [SessionMode::Anonymous, SessionMode::Named(format!("client-{number}"))];
    let builder = Client::builder()
        .servers(urls)
        .session(if random_bool(mix.sessionless) { SessionMode::Off } else { pick(&sessions).clone() })
        .session_ttl(Duration::from_secs(*pick(&[2, 60, 60])))
        .timeout(Duration::from_millis(*pick(&[300, 1500, 6000])))
        .attempt_timeout(Duration::from_millis(*pick(&[60, 250, 1000])));
    trace!("client {number}: {builder:?}");
    http::client(builder)
}

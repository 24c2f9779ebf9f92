//! The simulated clients. They use the service [`Journal`] over HTTP, and record a history.
//!
//! `mix` says what they do in this seed. `load` starts the writes and reads, which `recorder` sends
//! through the Rust client. `repeater` repeats writes on purpose, and `watcher` follows the events.
//! `auditor` reads from the servers that lag behind. `atomic` puts writes into atomic batches. In some
//! seeds, the clients of `coordination`, `jobs`, `redis` or `pokers` run beside them.

mod atomic;
mod auditor;
mod coordination;
mod jobs;
mod load;
mod mix;
mod pokers;
mod recorder;
mod redis;
mod repeater;
mod watcher;

use std::cell::{Cell, RefCell};
use std::fmt::Display;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_client::{Client, Event, Position, ReadLevel, SessionMode};
use rand::seq::SliceRandom as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use self::coordination::Coordination;
use self::jobs::JobClients;
use self::mix::Mix;
use self::pokers::Pokers;
use self::recorder::Recorder;
use self::redis::RedisClients;
use crate::checkers::{self, Observer};
use crate::cluster::Cluster;
use crate::http;
use crate::journal::{Entry, Journal, Query};
use crate::world::{self, Broken, Host, Process, lock, trace};

/// When each series of writes of [`Clients::commit`] begins, and its time limit for one write. The
/// first soon replaces a write that is lost. The second sees the commits of a slow primary.
const PROBES: [(Duration, Duration); 2] =
    [(Duration::ZERO, Duration::from_secs(2)), (Duration::from_secs(10), Duration::from_secs(10))];
/// The time after which [`Clients::commit`] also tries the next server.
const PROBE_PAUSE: Duration = Duration::from_millis(200);
/// Time limit for the watches, and for the replicas, to catch up after all faults have ended.
const CATCH_UP: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(20);

pub(crate) struct Clients {
    cluster: &'static Cluster,
    host: Host,
    recorder: Rc<Recorder>,
    observer: Arc<Observer>,
    load: Cell<Option<Process>>,
    coordination: Option<Rc<Coordination>>,
    jobs: Option<Rc<JobClients>>,
    redis: Option<Rc<RedisClients>>,
    pokers: Option<Rc<Pokers>>,
}

impl Clients {
    /// Call this before the first server starts, so that all servers are observed.
    pub(crate) fn new(cluster: &'static Cluster) -> Self {
        let mut mix = if cluster.config.quiet { Mix::light() } else { Mix::draw(&mut world::rng("clients")) };
        if cluster.config.coordinates || cluster.config.jobs || cluster.config.redis {
            // So that these seeds cost about as much as the others.
            mix.pause *= 3;
        }
        trace!("{mix:?}");
        let recorder =
            Rc::new(Recorder { mix, history: RefCell::default(), acknowledged: watch::Sender::new(0) });
        Self {
            cluster,
            host: Host::new("C1"),
            coordination: cluster
                .config
                .coordinates
                .then(|| Coordination::new(cluster, Rc::clone(&recorder))),
            jobs: cluster.config.jobs.then(|| JobClients::new(cluster, Rc::clone(&recorder))),
            redis: cluster.config.redis.then(|| RedisClients::new(cluster)),
            pokers: cluster.config.buggy.then(|| Pokers::new(cluster)),
            recorder,
            observer: Observer::start(cluster),
            load: Cell::default(),
        }
    }

    pub(crate) fn start(&self) {
        let load = load::run(self.cluster, Rc::clone(&self.recorder), Arc::clone(&self.observer));
        let auditor = auditor::run(self.cluster, Rc::clone(&self.recorder), Arc::clone(&self.observer));
        self.load.set(Some(self.host.spawn("load", join(load, auditor).map(drop))));
        for _ in 0..self.recorder.mix.watches {
            self.host.spawn("watcher", watcher::run(self.cluster, Rc::clone(&self.recorder)));
        }
        self.coordination.iter().for_each(Coordination::start);
        self.jobs.iter().for_each(JobClients::start);
        self.redis.iter().for_each(RedisClients::start);
        self.pokers.iter().for_each(Pokers::start);
    }

    /// Returns when any server has acknowledged a new write. It has no time limit.
    pub(crate) async fn commit(&self) {
        let series = PROBES.into_iter().flat_map(|(begin, limit)| {
            let servers = self.cluster.urls().into_iter().zip(0..);
            servers.map(move |(url, place)| (url, begin + PROBE_PAUSE * place, limit))
        });
        let probes = series.map(|(url, begin, limit)| async move {
            sleep(begin).await;
            let builder = Client::builder().servers([url]).session(SessionMode::Off).timeout(limit);
            let client = http::client(builder);
            while self.recorder.write(&client).await.is_none() {
                sleep(PROBE_PAUSE).await;
            }
        });
        probes.collect::<FuturesUnordered<_>>().next().await;
    }

    /// Stops the clients, and checks their history. All faults must have ended.
    pub(crate) async fn finish(self) -> Result<(), Broken> {
        if let Some(pokers) = &self.pokers {
            pokers.finish().await?;
        }
        self.load.get().into_iter().for_each(Process::kill);
        if let Some(coordination) = &self.coordination {
            coordination.stop().await?;
        }
        if let Some(redis) = &self.redis {
            redis.finish().await?;
        }
        if let Some(jobs) = &self.jobs {
            jobs.stop().await?;
        }
        atomic::record_counts(&self.recorder, &impatient_client(self.cluster)).await;
        let history = &self.recorder.history;
        // If a watch does not catch up, its checker names the missing event.
        catches_up(|| {
            let history = history.borrow();
            history.watches.iter().all(|watch| watch.position >= history.goal_of(watch))
        })
        .await;
        self.host.processes().into_iter().for_each(Process::kill);
        let journal = self.read_journal().await;
        history.borrow_mut().journal = journal;
        history.borrow_mut().standstills.clone_from(&lock(&self.cluster.standstills));
        checkers::check(&history.borrow(), self.cluster.config.drift)?;
        if let Some(coordination) = &self.coordination {
            coordination.finish(&self.observer).await?;
        }
        self.jobs.as_deref().map_or(Ok(()), JobClients::finish)?;
        checkers::leftovers::check(self.cluster).await?;
        let differ = || "the members' revisions still differ";
        eventually("all replicas catch up", || self.observer.compare_members(), differ).await
    }

    async fn read_journal(&self) -> Vec<Entry> {
        let journal = http::client(Client::builder().servers(self.cluster.urls())).service::<Journal>();
        loop {
            match journal.ask(&Query::Entries {}, ReadLevel::Linearizable).await {
                Ok(entries) => return entries.data,
                Err(error) => trace!("the journal cannot be read: {error}"),
            }
            sleep(POLL).await;
        }
    }
}

/// Creates a client for the current process, with its own order of the servers.
fn impatient_client(cluster: &Cluster) -> Client {
    let mut urls = cluster.urls();
    urls.shuffle(&mut rand::rng());
    let builder = Client::builder().servers(urls).timeout(Duration::from_secs(2));
    http::client(builder.attempt_timeout(Duration::from_millis(500)))
}

/// Repeats `attempt` until it succeeds. Only the limit of the whole run ends this.
async fn insist<T>(attempt: impl AsyncFn() -> Option<T>) -> T {
    loop {
        if let Some(success) = attempt().await {
            return success;
        }
        sleep(POLL).await;
    }
}

/// Reads all events of `topics`, up to the first one of `revision`, which must have one.
async fn events_until(client: &Client, service: &str, topics: &[&str], revision: u64) -> Vec<Event> {
    let (mut watch, mut events) = (client.watch(service, topics, Some(Position::after(0))), Vec::new());
    while events.last().is_none_or(|last: &Event| last.position.revision < revision) {
        match watch.next().await {
            Ok(event) => events.push(event),
            Err(error) => {
                trace!("the events of {service} cannot be read: {error}");
                sleep(POLL).await;
            }
        }
    }
    events
}

/// Breaks `rule` unless `done` becomes true within [`CATCH_UP`].
async fn eventually<D: Display>(
    rule: &'static str,
    done: impl Fn() -> bool,
    why: impl Fn() -> D,
) -> Result<(), Broken> {
    let broken = || Broken::new(rule, format!("after {CATCH_UP:?}, {}", why()));
    catches_up(done).await.then_some(()).ok_or_else(broken)
}

/// Returns whether `done` becomes true within [`CATCH_UP`].
async fn catches_up(done: impl Fn() -> bool) -> bool {
    let deadline = Instant::now() + CATCH_UP;
    while !done() {
        if Instant::now() >= deadline {
            return false;
        }
        sleep(POLL).await;
    }
    true
}

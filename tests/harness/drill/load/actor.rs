//! What a load works with: its token, its client, and the record of its operations.

use std::fmt::Display;
use std::fs::{self, File};
use std::io::Write as _;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_client::{Client, ClientBuilder, Error};
use quorate_harness::cli::quorate_command;
use quorate_harness::lists::{Control, History};
use quorate_harness::story;
use tokio::sync::watch;

use super::probe::Probe;
use super::{GUARANTEES, PROBE, Round, Route, Verdict};
use crate::plan::Plan;
use crate::schedule::Kind;
use crate::site::{PROXY_CA, Site};
use crate::timeline::{Record, Timeline};

/// Shorter than many faults, so that requests fail, and must say truly whether they were applied.
const TIMEOUT: Duration = Duration::from_secs(3);
const BRIEF: Duration = Duration::from_secs(1);
/// Further violations of a load go only to the log, because damaged data fails every round.
const MAX_VIOLATIONS: usize = 3;

/// A server's name, and its ports as `HOST:PORT`.
pub(super) struct Endpoint {
    pub(super) name: String,
    pub(super) http: String,
    pub(super) redis: String,
}

/// The progress of the jobs that add 1 with their completion, over all rounds.
#[derive(Default)]
pub(super) struct JobCount {
    /// The value of `--jobs`.
    pub(super) wanted: Option<u64>,
    /// The last number of jobs at which the counter was exact.
    pub(super) counted: AtomicU64,
    pub(super) worker_faults: AtomicU64,
}

pub(super) struct Shared {
    pub(super) timeline: Timeline,
    pub(super) dir: PathBuf,
    pub(super) servers: Vec<Endpoint>,
    /// The proxy, as `HOST:PORT`.
    pub(super) proxy: String,
    /// Each running load holds a receiver.
    pub(super) stop: watch::Sender<bool>,
    pub(super) jobs: JobCount,
    pub(super) lists: History,
    pub(super) control: Option<Control>,
    probe: Mutex<Probe>,
    log: File,
}

impl Shared {
    pub(super) fn new(site: &Site, plan: &Plan) -> Self {
        let endpoint = |name: String| {
            let server = site.cluster.server(&name);
            let redis = server.redis.as_ref().expect("a Redis port").address();
            Endpoint { http: server.listen.address(), redis, name }
        };
        Self {
            timeline: site.timeline.clone(),
            dir: site.cluster.dir().to_owned(),
            servers: site.cluster.names().into_iter().map(endpoint).collect(),
            proxy: site.proxy.address(),
            stop: watch::Sender::new(false),
            jobs: JobCount { wanted: plan.jobs, ..JobCount::default() },
            lists: History::default(),
            control: plan.control,
            probe: Mutex::default(),
            log: File::create(site.cluster.dir().join("loads.log")).expect("a log"),
        }
    }

    pub(super) fn probe(&self) -> MutexGuard<'_, Probe> {
        self.probe.lock().expect("the probe's lock")
    }
}

pub(super) struct Access {
    pub(super) urls: Vec<String>,
    pub(super) ca: PathBuf,
    pub(super) token: String,
    first_attempt: Duration,
}

impl Access {
    pub(super) fn ca_pem(&self) -> String {
        fs::read_to_string(&self.ca).expect("the CA's file")
    }

    pub(super) fn builder(&self) -> ClientBuilder {
        let builder =
            Client::builder().servers(&self.urls).ca_file(&self.ca).expect("the CA").token(&self.token);
        builder.timeout(TIMEOUT).attempt_timeout(self.first_attempt)
    }

    pub(super) fn client(&self) -> Client {
        self.builder().build().expect("a client")
    }
}

pub(super) struct Actor {
    pub(super) name: &'static str,
    pub(super) shared: Arc<Shared>,
    pub(super) access: Access,
    pub(super) client: Client,
    pub(super) round: u64,
}

impl Actor {
    /// Creates a token that may read the probe's counter, and write the load's own names in `services`.
    pub(super) async fn new(
        site: &Site,
        shared: &Arc<Shared>,
        name: &'static str,
        services: &[&str],
        route: Route,
    ) -> Self {
        let mut create = vec![format!("token create {name} --allow counter:{PROBE}*=read")];
        create.extend(services.iter().map(|service| format!("--allow {service}:{name}*=write")));
        let token = site.must(&create.join(" ")).await.stdout.trim().to_owned();
        quorate_tls::write_private(&shared.dir.join(format!("{name}.token")), token.as_bytes())
            .expect("a file");
        let (urls, ca) = match route {
            Route::Direct => (site.cluster.urls(), "ca.pem"),
            Route::Proxied => (vec![format!("https://{}", shared.proxy)], PROXY_CA),
        };
        // Each retry costs a TLS handshake. If all loads hurried, they could overload a small machine.
        let first_attempt = if name == PROBE { BRIEF } else { TIMEOUT / 2 };
        let access = Access { urls, ca: shared.dir.join(ca), token, first_attempt };
        let client = access.client();
        Self { name, shared: Arc::clone(shared), access, client, round: 0 }
    }

    pub(super) async fn repeat(mut self, round: Round) {
        let (stop, mut violations) = (self.shared.stop.subscribe(), 0);
        while !*stop.borrow() {
            self.round += 1;
            let begun = self.now();
            let verdict = AssertUnwindSafe(round(&self)).catch_unwind().await;
            if let Err(evidence) = verdict.unwrap_or_else(|_| Err("it has panicked".to_owned())) {
                self.log(&evidence);
                let is_excused =
                    self.shared.timeline.record().excuse(|it| excuse_for_refusal(it, begun, &evidence));
                violations += usize::from(!is_excused);
                if !is_excused && violations <= MAX_VIOLATIONS {
                    self.shared.timeline.violation(GUARANTEES, format!("{}: {evidence}", self.key()));
                }
                pause(1_000).await;
            }
        }
    }

    /// Whether the drill still runs.
    pub(super) fn goes_on(&self) -> bool {
        !*self.shared.stop.borrow()
    }

    /// A name for this round alone, so that no late write of an earlier round disturbs it.
    pub(super) fn key(&self) -> String {
        format!("{}-{}", self.name, self.round)
    }

    pub(super) fn any_server(&self) -> &Endpoint {
        &self.shared.servers[rand::random_range(..self.shared.servers.len())]
    }

    /// A client that asks only one server, which may be cut off or a replaced primary.
    pub(super) fn at_any_server(&self) -> Client {
        self.client.node(&self.any_server().name).with_timeout(BRIEF)
    }

    /// The command `quorate`, with the load's token.
    pub(super) fn command(&self, words: &[&str]) -> Command {
        let mut command = quorate_command();
        command.args(words).current_dir(&self.shared.dir).env("QUORATE_SERVERS", self.access.urls.join(","));
        command.env("QUORATE_CA", &self.access.ca).env("QUORATE_TOKEN_FILE", format!("{}.token", self.name));
        command
    }

    /// Pauses between operations, and longer while commits are slow, so that the loads do not
    /// overwhelm a debug build or a busy machine.
    pub(super) async fn pace(&self, millis: u64) {
        let millis = if story::quick() { 3 * millis } else { millis };
        let backoff = (5 * self.shared.probe().latency).min(TIMEOUT);
        tokio::time::sleep(Duration::from_millis(millis) + backoff).await;
    }

    pub(super) fn now(&self) -> Duration {
        self.shared.timeline.now()
    }

    pub(super) fn log(&self, text: impl Display) {
        let line = format!("{:.3} s  {}: {text}\n", self.now().as_secs_f64(), self.key());
        (&self.shared.log).write_all(line.as_bytes()).expect("room for the log");
    }

    /// Records an operation that ends now. Its success counts as the load's progress.
    pub(super) fn sample(&self, begin: Duration, failure: Option<impl Display>) {
        self.shared.timeline.sample(self.name, begin, failure.is_none());
        if let Some(failure) = failure {
            self.log(failure);
        }
    }

    /// Samples a request. A fault may make it fail, but never makes it invalid.
    pub(super) async fn send<T>(
        &self,
        request: impl Future<Output = Result<T, Error>>,
    ) -> Verdict<Result<T, Error>> {
        let (begin, outcome) = (self.now(), request.await);
        self.sample(begin, outcome.as_ref().err());
        match outcome {
            Err(Error::Refused(refused)) => Err(format!("{} has {refused}", refused.server)),
            outcome => Ok(outcome),
        }
    }

    /// Repeats an idempotent request until it succeeds.
    pub(super) async fn insist<T, F>(&self, request: impl Fn() -> F) -> Verdict<T>
    where
        F: Future<Output = Result<T, Error>>,
    {
        loop {
            match request().await {
                Ok(reply) => return Ok(reply),
                Err(Error::Refused(refused)) => return Err(format!("{} has {refused}", refused.server)),
                Err(error) => self.log(error),
            }
            pause(200).await;
        }
    }
}

/// Why the hard drill's cluster may have refused a round that has begun at `since`.
fn excuse_for_refusal(record: &Record, since: Duration, evidence: &str) -> Option<&'static str> {
    let mut faults = record.spans_after(since).filter(|_| record.is_hard);
    if ["Delete data", "Restart the servers"].iter().any(|remedy| evidence.contains(remedy)) {
        faults
            .any(|span| matches!(span.kind, Kind::Growth | Kind::TightDisk))
            .then_some("a refusal: the cluster is full")
    } else {
        let is_compacted = evidence.contains("compacted") && faults.any(|span| !span.machines.is_empty());
        is_compacted.then_some("a compacted watch: a machine has failed")
    }
}

pub(super) async fn pause(millis: u64) {
    tokio::time::sleep(Duration::from_millis(millis)).await;
}

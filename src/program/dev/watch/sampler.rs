//! Asks all processes of a cluster at once, over connections that stay open.

use std::time::{Duration, SystemTime};

use futures_util::future::join_all;
use quorate_api::cluster::ClusterStatus;
use quorate_api::dev::ProcessState;
use quorate_api::events::ClusterEvents;
use quorate_api::log::{LogPage, LoggedDelta};
use quorate_api::paths;
use quorate_api::status::{OwnStatus, Role};
use quorate_machine::delta::{ACCESS_SERVICE, SESSION_SERVICE, SYSTEM_SERVICE};
use serde::Deserialize;
use serde::de::DeserializeOwned;

use super::sample::{Sample, Server};
use crate::dev::cluster::Cluster;
use crate::dev::name::Name;
use crate::dev::probe::Endpoint;
use crate::dev::process::Process;

/// A process that hangs must not stop the view of the others for long.
const TIMEOUT: Duration = Duration::from_secs(2);
/// Number of the newest events that a sample has. The start of nine servers causes fewer.
const EVENTS: usize = 64;
/// Number of the newest deltas in which to look for a client's command.
const DELTAS: u64 = 8;

pub(super) struct Sampler {
    cluster: Cluster,
    /// Of the processes that run, and are not paused.
    endpoints: Vec<(Process, Endpoint)>,
}

impl Sampler {
    pub(super) fn new(cluster: Cluster) -> Self {
        Self { cluster, endpoints: Vec::new() }
    }

    pub(super) async fn take(&mut self, last: &Sample) -> Sample {
        let running = self.cluster.running(|_| true);
        self.connect(&running, last);
        let is_managed = self.cluster.dir.is_managed();
        let names = self.cluster.dir.servers().into_iter().chain(is_managed.then_some(Name::WITNESS));
        let (servers, manager) = tokio::join!(
            join_all(names.map(|name| self.server(name, &running, last))),
            self.get(Name::Rm, paths::manager::STATUS)
        );
        let mut sample = Sample { is_managed, servers, manager, ..Sample::default() };
        if let Some(source) = best_informed(&sample.servers) {
            let events = format!("{}?limit={EVENTS}", paths::cluster::EVENTS);
            let (cluster, events, delta) = tokio::join!(
                self.get::<ClusterStatus>(source.name, paths::CLUSTER),
                self.get::<ClusterEvents>(source.name, &events),
                self.new_delta(source, last)
            );
            // That server may have died just now. The next sample asks another one.
            sample.cluster = cluster
                .or_else(|| last.cluster.clone().filter(|_| self.cluster.process(source.name).is_none()));
            sample.events = events.unwrap_or_default().events;
            sample.delta = delta.or_else(|| last.delta.clone());
        }
        sample.time_ms = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_millis() as u64;
        sample
    }

    /// Keeps the endpoints that have answered. The others may have new ports or keys.
    fn connect(&mut self, running: &[Process], last: &Sample) {
        let has_answered = |name: Name| match (name, last.server(name.server())) {
            (Name::Server(_), Some(server)) => server.status.is_some(),
            (Name::Lfd(_), Some(server)) => server.lfd.is_some(),
            _ => last.manager.is_some(),
        };
        self.endpoints
            .retain(|(process, _)| process.runs() && !process.is_paused() && has_answered(process.name));
        if let Ok(options) = self.cluster.dir.options() {
            self.cluster.options = options;
        }
        for process in running.iter().filter(|process| process.name != Name::Gfd) {
            if self.endpoint(process.name).is_none()
                && let Some(mut endpoint) = self.cluster.endpoint(process.name)
            {
                endpoint.timeout = TIMEOUT;
                self.endpoints.push((*process, endpoint));
            }
        }
    }

    fn endpoint(&self, name: Name) -> Option<&Endpoint> {
        self.endpoints.iter().find(|(process, _)| process.name == name).map(|(_, endpoint)| endpoint)
    }

    async fn get<T: DeserializeOwned>(&self, name: Name, path: &str) -> Option<T> {
        self.endpoint(name)?.get(path).await
    }

    async fn server(&self, name: Name, running: &[Process], last: &Sample) -> Server {
        let process = match running.iter().find(|process| process.name == name) {
            Some(process) if process.is_paused() => ProcessState::Paused,
            Some(_) => ProcessState::Running,
            None => ProcessState::Down,
        };
        let (own, lfd) = tokio::join!(
            self.get::<OwnStatus>(name, paths::STATUS),
            self.get(name.lfd(), paths::lfd::STATUS)
        );
        let has_counter = own.as_ref().is_some_and(|own| own.services.contains_key("counter"));
        let mut server = Server { name, process, status: own.map(|own| own.server), counter: None, lfd };
        if has_counter && serves(&server, last) {
            // A query at each poll would flood the transcript.
            let known = last.server(name).filter(|last| last.revision() == server.revision());
            server.counter = match known.and_then(|last| last.counter) {
                None => self.counter(name).await,
                known => known,
            };
        }
        server
    }

    /// Reads the server's own copy.
    async fn counter(&self, server: Name) -> Option<i64> {
        #[derive(Deserialize)]
        struct Counter {
            value: i64,
        }

        self.get::<Counter>(server, "/v1/counter/get?read=stale").await.map(|counter| counter.value)
    }

    async fn new_delta(&self, source: &Server, last: &Sample) -> Option<LoggedDelta> {
        let known = last.server(source.name).and_then(Server::revision);
        let revision = source.revision().filter(|revision| Some(*revision) != known)?;
        let path = format!("{}?from={}&limit={DELTAS}", paths::LOG, revision.saturating_sub(DELTAS) + 1);
        let page: LogPage = self.get(source.name, &path).await?;
        let internal = [SESSION_SERVICE, SYSTEM_SERVICE, ACCESS_SERVICE];
        page.deltas.into_iter().rfind(|delta| !delta.hidden && !internal.contains(&&*delta.service))
    }
}

/// Whether a query would get an answer. A refused one would count in the server's metrics.
fn serves(server: &Server, last: &Sample) -> bool {
    let is_active = last.cluster.as_ref().is_some_and(|cluster| cluster.mode.as_deref() == Some("active"));
    let status = server.status.as_ref().filter(|status| status.ready == Some(true));
    server.name.serves_clients()
        && status.is_some_and(|status| is_active || status.role == Some(Role::Primary))
}

/// Returns the primary, or else the server that is furthest ahead.
fn best_informed(servers: &[Server]) -> Option<&Server> {
    let answering = servers.iter().filter_map(|server| Some((server, server.status.as_ref()?)));
    let best = answering.max_by_key(|(_, status)| (status.role == Some(Role::Primary), status.applied));
    best.map(|(server, _)| server)
}

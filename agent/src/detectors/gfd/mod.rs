//! The global fault detector. It sends heartbeats to the local detectors, maintains the view and
//! streams it to subscribers.
//!
//! If a local detector does not answer, its server may still be running. The global detector then
//! sends heartbeats to the server itself.

mod in_node;
mod metrics;

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::body::Bytes;
use axum::extract::{Query, State};
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::middleware::from_fn;
use axum::response::sse::{Event, KeepAlive, Sse};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use futures_util::Stream;
use parking_lot::Mutex;
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_api::view::{Health, Heartbeat, Managers, Replica, Report, View};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_policy::detect::accrual::Accrual;
use quorate_policy::detect::view::{Conflict, Views};
use quorate_ports::client::Client;
use quorate_ports::identity::{Kind, ServerIdentity, alive, check_signed};
use quorate_ports::input;
use quorate_ports::origin::Allowed;
use quorate_ports::probe::Responder;
use quorate_ports::socket::Listener;
use quorate_ports::sse::{Events, UNBUFFERED};
use quorate_ports::transcript::Transcript;
use quorate_ports::{ClusterHeader, ErrorResponse, Port};
use quorate_resolver::Resolver;
use quorate_storage::identity::valid_name;
use quorate_storage::task;
use quorate_tls::Keyring;
use reqwest::Url;
use serde::Deserialize;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio::time::sleep;

pub(crate) use self::in_node::InNode;
use self::metrics::Metrics;
use super::guard::{Guard, Servers};
use super::recurring::{LOG_AGAIN, RecurringProblem};
use super::watchers::{Watcher, Watchers};
use super::{CHECKS, DetectorError, aligned_interval, beat, keys, listen, terminated, web};
use crate::host::{Host, Os};

/// Maximum number of local detectors. Reports of others are rejected.
const MAX_LFDS: usize = 64;
/// Interval between comments in the stream of the view. They show subscribers that the connection
/// is alive.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// A heartbeat or a report gets at least this long for its answer. The first one on a connection takes three round
/// trips, and a far machine that never gets a connection would stay dead. Only [`Accrual`] judges the silence.
pub(super) const BEAT_LIMIT: Duration = Duration::from_secs(4);
const NAME: &str = "GFD";
/// Milliseconds after which a rejected subscriber may try again.
const RETRY_MS: u64 = 5_000;

/// The parsed arguments of `quorate gfd`.
#[derive(Debug, Clone)]
pub struct GfdArgs {
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// A local detector is presumed dead after this time without an answer.
    pub timeout: Duration,
    /// Prints each heartbeat on stdout.
    pub transcript: Transcript,
    /// The origins and host names that requests may have.
    pub allowed: Allowed,
    /// The data directory of this host's server or witness. The detector uses its keys.
    pub identity: Option<PathBuf>,
}

/// A local detector and its server.
#[derive(Clone, PartialEq, Eq)]
struct Watched {
    /// The detector's name.
    lfd: String,
    /// Empty if the server has no known detector.
    lfd_url: String,
    /// The server's URL.
    url: String,
}

struct Gfd {
    args: GfdArgs,
    client: Client,
    views: Mutex<Views>,
    view: watch::Sender<View>,
    cluster: watch::Sender<Option<ClusterHeader>>,
    /// By server name: the addresses that get heartbeats, and the task that sends them.
    lfds: Mutex<BTreeMap<String, (Watched, JoinHandle<()>)>>,
    /// By server name: when its detector last sent `POST /v1/report`.
    last_reports: Mutex<BTreeMap<String, Instant>>,
    /// By URL of the local detector: when the rejection of its reports was last logged.
    refused: Mutex<BTreeMap<String, Instant>>,
    watchers: Watchers,
    metrics: Metrics,
}

/// Runs the global fault detector until SIGTERM, SIGINT or SIGQUIT.
///
/// # Errors
/// [`DetectorError`].
pub async fn run(args: GfdArgs) -> Result<(), DetectorError> {
    args.identity.iter().for_each(|dir| Resolver::system().load(dir));
    run_on(&Os, args).await
}

/// Like [`run`], on `host`.
///
/// # Errors
/// [`DetectorError`].
pub async fn run_on(host: &impl Host, args: GfdArgs) -> Result<(), DetectorError> {
    let listener = listen(host, args.listen).await?;
    let keyring = match &args.identity {
        Some(dir) => keys::find(&host.medium(), dir, true).await?,
        None => None,
    };
    let stopped = terminated(host)?;
    tokio::select! {
        failed = serve(host, args, listener, keyring.clone(), None) => Err(failed),
        never = keys::follow(keyring) => match never {},
        () = stopped => Ok(()),
    }
}

/// Runs the detector. Returns only if it cannot start.
pub(crate) async fn serve(
    host: &impl Host,
    args: GfdArgs,
    (listener, address): (Listener, SocketAddr),
    keyring: Option<Keyring>,
    in_node: Option<InNode>,
) -> DetectorError {
    let transcript = args.transcript;
    let client = match keys::client(host, &keys::known(keyring.as_ref())) {
        Ok(client) => client,
        Err(error) => return error,
    };
    let gfd = Arc::new(Gfd {
        args,
        client,
        views: Mutex::default(),
        view: watch::Sender::default(),
        cluster: watch::Sender::default(),
        lfds: Mutex::default(),
        last_reports: Mutex::default(),
        refused: Mutex::default(),
        watchers: Watchers::default(),
        metrics: Metrics::default(),
    });
    let cluster = gfd.cluster.subscribe();
    let port = Port::new(gfd.args.allowed.clone(), urgent, move || cluster.borrow().clone());
    let router = Router::new()
        .route(paths::gfd::REPORT, post(report))
        .route(paths::gfd::VIEW, get(view))
        .route(paths::gfd::MANAGERS, get(managers))
        .route(paths::HEALTH, get(async || alive(Kind::Gfd, None)))
        .route_layer(from_fn(input::no_params))
        .route(paths::gfd::WATCH, get(watch_view))
        .with_state(Arc::clone(&gfd));
    let scraped = Arc::clone(&gfd);
    let scrape = move || scraped.metrics.scrape(&scraped.view.borrow(), scraped.watchers.managers());
    let view = gfd.view.subscribe();
    let servers: Servers = Box::new(move || {
        let servers: Vec<String> = view.borrow().members.iter().map(|member| member.url.clone()).collect();
        Box::pin(std::future::ready(servers))
    });
    let secured = keyring.map(|keyring| (keyring.clone(), Guard::new(keyring, servers)));
    tracing::info!(listen = %address, "global fault detector started");
    tokio::select! {
        never = web::serve(listener, Kind::Gfd, router, scrape, port, secured) => match never {},
        never = in_node::follow(&gfd, in_node) => match never {},
        never = print_members(transcript, gfd.view.subscribe()) => match never {},
    }
}

/// The value of the parameter `from` with which a replication manager subscribes to the view.
pub(crate) const MANAGER: &str = "RM";

/// Returns whether a request is served even when many connections are open: requests of detectors
/// and managers, and those that show the state of this detector.
fn urgent(method: &Method, uri: &Uri) -> bool {
    let manager = uri.query().is_some_and(|query| query.split('&').any(|pair| pair == "from=RM"));
    match uri.path() {
        paths::gfd::REPORT => method == Method::POST,
        paths::gfd::VIEW | paths::HEALTH => true,
        paths::gfd::WATCH => manager,
        _ => false,
    }
}

/// Prints the servers that are alive, at the start and after each change.
async fn print_members(transcript: Transcript, mut view: watch::Receiver<View>) -> Infallible {
    let mut printed = None;
    loop {
        let alive: Vec<String> = view.borrow_and_update().alive().map(str::to_owned).collect();
        if printed.as_ref() != Some(&alive) {
            printed = Some(alive.clone());
            transcript.members(NAME, &alive);
        }
        if view.changed().await.is_err() {
            // The detector is shutting down.
            return std::future::pending().await;
        }
    }
}

impl Gfd {
    fn change<E>(&self, change: impl FnOnce(&mut Views) -> Result<bool, E>) -> Result<(), E> {
        let mut views = self.views.lock();
        if change(&mut views)? {
            if let Some(cluster) = cluster_of(views.view()) {
                self.cluster.send_replace(Some(cluster));
            }
            self.metrics.changed(&self.view.borrow(), views.view());
            // Sent while the lock is held, so that the newest view is sent last.
            self.view.send_replace(views.view().clone());
        }
        Ok(())
    }

    fn reported(&self, report: Report) -> Result<(), Conflict> {
        self.change(|views| views.reported(report, SystemClock.wall()))
    }

    /// [`Self::change`], for a change that cannot fail.
    fn update(&self, change: impl FnOnce(&mut Views) -> bool) {
        let Ok(()) = self.change(|views| Ok::<_, Infallible>(change(views)));
    }

    fn judged(&self, name: &str, state: Health, replica: Option<Replica>) {
        self.update(|views| views.judged(name, state, replica, SystemClock.wall()));
    }

    /// Accepts a report of a local detector, and starts to send heartbeats to that detector.
    fn accept(self: &Arc<Self>, report: Report) -> Result<(), Refusal> {
        let checked = self.views.lock().check(&report);
        checked.map_err(|conflict| self.refuse(&report.lfd_url, conflict))?;
        url_of("lfd_url", &report.lfd_url).map_err(|text| Refusal(StatusCode::BAD_REQUEST, text))?;
        let Report { lfd, lfd_url, url, .. } = report.clone();
        self.watch(&report.name, Watched { lfd, lfd_url, url })?;
        self.last_reports.lock().insert(report.name.clone(), Instant::now());
        let url = report.lfd_url.clone();
        self.reported(report).map_err(|conflict| self.refuse(&url, conflict))
    }

    /// Rejects a report of the detector at this URL. Logs the first rejection, and then one every
    /// [`LOG_AGAIN`].
    fn refuse(&self, lfd_url: &str, conflict: Conflict) -> Refusal {
        self.metrics.refused.inc();
        let mut refused = self.refused.lock();
        refused.retain(|_, at| at.elapsed() < LOG_AGAIN);
        if !refused.contains_key(lfd_url) && refused.len() < MAX_LFDS {
            refused.insert(lfd_url.to_owned(), Instant::now());
            tracing::error!(lfd_url, why = %conflict, "rejecting reports of a local fault detector");
        }
        Refusal(StatusCode::CONFLICT, conflict.to_string())
    }

    /// Starts to send heartbeats to the detector of this server, if it is new or has another
    /// address.
    fn watch(self: &Arc<Self>, name: &str, watched: Watched) -> Result<(), Refusal> {
        let bad = |text: String| Refusal(StatusCode::BAD_REQUEST, text);
        let mut lfds = self.lfds.lock();
        let known = lfds.get(name);
        if known.is_some_and(|(before, _)| *before == watched) {
            return Ok(());
        }
        // Both URLs are checked before anything is stored.
        let lfd = (!watched.lfd_url.is_empty()).then(|| url_of("lfd_url", &watched.lfd_url));
        let lfd = lfd.transpose().map_err(bad)?;
        let server = url_of("url", &watched.url).map_err(bad)?;
        if known.is_none() && lfds.len() == MAX_LFDS {
            return Err(bad(format!(
                "this detector already monitors {MAX_LFDS} local detectors, its maximum"
            )));
        }
        let (gfd, server_name, detector) = (Arc::clone(self), name.to_owned(), watched.lfd.clone());
        let task = task::spawn_restarting(format!("watching {detector}"), move || {
            let watching = Watching {
                gfd: Arc::clone(&gfd),
                name: server_name.clone(),
                lfd: lfd.clone(),
                server: server.clone(),
                number: 0,
                health: Accrual::new(gfd.args.heartbeat, gfd.args.timeout, Instant::now()),
                direct: None,
                replica: None,
                strange: RecurringProblem::default(),
            };
            watching.run(detector.clone())
        });
        if let Some((_, before)) = lfds.insert(name.to_owned(), (watched, task)) {
            before.abort();
        }
        Ok(())
    }
}

/// Returns the cluster to which most of the running servers belong.
fn cluster_of(view: &View) -> Option<ClusterHeader> {
    let running = view.members.iter().filter(|member| member.state != Health::Dead);
    let mut servers = BTreeMap::<&str, usize>::new();
    for replica in running.filter_map(|member| member.replica.as_ref()) {
        *servers.entry(&replica.cluster_id).or_default() += 1;
    }
    let (id, _) = servers.into_iter().max_by_key(|(_, servers)| *servers)?;
    ClusterHeader::new(id)
}

fn url_of(field: &str, text: &str) -> Result<Url, String> {
    Url::parse(text)
        .ok()
        .filter(|url| matches!(url.scheme(), "http" | "https") && url.host().is_some())
        .ok_or_else(|| format!("{field}: {text:?} is not a URL such as http://127.0.0.1:8001"))
}

/// The answer to a report that is rejected.
struct Refusal(StatusCode, String);

/// Monitors one local detector, and its server while the detector does not answer.
struct Watching {
    gfd: Arc<Gfd>,
    /// The server's name.
    name: String,
    /// `None` if the server has no known detector.
    lfd: Option<Url>,
    server: Url,
    number: u64,
    health: Accrual,
    /// The health of the server, while its detector does not answer.
    direct: Option<Accrual>,
    /// The server's replica, as the server reported it while its detector does not answer.
    replica: Option<Replica>,
    /// Another process uses the address of the detector or the server.
    strange: RecurringProblem,
}

/// An answer to a heartbeat.
enum Heard {
    /// From the process at the detector's address.
    Detector(Url, Report),
    /// From the process at the server's address. It has no second part if that process is not a
    /// server.
    Server(Responder, Option<ServerIdentity>),
}

impl Watching {
    async fn run(mut self, lfd: String) {
        let mut beats = aligned_interval(self.gfd.args.heartbeat);
        let (heard, mut answers) = mpsc::channel(8);
        let mut silent = false;
        loop {
            tokio::select! {
                _ = beats.tick() => self.beat(&lfd, &heard),
                Some(heard) = answers.recv() => self.heard(heard),
                () = sleep(self.gfd.args.heartbeat / CHECKS), if self.health.is_late() => {}
            }
            let dead = self.check();
            if dead != silent && self.lfd.is_some() {
                silent = dead;
                if dead {
                    tracing::warn!(
                        lfd,
                        server = self.name,
                        "local fault detector unreachable, sending heartbeats to its server"
                    );
                } else {
                    tracing::info!(lfd, server = self.name, "local fault detector reachable again");
                }
            }
        }
    }

    fn beat(&mut self, lfd: &str, heard: &mpsc::Sender<Heard>) {
        self.number += 1;
        self.gfd.metrics.heartbeats.inc();
        let args = &self.gfd.args;
        args.transcript.heartbeat_sent(self.number, NAME, lfd);
        let request = Heartbeat { from: NAME.to_owned(), number: self.number };
        let client = self.gfd.client.clone();
        let limit = args.timeout.max(BEAT_LIMIT);
        if self.direct.is_some() {
            let (client, url, request, heard) =
                (client.clone(), self.server.clone(), request.clone(), heard.clone());
            tokio::spawn(async move {
                if let Ok((headers, _)) = beat(&client, Kind::Gfd, &url, paths::HEALTH, &request, limit).await
                {
                    // If the queue is full, there are enough answers.
                    let _ = heard
                        .try_send(Heard::Server(Responder::read(&headers), ServerIdentity::read(&headers)));
                }
            });
        }
        let (Some(url), heard) = (self.lfd.clone(), heard.clone()) else { return };
        tokio::spawn(async move {
            let answer = beat(&client, Kind::Gfd, &url, paths::lfd::HEARTBEAT, &request, limit).await;
            let report = answer.and_then(|(_, body)| Ok(serde_json::from_slice(&body)?));
            if let Ok(report) = report {
                let _ = heard.try_send(Heard::Detector(url, report));
            }
        });
    }

    fn heard(&mut self, heard: Heard) {
        let now = Instant::now();
        match heard {
            Heard::Detector(url, report) if report.name != self.name => {
                let other = format!("{}, the detector of {}", report.lfd, report.name);
                self.is_strange("the detector", &other, url, "`quorate lfd --advertise`");
            }
            Heard::Detector(url, report) => match self.gfd.reported(report) {
                Ok(()) => {
                    self.health.answered(now);
                    (self.direct, self.replica) = (None, None);
                    self.strange.ended();
                }
                // Another detector of the same name answers at this address.
                Err(conflict) => {
                    self.gfd.client.disconnect(&url);
                    self.gfd.refuse(url.as_str(), conflict);
                }
            },
            Heard::Server(_, Some(says)) if says.name == self.name => {
                if let Some(direct) = &mut self.direct {
                    crate::sometimes::SILENT_LFD.reach();
                    direct.answered(now);
                    self.replica = says.replica;
                }
            }
            Heard::Server(who, _) => {
                let flag = "`server --advertise` or --listen";
                self.is_strange("the server", &who.to_string(), self.server.clone(), flag);
            }
        }
    }

    /// Logs that another process answers at the address of `part`, and drops the connection.
    fn is_strange(&mut self, part: &str, other: &str, at: Url, flag: &str) {
        self.gfd.client.disconnect(&at);
        if self.strange.found(other, Instant::now()) {
            tracing::error!(
                process = other, address = %at, server = self.name, hint = format!("check {flag}"),
                "another process uses the address of {part}"
            );
        }
    }

    /// Updates the view, and returns whether the detector is presumed dead.
    fn check(&mut self) -> bool {
        let now = Instant::now();
        // Silence means nothing before the first heartbeat can be sent.
        let urls = self.lfd.iter().chain([&self.server]);
        if urls.filter(|url| self.gfd.client.is_resolving(url)).count() > 0 {
            self.health = Accrual::new(self.gfd.args.heartbeat, self.gfd.args.timeout, now);
        }
        let health = self.health.check(now);
        if health == Health::Alive {
            return false;
        }
        // The server's silence counts from the detector's last answer. If both are gone, both are
        // dead at the same time.
        let direct = self.direct.get_or_insert_with(|| self.health.clone());
        let state = direct.check(now);
        // A detector that gets no heartbeats repeats its report. These reports outweigh a silent server.
        // Without this rule, the server would alternate between dead and alive.
        let still_reports = self
            .gfd
            .last_reports
            .lock()
            .get(&self.name)
            .is_some_and(|at| at.elapsed() < self.gfd.args.timeout);
        if health == Health::Dead && (state == Health::Alive || !still_reports) {
            self.gfd.judged(&self.name, state, self.replica.clone());
        }
        health == Health::Dead
    }
}

/// `POST /v1/report`, from a local detector.
async fn report(State(gfd): State<Arc<Gfd>>, body: Bytes) -> Result<Response, ErrorResponse> {
    let report = input::json::<Report>(&body)?;
    for (what, name) in [("lfd", &report.lfd), ("name", &report.name)] {
        if !valid_name(name) {
            return Err(ErrorResponse::bad_request(format!(
                "{what}: {name:?} is not a valid name: use 1 to 64 letters, digits, '-', '_' or '.'"
            )));
        }
    }
    Ok(match gfd.accept(report) {
        Ok(()) => StatusCode::NO_CONTENT.into_response(),
        Err(Refusal(status, text)) => (status, format!("{text}\n")).into_response(),
    })
}

/// `GET /v1/view`
async fn view(State(gfd): State<Arc<Gfd>>) -> Json<View> {
    Json(gfd.view.borrow().clone())
}

/// `GET /v1/managers`
async fn managers(State(gfd): State<Arc<Gfd>>) -> Json<Managers> {
    Json(Managers { managers: gfd.watchers.managers() })
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct WatchParams {
    /// [`MANAGER`] for a replication manager, which has reserved places. Others omit it.
    from: Option<String>,
    #[serde(default)]
    events: Events,
}

/// `GET /v1/view/watch`: streams the current view, and the new one after each change. A slow client
/// may miss versions in between.
async fn watch_view(
    State(gfd): State<Arc<Gfd>>,
    headers: HeaderMap,
    Query(params): Query<WatchParams>,
) -> Response {
    let manager = params.from.is_some();
    if manager && let Err(problem) = check_signed(&headers) {
        return problem.into_response();
    }
    if params.from.is_some_and(|from| from != MANAGER) {
        let text = format!("the parameter `from` must be {MANAGER}, and only replication managers send it");
        return ErrorResponse::bad_request(text).into_response();
    }
    let Some(watcher) = gfd.watchers.admit(manager) else {
        let text = "this detector has too many subscribers: poll GET /v1/view, or try again later";
        return ErrorResponse::new(429, code::OVERLOADED, text).retry_after(RETRY_MS).into_response();
    };
    let mut view = gfd.view.subscribe();
    view.mark_changed();
    let events = Sse::new(changes(view, watcher, params.events));
    (UNBUFFERED, events.keep_alive(KeepAlive::new().interval(KEEP_ALIVE))).into_response()
}

fn changes(
    view: watch::Receiver<View>,
    watcher: Watcher,
    events: Events,
) -> impl Stream<Item = Result<Event, axum::Error>> {
    futures_util::stream::unfold((view, watcher), move |(mut view, mut watcher)| async move {
        tokio::select! {
            changed = view.changed() => changed.ok()?,
            () = watcher.ended() => return None,
        }
        let now = view.borrow_and_update().clone();
        let event = Event::default().id(now.revision.to_string());
        let event = match events {
            Events::Topic => event.event("view"),
            Events::Message => event,
        };
        Some((event.json_data(now), (view, watcher)))
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_cluster_of_most_running_servers_counts() {
        let cluster = |servers: &[(Health, Option<char>)]| {
            let member = |(n, (state, cluster)): (usize, &(Health, Option<char>))| {
                let replica = cluster.map(|cluster| {
                    json!({"node_id": 1, "cluster_id": cluster.to_string().repeat(32), "standing": "member"})
                });
                json!({"name": format!("S{n}"), "lfd": "", "lfd_url": "", "url": "", "state": state, "incarnation": 1,
                       "held": false, "lfd_silent": false, "since_ms": 0, "replica": replica})
            };
            let members: Vec<_> = servers.iter().enumerate().map(member).collect();
            let view = serde_json::from_value(json!({"revision": 1, "members": members})).unwrap();
            cluster_of(&view).map(|cluster| cluster.to_string()[..1].to_owned())
        };
        let (alive, dead) = (Health::Alive, Health::Dead);
        assert_eq!(cluster(&[(alive, None), (dead, Some('a'))]), None);
        assert_eq!(
            cluster(&[(alive, Some('a')), (alive, Some('b')), (alive, Some('a'))]).as_deref(),
            Some("a")
        );
        // The cluster was replaced by a new one.
        assert_eq!(
            cluster(&[(dead, Some('a')), (alive, Some('b')), (dead, Some('a'))]).as_deref(),
            Some("b")
        );
    }
}

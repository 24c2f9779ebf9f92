//! The local fault detector. It launches its server, sends it heartbeats, notices at once when it
//! exits, and reports its state to the global fault detector. The exit of a primary starts a failover.
//!
//! With `--adopt-only`, a service manager runs the server. The detector then launches no process,
//! sends no signal, and writes nothing to the server's directory.

mod held;
mod http;
pub(crate) mod in_node;
mod metrics;
mod monitor;
mod notice;
mod process;
mod reports;
mod requests;

use std::convert::Infallible;
use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_api::paths;
use quorate_api::view::{Health, Replica, Report, View};
use quorate_policy::detect::accrual::Accrual;
use quorate_policy::detect::supervisor::{Restart, Supervisor};
use quorate_ports::Port;
use quorate_ports::client::Client;
use quorate_ports::identity::{Kind, ServerIdentity};
use quorate_ports::origin::Allowed;
use quorate_ports::socket::Listener;
use quorate_ports::transcript::Transcript;
use quorate_resolver::Resolver;
use quorate_storage::medium::Medium;
use reqwest::Url;
use tokio::sync::{mpsc, watch};

use self::http::{Heard, Published, Shared, router};
use self::in_node::{InNode, NodeError};
use self::metrics::Metrics;
use self::notice::Notice;
use super::guard::{Guard, Servers};
use super::recurring::RecurringProblem;
use super::{DetectorError, keys, listen, over_tls, terminated, web};
use crate::host::{Host, Launcher, Os};

/// Maximum number of requests of managers and operators that wait to be executed.
const MAX_CALLS: usize = 16;

/// The parsed arguments of `quorate lfd`.
#[derive(Debug, Clone)]
pub struct LfdArgs {
    /// The detector's name, such as LFD1.
    pub name: String,
    /// The address to listen on.
    pub listen: SocketAddr,
    /// The URL at which others reach the detector; `http://` and `listen` if absent.
    pub url: Option<String>,
    /// The URL of the global fault detector.
    pub gfd: Url,
    /// The interval between heartbeats.
    pub heartbeat: Duration,
    /// The detector presumes the server dead after this time without an answer.
    pub timeout: Duration,
    /// When to launch the server again after it exits.
    pub restart: Restart,
    /// Whether a service manager starts and stops the server, so that the detector only monitors it.
    pub adopt_only: bool,
    /// Prints heartbeats, deaths, launches and members on stdout.
    pub transcript: Transcript,
    /// The origins and host names that requests may have, besides the detector's own.
    pub allowed: Allowed,
    /// The server's name.
    pub server: String,
    /// The URL at which clients reach the server.
    pub server_url: String,
    /// The URL to which the detector sends heartbeats.
    pub heartbeat_url: Url,
    /// The server's data directory.
    pub data: PathBuf,
    /// Whether the server joins a secured cluster, if it has no data yet.
    pub joins_secured: bool,
    /// The arguments with which to launch the server: `server` and its flags.
    pub command: Vec<OsString>,
}

/// An operator's request to stop the process.
#[derive(Clone, Copy)]
struct Stop {
    /// When to kill the process; `None` once that is done.
    kill_at: Option<Instant>,
}

struct Lfd<L: Launcher> {
    args: LfdArgs,
    launcher: L,
    medium: Medium,
    client: Client,
    supervisor: Supervisor,
    process: Option<L::Process>,
    /// Lasts until the process has exited.
    stop: Option<Stop>,
    /// Keeps an adoption that fails at each heartbeat from filling the log.
    adoption_failure: RecurringProblem,
    /// The health of the running process; `None` until it answers a heartbeat.
    accrual: Option<Accrual>,
    /// The server's replica, as it reported it.
    replica: Option<Replica>,
    /// Set while the running process is the primary.
    notice: Option<Notice>,
    heartbeats: u64,
    /// The number of the last heartbeat that the server has answered.
    last_answered: u64,
    answers: mpsc::Sender<Answered>,
    published: watch::Sender<Published>,
    metrics: Metrics,
    in_node: Option<InNode>,
}

/// A server's answer to a heartbeat.
struct Answered {
    number: u64,
    /// The incarnation that ran when the heartbeat was sent.
    incarnation: u64,
    /// What the server reports about itself.
    says: Option<ServerIdentity>,
}

/// Runs a local fault detector until SIGTERM, SIGINT or SIGQUIT. Then it stops its server, too,
/// unless [`LfdArgs::adopt_only`] is set.
///
/// # Errors
/// [`DetectorError`].
pub async fn run(args: LfdArgs) -> Result<(), DetectorError> {
    Resolver::system().load(&args.data);
    run_on(&Os, args).await
}

/// Like [`run`], on `host`.
///
/// # Errors
/// [`DetectorError`].
pub async fn run_on(host: &impl Host, args: LfdArgs) -> Result<(), DetectorError> {
    let listener = listen(host, args.listen).await?;
    serve(host, args, listener, terminated(host)?, None).await.map(drop)
}

/// Runs the detector until `stopped`. In a node, it may end earlier, and then returns why.
pub(crate) async fn serve(
    host: &impl Host,
    args: LfdArgs,
    (listener, address): (Listener, SocketAddr),
    stopped: impl Future<Output = ()>,
    in_node: Option<InNode>,
) -> Result<Option<NodeError>, DetectorError> {
    let failed = |error| DetectorError::System { what: "cannot use the server's directory", error };
    let (mut launcher, medium) = (host.launcher(&args.data).map_err(failed)?, host.medium());
    if !launcher.claim().map_err(failed)? {
        return Err(DetectorError::Claimed(launcher.dir().display().to_string()));
    }
    let held = !args.adopt_only && held::read(&*medium.fs, launcher.dir());
    let server = Report {
        lfd: args.name.clone(),
        lfd_url: args.url.clone().unwrap_or(format!("http://{address}")),
        // A random number, not the time, because a clock may go backwards.
        order: (u64::from(rand::random::<u32>()) + 1, 0),
        name: args.server.clone(),
        url: args.server_url.clone(),
        state: Health::Dead,
        incarnation: 0,
        held,
        origin: launcher.origin(),
        replica: None,
    };
    let published = watch::Sender::new(Published {
        name: args.name.clone(),
        gfd: args.gfd.to_string(),
        restart: args.restart,
        pid: None,
        heartbeats: 0,
        answered: 0,
        changes: Vec::new(),
        refused: None,
        server,
        cluster: None,
    });
    let (calls, inbox) = mpsc::channel(MAX_CALLS);
    let (answers, answered) = mpsc::channel(MAX_CALLS);
    let gfd_heard = watch::Sender::new(None::<Heard>);
    // Known from the start, so that a running server can be adopted.
    let keys = keys::known(keys::open(&medium, &args.data)?.as_ref());
    let client = keys::client(host, &keys)?;
    let reporting = reports::run(args.clone(), client.clone(), published.clone(), gfd_heard.subscribe());
    let metrics = Metrics::default();
    let scrape = {
        let (metrics, published, heard) = (metrics.clone(), published.subscribe(), gfd_heard.subscribe());
        let timeout = args.timeout;
        move || {
            let is_watched = heard.borrow().is_some_and(|heard| heard.at.elapsed() <= timeout);
            metrics.scrape(&published.borrow(), is_watched)
        }
    };
    let shared = Shared { calls, published: published.subscribe(), gfd_heard, transcript: args.transcript };
    let allowed = args.allowed.clone().with_advertised(args.url.as_deref());
    let known = published.subscribe();
    let port = Port::new(allowed, |_, _| true, move || known.borrow().cluster.clone());
    let (data, joins_secured) = (args.data.clone(), args.joins_secured);
    let servers = servers(&client, &args);
    let shown = published.clone();
    // Without keys, no other process of a secured cluster would trust this one.
    let serving = async move {
        let keyring = match keys.get() {
            Some(keyring) => Some(keyring.clone()),
            None => keys::find(&host.medium(), &data, joins_secured).await?,
        };
        if let Some(keyring) = &keyring {
            // They may be set already.
            let _ = keys.set(keyring.clone());
            shown.send_modify(|published| {
                let server = &mut published.server;
                (server.url, server.lfd_url) = (over_tls(&server.url), over_tls(&server.lfd_url));
            });
        }
        let secured = keyring.clone().map(|keyring| (keyring.clone(), Guard::new(keyring, servers)));
        Ok::<Infallible, DetectorError>(tokio::select! {
            never = web::serve(listener, Kind::Lfd, router(Arc::new(shared)), scrape, port, secured) => never,
            never = reporting => never,
            never = keys::follow(keyring) => never,
        })
    };
    let mut supervisor = Supervisor::new(args.restart, Instant::now());
    if held {
        supervisor.hold();
    }
    let lfd = Lfd {
        args,
        launcher,
        medium,
        client,
        supervisor,
        process: None,
        stop: None,
        adoption_failure: RecurringProblem::default(),
        accrual: None,
        replica: None,
        notice: None,
        heartbeats: 0,
        last_answered: 0,
        answers,
        published,
        metrics,
        in_node,
    };
    tracing::info!(listen = %address, "local fault detector started");
    tokio::select! {
        gave_up = lfd.run(inbox, answered, stopped) => Ok(gave_up),
        failed = serving => failed.map(|never| match never {}),
    }
}

/// Returns the URLs of the servers: this detector's own one, and those in the view.
fn servers(client: &Client, args: &LfdArgs) -> Servers {
    let (client, own, limit) = (client.clone(), args.heartbeat_url.to_string(), args.timeout);
    let view = paths::url(&args.gfd, paths::gfd::VIEW);
    Box::new(move || {
        let asking = client.send(client.get(&view).timeout(limit));
        let mut servers = vec![own.clone()];
        Box::pin(async move {
            if let Ok(answer) = asking.await
                && let Ok(view) = answer.json::<View>().await
            {
                servers.extend(view.members.into_iter().map(|member| member.url));
            }
            servers
        })
    })
}

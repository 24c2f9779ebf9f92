//! The local fault detector. It launches its server, sends it heartbeats, notices at once when it
//! exits, and reports its state to the global fault detector.
//!
//! With `--adopt-only`, a service manager runs the server. The detector then launches no process,
//! sends no signal, and writes nothing to the server's directory.

mod held;
mod http;
pub(crate) mod in_node;
mod reports;

use std::convert::Infallible;
use std::ffi::OsString;
use std::fmt::Arguments;
use std::future::pending;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_api::view::{Heartbeat, View};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_control::detect::accrual::{Accrual, Health};
use quorate_control::detect::supervisor::{Launch, Restart, Supervisor};
use quorate_control::detect::view::{Replica, Report};
use quorate_ports::client::Client;
use quorate_ports::identity::{Kind, ServerIdentity};
use quorate_ports::origin::Allowed;
use quorate_ports::probe::Responder;
use quorate_ports::socket::Listener;
use quorate_ports::transcript::Transcript;
use quorate_ports::{ClusterHeader, Port};
use quorate_storage::fence::Fence;
use quorate_storage::identity::Identity;
use quorate_storage::medium::Medium;
use reqwest::Url;
use tokio::sync::{mpsc, watch};
use tokio::time::{MissedTickBehavior, interval, sleep_until, timeout};

use self::http::{Call, Published, Request, Shared, router};
use self::in_node::{InNode, NodeError};
use super::guard::{Guard, Servers};
use super::lasting::LastingProblem;
use super::{DetectorError, LOOKS, beat, keys, listen, over_tls, terminated, web};
use crate::host::{Ended, Host, Launcher, Os, Process};

/// After SIGTERM, the server has this much time to hand over leadership and flush. Then the
/// detector kills it.
const END_LIMIT: Duration = Duration::from_secs(20);
/// Maximum time to record on disk whether the server is held down. While the detector waits for the
/// disk, it sends no heartbeats.
const RECORD_LIMIT: Duration = Duration::from_secs(1);
/// Maximum number of requests of managers and operators that wait to be executed.
const MAX_CALLS: usize = 16;
/// The answer to an operator who asks a detector with `--adopt-only` to control its server.
const ONLY_ADOPTS: &str = "this detector does not start or stop its server (--adopt-only); use the service \
                           manager, for example `systemctl stop quorate` or `systemctl start quorate`";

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

struct Lfd<L: Launcher> {
    args: LfdArgs,
    launcher: L,
    medium: Medium,
    client: Client,
    supervisor: Supervisor,
    process: Option<L::Process>,
    /// Keeps an adoption that fails at each heartbeat from filling the log.
    adoption_failure: LastingProblem,
    /// The health of the running process; `None` until it answers a heartbeat.
    accrual: Option<Accrual>,
    /// The server's replica, as it reported it.
    replica: Option<Replica>,
    heartbeats: u64,
    answers: mpsc::Sender<Answered>,
    published: watch::Sender<Published>,
    in_node: Option<InNode>,
}

/// A server's answer to a heartbeat.
struct Answered {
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
        refused: None,
        server,
        cluster: None,
    });
    let (calls, inbox) = mpsc::channel(MAX_CALLS);
    let (answers, answered) = mpsc::channel(MAX_CALLS);
    let gfd_heard = watch::Sender::new(None);
    // Known from the start, so that a running server can be adopted.
    let keys = keys::known(keys::open(&medium, &args.data)?.as_ref());
    let client = keys::client(host, &keys)?;
    let reporting = reports::run(args.clone(), client.clone(), published.clone(), gfd_heard.subscribe());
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
            never = web::serve(listener, Kind::Lfd, router(Arc::new(shared)), port, secured) => never,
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
        adoption_failure: LastingProblem::default(),
        accrual: None,
        replica: None,
        heartbeats: 0,
        answers,
        published,
        in_node,
    };
    tracing::info!(listen = %address, "local fault detector started");
    tokio::select! {
        gave_up = lfd.run(inbox, answered, stopped) => Ok(gave_up),
        failed = serving => failed.map(|never| match never {}),
    }
}

/// Returns the servers that can check a token: this detector's own one, and those in the view.
fn servers(client: &Client, args: &LfdArgs) -> Servers {
    let (client, own, limit) = (client.clone(), args.heartbeat_url.to_string(), args.timeout);
    let view = format!("{}v1/view", args.gfd);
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

impl<L: Launcher> Lfd<L> {
    async fn run(
        mut self,
        mut calls: mpsc::Receiver<Call>,
        mut answers: mpsc::Receiver<Answered>,
        terminated: impl Future<Output = ()>,
    ) -> Option<NodeError> {
        let mut beats = interval(self.args.heartbeat);
        let mut looks = interval(self.args.heartbeat / LOOKS);
        beats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        looks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut terminated = std::pin::pin!(terminated);
        self.print_members(false);
        if self.supervisor.held() || self.args.adopt_only {
            // No launch is due, but the server may be running.
            self.launch().await;
        }
        loop {
            tokio::select! {
                Ended { how, code } = ended(&mut self.process) => {
                    self.print(format_args!("{} has died ({how})", self.args.server));
                    let (fs, data) = (&*self.medium.fs, &self.args.data);
                    let gave_up = self.in_node.as_ref().and_then(|node| node.gives_up(code, fs, data));
                    if gave_up.is_some() {
                        return gave_up;
                    }
                    self.ended(&how);
                }
                () = due(self.supervisor.due()), if !self.args.adopt_only => self.launch().await,
                Some(answered) = answers.recv() => self.answered(answered),
                Some(Call(request, reply)) = calls.recv() => {
                    let answer = self.execute(request).await;
                    // The caller may have closed the connection.
                    let _ = reply.send(answer);
                }
                _ = beats.tick() => self.beat(),
                _ = looks.tick() => {}
                () = &mut terminated => break,
            }
            self.show();
            if let Some(node) = &mut self.in_node {
                node.turned(self.replica.is_some(), self.supervisor.held());
            }
        }
        self.in_node.as_ref().inspect(|node| node.stopping());
        if !self.args.adopt_only {
            self.take_down().await;
        }
        None
    }

    /// Launches the server, unless it is held down or a service manager runs it. If it already runs,
    /// adopts it instead: a second process could not use the same directory.
    async fn launch(&mut self) {
        let identity = Identity::read_on(&*self.medium.fs, &self.args.data).ok().flatten();
        let cluster = identity.and_then(|identity| ClusterHeader::new(&identity.cluster_id));
        self.published.send_if_modified(|published| {
            published.cluster = cluster;
            // The global detector does not need this change.
            false
        });
        let found = self.find().await;
        let now = Instant::now();
        self.replica = None;
        match found {
            Some(Found { process, incarnation, answers }) => {
                crate::sometimes::ADOPTION.reach();
                let pid = process.pid();
                self.supervisor.adopted(incarnation, now, SystemClock.wall());
                self.process = Some(process);
                let accrual = || Accrual::new(self.args.heartbeat, self.args.timeout, now);
                self.accrual = answers.then(accrual);
                tracing::info!(pid, incarnation, server = self.args.server, "adopted running server");
                if !answers {
                    tracing::warn!(
                        pid,
                        server = self.args.server,
                        hint = "if it does not recover, kill it (kill -KILL) to have it launched again",
                        "adopted server does not answer"
                    );
                }
            }
            None if self.args.adopt_only => {
                tracing::info!(server = self.args.server, "waiting for the server to be started");
            }
            None if self.supervisor.held() => tracing::info!(
                server = self.args.server,
                hint = "to start it, POST /v1/launch to this detector",
                "server is held down, not launching it"
            ),
            None => {
                let incarnation = self.supervisor.launched(now, SystemClock.wall());
                self.accrual = None;
                self.print(format_args!("launching {}", self.args.server));
                match self.launcher.launch(&self.args.command, incarnation) {
                    Ok(process) => {
                        let pid = process.pid();
                        self.process = Some(process);
                        tracing::info!(pid, incarnation, server = self.args.server, "launching server");
                    }
                    Err(error) => {
                        self.supervisor.ended(now);
                        self.relaunch_in_node();
                        tracing::error!(%error, server = self.args.server, "server launch failed");
                    }
                }
            }
        }
    }

    /// Finds the server's process if it already runs on this machine. A server that hangs does not
    /// answer, so it is found by its directory.
    async fn find(&self) -> Option<Found<L::Process>> {
        let (pid, incarnation, answers) = match self.ask().await {
            Some(says) => (says.pid, says.incarnation, true),
            None => {
                let (pid, incarnation) = self.launcher.running()?;
                (pid, incarnation, false)
            }
        };
        match self.launcher.adopt(pid) {
            Ok(process) => Some(Found { process, incarnation, answers }),
            Err(error) => {
                tracing::warn!(%error, pid, server = self.args.server, "cannot adopt running server");
                None
            }
        }
    }

    /// Asks the process at the server's address what it is. Returns its answer if it is this
    /// detector's server.
    async fn ask(&self) -> Option<ServerIdentity> {
        let url = self.args.heartbeat_url.join("healthz").ok()?;
        let answer = self.client.send(self.client.get(url).timeout(self.args.timeout)).await.ok()?;
        let who = Responder::read(answer.headers());
        let says = ServerIdentity::read(answer.headers()).filter(|says| says.name == self.args.server);
        let (at, server, dir) = (&self.args.heartbeat_url, &self.args.server, self.launcher.dir().display());
        match says {
            None => tracing::error!(
                process = %who, address = %at, server,
                hint = "stop that process, or give the server another --listen address",
                "another process uses the server's address"
            ),
            Some(says) if self.launcher.is_server(says.pid) == Some(false) => tracing::error!(
                pid = says.pid, address = %at, server, %dir,
                hint = "stop that server, or give this one another --name and --listen address",
                "a server of the same name but with another directory uses the server's address"
            ),
            says => return says,
        }
        None
    }

    fn ended(&mut self, how: &str) {
        (self.process, self.accrual, self.replica) = (None, None, None);
        self.supervisor.ended(Instant::now());
        if self.args.adopt_only {
            // The service manager gets the exit code, and decides whether a fenced server rejoins.
            tracing::warn!(server = self.args.server, "server exited, waiting for it to be started again");
            return;
        }
        let fence = Fence::read_on(&*self.medium.fs, &self.args.data);
        match &fence {
            Ok(Some(Fence { only_copy: true, .. })) => self.supervisor.hold(),
            Ok(Some(_)) => self.supervisor.relaunch(Instant::now()),
            _ => self.relaunch_in_node(),
        }
        tracing::warn!(server = self.args.server, how, "server exited");
        match fence {
            Ok(Some(Fence { cause, only_copy: true, .. })) => tracing::error!(
                server = self.args.server,
                cause,
                dir = %self.args.data.display(),
                hint = "decide what to do with the directory, then POST /v1/launch; see the Troubleshooting \
                        chapter of the Quorate book",
                "server fenced and held down: its directory may have the only copy of acknowledged entries"
            ),
            Ok(Some(Fence { cause, .. })) if self.supervisor.due().is_some() => tracing::warn!(
                server = self.args.server,
                cause,
                "server fenced, launching it again to rejoin as a new replica"
            ),
            Ok(Some(Fence { cause, .. })) => tracing::error!(
                server = self.args.server,
                cause,
                hint = "to let it rejoin as a new replica, POST /v1/launch to this detector",
                "server fenced, and this detector may not launch it again"
            ),
            Ok(None) => {}
            Err(error) => tracing::warn!(%error, "cannot read whether the server is fenced"),
        }
    }

    /// A node does not wait for a manager's request: without its server, there may be no primary.
    fn relaunch_in_node(&mut self) {
        if self.in_node.as_ref().is_some_and(InNode::may_relaunch) {
            self.supervisor.relaunch(Instant::now());
        }
    }

    fn kill_if_hung_in_node(&mut self) {
        if let (Some(node), Some(process)) = (&mut self.in_node, &self.process)
            // A server that still replays its log may be slow to answer.
            && (self.replica.is_some() || process.is_adopted() && self.accrual.is_none())
            && !self.supervisor.held()
            && node.is_hung_after(self.args.heartbeat)
        {
            // The signal fails if the process has just exited.
            let _ = process.kill();
            tracing::error!(pid = process.pid(), server = self.args.server, "server hangs, killing it");
        }
    }

    /// Sends a heartbeat without waiting for the answer, so that the next one is on time.
    fn beat(&mut self) {
        if self.process.is_none() && !self.args.adopt_only {
            return;
        }
        self.kill_if_hung_in_node();
        self.heartbeats += 1;
        let (args, client, answers) = (&self.args, self.client.clone(), self.answers.clone());
        args.transcript.heartbeat_sent(self.heartbeats, &args.name, &args.server);
        let request = Heartbeat { from: args.name.clone(), number: self.heartbeats };
        let (url, limit, incarnation) =
            (args.heartbeat_url.clone(), args.timeout, self.supervisor.incarnation());
        tokio::spawn(async move {
            if let Ok((headers, _)) = beat(&client, Kind::Lfd, &url, "healthz", &request, limit).await {
                // If the queue is full, there are enough answers.
                let _ = answers.try_send(Answered { incarnation, says: ServerIdentity::read(&headers) });
            }
        });
    }

    /// Adopts the process that answered a heartbeat, if it is this detector's server. It counts as
    /// alive only after its next answer, because it may have exited since this one.
    fn adopt(&mut self, says: &ServerIdentity) {
        let (pid, now) = (says.pid, Instant::now());
        if says.name != self.args.server || self.launcher.is_server(pid) == Some(false) {
            return;
        }
        match self.launcher.adopt(pid) {
            Ok(process) => {
                self.supervisor.adopted(says.incarnation, now, SystemClock.wall());
                self.process = Some(process);
                tracing::info!(pid, server = self.args.server, "adopted running server");
            }
            Err(error) => {
                if self.adoption_failure.found(&format!("{pid}: {error}"), now) {
                    tracing::warn!(%error, pid, server = self.args.server, "cannot adopt running server");
                }
            }
        }
    }

    fn answered(&mut self, Answered { incarnation, says }: Answered) {
        if self.args.adopt_only && self.process.is_none() {
            if let Some(says) = &says {
                self.adopt(says);
            }
            return;
        }
        // The answer may come from a process that has exited since, or from another one at the same
        // address.
        let Some(process) = &self.process else { return };
        let other = says.as_ref().is_some_and(|says| says.pid != process.pid());
        if other || incarnation != self.supervisor.incarnation() {
            return;
        }
        let (heartbeat, timeout) = (self.args.heartbeat, self.args.timeout);
        let now = Instant::now();
        self.accrual.get_or_insert_with(|| Accrual::new(heartbeat, timeout, now)).answered(now);
        self.replica = says.and_then(|says| says.replica);
        if let Some(node) = &mut self.in_node {
            node.answered();
        }
    }

    async fn execute(&mut self, request: Request) -> Result<&'static str, String> {
        let by_manager = matches!(request, Request::Launch(Some(_)));
        if self.args.adopt_only {
            // The manager's request is no mistake: it sends one for every dead server.
            return if by_manager { Ok("nothing to do") } else { Err(ONLY_ADOPTS.to_owned()) };
        }
        let answer = match request {
            Request::Launch(after) => match self.supervisor.launch(after, Instant::now()) {
                Ok(Launch::Soon) => Ok("launching"),
                Ok(Launch::Already) => Ok("nothing to do"),
                Err(refused) => Err(refused.to_string()),
            },
            Request::Hold => {
                self.supervisor.hold();
                Ok("held")
            }
            Request::Stop => {
                self.supervisor.hold();
                match &self.process {
                    None => Ok("held; nothing runs"),
                    Some(process) => process.terminate().map(|()| "stopping").map_err(|e| e.to_string()),
                }
            }
        };
        // Managers neither hold nor release a server.
        if !by_manager && let Err(error) = self.record_hold().await {
            tracing::warn!(
                %error,
                server = self.args.server,
                held = self.supervisor.held(),
                dir = %self.launcher.dir().display(),
                "cannot record whether the server is held down; repeat the request if this detector restarts"
            );
        }
        answer
    }

    /// Records on disk whether the server is held down, for the next detector.
    async fn record_hold(&self) -> io::Result<()> {
        let (fs, dir, held) =
            (Arc::clone(&self.medium.fs), self.launcher.dir().to_owned(), self.supervisor.held());
        timeout(RECORD_LIMIT, self.medium.blocking.run(move || held::write(&*fs, &dir, held))).await??
    }

    /// Publishes the server's current state. Wakes subscribers only when it has changed.
    fn show(&mut self) {
        let state = self.accrual.as_mut().map_or(Health::Dead, |accrual| accrual.look(Instant::now()));
        let (incarnation, held) = (self.supervisor.incarnation(), self.supervisor.held());
        let (pid, heartbeats) = (self.process.as_ref().map(Process::pid), self.heartbeats);
        let is_alive = state != Health::Dead;
        if is_alive != (self.published.borrow().server.state != Health::Dead) {
            if !is_alive && pid.is_some() {
                self.print(format_args!("{} has died (no answer to heartbeats)", self.args.server));
            }
            self.print_members(is_alive);
        }
        let changed = self.published.send_if_modified(|published| {
            (published.pid, published.heartbeats) = (pid, heartbeats);
            if let Some(replica) = &self.replica {
                published.cluster = ClusterHeader::new(&replica.cluster_id);
            }
            let server = &mut published.server;
            let before = (server.state, server.incarnation, server.held);
            let changed = before != (state, incarnation, held) || server.replica != self.replica;
            if changed {
                (server.state, server.incarnation, server.held) = (state, incarnation, held);
                server.replica = self.replica.clone();
                server.order.1 += 1;
            }
            changed
        });
        if changed {
            let (node, standing) = (self.replica.as_ref()).map(|r| (r.node_id, r.standing.as_str())).unzip();
            tracing::info!(
                server = self.args.server,
                ?state,
                incarnation,
                held,
                node,
                standing,
                "server state changed"
            );
        }
    }

    fn print(&self, event: Arguments<'_>) {
        self.args.transcript.event(&self.args.name, event);
    }

    /// Prints the detector's members: its server while that is alive.
    fn print_members(&self, is_alive: bool) {
        let LfdArgs { transcript, name, server, .. } = &self.args;
        if transcript.on {
            transcript.members(name, is_alive.then(|| server.clone()).as_slice());
        }
    }

    /// Stops the server, and waits until it exits.
    async fn take_down(&mut self) {
        let Some(process) = &mut self.process else { return };
        // The signal fails if the process has just exited.
        let _ = process.terminate();
        tracing::info!(pid = process.pid(), "stopping server");
        if timeout(END_LIMIT, process.ended()).await.is_err() {
            let _ = process.kill();
            tracing::warn!(pid = process.pid(), "server did not stop in time, killing it");
            process.ended().await;
        }
    }
}

/// A server that already ran when this detector started.
struct Found<P> {
    process: P,
    incarnation: u64,
    /// Whether it answers requests.
    answers: bool,
}

async fn ended(process: &mut Option<impl Process>) -> Ended {
    match process {
        Some(process) => process.ended().await,
        None => pending().await,
    }
}

async fn due(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at.into()).await,
        None => pending().await,
    }
}

//! The server's process: the detector launches or adopts it, handles its exit, and stops it.

use std::io;
use std::time::{Duration, Instant};

use quorate_api::paths;
use quorate_api::view::Health;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_policy::detect::accrual::Accrual;
use quorate_ports::ClusterHeader;
use quorate_ports::identity::ServerIdentity;
use quorate_ports::probe::Responder;
use quorate_storage::fence::Fence;
use quorate_storage::identity::Identity;
use tokio::time::timeout;

use super::in_node::InNode;
use super::{Lfd, Stop};
use crate::host::{Launcher, Process};

/// After SIGTERM, the server has this much time to hand over leadership and flush. Then the
/// detector kills it.
const END_LIMIT: Duration = Duration::from_secs(20);

/// A server that already ran when this detector started.
struct Found<P> {
    process: P,
    incarnation: u64,
    /// Whether it answers requests.
    answers: bool,
}

impl<L: Launcher> Lfd<L> {
    /// Launches the server, unless it is held down or a service manager runs it. If it already runs,
    /// adopts it instead: a second process could not use the same directory.
    pub(super) async fn launch(&mut self) {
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
                self.metrics.launches.inc();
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
        let url = self.args.heartbeat_url.join(paths::HEALTH).ok()?;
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

    /// Adopts the process that answered a heartbeat, if it is this detector's server. It counts as
    /// alive only after its next answer, because it may have exited since this one.
    pub(super) fn adopt(&mut self, says: &ServerIdentity) {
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

    pub(super) fn ended(&mut self, how: &str) {
        (self.process, self.accrual, self.replica) = (None, None, None);
        self.supervisor.ended(Instant::now());
        if self.stop.take().is_some() && !self.supervisor.held() {
            // An operator has asked for a launch while the server was stopping. That is never refused.
            let _ = self.supervisor.launch(None, Instant::now());
        }
        self.metrics.exits.inc();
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
            Ok(Some(Fence { cause, removed: true, .. })) => tracing::error!(
                server = self.args.server,
                cause,
                hint = "to add it again, empty its data directory, then POST /v1/launch",
                "server removed and held down"
            ),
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

    /// Asks the server to stop, and returns the answer for the operator. A server that hangs gets little time.
    pub(super) fn begin_stop(&mut self) -> io::Result<&'static str> {
        let Some(process) = &self.process else { return Ok("held; nothing runs") };
        process.terminate()?;
        let hangs = self.accrual.is_some() && self.published.borrow().server.state == Health::Dead;
        let limit = if hangs { self.args.timeout } else { END_LIMIT };
        self.stop.get_or_insert(Stop { kill_at: Some(Instant::now() + limit) });
        Ok("stopping")
    }

    /// Kills the server after [`Self::begin_stop`].
    pub(super) fn kill_overdue(&mut self) {
        self.stop = Some(Stop { kill_at: None });
        self.process.iter().for_each(kill_after_stop);
    }

    /// Stops the server, and waits until it exits.
    pub(super) async fn take_down(&mut self) {
        let Some(process) = &mut self.process else { return };
        // The signal fails if the process has just exited.
        let _ = process.terminate();
        tracing::info!(pid = process.pid(), "stopping server");
        if timeout(END_LIMIT, process.ended()).await.is_err() {
            kill_after_stop(process);
            process.ended().await;
        }
    }
}

fn kill_after_stop(process: &impl Process) {
    // The signal fails if the process has just exited.
    let _ = process.kill();
    tracing::warn!(pid = process.pid(), "server did not stop in time, killing it");
}

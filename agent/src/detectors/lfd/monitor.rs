//! The detector's loop: it sends heartbeats, judges the answers, and publishes the server's state.

use std::fmt::Arguments;
use std::future::pending;
use std::time::Instant;

use quorate_api::lfd::HealthChange;
use quorate_api::paths;
use quorate_api::view::{Health, Heartbeat};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_policy::detect::accrual::Accrual;
use quorate_ports::ClusterHeader;
use quorate_ports::identity::{Kind, ServerIdentity};
use tokio::sync::mpsc;
use tokio::time::{sleep, sleep_until};

use super::http::Call;
use super::in_node::NodeError;
use super::{Answered, Lfd, LfdArgs};
use crate::detectors::{CHECKS, aligned_interval, beat};
use crate::host::{Ended, Launcher, Process};

/// Number of changes of the server's health that `GET /v1/lfd` lists.
const KEPT_CHANGES: usize = 16;

impl<L: Launcher> Lfd<L> {
    pub(super) async fn run(
        mut self,
        mut calls: mpsc::Receiver<Call>,
        mut answers: mpsc::Receiver<Answered>,
        terminated: impl Future<Output = ()>,
    ) -> Option<NodeError> {
        let mut beats = aligned_interval(self.args.heartbeat);
        let mut terminated = std::pin::pin!(terminated);
        self.print_members(false);
        if self.supervisor.held() || self.args.adopt_only {
            // No launch is due, but the server may be running.
            self.launch().await;
        }
        loop {
            let is_late = self.accrual.as_ref().is_some_and(Accrual::is_late);
            tokio::select! {
                Ended { how, code } = ended(&mut self.process) => {
                    self.send_notice();
                    self.print(format_args!("{} has died ({how})", self.args.server));
                    let (fs, data) = (&*self.medium.fs, &self.args.data);
                    let gave_up = self.in_node.as_mut().and_then(|node| node.gives_up(code, fs, data));
                    if gave_up.is_some() {
                        return gave_up;
                    }
                    self.ended(&how);
                }
                () = due(self.supervisor.due()), if !self.args.adopt_only => self.launch().await,
                () = due(self.stop.and_then(|stop| stop.kill_at)) => self.kill_overdue(),
                Some(answered) = answers.recv() => self.answered(answered),
                Some(Call(request, reply)) = calls.recv() => {
                    let answer = self.execute(request).await;
                    // The caller may have closed the connection.
                    let _ = reply.send(answer);
                }
                _ = beats.tick() => self.beat(),
                () = sleep(self.args.heartbeat / CHECKS), if is_late => {}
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

    fn kill_if_hung_in_node(&mut self) {
        let (Some(node), Some(process)) = (&mut self.in_node, &self.process) else { return };
        let has_started = self.replica.is_some() || process.is_adopted() && self.accrual.is_none();
        if !self.supervisor.held() && node.is_hung_after(self.args.heartbeat, has_started) {
            // The signal fails if the process has just exited.
            let _ = process.kill();
            self.metrics.kills.inc();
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
        let (metrics, sent) = (self.metrics.clone(), Instant::now());
        tokio::spawn(async move {
            if let Ok((headers, _)) = beat(&client, Kind::Lfd, &url, paths::HEALTH, &request, limit).await {
                metrics.answered(sent.elapsed());
                // If the queue is full, there are enough answers.
                let _ = answers.try_send(Answered {
                    number: request.number,
                    incarnation,
                    says: ServerIdentity::read(&headers),
                });
            }
        });
    }

    fn answered(&mut self, Answered { number, incarnation, says }: Answered) {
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
        self.last_answered = self.last_answered.max(number);
        says.iter().for_each(|says| self.prepare_notice(says));
        self.replica = says.and_then(|says| says.replica);
        if let Some(node) = &mut self.in_node {
            node.answered();
        }
    }

    /// Publishes the server's current state. Wakes subscribers only when it has changed.
    fn show(&mut self) {
        let state = self.accrual.as_mut().map_or(Health::Dead, |accrual| accrual.check(Instant::now()));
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
            published.answered = self.last_answered;
            if state != published.server.state {
                if published.changes.len() == KEPT_CHANGES {
                    published.changes.remove(0);
                }
                published.changes.push(HealthChange::new(
                    SystemClock.wall(),
                    state,
                    self.last_answered,
                    pid.is_none(),
                ));
            }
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

    pub(super) fn print(&self, event: Arguments<'_>) {
        self.args.transcript.event(&self.args.name, event);
    }

    /// Prints the detector's members: its server while that is alive.
    fn print_members(&self, is_alive: bool) {
        let LfdArgs { transcript, name, server, .. } = &self.args;
        if transcript.on {
            transcript.members(name, is_alive.then(|| server.clone()).as_slice());
        }
    }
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

//! Spawns the tasks of a node. They end when the node stops.

use std::sync::Arc;

use super::Node;
use super::consensus::fencing;
use super::directory::file_watch;
use super::events;
use super::health::exchange;
use super::health::gauges::Gauges;
use super::health::monitor::Monitor;
use super::maintenance::log_limit::LogLimit;
use super::maintenance::periodic::{self, Periodic};
use super::maintenance::ticks::Ticker;
use super::maintenance::wall_clocks::WallClocks;
use super::maintenance::{checkpoints, refusal_texts, snapshot_files};
use super::membership::announce::Announcer;
use super::options::NodeOptions;
use super::parts::{Events, Inboxes, Maintenance, Parts, Requests};
use super::peers::{member_search, reachability, senders};
use super::requests::{copies, mode, proposer, reader};
use super::security::keys;
use super::serve::PeerHandler;
use super::shared::lifecycle;
use crate::transport::Listen;
use crate::transport::server::{self, Local};
use crate::transport::tls::{Handshakes, PeerAcceptor};

impl Node {
    pub(super) fn spawn_tasks(&self, options: NodeOptions, inboxes: Inboxes) {
        self.parts.events.journal.record_start();
        self.serve_peers(options.peer_listener, options.handshakes);
        self.serve_requests(inboxes);
        self.maintain_state();
        self.keep_time();
        self.watch_health();
        self.watch_members();
        self.record_events();
        self.renew_keys();
        self.manage_space(options.log_keep);
    }

    fn serve_peers(&self, listener: impl Listen, handshakes: Handshakes) {
        let Parts { core, lanes, lifecycle, ca_rotation, keyring, .. } = &*self.parts;
        let local = Local { cluster: lanes.cluster(), node: core.id };
        let handler = Arc::new(PeerHandler::new(self.clone()));
        let distrusted = ca_rotation.distrusted();
        let acceptor = keyring.clone().map(|keyring| PeerAcceptor { keyring, handshakes, distrusted });
        lifecycle
            .cover("serving peers", server::serve(listener, acceptor, local, handler, lifecycle.stopping()));
    }

    fn serve_requests(&self, Inboxes { commands, reads, waits }: Inboxes) {
        let Parts { lifecycle, requests, .. } = &*self.parts;
        for inbox in commands {
            lifecycle.run("proposing", proposer::run(requests.proposer.clone(), inbox));
        }
        lifecycle.run("confirming reads", reader::run(requests.reader.clone(), reads));
        lifecycle.run("counting copies", copies::run(requests.copies.clone(), waits));
        lifecycle.run("following the mode", mode::follow(requests.mode.clone()));
    }

    /// Starts the tasks that flush the state, and that check it and its files.
    fn maintain_state(&self) {
        let Parts { core, lanes, lifecycle, state, requests, consensus, maintenance, .. } = &*self.parts;
        let Requests { clock, admission, proposer, reader, .. } = requests;
        let Maintenance { checkpoints, flush_turns, file_watch } = maintenance;
        let periodic = Arc::new(Periodic::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            clock.clone(),
            admission.clone(),
            proposer.clone(),
        ));
        let recovery =
            periodic::recover(core.clone(), lifecycle.clone(), reader.clone(), checkpoints.clone());
        lifecycle.run("recovery", recovery);
        lifecycle.run("watching the Raft core", lifecycle::watch_core(lifecycle.clone()));
        lifecycle.run("watching the log", file_watch::watch_log(file_watch.clone()));
        lifecycle.run("watching the directory", file_watch::watch_presence(file_watch.clone()));
        lifecycle.run("flushing", periodic::flush(periodic.clone(), flush_turns.clone()));
        lifecycle.run("logging checkpoints", periodic::checkpoint(periodic));
        lifecycle.run("watching for lost entries", fencing::watch(consensus.fencing.clone()));
        lifecycle.run("comparing checkpoints", checkpoints::watch(checkpoints.clone()));
        let reconcile =
            refusal_texts::reconcile(core.clone(), lanes.clone(), proposer.clone(), state.clone());
        lifecycle.run("comparing states of cluster version 1", reconcile);
    }

    /// Starts the tasks that find the other members, and that report this one to them.
    fn watch_members(&self) {
        let Parts { core, lanes, lifecycle, state, peers, consensus, members, .. } = &*self.parts;
        lifecycle.run("watching peers", reachability::watch(core.clone()));
        lifecycle.run("recording absent servers", members.membership.absences.clone().watch());
        lifecycle.run("asking about unknown senders", senders::run(peers.senders.clone()));
        lifecycle.run("finding members", member_search::run(peers.search.clone()));
        let announcer = Announcer::new(
            core.clone(),
            lifecycle.clone(),
            lanes.clone(),
            peers.search.clone(),
            members.joins.clone(),
            consensus.fencing.clone(),
            state.clone(),
        );
        lifecycle.run("reporting this server", announcer.run());
    }

    fn record_events(&self) {
        let Parts { lanes, lifecycle, .. } = &*self.parts;
        let Events { journal, file, elections } = &self.parts.events;
        lifecycle.run("fetching events", events::peers::follow(journal.clone(), lanes.clone()));
        lifecycle.run("recording elections", events::primary::watch(elections.clone()));
        lifecycle.run("saving events", events::file::keep(file.clone()));
    }

    fn renew_keys(&self) {
        let Parts { core, lifecycle, state, ca_rotation, keyring, .. } = &*self.parts;
        let Some(keyring) = keyring else { return };
        lifecycle
            .run("renewing the certificate", keys::watch(keyring.clone(), core.clone(), state.blocking()));
        lifecycle.run("sending keys to new members", ca_rotation.clone().equip_members(keyring.clone()));
    }

    /// Starts the tasks that advance and correct the logged clocks.
    fn keep_time(&self) {
        let Parts { core, lifecycle, state, peers, requests, .. } = &*self.parts;
        let Requests { clock, admission, capacity, mode, proposer, .. } = requests;
        let ticker = Ticker {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            clock: clock.clone(),
            admission: admission.clone(),
            capacity: capacity.clone(),
            mode: mode.clone(),
            proposer: proposer.clone(),
        };
        lifecycle.run("counting uptime", ticker.clone().count_uptime());
        lifecycle.run("ticking", ticker.log_ticks());
        let wall_clocks = WallClocks {
            core: core.clone(),
            reports: peers.reports.clone(),
            state: state.clone(),
            clock: clock.clone(),
            proposer: proposer.clone(),
        };
        lifecycle.run("comparing wall clocks", wall_clocks.watch());
    }

    fn watch_health(&self) {
        let Parts { core, lanes, lifecycle, state, peers, requests, .. } = &*self.parts;
        let Requests { admission, capacity, proposer, .. } = requests;
        let decisions = self.parts.decision.subscribe();
        let gauges = Arc::new(Gauges::default());
        let monitor = Monitor {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            admission: admission.clone(),
            capacity: capacity.clone(),
            leadership: self.parts.consensus.leadership.clone(),
            campaign: self.parts.consensus.campaign.clone(),
            journal: self.parts.events.journal.clone(),
            reports: peers.reports.clone(),
            gauges: gauges.clone(),
            decision: self.parts.decision.clone(),
        };
        lifecycle.cover("acting on the health", monitor.run());
        lifecycle.cover("starting elections", self.parts.consensus.campaign.clone().run(decisions.clone()));
        let exchange = exchange::run(
            core.clone(),
            lanes.clone(),
            state.clone(),
            peers.reports.clone(),
            decisions.clone(),
        );
        lifecycle.cover("fetching health reports", exchange);
        let measuring =
            gauges.measure(core.clone(), state.clone(), admission.clone(), proposer.clone(), decisions);
        lifecycle.run("measuring the disk and the memory", measuring);
    }

    /// Starts the tasks that give disk space back.
    fn manage_space(&self, log_keep: u64) {
        let Parts { core, lanes, lifecycle, state, requests, .. } = &*self.parts;
        let admission = &requests.admission;
        let log_limit = LogLimit {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            lanes: lanes.clone(),
            admission: admission.clone(),
            turns: self.parts.maintenance.flush_turns.clone(),
            keep: log_keep,
        };
        lifecycle.run("limiting the log", log_limit.run());
        lifecycle.run(
            "deleting snapshot files",
            snapshot_files::run(core.clone(), admission.clone(), state.clone()),
        );
    }
}

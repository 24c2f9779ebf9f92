//! Starts a node: creates its parts, connects them, and spawns their tasks.
//!
//! A part gets the parts that it uses when it is created, so the parts form no cycles.

use std::sync::{Arc, OnceLock};

use futures_util::future::BoxFuture;
use quorate_standby::Standby;
use quorate_storage::identity::IdentityError;
use quorate_storage::node_disk::DiskError;
use quorate_storage::presence::Presence;
use quorate_storage::state_machine::StateMachine;
use quorate_storage::task::Blocking;
use tokio::sync::watch;

use super::consensus::fencing::{self, Fencing};
use super::consensus::follower::Follower;
use super::consensus::leadership::Leadership;
use super::consensus::succession::Succession;
use super::directory::copy_mark::CopyMark;
use super::directory::file_watch::{self, FileWatch};
use super::directory::join::parse_cluster_id;
use super::directory::open::{self, StartError};
use super::directory::predecessor::Predecessor;
use super::events;
use super::events::file::{self as event_file, EventFile};
use super::events::journal::Journal;
use super::events::primary::Elections;
use super::health::exchange;
use super::health::gauges::Gauges;
use super::health::monitor::Monitor;
use super::maintenance::checkpoints::{self, Checkpoints};
use super::maintenance::flush_turns::FlushTurns;
use super::maintenance::log_limit::LogLimit;
use super::maintenance::periodic::{self, Periodic};
use super::maintenance::ticks::Ticker;
use super::maintenance::wall_clocks::WallClocks;
use super::maintenance::{refusal_texts, snapshot_files};
use super::membership::absences::Absences;
use super::membership::announce::Announcer;
use super::membership::changes::Changes;
use super::membership::joins::Joins;
use super::membership::operations::Membership;
use super::options::NodeOptions;
use super::peers::member_search::{self, MemberSearch};
use super::peers::reachability;
use super::peers::reports::Reports;
use super::peers::senders::{self, Senders};
use super::reports::log_view::LogView;
use super::requests::admission::Admission;
use super::requests::capacity::Capacity;
use super::requests::copies::{self, Copies};
use super::requests::disk_space::DiskSpace;
use super::requests::leader_clock::LeaderClock;
use super::requests::mode::{self, Mode};
use super::requests::proposer::{self, Proposer};
use super::requests::reader::{self, Reader};
use super::requests::scripts::Scripts;
use super::security::ca_rotation::CaRotation;
use super::security::keys;
use super::serve::PeerHandler;
use super::shared::core::{Core, Raft};
use super::shared::lanes::Lanes;
use super::shared::lifecycle::{self, Lifecycle};
use super::{Node, Parts};
use crate::raft_network::PeerNetwork;
use crate::transport::Listen;
use crate::transport::server::{self, Local};
use crate::transport::tls::{Handshakes, PeerAcceptor, TlsDial};

impl Node {
    /// Opens the data directory, or joins a cluster if the directory is empty, and starts the node.
    ///
    /// The future is boxed so that this crate compiles Raft. With an `async fn`, each caller would.
    #[inline(never)]
    pub fn start(options: NodeOptions) -> BoxFuture<'static, Result<Self, StartError>> {
        Box::pin(Self::open_and_spawn(options))
    }

    async fn open_and_spawn(mut options: NodeOptions) -> Result<Self, StartError> {
        let disk = open::open(&mut options).await?;
        if disk.identity.name != options.info.name {
            return Err(StartError::WrongName {
                dir: options.dir.display().to_string(),
                found: disk.identity.name,
                wanted: options.info.name,
            });
        }
        let cluster = parse_cluster_id(&disk.identity.cluster_id).ok_or_else(|| DiskError::Identity {
            path: options.dir.clone(),
            error: IdentityError::Damaged("its cluster id is invalid".to_owned()),
        })?;
        let id = disk.identity.node_id;
        let predecessor = Predecessor::find(&options);
        let blocking = options.medium.blocking;
        let keyring = keys::open(&options.dir, &options.info, &options.clock, &options.medium).await?;
        let mut dial = options.dial.clone();
        if let Some(keyring) = &keyring {
            keys::check(keyring, &disk.identity)?;
            dial = Arc::new(TlsDial::new(dial, keyring.clone(), options.handshakes.clone()));
            keys::publish_authority(keyring.clone(), blocking).await;
        }
        let standby = match blocking {
            Blocking::Inline => Standby::default(),
            Blocking::Pool => Standby::start(options.timing.pulse())
                .await
                .map_err(|e| StartError::Raft(format!("cannot start its standby thread: {e}")))?,
        };
        let network = PeerNetwork::new(dial, cluster, id, standby.clone(), options.clock.clone());
        let config = options.raft_config(&disk.identity.cluster_id);
        let config = config.map_err(|e| StartError::Raft(e.to_string()))?;
        let state = disk.state;
        let presence = Presence::new(&options.dir, state.clone())
            .map_err(|error| DiskError::Io { path: options.dir.clone(), error })?;
        state.keep_free(options.disk_reserve);
        state.replay().await.map_err(StartError::Replay)?;
        let is_secured = state.read(|machine| machine.permissions() != 0).map_err(StartError::Replay)?;
        if is_secured && keyring.is_none() {
            return Err(StartError::NoSecrets(options.dir.display().to_string()));
        }
        let raft = Raft::new(id, config, network.clone(), disk.log, StateMachine::new(state.clone()));
        let raft = standby.scope(raft).await.map_err(|e| StartError::Raft(e.to_string()))?;
        // Wait until the Raft core runs. Until then its metrics have no members, and a removed
        // server would consider itself new and join.
        raft.with_raft_state(|_| ()).await.map_err(|e| StartError::Raft(e.to_string()))?;
        let (file, earlier) = event_file::open(state.fs().clone(), blocking, &options.dir).await;

        let core = Arc::new(Core::new(disk.identity, options.info, options.timing, raft, &network));
        let wall_clock = Arc::clone(&options.clock);
        let journal = Arc::new(Journal::new(core.clone(), wall_clock.clone(), earlier));
        let event_file = Arc::new(EventFile::new(journal.clone(), file, blocking));
        let elections = Arc::new(Elections::new(journal.clone()));
        let lanes = Arc::new(Lanes::new(network));
        let lifecycle = Arc::new(Lifecycle::new(core.clone()));
        if let Some(predecessor) = predecessor {
            let core = core.clone();
            let lanes = lanes.clone();
            let own = lifecycle.clone();
            let state = state.clone();
            lifecycle.run("stopping the old cluster", async move {
                if let Some(original) = predecessor.stop_servers(&core, &lanes).await {
                    own.fail(CopyMark::set(&state, core.id, original).await);
                }
            });
        }
        let reports = Arc::new(Reports::new(core.clone(), lanes.clone(), wall_clock.clone()));
        let clock = Arc::new(LeaderClock::new(core.timing, options.clock, reports.clone()));
        let space = DiskSpace::new(core.info.name.clone(), state.clone(), options.disk_reserve);
        let admission = Arc::new(Admission::new(core.clone(), lifecycle.clone(), state.clone(), space));
        let capacity = Arc::new(Capacity::new(state.clone()));
        let (proposer, commands) = Proposer::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            lanes.clone(),
            clock.clone(),
            admission.clone(),
            capacity.clone(),
        );
        let scripts = Scripts::new(core.clone(), lifecycle.clone(), proposer.clone());
        let (copies, waits) = Copies::new(core.clone(), state.clone(), lanes.clone());
        let (reader, reads) =
            Reader::new(core.clone(), lifecycle.clone(), state.clone(), lanes.clone(), clock.clone());
        let search = Arc::new(MemberSearch::new(core.clone(), lanes.clone(), options.join));
        let senders = Arc::new(Senders::new(core.clone(), lanes.clone(), search.clone()));
        let fencing = Arc::new(Fencing::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            lanes.clone(),
            options.dir,
        ));
        let follower = Follower::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            admission.clone(),
            fencing.clone(),
            journal.clone(),
        );
        let succession = Succession {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            lanes: lanes.clone(),
            reports: reports.clone(),
        };
        // The mode must be known before the node serves clients.
        let mode = Mode::new(core.clone(), lifecycle.clone(), state.clone());
        let mode = Arc::new(mode.map_err(StartError::Settings)?);
        let leadership = Arc::new(Leadership {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            lanes: lanes.clone(),
            admission: admission.clone(),
            fencing: fencing.clone(),
            reports: reports.clone(),
        });
        let changes =
            Arc::new(Changes::new(core.clone(), lifecycle.clone(), proposer.clone(), journal.clone()));
        let checkpoints = Arc::new(Checkpoints::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            lanes.clone(),
            proposer.clone(),
            leadership.clone(),
            journal.clone(),
        ));
        let joins = Arc::new(Joins::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            proposer.clone(),
            changes.clone(),
            reports.clone(),
            checkpoints.clone(),
            keyring.clone(),
        ));
        let membership = Membership::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            admission.clone(),
            leadership.clone(),
            changes,
            joins.clone(),
            Absences::new(core.clone(), state.clone(), clock.clone(), proposer.clone()),
        );
        let flush_turns = Arc::new(FlushTurns::new(core.clone(), lanes.clone(), state.clone()));
        let file_watch = Arc::new(FileWatch::new(core.clone(), lifecycle.clone(), state.clone(), presence));
        let log_view = LogView::new(state.clone());
        let ca_rotation = Arc::new(CaRotation::new(
            core.clone(),
            lanes.clone(),
            proposer.clone(),
            wall_clock,
            state.clone(),
            keyring.clone(),
        ));
        let node = Self {
            parts: Arc::new(Parts {
                core,
                lanes,
                lifecycle,
                state,
                clock,
                admission,
                capacity,
                proposer,
                scripts,
                copies,
                reader,
                search,
                senders,
                reports,
                fencing,
                follower,
                mode,
                leadership,
                succession,
                joins,
                membership,
                checkpoints,
                flush_turns,
                file_watch,
                journal,
                event_file,
                decision: watch::Sender::default(),
                ports: OnceLock::new(),
                cursors: OnceLock::new(),
                probe_reader: OnceLock::new(),
                elections,
                log_view,
                ca_rotation,
                keyring,
            }),
        };
        node.run(options.peer_listener, options.handshakes, commands, reads, waits);
        node.manage_space(options.log_keep);
        Ok(node)
    }

    /// Starts the node's tasks. They end when the node stops.
    fn run(
        &self,
        listener: impl Listen,
        handshakes: Handshakes,
        commands: Vec<proposer::Inbox>,
        reads: reader::Inbox,
        waits: copies::Inbox,
    ) {
        let parts = &*self.parts;
        let Parts { core, lanes, lifecycle, state, clock, admission, proposer, reader, .. } = parts;
        let Parts { search, senders, fencing, mode, joins, .. } = parts;
        let Parts { checkpoints, file_watch, journal, .. } = parts;
        journal.record_start();
        let periodic = Arc::new(Periodic::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            clock.clone(),
            admission.clone(),
            proposer.clone(),
        ));
        let announcer = Announcer::new(
            core.clone(),
            lifecycle.clone(),
            lanes.clone(),
            search.clone(),
            joins.clone(),
            fencing.clone(),
            state.clone(),
        );
        let local = Local { cluster: lanes.cluster(), node: core.id };
        let handler = Arc::new(PeerHandler::new(self.clone()));
        let distrusted = parts.ca_rotation.distrusted();
        let acceptor = parts.keyring.clone().map(|keyring| PeerAcceptor { keyring, handshakes, distrusted });
        lifecycle
            .cover("serving peers", server::serve(listener, acceptor, local, handler, lifecycle.stopping()));
        for inbox in commands {
            lifecycle.run("proposing", proposer::run(proposer.clone(), inbox));
        }
        lifecycle.run("confirming reads", reader::run(reader.clone(), reads));
        lifecycle.run("counting copies", copies::run(parts.copies.clone(), waits));
        lifecycle.run(
            "recovery",
            periodic::recover(core.clone(), lifecycle.clone(), reader.clone(), checkpoints.clone()),
        );
        lifecycle.run("watching the Raft core", lifecycle::watch_core(lifecycle.clone()));
        lifecycle.run("watching the log", file_watch::watch_log(file_watch.clone()));
        lifecycle.run("flushing", periodic::flush(periodic.clone(), parts.flush_turns.clone()));
        lifecycle.run("logging checkpoints", periodic::checkpoint(periodic));
        self.keep_time();
        self.watch_health();
        lifecycle.run("watching peers", reachability::watch(core.clone(), lanes.clone()));
        lifecycle.run("recording absent servers", parts.membership.absences.clone().watch());
        lifecycle.run("fetching events", events::peers::follow(journal.clone(), lanes.clone()));
        lifecycle.run("recording elections", events::primary::watch(parts.elections.clone()));
        lifecycle.run("saving events", event_file::keep(parts.event_file.clone()));
        lifecycle.run("watching for lost entries", fencing::watch(fencing.clone()));
        lifecycle.run("comparing checkpoints", checkpoints::watch(checkpoints.clone()));
        let reconcile =
            refusal_texts::reconcile(core.clone(), lanes.clone(), proposer.clone(), state.clone());
        lifecycle.run("comparing states of cluster version 1", reconcile);
        lifecycle.run("asking about unknown senders", senders::run(senders.clone()));
        lifecycle.run("finding members", member_search::run(search.clone()));
        lifecycle.run("watching the directory", file_watch::watch_presence(file_watch.clone()));
        lifecycle.run("following the mode", mode::follow(mode.clone()));
        lifecycle.run("reporting this server", announcer.run());
        if let Some(keyring) = &parts.keyring {
            let renewing = keys::watch(keyring.clone(), core.clone(), state.blocking());
            lifecycle.run("renewing the certificate", renewing);
            lifecycle
                .run("sending keys to new members", parts.ca_rotation.clone().equip_members(keyring.clone()));
        }
    }

    /// Starts the tasks that advance and correct the logged clocks.
    fn keep_time(&self) {
        let Parts { core, lifecycle, state, clock, admission, mode, proposer, reports, .. } = &*self.parts;
        let ticker = Ticker {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            clock: clock.clone(),
            admission: admission.clone(),
            capacity: self.parts.capacity.clone(),
            mode: mode.clone(),
            proposer: proposer.clone(),
        };
        lifecycle.run("counting uptime", ticker.clone().count_uptime());
        lifecycle.run("ticking", ticker.log_ticks());
        let wall_clocks = WallClocks {
            core: core.clone(),
            reports: reports.clone(),
            state: state.clone(),
            clock: clock.clone(),
            proposer: proposer.clone(),
        };
        lifecycle.run("comparing wall clocks", wall_clocks.watch());
    }

    fn watch_health(&self) {
        let Parts { core, lanes, lifecycle, state, admission, proposer, reports, .. } = &*self.parts;
        let decisions = self.parts.decision.subscribe();
        let gauges = Arc::new(Gauges::default());
        let monitor = Monitor {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            admission: admission.clone(),
            capacity: self.parts.capacity.clone(),
            leadership: self.parts.leadership.clone(),
            journal: self.parts.journal.clone(),
            reports: reports.clone(),
            gauges: gauges.clone(),
            decision: self.parts.decision.clone(),
        };
        lifecycle.cover("acting on the health", monitor.run());
        let exchange = exchange::run(core.clone(), lanes.clone(), reports.clone(), decisions.clone());
        lifecycle.cover("fetching health reports", exchange);
        let measuring =
            gauges.measure(core.clone(), state.clone(), admission.clone(), proposer.clone(), decisions);
        lifecycle.run("measuring the disk and the memory", measuring);
    }

    /// Starts the tasks that give disk space back.
    fn manage_space(&self, log_keep: u64) {
        let Parts { core, lanes, lifecycle, state, admission, .. } = &*self.parts;
        let log_limit = LogLimit {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            state: state.clone(),
            lanes: lanes.clone(),
            admission: admission.clone(),
            turns: self.parts.flush_turns.clone(),
            keep: log_keep,
        };
        lifecycle.run("limiting the log", log_limit.run());
        lifecycle.run(
            "deleting snapshot files",
            snapshot_files::run(core.clone(), admission.clone(), state.clone()),
        );
    }
}

//! Creates the parts of a node, in groups by subject.
//!
//! A part gets the parts that it uses when it is created. Each group uses only the groups before it, so the
//! parts form no cycles.

use std::sync::{Arc, OnceLock, Weak};

use quorate_policy::health::HealthDecision;
use quorate_storage::presence::Presence;
use quorate_storage::state_machine::State;
use quorate_tls::Keyring;
use tokio::sync::watch;

use super::consensus::campaign::Campaign;
use super::consensus::fencing::Fencing;
use super::consensus::follower::Follower;
use super::consensus::leadership::Leadership;
use super::consensus::succession::Succession;
use super::directory::file_watch::FileWatch;
use super::directory::open::StartError;
use super::events::file::{self as event_file, EventFile};
use super::events::journal::Journal;
use super::events::primary::Elections;
use super::maintenance::checkpoints::Checkpoints;
use super::maintenance::flush_turns::FlushTurns;
use super::membership::absences::Absences;
use super::membership::changes::Changes;
use super::membership::joins::Joins;
use super::membership::operations::Membership;
use super::options::NodeOptions;
use super::peers::member_search::MemberSearch;
use super::peers::reports::Reports;
use super::peers::senders::Senders;
use super::reports::log_view::LogView;
use super::requests::admission::Admission;
use super::requests::capacity::Capacity;
use super::requests::copies::{self, Copies};
use super::requests::cursors::CursorTable;
use super::requests::disk_space::DiskSpace;
use super::requests::leader_clock::LeaderClock;
use super::requests::mode::Mode;
use super::requests::probes::ProbeReader;
use super::requests::proposer::{self, Proposer};
use super::requests::reader::{self, Reader};
use super::requests::scripts::Scripts;
use super::security::ca_rotation::CaRotation;
use super::shared::core::Core;
use super::shared::lanes::Lanes;
use super::shared::lifecycle::Lifecycle;
use crate::message::OptionalPorts;

/// What nearly every part uses.
#[derive(Clone)]
pub(super) struct Base {
    pub(super) core: Arc<Core>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) state: State,
}

pub(super) struct Parts {
    pub(super) core: Arc<Core>,
    pub(super) lanes: Arc<Lanes>,
    pub(super) lifecycle: Arc<Lifecycle>,
    pub(super) state: State,
    pub(super) events: Events,
    pub(super) peers: Peers,
    pub(super) requests: Requests,
    pub(super) consensus: Consensus,
    pub(super) maintenance: Maintenance,
    pub(super) members: Members,
    pub(super) server: ServerParts,
    pub(super) decision: watch::Sender<HealthDecision>,
    pub(super) log_view: LogView,
    pub(super) ca_rotation: Arc<CaRotation>,
    pub(super) keyring: Option<Keyring>,
}

/// The queues from which the tasks take the requests of clients.
pub(super) struct Inboxes {
    pub(super) commands: Vec<proposer::Inbox>,
    pub(super) reads: reader::Inbox,
    pub(super) waits: copies::Inbox,
}

/// What the server adds after the node has started.
#[derive(Default)]
pub(super) struct ServerParts {
    pub(super) ports: OnceLock<OptionalPorts>,
    pub(super) cursors: OnceLock<Arc<dyn CursorTable>>,
    pub(super) probe_reader: OnceLock<Weak<dyn ProbeReader>>,
    pub(super) readiness_check: OnceLock<Box<ReadinessCheck>>,
}

/// See [`Node::add_readiness_check`](super::Node::add_readiness_check).
type ReadinessCheck = dyn Fn(&State) -> Result<(), crate::error::NodeError> + Send + Sync;

impl Parts {
    pub(super) async fn new(
        base: Base,
        options: &NodeOptions,
        keyring: Option<Keyring>,
        presence: Presence,
    ) -> Result<(Self, Inboxes), StartError> {
        let events = Events::open(&base, options).await;
        let peers = Peers::new(&base, options);
        let (requests, inboxes) = Requests::new(&base, options, &peers)?;
        let consensus = Consensus::new(&base, options, &events, &peers, &requests);
        let maintenance = Maintenance::new(&base, &events, &requests, &consensus, presence);
        let members =
            Members::new(&base, &events, &peers, &requests, &consensus, &maintenance, keyring.clone());
        let Base { core, lanes, lifecycle, state } = base;
        let ca_rotation = Arc::new(CaRotation::new(
            core.clone(),
            lanes.clone(),
            requests.proposer.clone(),
            options.clock.clone(),
            state.clone(),
            keyring.clone(),
        ));
        let log_view = LogView::new(state.clone());
        let parts = Self {
            core,
            lanes,
            lifecycle,
            state,
            events,
            peers,
            requests,
            consensus,
            maintenance,
            members,
            server: ServerParts::default(),
            decision: watch::Sender::default(),
            log_view,
            ca_rotation,
            keyring,
        };
        Ok((parts, inboxes))
    }
}

pub(super) struct Events {
    pub(super) journal: Arc<Journal>,
    pub(super) file: Arc<EventFile>,
    pub(super) elections: Arc<Elections>,
}

impl Events {
    async fn open(Base { core, state, .. }: &Base, options: &NodeOptions) -> Self {
        let (file, earlier) = event_file::open(state.fs().clone(), state.blocking(), &options.dir).await;
        let journal = Arc::new(Journal::new(core.clone(), options.clock.clone(), earlier));
        let file = Arc::new(EventFile::new(journal.clone(), file, state.blocking()));
        let elections = Arc::new(Elections::new(journal.clone()));
        Self { journal, file, elections }
    }
}

pub(super) struct Peers {
    pub(super) reports: Arc<Reports>,
    pub(super) search: Arc<MemberSearch>,
    pub(super) senders: Arc<Senders>,
}

impl Peers {
    fn new(Base { core, lanes, .. }: &Base, options: &NodeOptions) -> Self {
        let reports = Arc::new(Reports::new(core.clone(), lanes.clone(), options.clock.clone()));
        let search = Arc::new(MemberSearch::new(core.clone(), lanes.clone(), options.join.clone()));
        let senders = Arc::new(Senders::new(core.clone(), lanes.clone(), search.clone()));
        Self { reports, search, senders }
    }
}

pub(super) struct Requests {
    pub(super) clock: Arc<LeaderClock>,
    pub(super) admission: Arc<Admission>,
    pub(super) capacity: Arc<Capacity>,
    pub(super) proposer: Arc<Proposer>,
    pub(super) scripts: Scripts,
    pub(super) copies: Arc<Copies>,
    pub(super) reader: Arc<Reader>,
    pub(super) mode: Arc<Mode>,
}

impl Requests {
    fn new(base: &Base, options: &NodeOptions, peers: &Peers) -> Result<(Self, Inboxes), StartError> {
        let Base { core, lanes, lifecycle, state } = base;
        let clock = Arc::new(LeaderClock::new(core.timing, options.clock.clone(), peers.reports.clone()));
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
        // The mode must be known before the node serves clients.
        let mode = Mode::new(core.clone(), lifecycle.clone(), state.clone());
        let mode = Arc::new(mode.map_err(StartError::Settings)?);
        let requests = Self { clock, admission, capacity, proposer, scripts, copies, reader, mode };
        Ok((requests, Inboxes { commands, reads, waits }))
    }
}

pub(super) struct Consensus {
    pub(super) campaign: Arc<Campaign>,
    pub(super) fencing: Arc<Fencing>,
    pub(super) follower: Follower,
    pub(super) leadership: Arc<Leadership>,
    pub(super) succession: Succession,
}

impl Consensus {
    fn new(base: &Base, options: &NodeOptions, events: &Events, peers: &Peers, requests: &Requests) -> Self {
        let Base { core, lanes, lifecycle, state } = base;
        let fencing = Arc::new(Fencing::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            lanes.clone(),
            options.dir.clone(),
        ));
        let campaign = Arc::new(Campaign::new(core.clone(), lifecycle.clone(), lanes.clone(), state.clone()));
        let follower = Follower::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            requests.admission.clone(),
            fencing.clone(),
            campaign.clone(),
            events.journal.clone(),
        );
        let succession = Succession {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            lanes: lanes.clone(),
            reports: peers.reports.clone(),
        };
        let leadership = Arc::new(Leadership {
            core: core.clone(),
            lifecycle: lifecycle.clone(),
            lanes: lanes.clone(),
            admission: requests.admission.clone(),
            fencing: fencing.clone(),
            campaign: campaign.clone(),
            reports: peers.reports.clone(),
        });
        Self { campaign, fencing, follower, leadership, succession }
    }
}

pub(super) struct Maintenance {
    pub(super) checkpoints: Arc<Checkpoints>,
    pub(super) flush_turns: Arc<FlushTurns>,
    pub(super) file_watch: Arc<FileWatch>,
}

impl Maintenance {
    fn new(
        base: &Base,
        events: &Events,
        requests: &Requests,
        consensus: &Consensus,
        presence: Presence,
    ) -> Self {
        let Base { core, lanes, lifecycle, state } = base;
        let checkpoints = Arc::new(Checkpoints::new(
            core.clone(),
            lifecycle.clone(),
            state.clone(),
            lanes.clone(),
            requests.proposer.clone(),
            consensus.leadership.clone(),
            events.journal.clone(),
        ));
        let flush_turns = Arc::new(FlushTurns::new(core.clone(), lanes.clone(), state.clone()));
        let file_watch = Arc::new(FileWatch::new(core.clone(), lifecycle.clone(), state.clone(), presence));
        Self { checkpoints, flush_turns, file_watch }
    }
}

pub(super) struct Members {
    pub(super) joins: Arc<Joins>,
    pub(super) membership: Membership,
}

impl Members {
    fn new(
        base: &Base,
        events: &Events,
        peers: &Peers,
        requests: &Requests,
        consensus: &Consensus,
        maintenance: &Maintenance,
        keyring: Option<Keyring>,
    ) -> Self {
        let Base { core, lanes, lifecycle, state } = base;
        let Requests { clock, admission, proposer, .. } = requests;
        let changes =
            Arc::new(Changes::new(core.clone(), lifecycle.clone(), proposer.clone(), events.journal.clone()));
        let joins = Arc::new(Joins::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            proposer.clone(),
            changes.clone(),
            peers.reports.clone(),
            maintenance.checkpoints.clone(),
            keyring,
        ));
        let membership = Membership::new(
            core.clone(),
            lanes.clone(),
            state.clone(),
            admission.clone(),
            consensus.leadership.clone(),
            changes,
            joins.clone(),
            Absences::new(core.clone(), state.clone(), clock.clone(), proposer.clone()),
        );
        Self { joins, membership }
    }
}

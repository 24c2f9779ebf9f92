//! The messages between nodes. Append variants and never reorder them: the encoding numbers them by
//! position.

pub mod bootstrap;
pub mod events;
mod extensions;
pub mod raft;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use bytes::Bytes;
use quorate_machine::Checkpoint;
use quorate_machine::delta::{Author, Command, Outcome};
use quorate_machine::versions::Versions;
use quorate_policy::health::HealthReport;
use quorate_service::Millis;
use quorate_storage::raft_types::{LogId, NodeId, NodeInfo, Vote};
use quorate_tls::{ClusterKeys, Issued, Secret};
use semver::Version;
use serde::{Deserialize, Serialize};

use self::bootstrap::{Nonce, PeerState, Standing};
use self::events::{Cursor, EventPage};
pub(crate) use self::extensions::{decode_answer, decode_request, encode_answer, encode_request};
use self::raft::{Append, AppendReply, HeartbeatReply, Transfer, TransferReply, VoteReply, VoteRequest};
use crate::{OLDEST_PROTOCOL_VERSION, PROTOCOL_VERSION};

/// The oldest release that may be a member beside this build.
const OLDEST_PEER: Version = Version::new(0, 7, 0);

/// The place of a request in a session. The default stands for a request without a session.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub struct Stamp {
    /// The id of the session.
    pub session: u64,
    /// The number of the request, from 1.
    pub sequence: u64,
    /// The client has received all replies up to this sequence.
    pub acked: u64,
}

/// A request from one node to another.
#[derive(Debug, Serialize, Deserialize)]
pub enum Request {
    /// Raft: a heartbeat, which is an append without entries. Its answer waits for no new entry.
    Heartbeat(Append),
    /// Raft: entries. These requests are pipelined and answered in order.
    StreamAppend(Append),
    /// Raft: asks for a vote.
    Vote(VoteRequest),
    /// Raft: asks whether the receiver would vote for the sender, before the sender raises its
    /// term.
    PreVote(VoteRequest),
    /// Raft: the primary asks the receiver to take over leadership.
    TransferLeader(Transfer),
    /// A piece of a Raft snapshot file.
    Snapshot(SnapshotChunk),
    /// Sends clients' commands to the primary.
    Propose(Vec<Command>),
    /// Asks the primary for the log id that a linearizable read must wait for.
    ReadIndex {
        /// If true, the primary uses its lease and does not contact the voters.
        lease: bool,
    },
    /// Asks for the receiver's [`NodeStatus`].
    Status,
    /// Asks the primary to change the membership.
    Members(MembersRequest),
    /// Asks for a node id, for a server with an empty disk. Any server accepts it and forwards it
    /// to the primary.
    Join(JoinRequest),
    /// Reports a server's name and addresses to the primary, which adds a new server as a learner.
    Announce {
        /// Its node id.
        node_id: NodeId,
        /// Its name and addresses.
        info: NodeInfo,
    },
    /// Asks the primary whether the sender is still a member. A server sends this when it hears no
    /// primary or when its address has changed.
    StillMember {
        /// Its node id.
        node_id: NodeId,
        /// Its name and its current addresses.
        info: NodeInfo,
        /// The log id of the latest membership that it has.
        membership: Option<LogId>,
        /// An extension, as [`Found::listed_in`].
        #[serde(skip)]
        listed_in: Option<LogId>,
        /// An extension, as [`NodeStatus::boot_id`].
        #[serde(skip)]
        boot_id: Option<BootId>,
    },
    /// Asks for the receiver's wall clock.
    Clock,
    /// Informs a server that it was removed from the membership, so that it asks with
    /// `StillMember`.
    Removed,
    /// Asks whether there is room for a snapshot of this many bytes.
    Offer(u64),
    /// Asks the primary for its whole state, because the sender's own state is wrong. The state
    /// comes as `State` and includes a later entry than this index.
    SendState {
        /// The last log index that the sender has applied.
        above: u64,
    },
    /// A piece of the state that the receiver asked for with `SendState`. Answered like `Snapshot`.
    State(SnapshotChunk),
    /// The primary asks a member to fence itself, because the member's log lacks an entry that it
    /// acknowledged.
    Fence(Evidence),
    /// Asks the primary which members lost entries that they had acknowledged.
    Reversions,
    /// Informs the primary that the sender has lost entries and is fenced. Answered like `Fence`.
    LostEntries(Evidence),
    /// Asks why the receiver is not ready.
    WhyNotReady,
    /// Reports the sender's address, and asks who the receiver is and where the other members are.
    Meet(Found),
    /// Keeps the numbers of the following variants.
    Retired1,
    /// Introduces the sender. It is the first request on each connection.
    Hello(Hello),
    /// Like `Propose`, in a cluster with an authority: each command with the principal that it acts
    /// for. Answered like `Propose`.
    ProposeFor(Vec<(Author, Command)>),
    /// Asks a secured cluster for a node id and a certificate, for a server with an empty disk.
    /// Passed on like `Join`.
    JoinWithToken(JoinWithToken),
    /// The primary asks a member to use other keys of the cluster, because the authority is being
    /// replaced.
    UseKeys(ClusterKeys),
    /// Asks which versions the receiver's program supports.
    Build,
    /// The survivor of a recovery asks a member of its old cluster to stop. Answered like `Fence`.
    Superseded {
        /// The id of the new cluster.
        by: [u8; 16],
    },
    /// Asks for the hashes at the last checkpoint. Only servers in cluster version 1 have them.
    DataHash,
    /// Asks the primary which commands each voter has on disk.
    Synced,
    /// Keeps the numbers of the following variants.
    Retired2,
    /// Keeps the numbers of the following variants.
    Retired3,
    /// Like `ProposeFor`, with the fencing token of each command.
    ProposeFenced(Vec<(Author, Option<u64>, Command)>),
    /// A request for the primary's [`ScriptRunner`](crate::node::ScriptRunner). Answered like `Propose`.
    Script {
        /// The script's effects are logged under this stamp.
        stamp: Stamp,
        /// Keeps the position of the next field. Always empty.
        unused: String,
        /// Only the runner understands it.
        body: Bytes,
    },
    /// Asks for the cluster's events that the receiver has learned of after the cursor. It waits a moment
    /// if there are none.
    Events(Option<Cursor>),
    /// Asks for the room on the receiver's disk.
    Room,
    /// Asks how well the receiver could succeed a dead primary.
    Candidacy,
    /// An empty peer asks whether the receiver has a replica.
    Standing(Nonce),
    /// An empty peer asks for the id of the receiver's cluster.
    ClusterId,
    /// Keeps the numbers of the following variants.
    Retired4,
    /// Keeps the numbers of the following variants.
    Retired5,
    /// Keeps the numbers of the following variants.
    Retired6,
    /// Asks whether the receiver flushes its tables, or is about to.
    Flushes,
    /// Asks for the position of a cursor that the receiver may have given to a client.
    Cursor(u64),
    /// An empty first voter asks whether the receiver may vote.
    PeerState,
    /// An empty first voter asks the primary to commit an entry without its place.
    Vacancy(Nonce),
    /// Asks for the receiver's health report.
    Health,
    /// Asks the receiver to read the test object with this id in a backup location.
    ReadProbe(String, u64),
}

/// The reply to a [`Request`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Reply {
    /// The reply to `Heartbeat`.
    Heartbeat(HeartbeatReply),
    /// The reply to `StreamAppend`.
    StreamAppend(AppendReply),
    /// The reply to `Vote` and `PreVote`.
    Vote(VoteReply),
    /// The reply to `TransferLeader`.
    TransferLeader(TransferReply),
    /// The reply to `Snapshot` and `State`: `None` until the last piece is installed, then the
    /// receiver's vote.
    Snapshot(Option<Vote>),
    /// The reply to `Propose` and its variants: one outcome for each command, in order.
    Propose(Vec<Outcome>),
    /// The reply to `ReadIndex`.
    ReadIndex(Option<LogId>),
    /// The reply to `Status`.
    Status(Box<NodeStatus>),
    /// The reply to `Members`.
    Members(MembersReply),
    /// The reply to `Join`.
    Join(JoinReply),
    /// The reply to `Announce`: the membership has the server's addresses.
    Announced,
    /// The reply to `StillMember`: `None` if the sender is a member.
    StillMember(Option<Removal>),
    /// The reply to `Clock`: milliseconds since the Unix epoch.
    Clock(Millis),
    /// The reply to `Removed`.
    Removed,
    /// The reply to `Offer`: there is room.
    Offer,
    /// The reply to `SendState`: the whole state was sent.
    StateSent,
    /// The reply to `Fence`: the server has marked its directory and stops. The reply to
    /// `LostEntries`: the primary has recorded it.
    Fenced,
    /// The reply to `Reversions`.
    Reversions(Vec<Reversion>),
    /// The reply to `WhyNotReady`: `None` if the server is ready.
    WhyNotReady(Option<String>),
    /// The reply to `Meet`.
    Met {
        /// The server that answers.
        here: Found,
        /// The other members, at the last addresses that it knows.
        known: Vec<Found>,
    },
    /// Keeps the numbers of the following variants.
    Retired1,
    /// The reply to `Hello`: the receiver introduces itself.
    Hello(Hello),
    /// The reply to `JoinWithToken`: the identity and the keys of the new server.
    JoinedWithToken(JoinReply, Issued),
    /// The reply to `UseKeys`.
    KeysUsed,
    /// The reply to `Build`.
    Build(Build),
    /// Answers [`Request::DataHash`]; `None` if the server has none.
    DataHash(Option<DataHash>),
    /// The reply to `Synced`: for each voter, the last committed revision that it is known to have on
    /// disk.
    Synced(BTreeMap<NodeId, u64>),
    /// Keeps the numbers of the following variants.
    Retired2,
    /// Keeps the numbers of the following variants.
    Retired3,
    /// The reply to `ReadIndex` while the primary's uptime runs.
    ReadIndexAt {
        /// The entry that the read must wait for.
        log_id: Option<LogId>,
        /// The primary's current uptime.
        uptime: Millis,
    },
    /// The reply to `Events`.
    Events(EventPage),
    /// The reply to `Room`.
    Room(Room),
    /// The reply to `Candidacy`.
    Candidacy(Candidacy),
    /// The reply to `Standing`.
    Standing(Standing),
    /// The reply to `ClusterId`.
    ClusterId([u8; 16]),
    /// The reply to `Superseded` or `StillMember` if the sender is a copy: another process answers as its
    /// member, at this peer address.
    OriginalRuns(String),
    /// Keeps the numbers of the following variants.
    Retired4,
    /// Keeps the numbers of the following variants.
    Retired5,
    /// Keeps the numbers of the following variants.
    Retired6,
    /// The reply to `Flushes`.
    Flushes(bool),
    /// The reply to `Cursor`; `None` if the server does not know it.
    Cursor(Option<Bytes>),
    /// The reply to `PeerState`.
    PeerState(PeerState),
    /// The reply to `Vacancy`; false if the place is gone, or a replica has taken it.
    Vacancy(bool),
    /// The reply to `Health`.
    Health(Box<HealthReport>),
    /// The reply to `ReadIndex` once there is a downtime, which there is only from cluster version 7.
    ReadIndexAfterOutage {
        /// The entry that the read must wait for.
        log_id: Option<LogId>,
        /// The primary's current uptime, if that runs.
        uptime: Option<Millis>,
        /// Its current downtime.
        downtime: Millis,
    },
    /// The reply to `ReadProbe`: why the object was not read.
    ReadProbe(Option<String>),
}

/// What decides which voter succeeds a dead primary.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidacy {
    /// The last entry of its log.
    pub last_log_id: Option<LogId>,
    /// False if its disk hangs or is full, if it is stuck or stopping, or if its state differs.
    pub is_fit: bool,
}

/// The room on a server's disk.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Room {
    /// The free space, in bytes.
    pub free: u64,
    /// The part of it that must stay free, including the room for a flush and a snapshot.
    pub reserve: u64,
    /// Keeps the layout of the message. Always `None`.
    pub unused: Option<String>,
}

/// The hashes of a server at its last checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataHash {
    /// The number of the checkpoint.
    pub checkpoint: u64,
    /// The hash of all rows.
    pub all: u128,
    /// The hash of all rows but those of sessions and checkpoints.
    pub data: u128,
}

/// The program of a server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Build {
    /// The version of Quorate, such as `0.2.0`.
    pub release: String,
    /// The highest versions that it supports.
    pub supports: Versions,
}

/// What both ends of a connection tell each other first, so that later builds can agree on a
/// version of the protocol. It is sent in a frame of the oldest version that the sender supports.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The version of the program.
    pub build: String,
    /// The oldest version of the peer protocol that it supports.
    pub oldest: u8,
    /// The newest version of the peer protocol that it supports.
    pub newest: u8,
    /// The cluster id, then the ids of the clusters that this one continues, latest first. Empty if
    /// the server has not joined yet.
    pub lineage: Vec<[u8; 16]>,
}

impl Hello {
    /// Introduces this build as a server of `cluster`, or with zeros as one that has not joined yet.
    pub fn of(cluster: [u8; 16]) -> Self {
        let lineage = if cluster == [0; 16] { Vec::new() } else { vec![cluster] };
        let build = env!("CARGO_PKG_VERSION").to_owned();
        Self { build, oldest: OLDEST_PROTOCOL_VERSION, newest: PROTOCOL_VERSION, lineage }
    }

    /// Checks that this build can be in a cluster with the sender's.
    pub(crate) fn check(&self) -> Result<(), Incompatible> {
        let Self { build, oldest, newest, .. } = self;
        // All releases have the same version of the protocol.
        if Version::parse(build).is_ok_and(|version| version < OLDEST_PEER) {
            return Err(Incompatible::Release { build: build.clone() });
        }
        if Self::of([0; 16]).common_version(self).is_none() {
            return Err(Incompatible::Protocol { build: build.clone(), oldest: *oldest, newest: *newest });
        }
        Ok(())
    }

    /// Returns the newest version of the protocol that both builds support.
    pub fn common_version(&self, other: &Self) -> Option<u8> {
        let newest = self.newest.min(other.newest);
        (newest >= self.oldest.max(other.oldest)).then_some(newest)
    }
}

/// Why this build cannot be in a cluster with a peer's.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Incompatible {
    #[error(
        "the peer runs release {build}, and this build needs peers of {OLDEST_PEER} or later. Roll this server back, \
         upgrade the cluster to {OLDEST_PEER}, run `quorate cluster upgrade finalize`, and upgrade again"
    )]
    Release { build: String },
    #[error(
        "the peer runs version {build}, which supports only the peer protocols {oldest} to {newest}, and this \
         build uses {PROTOCOL_VERSION}"
    )]
    Protocol { build: String, oldest: u8, newest: u8 },
}

/// Proof that a server lost log entries: within one term its log may only grow.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Evidence {
    /// The vote of the primary in whose term both reports were made.
    pub vote: Vote,
    /// The last entry that the server acknowledged as synced to its disk.
    pub acknowledged: LogId,
    /// An entry, at or before `acknowledged`, that the server later reported as missing.
    pub lacks: LogId,
}

/// A member that lost log entries that it had acknowledged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reversion {
    /// Its node id.
    pub node_id: NodeId,
    /// The proof.
    pub evidence: Evidence,
    /// Whether the member has confirmed that it is fenced.
    pub fenced: bool,
}

/// A piece of a snapshot file. The pieces of one transfer are sent in order over one lane.
#[derive(Debug, Serialize, Deserialize)]
pub struct SnapshotChunk {
    /// The transfer that the piece belongs to, so that concurrent transfers do not mix.
    pub transfer: u64,
    /// The vote of the primary that sends the snapshot.
    pub vote: Vote,
    /// The position of the piece in the file, in bytes.
    pub offset: u64,
    /// The content of the piece.
    pub bytes: Bytes,
    /// Whether this is the last piece. The receiver then installs the snapshot.
    pub last: bool,
}

/// What a server with an empty disk sends to join a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Its name and addresses.
    pub info: NodeInfo,
    /// The names of the services that its program has.
    pub services: Vec<String>,
    /// The node id of the fenced replica in its directory, if it has one. An extension.
    #[serde(skip)]
    pub former: Option<NodeId>,
}

/// What a server with an empty disk sends to join a secured cluster.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinWithToken {
    /// Its name, addresses and services.
    pub join: JoinRequest,
    /// The secret of its token.
    pub secret: Secret,
    /// The public key for its certificate. Its private key stays on its disk.
    pub public_key: Bytes,
}

/// The identity that a joining server gets.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct JoinReply {
    /// The cluster id.
    pub cluster: [u8; 16],
    /// The new node id.
    pub node_id: NodeId,
    /// The peer addresses of the members.
    pub peers: Vec<String>,
}

/// Proof that a server was removed from the membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Removal {
    /// The log id (`term-index`) of a committed membership that does not include the server.
    pub membership: String,
    /// The HTTP URLs of the members, the primary's first.
    pub urls: Vec<String>,
    /// Whether the replica can never be added again. An extension.
    #[serde(skip)]
    pub is_final: bool,
}

/// A server and its current addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    /// Its node id.
    pub node_id: NodeId,
    /// Its name and addresses.
    pub info: NodeInfo,
    /// The committed membership that lists these addresses, if the server knows of no move since. An
    /// extension: release 0.4.0 does not send it.
    #[serde(skip)]
    pub listed_in: Option<LogId>,
}

/// An operation on the membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MemberOp {
    /// Makes a learner a voter. The same change removes an older voter of the same name.
    Promote,
    /// Makes a voter a learner.
    Demote,
    /// Removes a server from the membership. Without a node id, that is final for its directory.
    Remove,
    /// Transfers leadership.
    Transfer,
    /// Makes a learner a voter in place of another voter, in one change. The old voter is removed,
    /// except that a witness stays as a learner.
    Replace,
    /// Finishes a change that a failed primary left half done.
    Finish,
    /// Adds a removed server that is still running as a learner again.
    TakeBack,
    /// Like `Remove` without a node id, but the server may return.
    Retire,
}

/// A membership operation with its compare-and-set.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct MembersRequest {
    /// The operation.
    pub op: MemberOp,
    /// The name of the server. For a transfer, an empty name means the best candidate.
    pub name: String,
    /// If set, the request fails unless the membership's log id (`term-index`) is still this one.
    pub if_membership: Option<String>,
    /// The node id, when several nodes have the name: a wiped server comes back under a new node
    /// id.
    pub node: Option<NodeId>,
    /// For [`MemberOp::Replace`], the node id of the learner that becomes a voter.
    pub by: Option<NodeId>,
    /// If set, the request fails unless the revision of the settings is still this one.
    pub if_settings: Option<u64>,
}

impl MembersRequest {
    /// Creates a request without conditions for the member called `name`.
    pub fn new(op: MemberOp, name: impl Into<String>) -> Self {
        Self { op, name: name.into(), if_membership: None, node: None, by: None, if_settings: None }
    }
}

/// The membership after an operation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersReply {
    /// The log id of the membership (`term-index`).
    pub membership: String,
    /// The voters' names.
    pub voters: Vec<String>,
    /// The learners' names.
    pub learners: Vec<String>,
    /// The name of the primary, if known.
    pub primary: Option<String>,
}

/// The status that a server reports about itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// Its node id.
    pub node_id: NodeId,
    /// Its name and addresses.
    pub info: NodeInfo,
    /// Its current Raft term.
    pub term: u64,
    /// The node id of the primary, if it has recent contact with one.
    pub leader: Option<NodeId>,
    /// Whether it has caught up, has a primary, and is at a cluster version at which it serves clients.
    pub ready: bool,
    /// The last index in its log.
    pub last_log: u64,
    /// The last log index that it knows to be committed.
    pub committed: u64,
    /// The last log index that it has applied.
    pub applied: u64,
    /// Its revision. `revision` and `state_hash` are read together, so they match.
    pub revision: u64,
    /// The hash of its state at `revision`.
    pub state_hash: u128,
    /// The logged time at `revision`, milliseconds since the Unix epoch.
    pub time: Millis,
    /// The revision of its last flush.
    pub flushed: u64,
    /// The size of the rows that are not flushed yet, in bytes.
    pub dirty_bytes: u64,
    /// The size of the log on disk, in bytes.
    pub log_bytes: u64,
    /// The free space on its disk, in bytes.
    pub disk_free: u64,
    /// Whether the free space is below the reserve. A primary then rejects writes.
    pub disk_low: bool,
    /// How far its wall clock is ahead of the logged time, in milliseconds, if it is ignored for
    /// that reason.
    pub clock_ahead_ms: Option<u64>,
    /// Seconds since its start.
    pub uptime_secs: u64,
    /// On the primary: for each member, the time since its last answer in milliseconds, or `None`
    /// if it has never answered.
    pub silent_ms: BTreeMap<NodeId, Option<u64>>,
    /// On the primary: the members that have answered lately, including itself.
    pub heard: BTreeSet<NodeId>,
    /// On the primary: the names of removed servers that are still running and ask about their
    /// membership.
    pub strays: Vec<String>,
    /// The latest checkpoints with this replica's state hashes, oldest first.
    pub checkpoints: Vec<Checkpoint>,
    /// The checkpoint at which its state hash differs from the majority's.
    pub differs_at: Option<u64>,
    /// An extension of the reply. Release 0.3.0 does not send it.
    #[serde(skip)]
    pub ports: OptionalPorts,
    /// An extension of the reply. Release 0.4.0 does not send it.
    #[serde(skip)]
    pub boot_id: Option<BootId>,
}

/// A random number that a server draws at each start. Nothing else distinguishes it from the clone of its
/// machine, which has the same disk and the same host name.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootId(pub u64);

/// Where a server listens besides the addresses in the membership. A restart can change this.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OptionalPorts {
    /// From `--redis-listen`.
    pub redis: Option<SocketAddr>,
    /// From `--sentinel-listen`.
    pub sentinel: Option<SocketAddr>,
}

#[cfg(test)]
mod tests;

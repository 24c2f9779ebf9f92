//! Raft's requests and replies as they go over the wire.
//!
//! The encoding is by position, and openraft's own types change between its releases. These types
//! keep the bytes the same, so that servers with different versions of openraft understand each
//! other.

use openraft::raft as lib;
use quorate_storage::raft_types::{Entry, LogId, NodeId, TypeConfig, Vote};
use serde::{Deserialize, Serialize};

/// Raft's AppendEntries. Without entries, it is a heartbeat or carries a new commit index.
#[derive(Debug, Serialize, Deserialize)]
pub struct Append {
    /// The vote that made the sender the primary.
    pub vote: Vote,
    /// The entry before `entries`, which the receiver must have.
    pub prev_log_id: Option<LogId>,
    /// Consecutive entries of the log.
    pub entries: Vec<Entry>,
    /// The last entry that the primary knows to be committed.
    pub leader_commit: Option<LogId>,
}

/// The reply to a heartbeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HeartbeatReply {
    /// The receiver follows the sender, and has `prev_log_id`.
    Success,
    /// The receiver follows the sender, and its log matches up to this entry.
    PartialSuccess(Option<LogId>),
    /// The receiver follows the sender, but lacks `prev_log_id`.
    Conflict,
    /// The receiver has given this later vote, so the sender no longer leads.
    HigherVote(Vote),
}

/// The reply to entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum AppendReply {
    /// The receiver's log matches up to this entry, and is synced.
    Matches(Option<LogId>),
    /// The receiver did not take the entries.
    Rejected(Rejection),
}

/// Why a server did not take entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rejection {
    /// It follows the sender, but lacks this entry.
    Conflict(LogId),
    /// It has given this later vote, so the sender no longer leads.
    HigherVote(Vote),
}

/// Raft's RequestVote, also for a pre-vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteRequest {
    /// The candidate and its term.
    pub vote: Vote,
    /// The last entry of the candidate's log.
    pub last_log_id: Option<LogId>,
    /// Whether the primary asked the candidate to take over. Voters then ignore the primary's lease.
    pub leadership_transfer: bool,
}

/// The reply to a [`VoteRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoteReply {
    /// The voter's vote after the request.
    pub vote: Vote,
    /// Whether it votes for the candidate, or would in a pre-vote.
    pub granted: bool,
    /// The last entry of the voter's log.
    pub last_log_id: Option<LogId>,
}

/// Announces a transfer of leadership to all voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The vote that made the sender the primary.
    pub from: Vote,
    /// The server that takes over.
    pub to: NodeId,
    /// The entry that this server must have synced before it starts its election.
    pub last_log_id: Option<LogId>,
}

/// The reply to a [`Transfer`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferReply {
    /// The receiver has ended the sender's lease.
    Accepted,
    /// The receiver does not take over.
    Refused(TransferRefusal),
}

/// Why a server does not take over leadership.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum TransferRefusal {
    /// It no longer follows the sender.
    VoteChanged {
        /// The sender's vote.
        expected: Vote,
        /// The receiver's vote.
        actual: Vote,
    },
    /// It has not synced the primary's last entry in time.
    LogNotSynced {
        /// The primary's last entry.
        expected: Option<LogId>,
        /// The receiver's last synced entry.
        actual: Option<LogId>,
    },
}

impl From<lib::AppendEntriesRequest<TypeConfig>> for Append {
    fn from(request: lib::AppendEntriesRequest<TypeConfig>) -> Self {
        let lib::AppendEntriesRequest { vote, prev_log_id, entries, leader_commit } = request;
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<Append> for lib::AppendEntriesRequest<TypeConfig> {
    fn from(Append { vote, prev_log_id, entries, leader_commit }: Append) -> Self {
        Self { vote, prev_log_id, entries, leader_commit }
    }
}

impl From<lib::AppendResult<TypeConfig>> for HeartbeatReply {
    fn from(reply: lib::AppendResult<TypeConfig>) -> Self {
        match reply {
            Ok(_) => Self::Success,
            Err(lib::AppendError::Conflict { .. }) => Self::Conflict,
            Err(lib::AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl From<lib::AppendResult<TypeConfig>> for AppendReply {
    fn from(reply: lib::AppendResult<TypeConfig>) -> Self {
        match reply {
            Ok(upto) => Self::Matches(upto),
            Err(lib::AppendError::Conflict { log_id, .. }) => Self::Rejected(Rejection::Conflict(log_id)),
            Err(lib::AppendError::HigherVote(vote)) => Self::Rejected(Rejection::HigherVote(vote)),
        }
    }
}

impl From<AppendReply> for lib::AppendResult<TypeConfig> {
    fn from(reply: AppendReply) -> Self {
        match reply {
            AppendReply::Matches(upto) => Ok(upto),
            AppendReply::Rejected(Rejection::Conflict(log_id)) => {
                Err(lib::AppendError::Conflict { log_id, hint: None })
            }
            AppendReply::Rejected(Rejection::HigherVote(vote)) => Err(lib::AppendError::HigherVote(vote)),
        }
    }
}

impl From<lib::VoteRequest<TypeConfig>> for VoteRequest {
    fn from(request: lib::VoteRequest<TypeConfig>) -> Self {
        let lib::VoteRequest { vote, last_log_id, leadership_transfer_from } = request;
        Self { vote, last_log_id, leadership_transfer: leadership_transfer_from.is_some() }
    }
}

impl VoteRequest {
    /// Returns the request for openraft at a voter whose vote is `own`.
    ///
    /// A transfer lifts only the lease of the primary that began it. The request need not name that
    /// primary: its term is the one before the candidate's, and a term has one primary.
    pub(crate) fn at_voter(self, own: Vote) -> lib::VoteRequest<TypeConfig> {
        let Self { vote, last_log_id, leadership_transfer } = self;
        let is_successor = vote.leader_id.term.checked_sub(1) == Some(own.leader_id.term);
        let leadership_transfer_from = (leadership_transfer && is_successor).then_some(own);
        lib::VoteRequest { vote, last_log_id, leadership_transfer_from }
    }
}

impl From<lib::VoteResponse<TypeConfig>> for VoteReply {
    fn from(reply: lib::VoteResponse<TypeConfig>) -> Self {
        Self { vote: reply.vote, granted: reply.vote_granted, last_log_id: reply.last_log_id }
    }
}

impl From<VoteReply> for lib::VoteResponse<TypeConfig> {
    fn from(reply: VoteReply) -> Self {
        Self::new(reply.vote, reply.last_log_id, reply.granted)
    }
}

impl From<lib::TransferLeaderRequest<TypeConfig>> for Transfer {
    fn from(request: lib::TransferLeaderRequest<TypeConfig>) -> Self {
        let last_log_id = request.last_log_id().copied();
        Self { from: *request.from_leader(), to: *request.to_node_id(), last_log_id }
    }
}

impl From<Transfer> for lib::TransferLeaderRequest<TypeConfig> {
    fn from(request: Transfer) -> Self {
        Self::new(request.from, request.to, request.last_log_id)
    }
}

impl From<lib::TransferLeaderResponse<TypeConfig>> for TransferReply {
    fn from(reply: lib::TransferLeaderResponse<TypeConfig>) -> Self {
        match reply {
            Ok(()) => Self::Accepted,
            Err(lib::TransferLeaderError::VoteChanged { expected, actual }) => {
                Self::Refused(TransferRefusal::VoteChanged { expected, actual })
            }
            Err(lib::TransferLeaderError::LogNotFlushed { expected, actual }) => {
                Self::Refused(TransferRefusal::LogNotSynced { expected, actual })
            }
        }
    }
}

impl From<TransferReply> for lib::TransferLeaderResponse<TypeConfig> {
    fn from(reply: TransferReply) -> Self {
        match reply {
            TransferReply::Accepted => Ok(()),
            TransferReply::Refused(TransferRefusal::VoteChanged { expected, actual }) => {
                Err(lib::TransferLeaderError::VoteChanged { expected, actual })
            }
            TransferReply::Refused(TransferRefusal::LogNotSynced { expected, actual }) => {
                Err(lib::TransferLeaderError::LogNotFlushed { expected, actual })
            }
        }
    }
}

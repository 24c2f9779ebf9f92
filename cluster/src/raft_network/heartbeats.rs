//! Sends the heartbeats to one member, so that they overlap on a slow link.
//!
//! openraft sends the next heartbeat only after the last one has ended, and admits writes only while a quorum
//! has answered one that was sent within its lease. With a round trip of 600 ms, the followers would hear the
//! primary every 600 ms, and it would never write. So a late heartbeat continues in the background, and openraft
//! gets a success in its place while the member keeps answering.
//!
//! Invariant: only real answers reach [`crate::confirmations`]. openraft's own record of the heartbeats proves
//! nothing, so it may admit writes, which a quorum must still commit, but no read may rest on it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use openraft::errors::Unreachable;
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError};
use parking_lot::Mutex;
use quorate_standby as standby;
use quorate_storage::raft_types::{LogId, TypeConfig, Vote};

use super::{Appended, Member};
use crate::confirmations::SendStamp;
use crate::message::raft::HeartbeatReply;
use crate::message::{Reply, Request};
use crate::transport::frame::Kind;
use crate::transport::lane::CallError;

/// The heartbeats of one primary to one member.
#[derive(Default)]
pub(super) struct Heartbeats {
    /// A higher vote from a late answer. openraft gets it as the answer to its next heartbeat.
    higher_vote: Arc<Mutex<Option<Vote>>>,
}

/// A heartbeat that was sent.
#[derive(Clone, Copy)]
struct Sent {
    vote: Vote,
    /// The last entry that the member has acknowledged.
    acknowledged: Option<LogId>,
    stamp: SendStamp,
}

impl Heartbeats {
    pub(super) async fn send(
        &self,
        member: &Member,
        mut request: AppendEntriesRequest<TypeConfig>,
    ) -> Appended {
        let network = &member.network;
        if let Some(higher) = self.higher_vote.lock().take() {
            return Ok(Err(AppendError::HigherVote(higher)));
        }
        let term = request.vote.leader_id.term;
        network.contacts.note_heartbeat(member.id, term);
        member.check_may_lead()?;
        if network.quorum_lost.load(Ordering::Relaxed) {
            // A heartbeat without a commit index means that there is no working primary. The member
            // misses nothing, because nothing new is committed.
            request.leader_commit = None;
        }
        let sent = Sent {
            vote: request.vote,
            acknowledged: request.prev_log_id,
            stamp: network.confirmations.stamp(),
        };
        let pending = member.control.send(Kind::Request, &Request::Heartbeat(request.into()));
        let pending = pending.map_err(|error| member.error(RPCTypes::AppendEntries, error))?;
        let mut reply = Box::pin(pending.within(network.timing.answer_limit()));
        // Each read asks for a heartbeat. This wait limits how many a slow member gets.
        if let Some(reply) = standby::timeout(network.timing.heartbeat / 2, &mut reply).await {
            return sent.examine(member, reply);
        }

        let (late_member, higher_vote) = (member.clone(), Arc::clone(&self.higher_vote));
        standby::spawn(async move {
            // After a conflict, the next heartbeat fails by itself.
            if let Ok(Err(AppendError::HigherVote(higher))) = sent.examine(&late_member, reply.await) {
                *higher_vote.lock() = Some(higher);
            }
        });
        if network.contacts.accepted(member.id, term).is_some_and(|at| at.elapsed() < network.timing.recent())
        {
            return Ok(Ok(sent.acknowledged));
        }
        Err(Unreachable::from_string("the member has answered no recent heartbeat").into())
    }
}

impl Sent {
    /// Records the outcome of this heartbeat, and returns it as openraft expects it.
    fn examine(self, member: &Member, reply: Result<Reply, CallError>) -> Appended {
        let Self { vote, acknowledged, stamp } = self;
        let network = &member.network;
        network.contacts.note_call(member.id, stamp.at.at, &reply);
        match reply.map_err(|error| member.error(RPCTypes::AppendEntries, error))? {
            Reply::Heartbeat(HeartbeatReply::Conflict) => {
                if let Some(lacks) = acknowledged {
                    network.acknowledged.note(member.id, vote, lacks);
                    network.acknowledged.conflicts(member.id, vote, lacks);
                }
                Err(member.reverted())
            }
            Reply::Heartbeat(HeartbeatReply::HigherVote(higher)) => {
                member.check_vote(&vote, &higher)?;
                Ok(Err(AppendError::HigherVote(higher)))
            }
            Reply::Heartbeat(HeartbeatReply::Success | HeartbeatReply::PartialSuccess(_)) => {
                member.note_accepted(vote, stamp);
                Ok(Ok(acknowledged))
            }
            _ => Err(member.unexpected()),
        }
    }
}

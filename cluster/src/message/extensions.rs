//! Encodes messages with their extensions: the fields that serde skips, and that older builds ignore.

use quorate_service::codec::{self, CodecError};
use serde::de::DeserializeOwned;

use super::bootstrap::Standing;
use super::{Found, JoinWithToken, OptionalPorts, Reply, Request};
use crate::error::NodeError;

type Answer = Result<Reply, NodeError>;

/// The tag of [`super::NodeStatus::ports`].
const PORTS: u32 = 1;
/// The tag of [`Found::listed_in`].
const LISTED_IN: u32 = 2;
/// The tag of [`super::bootstrap::Candidate::clones`].
const CLONES: u32 = 3;
/// The tag of [`super::bootstrap::InitialCluster::fork`].
const FORK: u32 = 4;
/// The tag of [`super::NodeStatus::boot_id`].
const BOOT_ID: u32 = 5;
/// The tag of [`super::bootstrap::InitialCluster::first_node_id`].
const FIRST_NODE_ID: u32 = 6;
/// The tag of [`super::bootstrap::Candidate::question`].
const QUESTION: u32 = 7;
/// The tag of [`super::Removal::is_final`].
const IS_FINAL: u32 = 8;
/// The tag of [`super::JoinRequest::former`].
const FORMER: u32 = 9;
/// The tag of [`super::bootstrap::InitialCluster::replaced`].
const REPLACED: u32 = 10;

pub(crate) fn encode_request(request: &Request) -> Vec<u8> {
    let mut record = codec::encode(request);
    if let Request::Meet(Found { listed_in, .. }) | Request::StillMember { listed_in, .. } = request {
        codec::extend(&mut record, LISTED_IN, listed_in);
    }
    if let Request::StillMember { boot_id: boot_id @ Some(_), .. } = request {
        codec::extend(&mut record, BOOT_ID, boot_id);
    }
    if let Request::Join(join) | Request::JoinWithToken(JoinWithToken { join, .. }) = request
        && join.former.is_some()
    {
        codec::extend(&mut record, FORMER, &join.former);
    }
    record
}

pub(crate) fn decode_request(record: &[u8]) -> Result<Request, CodecError> {
    let mut request = codec::decode(record)?;
    if let Request::Meet(Found { listed_in, .. }) | Request::StillMember { listed_in, .. } = &mut request {
        *listed_in = extension::<Request, _>(record, LISTED_IN)?;
    }
    if let Request::StillMember { boot_id, .. } = &mut request {
        *boot_id = extension::<Request, _>(record, BOOT_ID)?;
    }
    if let Request::Join(join) | Request::JoinWithToken(JoinWithToken { join, .. }) = &mut request {
        join.former = extension::<Request, _>(record, FORMER)?;
    }
    Ok(request)
}

pub(crate) fn encode_answer(answer: &Answer) -> Vec<u8> {
    let mut record = codec::encode(answer);
    match answer {
        Ok(Reply::Status(status)) => {
            if status.ports != OptionalPorts::default() {
                codec::extend(&mut record, PORTS, &status.ports);
            }
            if status.boot_id.is_some() {
                codec::extend(&mut record, BOOT_ID, &status.boot_id);
            }
        }
        Ok(Reply::StillMember(Some(removal))) if removal.is_final => {
            codec::extend(&mut record, IS_FINAL, &removal.is_final);
        }
        Ok(Reply::Met { here, .. }) => codec::extend(&mut record, LISTED_IN, &here.listed_in),
        Ok(Reply::Standing(Standing::Empty(peer))) => {
            codec::extend(&mut record, CLONES, &peer.clones);
            if peer.question.is_some() {
                codec::extend(&mut record, QUESTION, &peer.question);
            }
        }
        Ok(Reply::Standing(Standing::Member(Some(initial)))) => {
            codec::extend(&mut record, FORK, &initial.fork);
            codec::extend(&mut record, FIRST_NODE_ID, &initial.first_node_id);
            codec::extend(&mut record, REPLACED, &initial.replaced);
        }
        _ => {}
    }
    record
}

pub(crate) fn decode_answer(record: &[u8]) -> Result<Answer, CodecError> {
    let mut answer = codec::decode(record)?;
    match &mut answer {
        Ok(Reply::Status(status)) => {
            status.ports = extension::<Answer, _>(record, PORTS)?;
            status.boot_id = extension::<Answer, _>(record, BOOT_ID)?;
        }
        Ok(Reply::StillMember(Some(removal))) => removal.is_final = extension::<Answer, _>(record, IS_FINAL)?,
        Ok(Reply::Met { here, .. }) => here.listed_in = extension::<Answer, _>(record, LISTED_IN)?,
        Ok(Reply::Standing(Standing::Empty(peer))) => {
            peer.clones = extension::<Answer, _>(record, CLONES)?;
            peer.question = extension::<Answer, _>(record, QUESTION)?;
        }
        Ok(Reply::Standing(Standing::Member(Some(initial)))) => {
            initial.fork = extension::<Answer, _>(record, FORK)?;
            initial.first_node_id = extension::<Answer, _>(record, FIRST_NODE_ID)?;
            initial.replaced = extension::<Answer, _>(record, REPLACED)?;
        }
        _ => {}
    }
    Ok(answer)
}

/// Reads an extension of a message of the type `M`. Returns the default if the sender has left it out.
fn extension<M: DeserializeOwned, E: DeserializeOwned + Default>(
    record: &[u8],
    tag: u32,
) -> Result<E, CodecError> {
    Ok(codec::decode_extended::<M, E>(record, tag)?.1.unwrap_or_default())
}

//! Why the search for members has not found one at an address.

use std::time::Duration;

use quorate_storage::raft_types::NodeId;

use crate::error::NodeError;

#[derive(Debug, thiserror::Error)]
pub(super) enum NotFound {
    #[error("{cause}")]
    Unreachable { cause: String },
    #[error("no answer within {after:?}")]
    TimedOut { after: Duration },
    #[error("{}", .0.detail)]
    Refused(NodeError),
    #[error("it sent a reply of the wrong type")]
    WrongReply,
    #[error("another member has this address")]
    OtherMember,
    #[error("this server itself has that address now")]
    OwnAddress,
    #[error("this server itself answers there")]
    Itself,
    #[error(
        "another process with the identity of this server (node {node_id}, {name}) answers there: its data \
         directory is a copy of this one. Stop one of the two, and let it rejoin with an empty directory"
    )]
    OwnCopy { node_id: NodeId, name: String },
    #[error(
        "{name} (node {node_id}) of this cluster answers there, but this server's membership does not include it"
    )]
    Unlisted { node_id: NodeId, name: String },
    #[error("node {node_id} answers there with the name {name}, but the membership lists it as {listed}")]
    Renamed { node_id: NodeId, name: String, listed: String },
    #[error(
        "{name} (node {node_id}) answers both there and at {before}: one of the two has a copy of the other's \
         data directory. Stop the copy, and let it rejoin with an empty directory"
    )]
    Copied { node_id: NodeId, name: String, before: String },
}

//! Changes of the membership: `POST /v1/cluster/members` and `POST /v1/cluster/transfer`.

use serde::{Deserialize, Serialize};

use crate::words::words;

words! {
    /// A kind of membership change.
    MemberOp {
        /// Makes a learner a voter.
        Promote = "promote",
        /// Makes a voter a learner.
        Demote = "demote",
        /// Removes a server from the cluster. Without `node_id`, that is final for its data directory.
        Remove = "remove",
        /// Replaces a voter by a learner, in one change.
        Replace = "replace",
        /// Finishes a change that a dead primary has left half done. It names no server.
        Finish = "finish",
        /// Admits a server again that still runs, unless its removal was final.
        TakeBack = "take_back",
        /// Removes a server, which may later return with its data.
        Retire = "retire",
    }
}

/// The body of `POST /v1/cluster/members`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct MembersChange {
    /// The kind of the change.
    pub op: MemberOp,
    /// The server's name. All operations except `finish` need it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Make the change only if the membership still has this log id (`term-index`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_membership: Option<String>,
    /// The server's node id. It distinguishes a replica from an earlier one with the same name,
    /// such as that of a server whose disk was wiped.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_id: Option<u64>,
    /// The node id of the learner that becomes a voter, for `replace`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<u64>,
    /// Make the change only if the settings still have this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_settings: Option<u64>,
}

impl MembersChange {
    /// A change with no server, node id or condition. Set the fields that the operation needs.
    pub fn new(op: MemberOp) -> Self {
        Self { op, name: None, if_membership: None, node_id: None, by: None, if_settings: None }
    }
}

/// The body of `POST /v1/cluster/transfer`, which makes another server the primary.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct Transfer {
    /// The name of the next primary. If it is absent, the current primary chooses a server.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    /// Transfer only if the membership still has this log id (`term-index`).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_membership: Option<String>,
    /// Transfer only if the settings still have this revision.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub if_settings: Option<u64>,
}

/// The membership after a change or a transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Members {
    /// The membership's log id (`term-index`).
    pub membership: String,
    /// The names of the voters.
    pub voters: Vec<String>,
    /// The names of the learners.
    pub learners: Vec<String>,
    /// The primary's name, if it is known.
    pub primary: Option<String>,
}

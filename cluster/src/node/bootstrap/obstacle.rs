//! What keeps an empty server from getting a replica. The server logs it, waits, and tries again.

use super::question::IF_IT_LIVES;
use crate::transport::lane::AskError;

#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Obstacle {
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("; "))]
    Several(Vec<Obstacle>),
    #[error(transparent)]
    Unanswered(#[from] AskError),

    // The peers cannot bootstrap a cluster together.
    #[error("{peer} is founding or joining a cluster")]
    Entering { peer: String },
    #[error("{peer} {misfit}")]
    Misfit { peer: String, misfit: Misfit },
    #[error("all peers are empty, and this node is not one of --peers, so it only joins")]
    NotAPeer,
    #[error("all peers are witnesses, but a cluster needs a data server")]
    OnlyWitnesses,
    #[error("{peer} has not reached all peers yet")]
    NoView { peer: String },
    #[error("cannot read {flag}: {cause}")]
    Unreadable { flag: &'static str, cause: String },
    #[error("{peer} cannot read {flag}: {cause}")]
    UnreadableAt { peer: String, flag: &'static str, cause: String },
    #[error("{peer} finds {theirs} at {flag}, but this node finds {ours}")]
    OtherBackups { peer: String, flag: &'static str, theirs: String, ours: String },
    #[error("{peer} founds the cluster; if that lasts, its log says why")]
    OtherFounder { peer: String },

    // The backups cannot be restored now.
    /// The error of a call of [`super::Backups`].
    #[error("{0}")]
    Location(String),
    /// A successor that cannot write now could stop a healthy original later, when it can.
    #[error(
        "a restore must write to --restore-from, and to the old cluster's own location if it can read that: {0}. \
         Give the peers write access there, or no access to a location that is lost. For a copy or a rehearsal, \
         use --clone-from or `quorate cluster restore`, which only read"
    )]
    Unwritable(String),
    #[error(
        "a clone needs its own secret, but this is the original's. Replace it with the output of \
         `quorate node secret`"
    )]
    SameSecret,
    #[error(
        "cluster {cluster} is not lost: {name} answers at {peer}. {IF_IT_LIVES}. If it has lost its majority, \
         run `quorate recover plan` there"
    )]
    OriginalAnswers { cluster: String, name: String, peer: String },
    #[error(
        "cluster {cluster} may still run: {cause}. The restore begins when it has been silent for {secs} s. \
         {IF_IT_LIVES}"
    )]
    OriginalMayRun { cluster: String, cause: &'static str, secs: u64 },
    #[error("cluster {cluster} may still answer the challenge in {location}. {IF_IT_LIVES}")]
    OpenChallenge { cluster: String, location: String },
    #[error("another cluster or site has created epoch {number} in {location}")]
    EpochTaken { number: u64, location: String },
    /// What a person must decide. The other peers repeat it.
    #[error("{0}")]
    Question(String),

    // This server cannot enter the cluster of its peers.
    #[error("{peer} does not name its cluster")]
    UnknownCluster { peer: String },
    #[error("{}. Correct --peers, or stop the nodes of the wrong cluster", .memberships.join(", but "))]
    SeveralClusters { memberships: Vec<String> },
    #[error(
        "this directory is from before the bootstrap, and may be an old copy. It gets a replica when the other \
         peers have a primary, or all of them answer. Start those that are down"
    )]
    MayBeOldCopy,
    #[error("the cluster of {peer} does not admit this node: {cause}")]
    NotAdmitted { peer: String, cause: String },
    #[error("cannot create this node's replica: {cause}")]
    NotCreated { cause: String },
}

/// Why a peer cannot bootstrap a cluster with this server. The text follows its address.
#[derive(Debug, Clone, thiserror::Error)]
pub(super) enum Misfit {
    #[error("has other --peers: {}", .0.join(","))]
    Peers(Vec<String>),
    #[error("differs in --clone-from")]
    Clones,
    #[error("runs another version of the program")]
    Version,
    #[error("is the same node as another peer, or has a copy of its data directory")]
    Nonce,
    #[error("has the name {0}, as another peer does; set --name")]
    Name(String),
}

//! The rare paths of this crate that the simulator should reach: see [`quorate_machine::sometimes`].

quorate_machine::marks! {
    // Commands and reads.
    ENTRY: "a primary appends an entry",
    DEPOSED_WITH_ENTRY: "a primary is deposed with an entry in flight",
    DEPOSED_WITH_FORWARDED: "a primary is replaced before it answers forwarded commands",
    INITIAL_MEMBER: "an empty server becomes a first voter of a new cluster",
    READ_NOT_CONFIRMED: "openraft confirms a read, and the record of replies does not",
    COMMITS_STALL: "a primary rejects writes because its entries stay uncommitted",
    CLOCK_IGNORED: "a new primary ignores its wall clock",

    // Replication.
    VOTE: "a server grants a vote",
    ACKNOWLEDGEMENT: "a follower acknowledges entries",
    NO_ROOM_FOR_ENTRIES: "a follower rejects entries because its disk is full",
    NO_ROOM_FOR_SNAPSHOT: "a follower rejects a snapshot because its disk is full",
    INSTALL_DURING_TRANSFER: "leadership is transferred while a voter installs a snapshot",
    FENCED: "a running server is fenced because it lost acknowledged entries",
    REJOIN: "a server moves its replica aside and joins again",

    // Leadership.
    TRANSFER: "a primary begins to transfer leadership",
    TRANSFER_FAILS: "a primary steps down because its successor did not take over",
    SUCCESSION: "a voter stands for election because a detector reports the primary's death",
    LATE_NOTICE: "a server ignores the notice of a death in another term",
    HUNG_SYNC_PROBED: "a primary with a hung sync probes the other disks",
    HUNG_SYNC_LEFT: "a primary hands over because its sync hangs",
    HUNG_FLUSH_LEFT: "a primary hands over because its flush hangs",
    STUCK_PRIMARY_LEFT: "a primary that cannot write hands over to a quorum that can",
    WITNESS_LEADS: "a witness is elected",

    // Membership.
    CHANGE: "a primary begins to change the membership",
    JOINT_WITHOUT_ITS_PRIMARY: "a new primary finishes the joint membership of an earlier one",
    PRIMARY_LEAVES: "a membership change takes the primary's vote",
    TAKEN_BACK: "a removed server becomes a learner again",
    SENDER_IN_DOUBT: "a server asks the others about the sender of a Raft request",
}

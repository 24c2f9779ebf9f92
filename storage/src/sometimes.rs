//! The rare paths of this crate that the simulator should reach: see [`quorate_machine::sometimes`].

quorate_machine::marks! {
    // The log.
    RECOVERY: "recovery begins to repair the files of the log",
    PURGE: "flushed entries are purged",
    TORN_TAIL: "recovery cuts a torn tail",
    LOST_TAIL: "recovery finds that the log ends before its mark",
    LOG_RENEWED: "a damaged log is replaced without a loss",
    SYNC_FAILS: "a sync of the log fails",
    TRUNCATION: "uncommitted entries are replaced",
    READ_FROM_DISK: "an entry is read that has left the cache",
    FILE_REUSED: "a purged file of the log is used again",

    // The tables.
    FLUSH: "a flush has written the tables",
    FLUSH_BESIDE_SNAPSHOT: "a flush saves old rows for a running snapshot",
    INSTALL: "a snapshot is installed",
    INSTALL_INTERRUPTED: "recovery removes the tables that an interrupted install has left",
    RETRY_FROM_SNAPSHOT: "a retry gets a reply that came with a snapshot",
}

//! Everything that the doctor can find, with causes and fixes.

use std::fmt;

use serde::Serialize;

/// How urgent a finding is. Errors sort first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Severity {
    /// Something is broken.
    Error,
    /// The cluster works, but is at risk.
    Warning,
}

#[derive(Debug, Serialize)]
pub(super) struct Finding {
    /// A stable name for scripts.
    pub(super) code: &'static str,
    pub(super) severity: Severity,
    title: &'static str,
    evidence: Vec<String>,
    cause: &'static str,
    fix: &'static str,
}

impl Finding {
    /// Returns the finding if there is any evidence for it.
    pub(super) fn given(self, evidence: impl IntoIterator<Item = String>) -> Option<Self> {
        let evidence = Vec::from_iter(evidence);
        (!evidence.is_empty()).then_some(Self { evidence, ..self })
    }

    /// Replaces advice about separate processes by that for a cluster of nodes.
    pub(super) fn for_nodes(self) -> Self {
        let (cause, fix) = match self.fix {
            fix if fix == NO_DETECTOR.fix || fix == NO_MANAGER.fix => (
                "A node is down or hangs, a firewall blocks the port of its LFD, or a server does not run as a \
                 node yet.",
                "Start or restart `quorate node` on that machine, and check the firewall.",
            ),
            fix if fix == NOT_SETTLED.fix || fix == TWO_VOTERS.fix => (
                self.cause,
                "Start the nodes that are down. For a new or wiped machine, `quorate node token` prints the \
                 join command. `quorate rm explain` shows what the manager waits for.",
            ),
            fix if fix == UNREACHABLE.fix => (
                self.cause,
                "Start `quorate node` on that machine, or correct its --host. If it is gone for good, replace \
                 it: `quorate node token` prints the join command.",
            ),
            fix if fix == PARTLY_UNREACHABLE.fix => {
                (self.cause, "Read the node's log. Check its --host, and the firewalls.")
            }
            _ => return self,
        };
        Self { cause, fix, ..self }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { code, severity, title, evidence, cause, fix } = self;
        let severity = if *severity == Severity::Error { "error" } else { "warning" };
        let evidence = evidence.join("\n            ");
        write!(
            f,
            "{severity}: {title} [{code}]\n  evidence: {evidence}\n  cause:    {cause}\n  fix:      {fix}"
        )
    }
}

pub(super) const UNREACHABLE: Finding = Finding {
    code: "unreachable",
    severity: Severity::Error,
    title: "a server cannot be reached",
    evidence: Vec::new(),
    cause: "The server is down, it advertises a wrong address, or a firewall blocks its port.",
    fix: "Start the server, or correct its --advertise and --peer-advertise. If it is gone for \
            good: `quorate cluster remove NAME`",
};

/// The same, if all servers show signs of life.
pub(super) const PARTLY_UNREACHABLE: Finding = Finding {
    code: "unreachable",
    severity: Severity::Error,
    title: "a server runs, but does not answer everybody",
    evidence: Vec::new(),
    cause: "It advertises a wrong address, a firewall blocks its port, or its checkup has failed.",
    fix: "Read the server's log. Check its --advertise and --peer-advertise, and the firewalls.",
};

pub(super) const NO_PRIMARY: Finding = Finding {
    code: "no_primary",
    severity: Severity::Error,
    title: "the cluster has no primary, so it accepts no writes",
    evidence: Vec::new(),
    cause: "Fewer than a majority of the voters can reach each other.",
    fix: "Start the servers that are down. If most are lost for good: `quorate recover plan`",
};

pub(super) const CLOCK_OFFSET: Finding = Finding {
    code: "clock_offset",
    severity: Severity::Warning,
    title: "the clocks of the servers differ",
    evidence: Vec::new(),
    cause: "A clock is not synchronized. After a failover, sessions and leases can expire early.",
    fix: "On each machine: `timedatectl set-ntp true`",
};

pub(super) const SLOW_DISK: Finding = Finding {
    code: "slow_disk",
    severity: Severity::Warning,
    title: "a disk syncs slowly",
    evidence: Vec::new(),
    cause: "The disk is slow, busy or failing. Every write waits for the disks of a majority.",
    fix: "Find other users of the disk with `pidstat -d 1`, or move the data directory to an SSD.",
};

pub(super) const LOW_RESOURCES: Finding = Finding {
    code: "low_resources",
    severity: Severity::Warning,
    title: "a server has little disk space, or few inodes or file descriptors",
    evidence: Vec::new(),
    cause: "The disk is filling up, or a limit is low. The server may soon reject writes or clients.",
    fix: "Find what to delete with `du -h DIR` and `df -i DIR`. For descriptors, restart the \
            server after `ulimit -n 65536`, or with LimitNOFILE=65536.",
};

pub(super) const MIXED_VERSIONS: Finding = Finding {
    code: "mixed_versions",
    severity: Severity::Warning,
    title: "the servers run different programs",
    evidence: Vec::new(),
    cause: "An upgrade has not reached all servers.",
    fix: "Upgrade the others, each after `quorate cluster safe-to-stop NAME`.",
};

pub(super) const NOT_FINALIZED: Finding = Finding {
    code: "not_finalized",
    severity: Severity::Warning,
    title: "an upgrade is not finalized",
    evidence: Vec::new(),
    cause: "The cluster still behaves like the old program, so that you can return to it.",
    fix: "`quorate cluster upgrade finalize`",
};

/// The same, for a cluster from before 0.2.0.
pub(super) const NOT_FINALIZED_CONVERTED: Finding = Finding {
    code: "not_finalized",
    severity: Severity::Warning,
    title: "an upgrade is not finalized",
    evidence: Vec::new(),
    cause: "The cluster still behaves like a build before 0.2.0. The first start has converted any \
            data directory of disk format 5, so the old program may no longer open it.",
    fix: "`quorate cluster upgrade finalize`",
};

pub(super) const NOT_SETTLED: Finding = Finding {
    code: "not_settled",
    severity: Severity::Warning,
    title: "the cluster is not fully redundant",
    evidence: Vec::new(),
    cause: "A server is missing, or a repair is in progress.",
    fix: "Start the missing servers; without a manager, run `quorate cluster promote NAME`. \
            `quorate rm explain` shows what a manager waits for. If you want fewer servers: `quorate \
            cluster set target-size N`",
};

pub(super) const HASHES_DIFFER: Finding = Finding {
    code: "hashes_differ",
    severity: Severity::Error,
    title: "servers have different data at the same revision",
    evidence: Vec::new(),
    cause: "A service is not deterministic, or a disk or the memory has damaged data.",
    fix: "Keep all data directories, and start the voters that are down. At the next checkpoint, a \
            server that differs from a majority repairs itself. If the finding stays, see \
            \"Different data\" in the book's page on troubleshooting.",
};

/// The same, if no hash can get a majority.
pub(super) const NO_MAJORITY: Finding = Finding {
    code: "hashes_differ",
    severity: Severity::Error,
    title: "servers have different data at the same revision, and none has a majority",
    evidence: Vec::new(),
    cause: "A service is not deterministic, or disks or the memory have damaged data. The servers \
            cannot tell which data is correct.",
    fix: "Make a correct server the primary with `quorate cluster transfer NAME`. Then restart the \
            others with empty directories, one at a time, and keep the old ones.",
};

pub(super) const LOW_MEMORY: Finding = Finding {
    code: "low_memory",
    severity: Severity::Warning,
    title: "a server uses much of its memory",
    evidence: Vec::new(),
    cause: "The memory grows with the data that was written since the start, on all servers alike. \
            Installing a snapshot can need as much again.",
    fix: "Add memory, delete data, or stop the growth with `quorate cluster set max-state-size SIZE`. \
            A restart, one server at a time, frees some memory.",
};

pub(super) const STATE_SIZE: Finding = Finding {
    code: "state_size",
    severity: Severity::Warning,
    title: "the data is near max-state-size",
    evidence: Vec::new(),
    cause: "At the limit, the cluster refuses writes that add data. Reads and deletions still work.",
    fix: "Delete data. If the servers have enough memory: `quorate cluster set max-state-size SIZE`",
};

pub(super) const NO_DETECTOR: Finding = Finding {
    code: "no_detector",
    severity: Severity::Warning,
    title: "a fault detector is missing",
    evidence: Vec::new(),
    cause: "The detector is not running, or --gfd is missing. The cluster cannot replace a dead \
            server by itself.",
    fix: "Start `quorate gfd` once, and `quorate lfd --gfd HOST:PORT … -- server …` for each \
            server. With --adopt-only, also give --gfd to the server.",
};

pub(super) const NO_MANAGER: Finding = Finding {
    code: "no_manager",
    severity: Severity::Warning,
    title: "no replication manager is running",
    evidence: Vec::new(),
    cause: "The manager is down, or follows another detector. Nobody repairs the membership.",
    fix: "`quorate rm --listen IP:PORT --gfd HOST:PORT`",
};

pub(super) const TWO_VOTERS: Finding = Finding {
    code: "two_voters",
    severity: Severity::Warning,
    title: "the cluster stops if either of its two voters fails",
    evidence: Vec::new(),
    cause: "A majority of two voters is both of them.",
    fix: "Add a third server, or a witness: `quorate server --role witness --join HOST:PORT …`. \
            Then: `quorate cluster promote NAME`",
};

pub(super) const TIMEOUTS: Finding = Finding {
    code: "timeouts",
    severity: Severity::Warning,
    title: "the timeouts do not fit",
    evidence: Vec::new(),
    cause: "They differ between servers, or are too short for the network. Both cause needless \
            elections.",
    fix: "Restart all servers with the same `--heartbeat TIME --election-timeout TIME`. The \
            election timeout should be at least five round trips.",
};

pub(super) const NO_BACKUP: Finding = Finding {
    code: "no_backup",
    severity: Severity::Warning,
    title: "there is no recent verified backup",
    evidence: Vec::new(),
    cause: "There is no schedule, or its backups fail; the primary's log then says why.",
    fix: "`quorate backup schedule --every 1h --to DEST`",
};

pub(super) const BACKUP_DESTINATION: Finding = Finding {
    code: "backup_destination",
    severity: Severity::Error,
    title: "a server cannot write the scheduled backups",
    evidence: Vec::new(),
    cause: "Its credentials or permissions are wrong, or the destination is full or unreachable.",
    fix: "Correct the destination, or, for S3, the AWS_* variables of the server. To test \
            it: `quorate backup create DEST --servers URL`",
};

pub(super) const BACKUP_MISSING: Finding = Finding {
    code: "backup_missing",
    severity: Severity::Error,
    title: "a server does not find the newest backup",
    evidence: Vec::new(),
    cause: "The destination is a local directory on each machine, so the backups are scattered, and \
            are lost with their machine. Or somebody has deleted the backup.",
    fix: "Use S3, or a file system that all servers share: `quorate backup schedule --every 1h --to \
            DEST`",
};

pub(super) const HTTP_CERTIFICATE: Finding = Finding {
    code: "http_certificate",
    severity: Severity::Error,
    title: "the certificate of --http-cert has expired, or soon will",
    evidence: Vec::new(),
    cause: "Nobody has renewed it. Browsers and other HTTP clients refuse an expired certificate.",
    fix: "Replace the files of --http-cert and --http-key. The server reads them within 5 s.",
};

pub(super) const CERTIFICATE: Finding = Finding {
    code: "certificate",
    severity: Severity::Error,
    title: "a server's certificate expires soon",
    evidence: Vec::new(),
    cause: "The server should have renewed it ten days before its end, but cannot write DIR/secrets.",
    fix: "Make the data directory writable for the server. `quorate cluster ca show --data DIR` \
            shows the new date within a minute.",
};

pub(super) const DAMAGED: Finding = Finding {
    code: "damaged",
    severity: Severity::Error,
    title: "a data directory is damaged or incomplete",
    evidence: Vec::new(),
    cause: "The disk has lost or changed data, or somebody has deleted files.",
    fix: "Check the disk. If the other servers work: `quorate server --rejoin …`. Otherwise: \
            `quorate recover plan DIR…` or `quorate cluster restore`",
};

pub(super) const FENCED: Finding = Finding {
    code: "fenced",
    severity: Severity::Error,
    title: "a server must not start with this directory",
    evidence: Vec::new(),
    cause: "Its log no longer matches that of its cluster.",
    fix: "Run `quorate server` with its usual flags. It exits, and prints the remedy for this \
            case.",
};

pub(super) const MIXED_IDENTITIES: Finding = Finding {
    code: "mixed_identities",
    severity: Severity::Error,
    title: "the directories are not different members of one cluster",
    evidence: Vec::new(),
    cause: "A directory was copied, or is left from another cluster.",
    fix: "Move the wrong one away, and let its server join: `quorate server --join HOST:PORT …`",
};

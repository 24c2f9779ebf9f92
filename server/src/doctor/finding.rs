//! Everything that the doctor can find, with causes and fixes.

use std::collections::BTreeMap;

use quorate_api::doctor::{Finding, Severity};

/// A kind of finding: all that it says, except the evidence. `{names}` stands for the servers.
#[derive(Debug)]
pub struct Kind {
    pub(super) code: &'static str,
    severity: Severity,
    title: &'static str,
    cause: &'static str,
    fix: &'static str,
}

impl Kind {
    /// Returns the finding if there is any evidence for it.
    pub fn given(self, evidence: impl IntoIterator<Item = String>) -> Option<Finding> {
        let mut finding = Finding::new(self.code, self.severity, self.title);
        (finding.cause, finding.fix) = (self.cause.to_owned(), self.fix.to_owned());
        finding.evidence.extend(evidence);
        (!finding.evidence.is_empty()).then_some(finding)
    }

    /// As [`Self::given`], for a finding about the servers `names`.
    pub(super) fn about(self, names: &[&str], evidence: impl IntoIterator<Item = String>) -> Option<Finding> {
        let (mut finding, names) = (self.given(evidence)?, list(names));
        for text in [&mut finding.title, &mut finding.fix] {
            *text = text.replace("{names}", &names);
        }
        Some(finding)
    }

    /// As [`Self::about`], with an observation for each server.
    pub(super) fn on(self, servers: &Observations<'_>) -> Option<Finding> {
        let evidence = servers.iter().map(|(name, observed)| format!("{name}: {observed}"));
        self.about(&Vec::from_iter(servers.keys().copied()), evidence)
    }
}

/// What is wrong with each server, by its name.
pub(super) type Observations<'a> = BTreeMap<&'a str, String>;

/// Returns `a`, `a and b`, or `a, b and c`.
pub(super) fn list(names: &[&str]) -> String {
    match names {
        [others @ .., last] if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => names.concat(),
    }
}

/// Defines all kinds, and counts the errors among them.
macro_rules! kinds {
    ($($(#[$doc:meta])* pub const $name:ident: Kind = $kind:expr;)*) => {
        $(
            #[doc = concat!("The finding `", stringify!($name), "`.")]
            $(#[$doc])*
            pub const $name: Kind = $kind;
        )*
        /// The number of kinds that are errors. `tests/linked/advice` compiles only with a test for each.
        pub const ERRORS: usize = 0 $(+ matches!($name.severity, Severity::Error) as usize)*;
    };
}

kinds! {
    /// `outage` writes the fix of this kind, and of those that derive from it.
    pub const SILENT: Kind = Kind {
        code: "unreachable",
        severity: Severity::Error,
        title: "{names} does not answer",
        cause: "The machine is off, Quorate does not run there or waits for its peers, or the network is broken.",
        fix: "",
    };

    pub const DOWN: Kind = Kind {
        title: "the machine of {names} is up, but its server is dead",
        cause: "The server has crashed, hangs, or cannot start, for example on a full disk.",
        ..SILENT
    };

    pub const HELD: Kind = Kind {
        title: "{names} is held down",
        cause: "Somebody has told its detector to keep the server down, or the server has fenced itself.",
        ..SILENT
    };

    pub const CUT_OFF: Kind = Kind {
        title: "some connections of {names} fail",
        cause: "The server runs. The network or a firewall blocks a port, DNS or the server gives a wrong \
                address, or it is still starting.",
        ..SILENT
    };

    pub const FOREIGN: Kind = Kind {
        title: "{names} has the data of another cluster",
        cause: "Its disk is left from an earlier cluster, or the addresses of two clusters are mixed up.",
        ..SILENT
    };

    pub const NO_PRIMARY: Kind = Kind {
        code: "no_primary",
        title: "there is no majority without {names}, so writes fail",
        cause: "A primary needs a majority of the voters. If the network is split, the other side may have one.",
        ..SILENT
    };

    /// The same, although all voters answer.
    pub const NO_ELECTION: Kind = Kind {
        code: "no_primary",
        severity: Severity::Error,
        title: "the voters answer, but have elected no primary, so writes fail",
        cause: "An election is in progress, or a round trip plus a sync takes over a second.",
        fix: "Wait a few seconds. `quorate cluster events` shows the elections.",
    };

    pub const CACHED_ADDRESS: Kind = Kind {
        code: "dns",
        severity: Severity::Warning,
        title: "DNS look-ups of {names} fail or are slow, so servers use the last good addresses",
        cause: "A name server is down, or has lost a record. New machines and new clients need it.",
        fix: "Check the name server, /etc/resolv.conf, and the DNS records of {names}.",
    };

    pub const NO_ADDRESS: Kind = Kind {
        severity: Severity::Error,
        title: "DNS look-ups of {names} fail, so some servers cannot connect",
        ..CACHED_ADDRESS
    };

    pub const FULL_DISK: Kind = Kind {
        code: "low_resources",
        severity: Severity::Error,
        title: "the disk is full on {names}",
        cause: "The free space is below the server's reserve, so it refuses new data.",
        fix: "Free some space on {names}, or delete keys or jobs. The server then resumes by itself. In the data \
              directory, delete only old replicas (set-aside/node-*), and only while all other servers are ready.",
    };

    /// The same, if the other voters that work are no majority.
    pub const NO_ROOM_TO_WRITE: Kind = Kind {
        title: "the disk is full on {names}, so all writes of new data fail",
        cause: "A write needs a majority of the voters above their disk reserves, and too few are left.",
        ..FULL_DISK
    };

    pub const NO_ROOM_TO_CATCH_UP: Kind = Kind {
        title: "the server is behind on {names}, and its disk is nearly full",
        cause: "To catch up from a snapshot, a server needs room for twice the data, above its reserve.",
        ..FULL_DISK
    };

    /// The same, if the primary cannot commit without that server.
    pub const NO_ROOM_TO_COMMIT: Kind = Kind {
        title: "the majority needs {names}, whose disk is too full to catch up, so all writes fail",
        ..NO_ROOM_TO_CATCH_UP
    };

    pub const CLOCK_OFFSET: Kind = Kind {
        code: "clock_offset",
        severity: Severity::Warning,
        title: "the clock on {names} differs from the others",
        cause: "A clock is not synchronized. Timestamps, delayed jobs and the expiry of tokens follow the clocks.",
        fix: "On {names}: `timedatectl set-ntp true`",
    };

    pub const LOGGED_TIME_AHEAD: Kind = Kind {
        code: "logged_time_ahead",
        severity: Severity::Warning,
        title: "the logged time is ahead of the clocks",
        cause: "The clock of a primary was ahead. The logged time never goes back, so it runs at half speed until \
                the clocks have caught up. Meanwhile, delayed jobs wait longer, and tokens expire later.",
        fix: "Check the clocks with `timedatectl`, and wait. To restore a moment of this span, give --at a revision.",
    };

    pub const DAMAGED_TABLES: Kind = Kind {
        title: "the tables of {names} are damaged",
        cause: "The disk has changed data. The server returns no damaged value, but cannot write a backup.",
        fix: "Check the disk. The server fetches a new copy once another one is the primary, so start all \
                dead servers. If no server is intact, stop them all and run `quorate recover plan DIR…`. If that \
                cannot mend them, only a backup helps: `quorate cluster restore`.",
        ..DAMAGED
    };

    pub const SLOW_DISK: Kind = Kind {
        code: "slow_disk",
        severity: Severity::Warning,
        title: "the disk syncs slowly on {names}",
        cause: "The disk is slow, busy or failing. Every write waits for the disks of a majority.",
        fix: "Find other users of the disk with `pidstat -d 1`, or move the data directory to an SSD.",
    };

    pub const LOW_RESOURCES: Kind = Kind {
        code: "low_resources",
        severity: Severity::Warning,
        title: "disk space, inodes or file descriptors are low on {names}",
        cause: "The disk is filling up, or a limit is low. The server may soon reject writes or clients.",
        fix: "Free some space on {names}. For descriptors, restart Quorate there after `ulimit -n 65536`, or \
                with LimitNOFILE=65536.",
    };

    pub const MIXED_VERSIONS: Kind = Kind {
        code: "mixed_versions",
        severity: Severity::Warning,
        title: "the servers run different programs",
        cause: "An upgrade has not reached all servers.",
        fix: "Upgrade the others, each after `quorate cluster safe-to-stop NAME`.",
    };

    pub const NOT_FINALIZED: Kind = Kind {
        code: "not_finalized",
        severity: Severity::Warning,
        title: "an upgrade is not finalized",
        cause: "The cluster still behaves like the old program, so that you can return to it.",
        fix: "`quorate cluster upgrade finalize`",
    };

    pub const NOT_SERVED: Kind = Kind {
        severity: Severity::Error,
        cause: "The cluster's version is older than that of release 0.7.0, so a server with the new program is not \
                ready, and serves no clients.",
        fix: "If other servers still run the old program, roll the upgraded ones back, and upgrade again afterwards. \
              Start all servers, or remove those that are lost. Then run `quorate cluster upgrade finalize`",
        ..NOT_FINALIZED
    };

    pub const NOT_SETTLED: Kind = Kind {
        code: "not_settled",
        severity: Severity::Warning,
        title: "the cluster is not fully redundant",
        cause: "A server is dead, or a repair is in progress.",
        fix: "Start the dead servers; without a manager, run `quorate cluster promote NAME`. \
                `quorate rm explain` shows what a manager waits for. If you want fewer servers: `quorate \
                cluster set target-size N`",
    };

    pub const NOT_SETTLED_NODES: Kind = Kind {
        cause: "Too few machines have joined, or a repair is in progress.",
        fix: "A machine joins with the cluster's secret, or with the command that `quorate node token` prints. \
                On the primary, `quorate rm explain` shows what the manager waits for. If you want fewer \
                machines: `quorate cluster set target-size N`",
        ..NOT_SETTLED
    };

    pub const REMOVED: Kind = Kind {
        code: "not_settled",
        severity: Severity::Warning,
        title: "{names} is not a member of the cluster",
        cause: "A person or the manager has removed it, so it serves no clients.",
        fix: "To bring {names} back with its data, let it run, and add it with `quorate cluster promote NAME`. If \
              it was removed for good, it needs an empty data directory.",
    };

    pub const REMOVED_NODE: Kind = Kind {
        fix: "To bring {names} back with its data, let its node run: the manager then adds it. If it was removed \
              for good, it needs an empty data directory.",
        ..REMOVED
    };

    pub const NOT_READY: Kind = Kind {
        title: "the server is not ready on {names}",
        cause: "It is catching up, or its replica must be replaced.",
        fix: "Follow its progress with `quorate cluster status`. If it makes none, read the log on {names}.",
        ..NOT_SETTLED
    };

    /// Two replicas have different state hashes at one revision.
    pub const HASHES_DIFFER: Kind = Kind {
        code: "hashes_differ",
        severity: Severity::Error,
        title: "servers have different data at the same revision",
        cause: "A service is not deterministic, or a disk or the memory has damaged data.",
        fix: "Keep all data directories, and start the dead voters. At the next checkpoint, a \
                server that differs from a majority repairs itself. If the finding stays, see \
                \"Different data\" in the book's page on troubleshooting.",
    };

    /// The same, if no hash can get a majority.
    pub const NO_MAJORITY: Kind = Kind {
        code: "hashes_differ",
        severity: Severity::Error,
        title: "servers have different data at the same revision, and none has a majority",
        cause: "A service is not deterministic, or disks or the memory have damaged data. The servers \
                cannot tell which data is correct.",
        fix: "Make a correct server the primary with `quorate cluster transfer NAME`. Then restart the \
                others with empty directories, one at a time, and keep the old ones.",
    };

    pub const UNHEALTHY: Kind = Kind {
        code: "unhealthy",
        severity: Severity::Warning,
        title: "requests wait for the tables on {names}",
        cause: "The disk is overloaded or failing. A primary hands over only to a server whose disk is better.",
        fix: "Check the disk, and what else uses it.",
    };

    pub const LOW_MEMORY: Kind = Kind {
        code: "low_memory",
        severity: Severity::Warning,
        title: "the server uses much of the memory on {names}",
        cause: "The memory grows with the data, on all servers alike. Installing a snapshot can need as much \
                again.",
        fix: "Add memory, delete data, or stop the growth with `quorate cluster set max-state-size SIZE`.",
    };

    pub const DATA_MEMORY: Kind = Kind {
        code: "data_memory",
        severity: Severity::Warning,
        title: "the data is near its share of the memory on {names}",
        cause: "When it fills that share on a majority of the voters, the cluster refuses writes that add data. A \
                server with less memory than the others can be killed before that.",
        fix: "Delete data, such as finished jobs (`quorate jobs purge QUEUE`), or shorten `idempotency-ttl` if \
              clients send idempotency keys. Or restart the servers with more memory, one at a time.",
    };

    pub const MEMORY_FULL: Kind = Kind {
        severity: Severity::Error,
        title: "the cluster refuses new data",
        cause: "The servers need the rest of their memory to run. Reads and deletions still work.",
        fix: "Delete data, such as finished jobs (`quorate jobs purge QUEUE`). Or restart the servers with more memory, \
              one at a time.",
        ..DATA_MEMORY
    };

    pub const MEMORY_WASTED: Kind = Kind {
        cause: "Most voters have nearly used up their memory, although the data needs less. Reads still work.",
        fix: "Restart the servers one at a time, each after `quorate cluster safe-to-stop NAME`. If that does \
              not last, give them more memory.",
        ..MEMORY_FULL
    };

    pub const STATE_SIZE: Kind = Kind {
        code: "state_size",
        severity: Severity::Warning,
        title: "the data is near max-state-size",
        cause: "At the limit, the cluster refuses writes that add data. Reads and deletions still work.",
        fix: "Delete data, such as finished jobs (`quorate jobs purge QUEUE`), or shorten `idempotency-ttl` if \
              clients send idempotency keys. If the servers have enough memory: `quorate cluster set max-state-size SIZE`",
    };

    pub const STATE_FULL: Kind =
        Kind { severity: Severity::Error, title: "the cluster refuses new data", ..STATE_SIZE };

    pub const SHARED_NAMES: Kind = Kind {
        code: "shared_names",
        severity: Severity::Warning,
        title: "names have both a counter and a register",
        cause: "Before cluster version 7, a name could get both kinds. `kv` and Redis clients see only the counter.",
        fix: "For each name, delete the kind that you do not need: `quorate client delete --counter NAME`, or \
              `quorate client register delete --name NAME`",
    };

    pub const IDEMPOTENCY_KEYS: Kind = Kind {
        code: "idempotency_keys",
        severity: Severity::Warning,
        title: "the idempotency keys of a token are near their share",
        cause: "Keys get a share of the room that the data leaves. Beyond it, the cluster refuses that token's \
                writes with a new key. A library or a proxy may add a key to every request.",
        fix: "Let keys expire sooner with `quorate cluster set idempotency-ttl TIME`, but not before your clients' \
              last retry. Or add memory, and raise max-state-size if it is set.",
    };

    pub const NO_DETECTOR: Kind = Kind {
        code: "no_detector",
        severity: Severity::Warning,
        title: "a fault detector is missing",
        cause: "The detector is not running, or --gfd is missing. The cluster cannot replace a dead \
                server by itself.",
        fix: "Start `quorate gfd` once, and `quorate lfd --gfd HOST:PORT … -- server …` for each \
                server. With --adopt-only, also give --gfd to the server.",
    };

    /// The same among nodes, where one process has the detectors and the manager.
    pub const NO_NODE: Kind = Kind {
        title: "the server runs on {names}, but its node does not answer",
        cause: "The node was killed or hangs, a firewall blocks the port of its LFD, or the server does not run \
                as a node yet. Nothing relaunches that server after a crash.",
        fix: "Start the node on {names}. If it runs, check the firewall, or restart it.",
        ..NO_DETECTOR
    };

    pub const NO_MANAGER: Kind = Kind {
        code: "no_manager",
        severity: Severity::Warning,
        title: "no replication manager is running",
        cause: "The manager is down, or follows another detector. Nobody repairs the membership.",
        fix: "`quorate rm --listen IP:PORT --gfd HOST:PORT`",
    };

    pub const TWO_VOTERS: Kind = Kind {
        code: "two_voters",
        severity: Severity::Warning,
        title: "the cluster stops if either of its two voters fails",
        cause: "A majority of two voters is both of them.",
        fix: "Add a third server, or a witness: `quorate server --role witness --join HOST:PORT …`. \
                Then: `quorate cluster promote NAME`",
    };

    pub const TWO_NODES: Kind = Kind {
        fix: "Add a third machine, with the cluster's secret or the command that `quorate node token` prints.",
        ..TWO_VOTERS
    };

    pub const IDLE_WITNESS: Kind = Kind {
        code: "idle_witness",
        severity: Severity::Warning,
        title: "the witness does not break a tie",
        cause: "It votes only beside two data servers. So the cluster stops if half of the voters fail together.",
        fix: "Make the witness a data server, or run `quorate cluster resize 2`.",
    };

    pub const TIMEOUTS: Kind = Kind {
        code: "timeouts",
        severity: Severity::Warning,
        title: "the timeouts do not fit",
        cause: "They differ between servers, or are too short for the network. Both cause needless \
                elections.",
        fix: "Restart all servers with the same `--heartbeat TIME --election-timeout TIME`. Unless a round \
                trip takes over a second, leave both out.",
    };

    pub const TIMEOUTS_OF_NODES: Kind = Kind {
        fix: "Restart the nodes, one at a time, with the same QUORATE_HEARTBEAT and QUORATE_ELECTION_TIMEOUT. \
                Unless a round trip takes over a second, leave both out.",
        ..TIMEOUTS
    };

    pub const NO_BACKUP: Kind = Kind {
        code: "no_backup",
        severity: Severity::Warning,
        title: "there is no recent verified backup",
        cause: "There is no schedule, or its backups fail; the primary's log then says why.",
        fix: "`quorate backup schedule --every 1h --to DEST`",
    };

    pub const UNLISTED_MEMBER: Kind = Kind {
        code: "unlisted_member",
        severity: Severity::Warning,
        title: "--peers lacks a member on {names}",
        cause: "If all listed peers lose their data, they found a second cluster beside that member.",
        fix: "Restart {names} with all members in --peers, or remove the member: `quorate cluster remove NAME`",
    };

    pub const WRONG_SECRET: Kind = Kind {
        code: "wrong_secret",
        severity: Severity::Warning,
        title: "the secret on {names} would not let an empty node join",
        cause: "The file is missing or of another cluster, or a rotation or a recovery has replaced the CA.",
        fix: "On a node, run `quorate node secret --data DIR`. Put its output into the --secret-file of {names}. \
              But if a machine was away during a rotation, its secret is right: restart its node.",
    };

    pub const NO_RESTORE: Kind = Kind {
        code: "no_restore",
        severity: Severity::Warning,
        title: "a restore on {names} would not give this cluster's newest backed-up state",
        cause: "--restore-from differs from the location of the schedule, objects are missing there, or another \
                cluster writes there.",
        fix: "Correct --restore-from on {names}, or move the other cluster's folders away. If objects are missing: \
                `quorate backup create DEST`",
    };

    pub const SKIPPED_CALLS: Kind = Kind {
        code: "skipped_calls",
        severity: Severity::Warning,
        title: "calls of a service panic, and the servers skip them",
        cause: "The service has a bug. A skipped call changes nothing, and its client gets the refusal `panicked`. \
                All other commands continue.",
        fix: "`quorate cluster panics` prints the last call as lines for a golden script. Mend the service with a new \
              VERSION, and keep the panic for the old one. Then do a rolling upgrade, and finalize it.",
    };

    pub const STOPPED_SCHEDULE: Kind = Kind {
        code: "stopped_schedule",
        severity: Severity::Warning,
        title: "a job schedule does not fire",
        cause: "A schedule submits jobs with the rights of the token that added it, and only while its queue and the \
                cluster have room.",
        fix: "If it is paused, `quorate jobs schedule resume NAME` lets it run with your token. If its job is refused, make room. \
              `quorate jobs schedule list` shows all schedules.",
    };

    /// `{names}` stands for the id of the original.
    pub const UNCONDITIONAL_WRITES: Kind = Kind {
        code: "unconditional_writes",
        severity: Severity::Warning,
        title: "the backup location ignores the condition of a write",
        cause: "It lacks If-None-Match. Two sites that restore at the same instant can both win.",
        fix: "Choose another store. Until then, avoid --restore-mode auto, and restore only one site.",
    };

    pub const UNCONFIRMED_RESTORE: Kind = Kind {
        code: "unconfirmed_restore",
        severity: Severity::Warning,
        title: "this cluster was restored, but its original could still run",
        cause: "It has not replaced the original in each of that cluster's backup locations. Old servers that read such \
                a location would accept writes too.",
        fix: "After `cluster restore`, run `quorate backup schedule` with the original's location. Otherwise give the \
              servers access to that location, and keep the old servers off until then. If it is lost for good, with all \
              servers of cluster {names}: `quorate cluster set fence-original off`.",
    };

    pub const ARCHIVE_OLD: Kind = Kind {
        code: "archive_old",
        severity: Severity::Warning,
        title: "the archive lacks recent changes",
        cause: "The location is unreachable, full or too slow; the primary's log says which.",
        fix: "Correct the location. The primary then catches up, or writes a full backup.",
    };

    pub const BACKUP_DESTINATION: Kind = Kind {
        code: "backup_destination",
        severity: Severity::Error,
        title: "{names} cannot write the scheduled backups",
        cause: "Its credentials or permissions are wrong, the location is full or unreachable, or another \
                cluster may still use it.",
        fix: "If the evidence names no step, correct the location, or, for S3, the AWS_* variables of the \
                server. To test it: `quorate backup create DEST --servers URL`",
    };

    pub const BACKUP_MISSING: Kind = Kind {
        code: "backup_missing",
        severity: Severity::Error,
        title: "{names} cannot find the newest backup",
        cause: "The location is a local directory on each machine, so the backups are scattered, and \
                are lost with their machine. Or somebody has deleted the backup.",
        fix: "Use S3, or a file system that all servers share: `quorate backup schedule --every 1h --to \
                DEST`. If you copy the old backups there, leave out the folders epochs-…",
    };

    pub const HTTP_CERTIFICATE: Kind = Kind {
        code: "http_certificate",
        severity: Severity::Error,
        title: "the certificate of --http-cert on {names} has expired, or soon will",
        cause: "Nobody has renewed it. Browsers and other HTTP clients refuse an expired certificate.",
        fix: "Replace the files of --http-cert and --http-key. The server reads them within 5 s.",
    };

    pub const CERTIFICATE: Kind = Kind {
        code: "certificate",
        severity: Severity::Error,
        title: "the certificate expires soon on {names}",
        cause: "The server should have renewed it ten days before its end, but cannot write DIR/secrets.",
        fix: "Make the data directory writable for the server. `quorate cluster ca show --data DIR` \
                shows the new date within a minute.",
    };

    /// A data directory cannot be read completely.
    pub const DAMAGED: Kind = Kind {
        code: "damaged",
        severity: Severity::Error,
        title: "a data directory is damaged or incomplete",
        cause: "The disk has lost or changed data, or somebody has deleted files.",
        fix: "Check the disk. If the other servers work: `quorate server --rejoin …`. Otherwise: \
                `quorate recover plan DIR…` or `quorate cluster restore`",
    };

    /// The same for the directory of a node.
    pub const DAMAGED_NODE: Kind = Kind {
        fix: "Check the disk. If the other machines work, start the node: it rejoins as a new replica, or prints \
                what it needs. Otherwise: `quorate recover plan DIR…` or `quorate cluster restore`",
        ..DAMAGED
    };

    /// A service panics at a command in the log of a data directory.
    pub const SERVICE_PANICKED: Kind = Kind {
        code: "service_panicked",
        severity: Severity::Error,
        title: "a service panics at a command in the log",
        cause: "The service has a bug that no dry run has seen. Each server that applies the command stops there. \
                No data is lost.",
        fix: "If another server has applied the command, start this one with that server's build. Otherwise change \
                the service so that it refuses or handles this command, and change nothing else. Check the \
                new build with this command, and start it on all servers. These lines repeat the command in a \
                golden script:",
    };

    /// A data directory is marked as fenced.
    pub const FENCED: Kind = Kind {
        code: "fenced",
        severity: Severity::Error,
        title: "a server must not start with this directory",
        cause: "The server was removed, or its log no longer matches that of its cluster.",
        fix: "Run `quorate server` with its usual flags. It exits, and prints the remedy for this \
                case.",
    };

    /// The same for the directory of a node.
    pub const FENCED_NODE: Kind = Kind {
        fix: "Start the node: it rejoins as a new replica, or prints the remedy for this case.",
        ..FENCED
    };

    /// Data directories have the same node id, or different cluster ids.
    pub const MIXED_IDENTITIES: Kind = Kind {
        code: "mixed_identities",
        severity: Severity::Error,
        title: "the directories are not different members of one cluster",
        cause: "A directory was copied, or is left from another cluster.",
        fix: "Move the wrong one away, and let its server join: `quorate server --join HOST:PORT …`",
    };

    /// The same for the directories of nodes.
    pub const MIXED_NODES: Kind = Kind {
        fix: "Move the wrong one away, and restart its node with the cluster's secret. Or use the command that \
                `quorate node token` prints on another node.",
        ..MIXED_IDENTITIES
    };
}

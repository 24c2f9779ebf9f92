//! The built-in service "system": ticks, node ids, settings, checkpoints, versions, backups, the archive,
//! the addresses of detectors, and absent and removed servers.

use std::ops::Range;

use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Millis, Refusal};
use serde::{Deserialize, Serialize};

use super::versions::Versions;
use super::{absences, archive, backups, checkpoints, detectors, removals, settings, slew};

/// The namespace of the system's tables.
pub(super) const NAMESPACE: &str = crate::delta::SYSTEM_SERVICE;

const NODE_IDS: Table<(), u64> = Table::new("node_ids");
const ID_BASE: Table<(), u64> = Table::new("id_base");
/// How far atomic batches have moved new ids ahead of the revision. Absent before the first one.
pub(super) const EXTRA_IDS: Table<(), u64> = Table::new("extra_ids");
/// The first revision after the last restore of a state whose keys have no revisions.
pub(super) const RESTORED_AT: Table<(), u64> = Table::new("restored_at");

/// A command to the built-in service "system". New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SystemCommand {
    /// Advances the time: expires sessions, and lets services do work that is due.
    Tick,
    /// Allocates a new node id, for a server that joins with an empty disk.
    AllocateNodeId {
        /// The name of the server, for people who read the log.
        name: String,
    },
    /// Changes a setting of the cluster.
    Set {
        /// The name of the setting.
        name: String,
        /// The new value.
        value: String,
    },
    /// Sets a checkpoint.
    Checkpoint,
    /// Sets the base of this cluster's ids: all sessions, members, jobs and fencing tokens get
    /// higher numbers. It can only be set once. Logs of cluster version 1 begin with this command.
    SetIdBase {
        /// The new base.
        base: u64,
    },
    /// The first command of a new cluster: `SetIdBase` and `Finalize` in one revision.
    Init {
        /// The base of the ids, from [`id_base`].
        base: u64,
        /// What the first server's build supports.
        versions: Versions,
    },
    /// Raises the cluster's versions. A server whose build does not support them stops.
    Finalize(Versions),
    /// Claims the next scheduled backup.
    BeginBackup(backups::Run),
    /// Records a verified backup.
    EndBackup(backups::Record),
    /// Stores the addresses of a node's detectors. Needs cluster version 3.
    SetDetectors(detectors::Update),
    /// Records that a server is absent, or no longer is. Needs cluster version 4.
    SetAbsence {
        /// The name of the server.
        name: String,
        /// `None` if the server has returned, or was retired.
        absence: Option<absences::Absence>,
    },
    /// Records how far the archive reaches. Needs cluster version 4.
    Archive(archive::Advance),
    /// Records that the logged time is ahead of the wall clocks. Needs cluster version 5.
    Slew(slew::Slew),
    /// Begins the term of a primary that writes backups. Needs cluster version 6.
    #[serde(rename = "begin_tenure")]
    BeginWriterTerm {
        /// A random number, which no copy of these disks would choose.
        token: u64,
    },
    /// Records that replicas never become members again. Needs cluster version 7.
    RemoveForGood {
        /// The name of their server.
        name: String,
        /// The highest of their node ids. `None` means all that have been allocated.
        up_to: Option<u64>,
    },
}

/// The reply to a [`SystemCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SystemReply {
    /// The command was executed.
    Done,
    /// The new node id.
    NodeId(u64),
    /// The number of the new checkpoint.
    Checkpoint(u64),
}

/// The node id of the first server of a cluster, set by `cluster init`.
pub const FIRST_NODE_ID: u64 = 1;

/// Bases are multiples of this number, so the last digits of an id are the same as without a base.
const ID_BASE_UNIT: u64 = 1_000_000;
/// The range of the multiples. The largest base is below 10^13, so ids stay below 2^53, the limit
/// of exact integers in many JSON parsers.
const ID_BASE_MULTIPLES: Range<u64> = 1_000_000..10_000_000;
const _: () = assert!(ID_BASE_UNIT * ID_BASE_MULTIPLES.end < 1 << 53 >> 9);

/// Derives the base of a new cluster's ids from a random number. If a new cluster replaces an old
/// one at the same address, clients get different ids from it.
pub fn id_base(random: u64) -> u64 {
    let Range { start, end } = ID_BASE_MULTIPLES;
    (start + random % (end - start)) * ID_BASE_UNIT
}

/// The base of this cluster's ids; 0 if it has none.
pub(super) fn read_id_base(tables: &View<'_>) -> u64 {
    tables.get(&ID_BASE, &()).unwrap_or(0)
}

/// The state from which a restore or a recovery created this cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Predecessor {
    /// The id of the earlier cluster. A snapshot file does not contain it.
    pub cluster_id: Option<String>,
    /// The last revision that this cluster took over.
    pub revision: u64,
    /// The state hash at that revision.
    pub hash: u128,
    /// The logged time at that revision.
    pub time: Millis,
}

pub(super) const PREDECESSOR: Table<(), Predecessor> = Table::new("predecessor");

/// Skips `gap` ids and node ids. Returns the first new node id.
pub(super) fn skip_ids(tables: &mut Tables<'_>, gap: u64) -> u64 {
    let base = tables.get(&ID_BASE, &()).unwrap_or(0) + gap;
    let node_id = tables.get(&NODE_IDS, &()).unwrap_or(FIRST_NODE_ID) + gap;
    tables.put(&ID_BASE, &(), &base);
    tables.put(&NODE_IDS, &(), &node_id);
    node_id
}

/// The revision, time and hash at which a system command is applied.
#[derive(Clone, Copy)]
pub(super) struct At {
    pub(super) revision: u64,
    pub(super) time: Millis,
    /// The hash of all rows before the command.
    pub(super) hash: u128,
}

/// Applies a system command. `Tick` does nothing here, because the machine handles it.
pub(super) fn apply(tables: &mut Tables<'_>, command: SystemCommand, at: At) -> Result<SystemReply, Refusal> {
    match command {
        SystemCommand::Tick => Ok(SystemReply::Done),
        SystemCommand::AllocateNodeId { .. } => {
            let id = tables.get(&NODE_IDS, &()).unwrap_or(FIRST_NODE_ID) + 1;
            tables.put(&NODE_IDS, &(), &id);
            Ok(SystemReply::NodeId(id))
        }
        SystemCommand::Set { name, value } => {
            let destination = settings::archive_destination(tables);
            settings::set(tables, name, value, at.revision)?;
            if settings::archive_destination(tables) != destination {
                archive::clear(tables);
            }
            Ok(SystemReply::Done)
        }
        SystemCommand::Init { base, versions } => {
            apply(tables, SystemCommand::SetIdBase { base }, at)?;
            apply(tables, SystemCommand::Finalize(versions), at)
        }
        SystemCommand::Finalize(versions) => {
            let lost = Versions::read(tables).beyond(&versions);
            if !lost.is_empty() {
                let detail =
                    format!("versions cannot be lowered: the cluster already uses {}", lost.join(", "));
                return Err(Refusal::new("downgrade", detail));
            }
            versions.write(tables);
            if archive::end(tables).is_some() {
                // So a restore to a later moment replays no entry of the old version.
                backups::make_due(tables);
            }
            Ok(SystemReply::Done)
        }
        SystemCommand::BeginBackup(run) => backups::begin(tables, &run).map(|()| SystemReply::Done),
        SystemCommand::EndBackup(record) => backups::end(tables, &record).map(|()| SystemReply::Done),
        SystemCommand::Archive(advance) => archive::advance(tables, advance).map(|()| SystemReply::Done),
        SystemCommand::SetDetectors(update) => detectors::update(tables, &update).map(|()| SystemReply::Done),
        SystemCommand::SetAbsence { name, absence } => {
            absences::set(tables, name, absence);
            Ok(SystemReply::Done)
        }
        SystemCommand::Slew(span) => {
            tables.put(&slew::LAST, &(), &span);
            Ok(SystemReply::Done)
        }
        SystemCommand::BeginWriterTerm { token } => {
            backups::begin_writer_term(tables, token, at.revision);
            Ok(SystemReply::Done)
        }
        SystemCommand::RemoveForGood { name, up_to } => {
            let allocated = tables.get(&NODE_IDS, &()).unwrap_or(FIRST_NODE_ID);
            removals::record(tables, &name, up_to.unwrap_or(allocated));
            Ok(SystemReply::Done)
        }
        SystemCommand::Checkpoint => {
            let number = checkpoints::set(tables, at.revision, at.time, at.hash);
            Ok(SystemReply::Checkpoint(number))
        }
        SystemCommand::SetIdBase { base } => {
            if let Some(known) = tables.get(&ID_BASE, &()) {
                let detail = format!("the ids of this cluster begin after {known} already");
                return Err(Refusal::new("id_base_is_set", detail));
            }
            tables.put(&ID_BASE, &(), &base);
            Ok(SystemReply::Done)
        }
    }
}

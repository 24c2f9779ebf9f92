//! The versions that the cluster has finalized. They decide how commands are applied, so that an old
//! build and a new one have the same state during an upgrade, and so that old logs and archives replay to
//! their hashes. The table names what each version changes in `apply`.
//!
//! | cluster version | release | what it adds |
//! |---|---|---|
//! | 1 | none | This is the version of a cluster that has no row for its versions. |
//! | 2 | 0.2.0 | Versions, refusals without texts in the state, records of backups, and repeated joins. |
//! | 3 | 0.3.0 | Limits on the state and on each principal, the revocation of join tokens and sessions, the addresses of detectors, waits for copies, the progress of jobs across attempts, takeovers in the chat, the uptime, fences, packed events, and the services for locks, keys, limits and the keyspace of Redis. |
//! | 4 | 0.4.0 | The settings `remove-after`, `event-retention` and `max-events-size`, the archive, atomic batches, lists of fences, one sequence of fencing tokens, unique jobs, pauses of queues, keyed jobs in order, room for locks, sessions and TTLs in a full state, and turns among leases that have ended. |
//! | 5 | 0.5.0 | The record of a logged time that is ahead, the bounds in log entries, workers with several jobs, schedules, idempotency keys, and the settings `backup-conflict`, `backup-keep`, `call-former-peers`, `cluster-name`, `idempotency-ttl`, `limit-by-memory` and `replaces`. |
//! | 6 | 0.6.0 | The terms of the primaries that write backups, updates of tokens, the mark of a repeated idempotency key, details of jobs, rate limits of queues, and resizes that pass over silent workers. |
//! | 7 | 0.7.0 | Shares and smaller rows for idempotency keys, final removals of servers, permissions for renewals, cancellations that free a unique key, changes of jobs and schedules that check what the caller saw, the revisions of keys, one kind for each name, TTLs that count outages, the service `kv`, jobs that are delayed as soon as their key lacks a token, the marks of dry runs, refusals that discard the changes of users' services, a refusal for wasted memory, and sessions that end in the delta that ends their token. |
//! | 8 | 0.8.0 | Nothing so far. |

use std::collections::BTreeMap;
use std::fmt::Display;

use quorate_service::tables::{Table, Tables};
use quorate_service::{Readable, codec};
use serde::de::value::U32Deserializer;
use serde::de::{DeserializeOwned, Expected, Unexpected};
use serde::{Deserialize, Serialize};

use crate::delta::{BATCH_SERVICE, RESERVED_PREFIX};

/// The highest cluster version that this build supports.
pub const CLUSTER_VERSION: u32 = VERSION_8;
/// The oldest cluster version at which servers serve clients. They open and replay the data of all versions.
pub const OLDEST_SERVED: u32 = VERSION_7;
/// The cluster version of release 0.2.0. Lower ones keep the texts of refusals in the state.
pub const FIRST_RELEASE: u32 = 2;
/// The cluster version of release 0.3.0.
pub const VERSION_3: u32 = 3;
/// The cluster version of release 0.4.0.
pub const VERSION_4: u32 = 4;
/// The cluster version of release 0.5.0.
pub const VERSION_5: u32 = 5;
/// The cluster version of release 0.6.0.
pub const VERSION_6: u32 = 6;
/// The cluster version of release 0.7.0.
pub const VERSION_7: u32 = 7;
/// The cluster version after release 0.7.0. Until it is finalized, servers of 0.7.0 may be members,
/// or may return. So rows, events, messages and files must stay as they know them.
pub const VERSION_8: u32 = 8;

const FINALIZED: Table<(), Versions> = Table::new("versions");

/// What a build supports, or what a cluster has finalized.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    /// The version of Quorate's own behaviour and formats.
    pub cluster: u32,
    /// The services by name, the built-in ones included.
    pub services: BTreeMap<String, ServiceVersion>,
}

/// The version of one service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceVersion {
    /// Its [`VERSION`](quorate_service::Service::VERSION).
    pub version: u32,
    /// The number of its commands. New commands are appended, so the number says which ones exist.
    pub commands: u32,
}

impl Default for Versions {
    fn default() -> Self {
        Self { cluster: 1, services: BTreeMap::new() }
    }
}

impl Versions {
    pub(crate) fn read(tables: &impl Readable) -> Self {
        tables.get(&FINALIZED, &()).unwrap_or_default()
    }

    /// Writes the row to the tables of the service `system`.
    #[doc(hidden)]
    pub fn write(&self, tables: &mut Tables<'_>) {
        tables.put(&FINALIZED, &(), self);
    }

    /// Lists what these versions have beyond `other`, as text for people. The list is empty if a
    /// build that supports `other` can run these versions.
    pub fn beyond(&self, other: &Self) -> Vec<String> {
        let cluster = (self.cluster > other.cluster).then(|| format!("cluster version {}", self.cluster));
        let services = self.services.iter().filter_map(|(name, own)| match other.services.get(name) {
            None if other.cluster < FIRST_RELEASE => None,
            None => Some(format!("the service {name}")),
            Some(old) if own.version > old.version => Some(format!("version {} of {name}", own.version)),
            Some(old) => (own.commands > old.commands).then(|| format!("new commands of {name}")),
        });
        cluster.into_iter().chain(services).collect()
    }

    /// Whether servers serve clients at these versions. Otherwise they wait for `finalize`.
    pub fn are_served(&self) -> bool {
        self.cluster >= OLDEST_SERVED
    }

    /// The finalized version of a service; `None` if the service must not run yet.
    pub fn of(&self, service: &str) -> Option<ServiceVersion> {
        if service == BATCH_SERVICE {
            return (self.cluster >= VERSION_4).then_some(ServiceVersion { version: 1, commands: UNLIMITED });
        }
        if self.cluster < VERSION_3 && service.starts_with(RESERVED_PREFIX) {
            return None;
        }
        if self.cluster < FIRST_RELEASE {
            Some(ServiceVersion { version: u32::MAX, commands: UNLIMITED })
        } else {
            self.services.get(service).copied()
        }
    }
}

/// The number of commands of a service whose commands cannot be counted, because they are no enum.
const UNLIMITED: u32 = u32::MAX;
/// More variants than any enum of commands has.
const MAX_COMMANDS: u32 = 10_000;

impl ServiceVersion {
    /// Describes a service whose commands have the type `C`.
    pub(crate) fn with_commands<C: DeserializeOwned>(version: u32) -> Self {
        let is_missing =
            |index: &u32| matches!(C::deserialize(U32Deserializer::new(*index)), Err(Probe::NoSuchVariant));
        Self { version, commands: (0..MAX_COMMANDS).find(is_missing).unwrap_or(UNLIMITED) }
    }

    /// Whether an encoded command is newer than this version. Builds that do not know the command
    /// give the same answer as those that do.
    pub(crate) fn lacks(self, body: &[u8]) -> bool {
        let variant = codec::body(body).and_then(|mut body| codec::take_number(&mut body));
        self.commands != UNLIMITED && variant.is_ok_and(|variant| variant >= u64::from(self.commands))
    }
}

/// Why a number does not decode as an enum. serde reports a number without a variant as an invalid
/// value, and a variant with fields as an invalid type.
#[derive(Debug, thiserror::Error)]
#[error("{self:?}")]
enum Probe {
    NoSuchVariant,
    Other,
}

impl serde::de::Error for Probe {
    fn custom<T: Display>(_: T) -> Self {
        Self::Other
    }

    fn invalid_value(_: Unexpected<'_>, _: &dyn Expected) -> Self {
        Self::NoSuchVariant
    }
}

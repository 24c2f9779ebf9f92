//! The product's "sometimes" marks: see [`quorate_machine::sometimes`].

use quorate_agent::sometimes as agent;
use quorate_cluster::sometimes as cluster;
use quorate_machine::sometimes as machine;
use quorate_storage::sometimes as storage;

/// The marks right after which a fault is most likely to do harm. A mark that is listed twice is
/// aimed at twice as often.
pub(crate) const AIMS: &[&str] = &[
    cluster::ENTRY.name,
    cluster::ENTRY.name,
    cluster::VOTE.name,
    cluster::ACKNOWLEDGEMENT.name,
    cluster::TRANSFER.name,
    cluster::CHANGE.name,
    storage::RECOVERY.name,
    storage::TRUNCATION.name,
    storage::PURGE.name,
    storage::FLUSH.name,
    storage::INSTALL.name,
];

/// The names of all marks.
pub(crate) fn all() -> Vec<&'static str> {
    [machine::ALL, storage::ALL, cluster::ALL, agent::ALL].concat().iter().map(|mark| mark.name).collect()
}

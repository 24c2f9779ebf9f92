//! What a job's row cannot gain. Only jobs that have any of it get a row here, from cluster version 6.

use quorate_service::{Context, Readable, Table, Tables};
use serde::{Deserialize, Serialize};

use super::VERSION_6;
use super::stored::SERVICE;

pub(super) const DETAILS: Table<u64, JobDetails> = Table::of(SERVICE, "details");

/// Further facts about a job.
// Stored by position: never change its fields.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct JobDetails {
    /// Job id.
    pub id: u64,
    /// The slot for which a schedule has submitted it, in milliseconds since 1970.
    pub slot_ms: Option<u64>,
    /// How often it has postponed itself.
    pub postponements: u32,
    /// How often a worker has returned it unfinished, without using an attempt.
    pub restarts: u32,
    /// Whether it must never start a second time. A worker must not restart its handler either.
    pub at_most_once: bool,
}

pub(super) fn of(view: &impl Readable, id: u64) -> Option<JobDetails> {
    view.get(&DETAILS, &id)
}

/// Changes the details of a job, and returns them. Before cluster version 6, they stay empty.
pub(crate) fn update(
    tables: &mut Tables<'_>,
    context: &Context<'_>,
    id: u64,
    change: impl FnOnce(&mut JobDetails),
) -> JobDetails {
    let old = of(tables, id).unwrap_or(JobDetails { id, ..JobDetails::default() });
    let mut new = old;
    if context.cluster_version() >= VERSION_6 {
        change(&mut new);
    }
    if new != old {
        tables.put(&DETAILS, &id, &new);
    }
    new
}

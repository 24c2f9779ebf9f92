//! The rows that count the skipped calls, so that any server can report them.
//!
//! There is one for each service and callback. They stay until a new version of the service is finalized.

use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use quorate_service::Millis;
use quorate_service::tables::{Damage, Rows, Table};
use serde::{Deserialize, Serialize};

use super::{Callback, Cause, FailedCall, Panic, Running};
use crate::delta::Delta;
use crate::envelope::Part;
use crate::versions::Versions;
use crate::{ErasedService, Machine, Reader, Registry, system};

/// By the names of the service and the callback. In the namespace of the system.
const RECORDS: Table<(String, String), Record> = Table::new("panics");
/// A callback that runs by the clock rests this long after it has failed. It would otherwise fail ten times
/// a second.
const PAUSE: Millis = 10_000;

/// How often a callback of a service has failed, and its last failure.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The name of the service.
    pub service: String,
    /// The method that has failed.
    pub callback: Callback,
    /// The number of its failures at the finalized version of the service.
    pub count: u64,
    /// The logged time of the last one.
    pub time: Millis,
    uptime: Millis,
    revision: u64,
    session: u64,
    cause: Cause,
    /// For a command: the service and the body of its delta.
    delta: Option<(String, Bytes)>,
}

impl Record {
    /// Describes the last failure.
    pub fn last(&self, registry: &Registry) -> Panic {
        let Self { callback, revision, time, session, .. } = *self;
        let delta = self.delta.as_ref().map(|(service, body)| Part { service, body });
        FailedCall { service: &self.service, callback, revision, time, session, delta }
            .describe(registry, self.cause.clone())
    }
}

impl Callback {
    /// Chooses the clock on which the callback's deadline and its pause are measured.
    pub(super) fn clock(self, time: Millis, uptime: Millis) -> Millis {
        if self == Self::NextDeadline { time } else { uptime }
    }
}

fn key(service: &str, callback: Callback) -> (String, String) {
    (service.to_owned(), callback.name().to_owned())
}

impl Machine {
    /// Removes the records of the services whose finalized version has risen above `old`.
    pub(crate) fn forget_mended(&self, rows: &mut dyn Rows, old: &Versions) -> Result<(), Damage> {
        self.change(rows, system::NAMESPACE, |tables| {
            for (name, service) in &old.services {
                if self.versions.services.get(name).is_some_and(|new| new.version > service.version) {
                    Callback::TRIED
                        .into_iter()
                        .for_each(|callback| tables.remove(&RECORDS, &key(name, callback)));
                }
            }
        })
    }

    /// Whether the last entry had calls to skip.
    pub fn had_marks(&self) -> bool {
        !self.guard.marks.is_empty()
    }

    /// Counts the calls that were skipped, in `delta` if there is one.
    #[cold]
    pub(crate) fn record_skipped(
        &mut self,
        rows: &mut dyn Rows,
        delta: Option<&Delta<'_>>,
    ) -> Result<(), Damage> {
        for (Running { place, callback, session }, cause) in std::mem::take(&mut self.guard.unrecorded) {
            let service = self.registry.at(place).name();
            let key = key(service, callback);
            let command = if callback == Callback::Apply { delta } else { None };
            self.change(rows, system::NAMESPACE, |tables| {
                let record = Record {
                    service: service.to_owned(),
                    callback,
                    count: tables.get(&RECORDS, &key).map_or(0, |earlier| earlier.count) + 1,
                    time: self.time(),
                    uptime: self.uptime(),
                    revision: self.revision,
                    session,
                    cause,
                    delta: command
                        .map(|delta| (delta.service.to_owned(), Bytes::copy_from_slice(delta.body))),
                };
                tables.put(&RECORDS, &key, &record);
            })?;
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// The callbacks of users' services that have failed, by their names.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn panics(&self) -> Result<Vec<Record>, Damage> {
        self.view(system::NAMESPACE, |view| {
            let mut records = Vec::new();
            view.range(&RECORDS, (Bound::Unbounded, Bound::Unbounded), |_, record| {
                records.push(record);
                ControlFlow::Continue(())
            });
            records
        })
    }

    /// The last failure of each callback that has failed after `revision`.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    pub fn panics_after(&self, revision: u64) -> Result<Vec<Panic>, Damage> {
        let records = self.panics()?.into_iter().filter(|record| record.revision > revision);
        Ok(records.map(|record| record.last(self.registry())).collect())
    }

    /// When the pause of a callback ends, on its clock; `None` if it may run.
    pub(crate) fn paused_until(
        &self,
        service: &dyn ErasedService,
        callback: Callback,
    ) -> Result<Option<Millis>, Damage> {
        if service.is_built_in() {
            return Ok(None);
        }
        let record =
            self.view(system::NAMESPACE, |view| view.get(&RECORDS, &key(service.name(), callback)))?;
        let end = record.map(|record| callback.clock(record.time, record.uptime) + PAUSE);
        Ok(end.filter(|end| *end > callback.clock(self.time(), self.uptime())))
    }
}

//! Two replicas that apply the same entries and are compared.

use std::fmt::Debug;

use bytes::Bytes;
use quorate_machine::delta::{Command, Header, Outcome, SYSTEM_SERVICE};
use quorate_machine::panics::{Halt, Panic};
use quorate_machine::versions::Versions;
use quorate_machine::{ApplyError, BadRequest, KeyClock, Machine, QueryError, Reader, Registry, Succession};
use quorate_service::Millis;
use quorate_service::tables::{MemRows, Rows as _, Scratch, Tables};

/// Two replicas of the same services. The second one is reopened after each entry, so it only keeps
/// its rows. If a service keeps state anywhere else, the replicas differ.
pub struct Replicas {
    first: Replica,
    second: Replica,
    entries: u64,
    /// How much of the time until the next entry is no uptime.
    outage: Millis,
}

/// A machine and its rows.
pub(crate) struct Replica {
    pub(crate) machine: Machine,
    pub(crate) rows: MemRows,
}

/// The versions of a cluster that runs `registry`, but has only finalized this `version` of `service`.
pub(crate) fn at_version(registry: &Registry, service: &str, version: u32) -> Versions {
    let mut versions = registry.versions().clone();
    versions.services.entry(service.to_owned()).and_modify(|service| service.version = version);
    versions
}

impl Replica {
    /// An empty replica of a cluster that has finalized `versions`.
    pub(crate) fn new(registry: Registry, versions: &Versions) -> Self {
        let mut rows = MemRows::default();
        versions.write(&mut Tables::new(&mut rows, &Scratch::default(), SYSTEM_SERVICE));
        Self::open(registry, rows, 0, 0)
    }

    pub(crate) fn open(registry: Registry, rows: MemRows, revision: u64, time: Millis) -> Self {
        let machine = Machine::new(registry, &rows, revision, time).expect("rows can be read");
        Self { machine, rows }
    }

    /// Writes the sessions to their rows, and returns the hash of all rows.
    pub(crate) fn hash(&mut self) -> u128 {
        self.machine.settle(&mut self.rows).expect("the replies of sessions can be read");
        self.rows.hash()
    }

    fn reopen(&mut self) {
        self.hash();
        let (revision, time) = (self.machine.revision(), self.machine.time());
        *self = Self::open(self.machine.registry().clone(), std::mem::take(&mut self.rows), revision, time);
    }

    /// Encodes the next entry as a primary does, with a dry run.
    pub(crate) fn propose(&mut self, header: Header, commands: &[Command]) -> Result<Bytes, Halt> {
        self.machine.propose(&mut self.rows, header, commands.iter(), &|| ())
    }

    /// A call that was skipped after `revision`, and must fail the test. At an older version of its service, it
    /// must not: a mended build keeps the panic for that version.
    pub(crate) fn panic_after(&self, revision: u64) -> Option<Panic> {
        let reader = self.reader();
        let built = self.machine.registry().versions();
        let version = |versions: &Versions, service: &str| versions.of(service).map(|it| it.version);
        let mut panics = reader.panics_after(revision).expect("rows can be read").into_iter();
        panics.find(|panic| version(reader.versions(), &panic.service) == version(built, &panic.service))
    }

    pub(crate) fn reader(&self) -> Reader<'_> {
        self.machine.reader(&self.rows)
    }
}

impl Replicas {
    /// Creates two empty replicas.
    pub fn new(registry: Registry) -> Self {
        let versions = registry.versions().clone();
        Self::with_versions(registry, &versions)
    }

    /// Creates two empty replicas of a cluster that has finalized `versions`.
    pub fn with_versions(registry: Registry, versions: &Versions) -> Self {
        let open = |registry| Replica::new(registry, versions);
        Self { first: open(registry.clone()), second: open(registry), entries: 0, outage: 0 }
    }

    /// The registered services.
    pub fn registry(&self) -> &Registry {
        self.first.machine.registry()
    }

    /// A reader for the state of the first replica.
    pub fn reader(&self) -> Reader<'_> {
        self.first.reader()
    }

    /// The rows of the first replica. The rows of sessions may be outdated.
    pub fn rows(&self) -> &MemRows {
        &self.first.rows
    }

    /// Simulates an outage: `length` milliseconds of the time until the next entry are no uptime.
    pub fn outage(&mut self, length: Millis) {
        self.outage += length;
    }

    /// Turns both replicas into those of a new cluster, as a restore at the time `now` does.
    ///
    /// # Panics
    /// If the replicas differ.
    pub fn restore(&mut self, now: Millis) {
        self.reopen();
        let revision = self.reader().revision();
        for Replica { machine, rows } in [&mut self.first, &mut self.second] {
            machine.succeed(rows, Succession::default(), now).expect("rows can be read");
        }
        if let Some(panic) = self.first.panic_after(revision) {
            panic!("{panic}");
        }
        self.outage = 0;
        self.reopen();
    }

    /// Applies one entry on both replicas. Returns an outcome per command. The uptime advances as far
    /// as the time, except in an [outage](Self::outage).
    ///
    /// # Panics
    /// If the replicas differ, no registered service knows a command, or a service panics at its current
    /// version. At an older one, the call is skipped, as on a server.
    pub fn apply(&mut self, time: Millis, commands: &[Command]) -> Vec<Outcome> {
        let passed = time.saturating_sub(self.reader().time());
        let outage = passed.min(std::mem::take(&mut self.outage));
        let uptime = Some(self.reader().uptime() + passed - outage);
        let logged = self.reader().key_clock();
        let key_clock = Some(KeyClock { downtime: logged.downtime + outage, ..logged });
        let revision = self.reader().revision();
        let entry = self.first.propose(Header { time, uptime, key_clock, bounds: None }, commands);
        let entry = entry.unwrap_or_else(|halt| panic!("{halt}"));
        let outcomes = self.apply_entry(&entry).expect("commands of these services");
        if let Some(panic) = self.first.panic_after(revision) {
            panic!("{panic}");
        }
        outcomes
    }

    /// Applies one encoded entry on both replicas.
    ///
    /// # Errors
    /// If the entry does not decode, or no registered service knows a command.
    ///
    /// # Panics
    /// If the replicas differ.
    pub fn apply_entry(&mut self, entry: &[u8]) -> Result<Vec<Outcome>, ApplyError> {
        let [outcomes, others] = [&mut self.first, &mut self.second]
            .map(|replica| replica.machine.apply(&mut replica.rows, entry));
        assert_eq!(outcomes, others, "the replicas returned different outcomes");
        let outcomes = outcomes?;
        assert_eq!(self.first.reader().revision(), self.second.reader().revision());
        assert_eq!(self.first.reader().time(), self.second.reader().time());
        assert_eq!(self.first.reader().uptime(), self.second.reader().uptime());
        self.second.reopen();
        self.entries += 1;
        // Not after each entry, because computing the hash updates the rows of sessions and could
        // hide errors in that.
        if self.entries.is_multiple_of(3) {
            self.compare();
        }
        Ok(outcomes)
    }

    /// Compares the replicas, then reopens the first one too.
    ///
    /// # Panics
    /// If the replicas differ.
    pub fn reopen(&mut self) {
        self.compare();
        self.first.reopen();
    }

    fn compare(&mut self) {
        assert_eq!(
            self.first.hash(),
            self.second.hash(),
            "the replicas have different rows at the same revision"
        );
    }

    /// Reads from both replicas.
    ///
    /// # Panics
    /// If the answers differ.
    pub fn ask<R: PartialEq + Debug>(&self, question: impl Fn(&Reader<'_>) -> R) -> R {
        let answer = question(&self.first.reader());
        assert_eq!(answer, question(&self.second.reader()), "the replicas answer differently");
        answer
    }

    /// Sends a query as in the URL of an HTTP request. The answer is JSON text.
    ///
    /// # Errors
    /// As [`Reader::query`].
    pub fn query(&self, service: &str, query: &str, params: &str) -> Result<String, QueryError> {
        let service = self.registry().resolve(service).ok_or(QueryError::UnknownService)?.name();
        let json = self.ask(|reader| reader.query(service, query, params))?;
        Ok(String::from_utf8(json).expect("JSON is UTF-8"))
    }

    /// Encodes a command from a JSON object with its fields, like the server does for HTTP
    /// requests.
    ///
    /// # Errors
    /// [`BadRequest`] if there is no such command, or a field is invalid.
    pub fn encode(&self, service: &str, command: &str, fields: &str) -> Result<Vec<u8>, BadRequest> {
        let unknown = || BadRequest::UnknownName(format!("no service is called {service:?}"));
        self.registry().resolve(service).ok_or_else(unknown)?.command_from_json(command, fields.as_bytes())
    }
}

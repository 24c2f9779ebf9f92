//! Writes the keys in a snapshot file as JSON Lines.

use std::fs::File;
use std::io::{self, Seek as _, Write};

use quorate_machine::delta::{ACCESS_SERVICE, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::{EVENTS_NAMESPACE, Machine, Registry};
use quorate_service::tables::{MemRows, Rows as _};
use quorate_services::records::{Exporter, HEADER, Summary};
use quorate_storage::snapshot;

/// The namespaces whose rows belong to no service.
const MACHINE: [&str; 4] = [ACCESS_SERVICE, EVENTS_NAMESPACE, SESSION_SERVICE, SYSTEM_SERVICE];

/// Writes the first line of an export, and the keys that begin with `prefix`. The caller writes the last.
///
/// # Errors
/// If the snapshot is damaged, before anything is written; I/O errors.
pub fn write(snapshot: &mut File, prefix: &str, out: &mut impl Write) -> io::Result<Summary> {
    let is_of = |key: &[u8], namespace: &str| {
        key.strip_prefix(namespace.as_bytes()).is_some_and(|rest| rest.starts_with(&[0]))
    };
    // The clocks come after the keys in the file.
    let mut system = MemRows::default();
    let meta = snapshot::read_rows(&mut *snapshot, |rows| {
        rows.into_iter()
            .filter(|(key, _)| is_of(key, SYSTEM_SERVICE))
            .try_for_each(|(key, row)| system.put(key, row))
    })?;
    let machine =
        Machine::new(Registry::new(), &system, meta.revision, meta.time).map_err(io::Error::other)?;
    let mut exporter =
        Exporter::new(prefix.as_bytes(), machine.key_time(), machine.reader(&system).wall_time());
    writeln!(out, "{HEADER}")?;
    snapshot.rewind()?;
    snapshot::read_rows(snapshot, |rows| {
        for (key, row) in
            rows.into_iter().filter(|(key, _)| !MACHINE.iter().any(|namespace| is_of(key, namespace)))
        {
            if let Some(record) = exporter.record(key, row).map_err(io::Error::other)? {
                serde_json::to_writer(&mut *out, &record)?;
                out.write_all(b"\n")?;
            }
        }
        Ok(())
    })?;
    Ok(Summary { revision: meta.revision, ..exporter.summary })
}

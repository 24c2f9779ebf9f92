//! Writes the keys of a state as JSON Lines: from a snapshot file, or from an excerpt of a live state.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Seek as _, Write};
use std::ops::{Bound, ControlFlow};

use quorate_machine::delta::{ACCESS_SERVICE, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::{EVENTS_NAMESPACE, Machine, Reader, Registry};
use quorate_service::Millis;
use quorate_service::tables::{Damage, MemRows, Rows, end_of};
use quorate_services::records::{Exporter, HEADER, Summary, row_prefixes};
use quorate_storage::snapshot;

/// The namespaces whose rows belong to no service.
const MACHINE: [&str; 4] = [ACCESS_SERVICE, EVENTS_NAMESPACE, SESSION_SERVICE, SYSTEM_SERVICE];
/// What a row of an [`Excerpt`] takes besides its key and its value, in bytes.
const ROW_BYTES: usize = 96;

/// Writes the first line of an export, and the keys that begin with `prefix`. The caller writes the last.
///
/// # Errors
/// If the snapshot is damaged, before anything is written; I/O errors.
pub fn write(snapshot: &mut File, prefix: &str, out: &mut impl Write) -> io::Result<Summary> {
    // The clocks come after the keys in the file.
    let mut system = MemRows::default();
    let meta = snapshot::read_rows(&mut *snapshot, |rows| {
        rows.into_iter()
            .filter(|(key, _)| is_of(key, SYSTEM_SERVICE))
            .try_for_each(|(key, row)| system.put(key, row))
    })?;
    let machine =
        Machine::new(Registry::new(), &system, meta.revision, meta.time).map_err(io::Error::other)?;
    let reader = machine.reader(&system);
    let mut exporter = Exporter::new(prefix.as_bytes(), reader.key_time(), reader.wall_time());
    writeln!(out, "{HEADER}")?;
    snapshot.rewind()?;
    snapshot::read_rows(snapshot, |rows| {
        rows.into_iter().try_for_each(|(key, row)| write_row(&mut exporter, key, row, out))
    })?;
    Ok(Summary { revision: meta.revision, ..exporter.summary })
}

/// The rows that an export of one prefix needs: its keys, and one row of each table, which shows what the export
/// leaves out. Copying a few keys is much quicker than a snapshot of all.
pub(crate) struct Excerpt {
    rows: BTreeMap<Vec<u8>, Vec<u8>>,
    revision: u64,
    key_time: Millis,
    wall_time: Millis,
}

impl Excerpt {
    /// Copies the rows. Returns `None` if the keys take more than `max_bytes`, because commands wait meanwhile.
    pub(crate) fn read(reader: &Reader<'_>, prefix: &str, max_bytes: usize) -> Result<Option<Self>, Damage> {
        let mut rows = BTreeMap::new();
        let mut bytes = 0;
        for start in row_prefixes(prefix) {
            let mut copy = |key: &[u8], row: &[u8]| {
                rows.insert(key.to_vec(), row.to_vec());
                bytes += key.len() + row.len() + ROW_BYTES;
                if bytes > max_bytes { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            let scanned =
                reader.rows().scan(Bound::Included(&start), Bound::Excluded(&end_of(&start)), &mut copy);
            scanned.map_err(|error| Damage::row(&start, error))?;
            if bytes > max_bytes {
                return Ok(None);
            }
        }
        let mut from = Bound::Unbounded;
        while let Some((key, row)) = first_row(reader.rows(), from.as_ref().map(Vec::as_slice))? {
            let table: Vec<&[u8]> = key.split_inclusive(|byte| *byte == 0).take(2).collect();
            from = Bound::Included(end_of(&table.concat()));
            rows.insert(key, row);
        }
        let revision = reader.revision();
        Ok(Some(Self { rows, revision, key_time: reader.key_time(), wall_time: reader.wall_time() }))
    }

    /// Like [`write()`], with the `prefix` that [`Self::read`] got.
    pub(crate) fn write(&self, prefix: &str, out: &mut impl Write) -> io::Result<Summary> {
        let mut exporter = Exporter::new(prefix.as_bytes(), self.key_time, self.wall_time);
        writeln!(out, "{HEADER}")?;
        self.rows.iter().try_for_each(|(key, row)| write_row(&mut exporter, key, row, out))?;
        Ok(Summary { revision: self.revision, ..exporter.summary })
    }
}

fn first_row(rows: &dyn Rows, from: Bound<&[u8]>) -> Result<Option<quorate_storage::store::Row>, Damage> {
    let mut first = None;
    let scanned = rows.scan(from, Bound::Unbounded, &mut |key, row| {
        first = Some((key.to_vec(), row.to_vec()));
        ControlFlow::Break(())
    });
    scanned.map(|()| first).map_err(|error| Damage::row(&[], error))
}

/// Writes the line for a row, if it is an exported key.
fn write_row(exporter: &mut Exporter<'_>, key: &[u8], row: &[u8], out: &mut impl Write) -> io::Result<()> {
    if MACHINE.iter().any(|namespace| is_of(key, namespace)) {
        return Ok(());
    }
    let Some(record) = exporter.record(key, row).map_err(io::Error::other)? else { return Ok(()) };
    serde_json::to_writer(&mut *out, &record)?;
    out.write_all(b"\n")
}

fn is_of(key: &[u8], namespace: &str) -> bool {
    key.strip_prefix(namespace.as_bytes()).is_some_and(|rest| rest.starts_with(&[0]))
}

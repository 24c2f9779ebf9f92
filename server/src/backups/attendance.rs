//! The file `DIR/node/attendance`, which tells whether this server ran when a successor of its cluster began.
//!
//! A server that runs sees each new successor in its backup locations. So one that it first sees at a start
//! began in its absence, whatever the clocks say. Times decide only if it was already running, or could not look.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::time::UNIX_EPOCH;

use quorate_backup::Successor;
use quorate_service::Millis;
use quorate_storage::fence::NODE;
use quorate_storage::fs::FileSystem;
use quorate_storage::{files, identity};
use serde::{Deserialize, Serialize};

/// A span without access to a location grows in steps of this size, because each one rewrites the file.
const STEP_MS: Millis = 60_000;
/// Maximum number of such spans for a location.
const MAX_SPANS: usize = 32;

/// What one server knows about the successors of its cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Attendance {
    cluster_id: String,
    /// When this server last wrote its log. It bounds the successors in a location that it has not watched yet.
    #[serde(skip)]
    last_write: Millis,
    /// The destination of the schedule. A start needs it before the tables are open.
    scheduled: Option<String>,
    /// The successors beside which the cluster has run, such as rehearsals.
    outlived: BTreeSet<String>,
    locations: BTreeMap<String, Watched>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Watched {
    /// Successors from before this time do not count.
    since: Millis,
    /// The spans in which this server ran, but could not read the location. They begin with their process.
    blind: BTreeMap<Millis, Millis>,
    /// The successor that has stopped this server. Otherwise a supervisor would retry until a listing fails.
    replaced_by: Option<String>,
    /// The inode of the directory that had this successor. Another one may be a mount point without its volume.
    inode: Option<u64>,
}

impl Attendance {
    pub(super) fn file(data: &Path) -> PathBuf {
        data.join(NODE).join("attendance")
    }

    /// Begins anew if the file is missing, damaged, or from another cluster.
    pub(super) fn load(fs: &dyn FileSystem, data: &Path, cluster_id: &str) -> Self {
        let file = Self::file(data);
        let stored = match fs.read(&file).and_then(|bytes| Ok(serde_json::from_slice::<Self>(&bytes)?)) {
            Ok(stored) => Some(stored),
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(%error, ?file, "cannot read what this server has seen in the backup location");
                None
            }
        };
        let known = stored.filter(|stored| stored.cluster_id == cluster_id).unwrap_or_default();
        Self { cluster_id: cluster_id.to_owned(), last_write: last_write(fs, data), ..known }
    }

    pub(super) fn store(&self, fs: &dyn FileSystem, data: &Path) -> io::Result<()> {
        files::write_with_parent(fs, &Self::file(data), &serde_json::to_vec_pretty(self)?)
    }

    /// Watches this value of `--restore-from`, and forgets the locations that are no longer in use.
    pub(super) fn watch(&mut self, restore_from: Option<&str>) {
        self.locations
            .retain(|text, _| [restore_from, self.scheduled.as_deref()].contains(&Some(text.as_str())));
        if let Some(from) = restore_from {
            self.locations
                .entry(from.to_owned())
                .or_insert(Watched { since: self.last_write, ..Watched::default() });
        }
    }

    /// What a new destination already contains must not stop the cluster that has chosen it.
    pub(super) fn note_schedule(&mut self, to: Option<String>, now: Millis) {
        if let Some(to) = &to {
            self.locations.entry(to.clone()).or_insert(Watched { since: now, ..Watched::default() });
        }
        self.scheduled = to;
    }

    pub(super) fn locations(&self) -> Vec<String> {
        self.locations.keys().cloned().collect()
    }

    /// Notes that the process that has run since `started` cannot see its cluster's backups there.
    pub(super) fn note_blind(&mut self, location: &str, started: Millis, now: Millis) {
        let Some(Watched { blind, .. }) = self.locations.get_mut(location) else { return };
        if blind.get(&started).is_none_or(|end| now.abs_diff(*end) >= STEP_MS) {
            blind.insert(started, now);
        }
        if blind.len() > MAX_SPANS {
            blind.pop_first();
        }
    }

    /// Judges all successors in a location. `started` is `None` until the server runs.
    pub(super) fn note_successors(
        &mut self,
        location: &str,
        inode: Option<u64>,
        successors: &[Successor],
        started: Option<Millis>,
    ) {
        let Some(watched) = self.locations.get_mut(location) else { return };
        if watched.inode == inode {
            watched.replaced_by = None;
        }
        for Successor { id, begun_ms, is_contested } in successors {
            let has_run = *begun_ms < watched.since
                || started.is_some_and(|started| started <= *begun_ms)
                || watched.blind.iter().any(|(from, to)| (*from..=*to).contains(begun_ms));
            if has_run || *is_contested {
                self.outlived.insert(id.clone());
            } else if !self.outlived.contains(id) {
                watched.replaced_by = Some(id.clone());
                watched.inode = inode;
            }
        }
    }

    /// The location and the id of a successor that began in this server's absence.
    pub(super) fn replacement(&self) -> Option<(&str, &str)> {
        self.locations.iter().find_map(|(location, watched)| {
            let id = watched.replaced_by.as_deref().filter(|id| !self.outlived.contains(*id))?;
            Some((location.as_str(), id))
        })
    }
}

fn last_write(fs: &dyn FileSystem, data: &Path) -> Millis {
    let log = data.join("log");
    let mut paths = vec![data.join(identity::FILE)];
    if let Ok(names) = fs.file_names(&log) {
        paths.extend(names.filter_map(|name| Some(log.join(name.ok()?))));
    }
    let times =
        paths.iter().filter_map(|path| fs.metadata(path).ok()?.modified.duration_since(UNIX_EPOCH).ok());
    times.max().unwrap_or_default().as_millis() as Millis
}

#[cfg(test)]
mod tests {
    use std::fs::{self, File};
    use std::time::Duration;

    use quorate_storage::fs::Os;

    use super::*;

    const FROM: &str = "/backups";

    fn member() -> Attendance {
        let mut attendance = Attendance { last_write: 100, ..Attendance::default() };
        attendance.watch(Some(FROM));
        attendance
    }

    fn successor(begun_ms: Millis) -> Successor {
        Successor { id: "next".to_owned(), begun_ms, is_contested: false }
    }

    #[test]
    fn only_a_successor_that_began_in_its_absence_stops_a_server() {
        for (case, begun_ms, started, stops) in [
            ("before it joined", 50, None, false),
            ("before it ran blind", 150, None, true),
            ("while it ran blind", 250, None, false),
            ("while it was down", 350, None, true),
            ("while it was down, by a clock that is ahead", 9_000, None, true),
            ("while it was down, but seen after the start", 350, Some(400), true),
            ("while it ran", 450, Some(400), false),
        ] {
            let mut attendance = member();
            attendance.note_blind(FROM, 200, 300);
            // The next start agrees.
            for started in [started, None] {
                attendance.note_successors(FROM, None, &[successor(begun_ms)], started);
                assert_eq!(attendance.replacement().is_some(), stops, "{case}");
            }
        }
    }

    #[test]
    fn in_a_new_location_only_successors_after_the_last_write_count() {
        let data = tempfile::tempdir().unwrap();
        Attendance::load(&Os, data.path(), "own").store(&Os, data.path()).unwrap();
        fs::create_dir(data.path().join("log")).unwrap();
        for (name, time_ms) in [(identity::FILE, 10_000), ("log/segment", 30_000)] {
            let file = File::create(data.path().join(name)).unwrap();
            file.set_modified(UNIX_EPOCH + Duration::from_millis(time_ms)).unwrap();
        }
        for (begun_ms, stops) in [(20_000, false), (40_000, true)] {
            let mut attendance = Attendance::load(&Os, data.path(), "own");
            attendance.watch(Some(FROM));
            attendance.note_successors(FROM, None, &[successor(begun_ms)], None);
            assert_eq!(attendance.replacement().is_some(), stops, "{begun_ms}");
        }
    }

    #[test]
    fn a_member_that_was_down_returns_when_its_cluster_has_written_again() {
        let mut attendance = member();
        attendance.note_successors(FROM, None, &[successor(200)], None);
        assert_eq!(attendance.replacement(), Some((FROM, "next")));
        attendance.note_successors(FROM, None, &[Successor { is_contested: true, ..successor(200) }], None);
        assert_eq!(attendance.replacement(), None);
    }

    #[test]
    fn a_destination_counts_only_while_the_schedule_has_it() {
        for (begun_ms, stops) in [(200, false), (400, true)] {
            let mut attendance = member();
            attendance.note_schedule(Some("/other".to_owned()), 300);
            attendance.watch(None);
            attendance.note_successors("/other", None, &[successor(begun_ms)], None);
            assert_eq!(attendance.replacement().is_some(), stops);
            attendance.note_schedule(None, 500);
            attendance.watch(None);
            assert_eq!(attendance.replacement(), None);
        }
    }
}

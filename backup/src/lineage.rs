//! Decides from a listing which line is the original's, and what can be restored. Nothing here does I/O.
//!
//! Each successor names the cluster that it replaces, and the last revision that it found of that one. So
//! the lines form a chain. It is proof only if it includes all lines but those of copies, and if no line
//! has grown since it was replaced. Anything else needs a person.
//!
//! Among the clusters that the last epoch names, that epoch decides instead.

use std::collections::BTreeMap;

use quorate_policy::epochs::Epoch;

use crate::catalog::Stored;
use crate::error::{BackupError, LineageError};
use crate::format::{Point, Position, Takeover, short_id};
use crate::line::Line;

/// Releases up to 0.4.0 name no parent, but their revisions jump by this much at each restore.
const RELEASED_GAP: u64 = 1_000_000_000;
/// A replaced server can finish an upload for this long, before it has read of its successor.
const LATE_OBJECT_MS: u64 = 10_000;

/// All lines in a location.
#[derive(Default)]
pub struct Listing {
    lines: BTreeMap<String, Line>,
    /// The last epoch of each family of clusters, by the end of the id that names its folder.
    pub epochs: BTreeMap<String, Epoch>,
    /// Why one of those cannot be read. Empty peers then restore nothing, but a person can.
    pub unread_epoch: Option<BackupError>,
}

/// The lines of the original and of its successors.
pub struct Lineage<'a> {
    /// The line of the last cluster that has written data.
    pub head: &'a Line,
    /// The lines with data that it has replaced, the latest first.
    pub predecessors: Vec<&'a Line>,
    /// The record of a successor that went back in time, and has written no data yet.
    rewind: Option<&'a Takeover>,
}

/// A cluster that claims the place of another one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Successor {
    /// The beginning of its id.
    pub id: String,
    /// When it made that claim, in milliseconds since 1970.
    pub begun_ms: u64,
    /// Whether the other cluster has written since.
    pub is_contested: bool,
}

impl Listing {
    /// Finds the chain of successors.
    ///
    /// # Errors
    /// If there is no line with data, or the lines form no chain.
    pub fn lineage(&self) -> Result<Lineage<'_>, LineageError> {
        let counts = |line: &&Line| {
            line.has_data()
                && !self.is_beside_original(line)
                && !self.is_superseded(line)
                && !self.is_rehearsal(line)
        };
        let rivals = Vec::from_iter(self.lines().filter(counts));
        if rivals.is_empty() {
            let begun = self.lines().next();
            return Err(begun.map_or(LineageError::Empty, |line| LineageError::NoBackup(line.id.clone())));
        }
        let mut chains = rivals.iter().map(|head| Lineage {
            head,
            predecessors: self.predecessors(head),
            rewind: self.rewind_of(head),
        });
        chains
            .find(|chain| rivals.iter().all(|rival| chain.includes(&rival.id)))
            .ok_or_else(|| LineageError::Rivals(rivals.iter().map(|line| line.title()).collect()))
    }

    /// Says which backups [`Self::lineage`] leaves out, although no epoch has replaced their cluster.
    pub fn warning(&self) -> Option<String> {
        let line = self.lines().find(|line| !self.is_beside_original(line) && self.is_rehearsal(line))?;
        Some(format!(
            "a restore ignores the backups of cluster {}, because its original has gone on. If that was a rehearsal, \
             move its folders away. Otherwise stop the original, and name one of those backups",
            line.title()
        ))
    }

    /// The later location of the cluster that has written last, if it has left this one.
    pub fn moved_to(&self) -> Option<&String> {
        let head = self.lineage().ok()?.head;
        // A replica of that location has later objects, but may keep the old epoch.
        let has_left = |last: &&Epoch| short_id(&last.owner) == head.id && last.time_ms >= head.end().time_ms;
        self.epochs.values().find(has_left)?.moved_to.as_ref()
    }

    /// All lines, in no useful order.
    pub fn lines(&self) -> impl Iterator<Item = &Line> {
        self.lines.values()
    }

    /// The line of a cluster.
    pub fn line(&self, cluster_id: &str) -> Option<&Line> {
        self.lines.get(short_id(cluster_id))
    }

    /// The line of a cluster, and all that claim to continue it, also if they contradict each other.
    pub fn descendants(&self, cluster_id: &str) -> Vec<&Line> {
        let descends = |line: &&Line| {
            let ancestors = std::iter::successors(Some(*line), |line| Some(self.claim_of(line)?.0));
            // The cluster itself has no line in a location that only a successor has used.
            ancestors.take(self.lines.len()).any(|ancestor| ancestor.id == short_id(cluster_id))
                || self.later_owners(cluster_id).any(|id| short_id(id) == line.id)
        };
        self.lines()
            .filter(|line| line.id == short_id(cluster_id) || !self.is_beside_original(line))
            .filter(descends)
            .collect()
    }

    /// The clusters that claim to replace this one directly. Its copies do not.
    pub fn successors_of(&self, cluster_id: &str) -> Vec<Successor> {
        let successor = |line: &Line| {
            let (replaced, has_grown) = self.claim_of(line)?;
            let claimed = line.takeover.as_ref().and_then(|takeover| takeover.time_ms);
            // Its clock may be behind, but it has read what it replaces.
            let begun_ms = claimed.unwrap_or_else(|| line.start().time_ms).max(replaced.end().time_ms);
            // Only a record tells new revisions from those that a successor has discarded.
            let is_contested = has_grown && (line.takeover.is_some() || begun_ms <= replaced.end().time_ms);
            (replaced.id == short_id(cluster_id)).then(|| Successor {
                id: line.id.clone(),
                begun_ms,
                is_contested,
            })
        };
        // A restore passes over a cluster that has only its record here, and replaces the same line again.
        let own = self.line(cluster_id).filter(|own| !own.has_data()).and_then(|own| own.takeover.as_ref());
        let repetition = |line: &Line| {
            let (own, other) = own.zip(line.takeover.as_ref())?;
            let begun_ms = other.time_ms?;
            (other.replaces == own.replaces && begun_ms > own.time_ms?).then(|| Successor {
                id: line.id.clone(),
                begun_ms,
                is_contested: false,
            })
        };
        let lines = self.lines().filter(|line| !self.is_beside_original(line) && !self.is_superseded(line));
        lines.filter_map(|line| successor(line).or_else(|| repetition(line))).collect()
    }

    /// The highest revision that any cluster here is known to have used.
    pub fn highest_revision(&self) -> u64 {
        let starts = self.takeovers().map(|takeover| takeover.successor.revision);
        starts.chain(self.lines().map(|line| line.end().revision)).max().unwrap_or(0)
    }

    /// Whether a successor has already gone back to this value of `--at`.
    pub fn has_used(&self, at: &str) -> bool {
        self.takeovers().any(|takeover| takeover.at.as_deref() == Some(at))
    }

    /// Adds a backup, such as one that was renamed.
    pub fn add(&mut self, backup: Stored) {
        let backups = &mut self.line_mut(&backup.manifest().cluster_id).backups;
        let place = backups.partition_point(|other| other.manifest().revision <= backup.manifest().revision);
        backups.insert(place, backup);
    }

    /// Takes the line of a cluster out.
    pub fn remove(&mut self, cluster_id: &str) -> Option<Line> {
        self.lines.remove(short_id(cluster_id))
    }

    pub(crate) fn line_mut(&mut self, cluster_id: &str) -> &mut Line {
        let id = short_id(cluster_id).to_owned();
        self.lines.entry(id.clone()).or_insert_with(|| Line { id, ..Line::default() })
    }

    fn takeovers(&self) -> impl Iterator<Item = &Takeover> {
        self.lines().filter_map(|line| line.takeover.as_ref())
    }

    /// Whether this is the line of a copy, in a location of its original.
    fn is_beside_original(&self, line: &Line) -> bool {
        line.ancestry().and_then(|ancestry| self.line(ancestry.copy_of.as_ref()?)).is_some()
    }

    /// The clusters that have owned the location after this one, if an epoch has replaced it.
    fn later_owners(&self, cluster_id: &str) -> impl Iterator<Item = &String> {
        self.epochs.values().flat_map(move |epoch| {
            epoch
                .former
                .iter()
                .chain([&epoch.owner])
                .skip_while(move |id| short_id(id) != short_id(cluster_id))
                .skip(1)
        })
    }

    /// Whether a later owner has written data.
    fn is_superseded(&self, line: &Line) -> bool {
        let mut later = self.later_owners(&line.id).filter_map(|id| self.line(id));
        later.any(|later| later.has_data() && !self.has_outlived(line, later))
    }

    /// Whether a line has gone on after the last write of its successor. A failover to a replica was then abandoned.
    fn has_outlived(&self, line: &Line, successor: &Line) -> bool {
        self.claim_of(successor).is_some_and(|(replaced, has_grown)| replaced.id == line.id && has_grown)
            && successor.has_data()
            && line.end().time_ms > successor.end().time_ms + LATE_OBJECT_MS
    }

    /// Whether a manual restore has only requested backups, and its parent has gone on as an owner since.
    fn is_rehearsal(&self, line: &Line) -> bool {
        let has_owned = |line: &Line| {
            self.epochs
                .values()
                .flat_map(|it| it.former.iter().chain([&it.owner]))
                .any(|id| short_id(id) == line.id)
        };
        let parent = line.ancestry().and_then(|ancestry| self.line(&ancestry.parent.as_ref()?.cluster_id));
        line.takeover.is_none()
            && !has_owned(line)
            && parent.is_some_and(|parent| has_owned(parent) && parent.end().time_ms > line.end().time_ms)
    }

    fn predecessors<'a>(&'a self, head: &'a Line) -> Vec<&'a Line> {
        let chain = std::iter::successors(self.replaced_by(head), |line| self.replaced_by(line));
        // Records that somebody has edited may form a cycle.
        chain.take(self.lines.len()).filter(|line| line.has_data()).collect()
    }

    /// The line that `line` has replaced, unless that has grown since and no epoch confirms the claim.
    fn replaced_by(&self, line: &Line) -> Option<&Line> {
        let (replaced, has_grown) = self.claim_of(line)?;
        let is_confirmed = self.later_owners(&replaced.id).any(|id| short_id(id) == line.id);
        (!has_grown || is_confirmed && !self.has_outlived(replaced, line)).then_some(replaced)
    }

    /// The line that `line` claims to replace, and whether that has grown since.
    fn claim_of(&self, line: &Line) -> Option<(&Line, bool)> {
        let end = match (&line.takeover, line.ancestry()) {
            (Some(takeover), _) => &takeover.replaces,
            (None, Some(ancestry)) => ancestry.parent.as_ref()?,
            (None, None) => return self.implied_claim(line.start()),
        };
        self.line(&end.cluster_id).map(|replaced| (replaced, replaced.end().revision > end.revision))
    }

    /// Like [`Self::claim_of`], for a line that begins at `start` and names no parent.
    fn implied_claim(&self, start: Point) -> Option<(&Line, bool)> {
        let is_earlier = |line: &&Line| {
            line.has_data() && line.end().revision / RELEASED_GAP < start.revision / RELEASED_GAP
        };
        let replaced = self.lines().filter(is_earlier).max_by_key(|line| line.end())?;
        Some((replaced, replaced.end().time_ms > start.time_ms))
    }

    fn rewind_of(&self, head: &Line) -> Option<&Takeover> {
        let successors = self.lines().filter(|line| {
            !self.is_superseded(line) && self.replaced_by(line).is_some_and(|it| it.id == head.id)
        });
        let rewinds =
            successors.filter_map(|line| line.takeover.as_ref()).filter(|takeover| takeover.at.is_some());
        rewinds.max_by_key(|takeover| takeover.successor.revision)
    }
}

impl<'a> Lineage<'a> {
    /// The head, and then its predecessors.
    pub fn lines(&self) -> impl DoubleEndedIterator<Item = &'a Line> {
        std::iter::once(self.head).chain(self.predecessors.iter().copied())
    }

    /// Whether one of the lines is of this cluster.
    pub fn includes(&self, cluster_id: &str) -> bool {
        self.lines().any(|line| line.id == short_id(cluster_id))
    }

    /// The state with which a new successor begins.
    ///
    /// # Errors
    /// As [`Line::newest`].
    pub fn newest(&self) -> Result<Position, LineageError> {
        match self.rewind.and_then(|rewind| rewind.ancestry.parent.clone()) {
            Some(fork) => Ok(fork),
            None => self.head.newest().map(|_| self.end()),
        }
    }

    /// What a new successor replaces.
    pub fn end(&self) -> Position {
        Position { cluster_id: self.head.cluster_id().to_owned(), revision: self.head.end().revision }
    }
}

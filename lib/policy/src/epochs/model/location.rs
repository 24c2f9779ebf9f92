//! A backup location. Its reader mirrors `backup/src/lineage.rs`, which this crate cannot call.

use std::sync::Arc;

use super::world::{Id, Place, SITES, id_of, name};
use crate::epochs::{Contents, Epoch};

#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub(super) struct Location {
    /// Nobody reads an older epoch, so only the expiry of this one matters.
    pub(super) last: Option<Arc<Epoch>>,
    pub(super) lines: [Line; SITES],
}

/// The folders of one cluster.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Line {
    /// The destination of the schedule in its newest backup; `None` without a backup.
    pub(super) backup: Option<Place>,
    pub(super) record: Option<Record>,
}

/// A successor's claim to replace a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Record {
    pub(super) replaces: Id,
    /// Whether that line has got a late object since.
    pub(super) has_grown: bool,
    /// Whether the successor went back in time with `--at`.
    pub(super) is_rewind: bool,
}

impl Location {
    /// `Epochs::last`.
    pub(super) fn last_or(&self, assumed: &Epoch) -> Epoch {
        self.last.as_deref().cloned().unwrap_or_else(|| assumed.assumed_at(0))
    }

    pub(super) fn has_folder(&self, cluster: Id) -> bool {
        self.lines[cluster] != Line::default()
    }

    pub(super) fn add_backup(&mut self, cluster: Id, scheduled_to: Place) {
        self.lines[cluster].backup = Some(scheduled_to);
        for record in self.lines.iter_mut().filter_map(|line| line.record.as_mut()) {
            record.has_grown |= record.replaces == cluster;
        }
    }

    /// `Location::contents`.
    pub(super) fn contents(&self, cluster: Id, mut ancestors: impl Iterator<Item = Id>) -> Contents {
        let is_successor = |other: &Id| {
            self.lines[*other].record.is_some_and(|record| record.replaces == cluster && !record.has_grown)
        };
        Contents {
            has_own_folders: self.has_folder(cluster),
            ancestor: ancestors.find(|ancestor| self.has_folder(*ancestor)).map(|it| name(it).to_owned()),
            recorded_successor: (0..SITES).find(is_successor).map(|it| name(it).to_owned()),
        }
    }

    /// `Listing::lineage`: the cluster that a restore continues; `None` if the lines form no chain.
    pub(super) fn head(&self) -> Option<Id> {
        let rivals = || (0..SITES).filter(|it| self.lines[*it].backup.is_some() && !self.is_superseded(*it));
        let chain = |head| std::iter::successors(Some(head), |it| self.replaced_by(*it)).take(SITES);
        rivals().find(|head| rivals().all(|rival| chain(*head).any(|it| it == rival)))
    }

    /// `Listing::rewind_of`: whether a restore of `head` ends where a successor's `--at` did.
    pub(super) fn is_rewound(&self, head: Id) -> bool {
        (0..SITES).any(|it| {
            !self.is_superseded(it)
                && self.replaced_by(it) == Some(head)
                && self.lines[it].record.is_some_and(|record| record.is_rewind)
        })
    }

    fn later_owners(&self, cluster: Id) -> impl Iterator<Item = Id> {
        let owners = self.last.iter().flat_map(|last| last.former.iter().chain([&last.owner]));
        owners.map(|owner| id_of(owner)).skip_while(move |owner| *owner != cluster).skip(1)
    }

    fn is_superseded(&self, cluster: Id) -> bool {
        self.later_owners(cluster).any(|owner| self.lines[owner].backup.is_some())
    }

    fn replaced_by(&self, cluster: Id) -> Option<Id> {
        let Record { replaces, has_grown, .. } = self.lines[cluster].record?;
        let is_confirmed = self.later_owners(replaces).any(|owner| owner == cluster);
        (self.has_folder(replaces) && (!has_grown || is_confirmed)).then_some(replaces)
    }
}

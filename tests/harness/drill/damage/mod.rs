//! The fault `damaged-logs`: one bit flips in the log of each stopped server.
//!
//! Most bytes of a log belong to a few large values, and most entries are in the tables already. So the
//! fault first draws a header or an entry, often among the newest ones, and then a bit of that record.
//!
//! Invariant: each entry keeps an intact copy in some log. A damaged header counts as damage to all
//! entries of its batch. So the product has no excuse for a loss.

mod wal;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use quorate_harness::disk::flip_bit;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use self::wal::{Batch, EntryId};
use crate::site::Site;

/// The loads write this many batches in about a second, and a server flushes every 5 s. So after a
/// kill, the tables usually lack them.
const NEWEST: usize = 64;
const HEADER_SHARE: f64 = 1.0 / 3.0;

/// A header or an entry.
struct Target<'a> {
    batch: &'a Batch,
    bytes: Range<usize>,
    /// The entries that damage to it makes unreadable.
    entries: Vec<EntryId>,
}

impl Target<'_> {
    fn is_header(&self) -> bool {
        self.bytes == self.batch.header
    }
}

/// For each entry, the number of logs in which it is intact.
struct Copies(BTreeMap<EntryId, usize>);

impl Copies {
    fn count(logs: &[Vec<Batch>]) -> Self {
        let mut copies = BTreeMap::new();
        for log in logs {
            for id in BTreeSet::from_iter(log.iter().flat_map(|batch| &batch.entries).map(|(id, _)| *id)) {
                *copies.entry(id).or_default() += 1;
            }
        }
        Self(copies)
    }

    /// Draws a record of `log` whose entries have another copy, and counts it as damaged. `newest_share`
    /// is the probability that only the [`NEWEST`] batches take part.
    fn strike<'a>(&mut self, log: &'a [Batch], newest_share: f64, random: &mut StdRng) -> Target<'a> {
        let wants_newest = random.random_bool(newest_share);
        let wants_header = random.random_bool(HEADER_SHARE);
        let newest = &log[log.len().saturating_sub(NEWEST)..];
        // The newest entries of a primary may all be its own.
        let mut targets = self.targets(if wants_newest { newest } else { log }, wants_header);
        if targets.is_empty() {
            targets = self.targets(log, wants_header);
        }
        assert!(!targets.is_empty(), "no entry of a log has a copy in another one");
        let target = targets.swap_remove(random.random_range(..targets.len()));
        for id in &target.entries {
            *self.0.get_mut(id).expect("a counted entry") -= 1;
        }
        target
    }

    fn targets<'a>(&self, batches: &'a [Batch], wants_header: bool) -> Vec<Target<'a>> {
        let mut targets = Vec::new();
        for batch in batches {
            let entries = batch.entries.iter().cloned();
            if wants_header {
                let entries = entries.map(|(id, _)| id).collect();
                targets.push(Target { batch, bytes: batch.header.clone(), entries });
            } else {
                targets.extend(entries.map(|(id, bytes)| Target { batch, bytes, entries: vec![id] }));
            }
        }
        targets.retain(|target| target.entries.iter().all(|id| self.0[id] > 1));
        targets
    }
}

/// Flips a bit in the log of each of the stopped `machines`, and prints where.
pub(crate) fn flip_logs(site: &Site, machines: &[String], newest_share: f64, seeds: &mut StdRng) {
    let logs = Vec::from_iter(machines.iter().map(|name| wal::batches(&site.cluster.server(name).data)));
    let mut copies = Copies::count(&logs);
    for (name, log) in machines.iter().zip(&logs) {
        // The number of draws depends on the log, which must not change the draws for later logs.
        let mut random = StdRng::from_rng(seeds);
        let target = copies.strike(log, newest_share, &mut random);
        let byte = random.random_range(target.bytes.clone());
        let bit = random.random_range(0..8);
        flip_bit(&target.batch.file, byte as u64, bit);

        let index = |id: Option<EntryId>| id.map_or(0, |id| id.index);
        let record = if target.is_header() {
            format!("the header of the batch up to entry {}", index(target.batch.last))
        } else {
            format!("entry {}", target.entries[0].index)
        };
        let last = index(log.last().and_then(|batch| batch.last));
        let file = target.batch.file.file_name().expect("a file").display();
        site.timeline.say(format_args!("  {name}: {record} of {last} (bit {bit} of byte {byte} in {file})"));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A log with one entry in each batch.
    fn log(length: u64) -> Vec<Batch> {
        let batch = |index| {
            let id = EntryId { term: 1, index };
            Batch {
                file: "1.wal".into(),
                header: 0..9,
                entries: vec![(id, 9..99)],
                last: Some(id),
                purged: None,
            }
        };
        (0..length).map(batch).collect()
    }

    #[test]
    fn each_entry_keeps_a_copy() {
        let logs = [log(200), log(3), log(2)];
        for seed in 0..200 {
            let mut copies = Copies::count(&logs);
            let mut random = StdRng::seed_from_u64(seed);
            let hits = logs.each_ref().map(|log| copies.strike(log, 0.5, &mut random).entries[0].index);
            for index in hits {
                let mut intact = logs.iter().zip(hits).filter(|(_, hit)| *hit != index);
                assert!(intact.any(|(log, _)| index < log.len() as u64), "{hits:?}");
            }
        }
    }

    #[test]
    fn old_and_new_headers_and_entries_are_all_hit_often() {
        let logs = [log(1_000), log(1_000)];
        let mut hits = BTreeMap::<_, usize>::new();
        for seed in 0..200 {
            let target = Copies::count(&logs).strike(&logs[0], 0.5, &mut StdRng::seed_from_u64(seed));
            let is_new = target.entries[0].index >= 1_000 - NEWEST as u64;
            *hits.entry((is_new, target.is_header())).or_default() += 1;
        }
        assert!(hits.len() == 4 && hits.values().all(|times| *times >= 15), "{hits:?}");
    }
}

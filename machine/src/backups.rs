//! The schedule of backups, and the record of their runs.
//!
//! A server claims each scheduled run with a committed number. Only the holder of the newest run
//! writes and deletes scheduled backups.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_service::tables::{Table, Tables};
use quorate_service::{Millis, Readable, Refusal};
use serde::{Deserialize, Serialize};

use crate::{number, span};

const RUN: Table<(), Run> = Table::new("backup_run");
const LAST: Table<(), Record> = Table::new("backup_last");
/// The token and the first revision of the last writers' terms, oldest first.
const WRITER_TERMS: Table<(), Vec<(u64, u64)>> = Table::new("backup_tenures");

/// How many writers' terms the state remembers.
pub const MAX_WRITER_TERMS: usize = 256;

/// The longest pause before a failed run is repeated.
const RETRY: Duration = Duration::from_secs(60);
/// The value of the setting if there is no [`Schedule`].
pub const NEVER: &str = "never";
const HOUR: Millis = 3_600_000;
/// The units of [`Retention`], with the lengths of their periods.
const PERIODS: [(&str, Millis); 4] = [("", 1), ("h", HOUR), ("d", 24 * HOUR), ("w", 7 * 24 * HOUR)];

/// The value of the setting `backup-schedule`, such as `every 1h keep 24h,7d to s3://bucket/path`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Schedule {
    /// The time from the start of one run to the start of the next.
    pub every: Duration,
    /// Which backups stay.
    pub keep: Retention,
    /// An absolute path or a URL.
    pub to: String,
}

impl FromStr for Schedule {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let ["every", every, "keep", keep, "to", to] = text.splitn(6, ' ').collect::<Vec<_>>()[..] else {
            return Err("set it with `quorate backup schedule`".to_owned());
        };
        let is_absolute = ["/", "file://", "s3://"].iter().any(|start| to.starts_with(start));
        if !is_absolute || to.contains(char::is_control) || to.starts_with("s3://") && to.contains(['@', '?'])
        {
            return Err("the destination must be an absolute path, file://PATH or s3://BUCKET/PATH, without credentials".to_owned());
        }
        let every = span::parse_in(every, &(Duration::from_secs(1)..=span::MAX))?;
        Ok(Self { every, keep: keep.parse()?, to: to.to_owned() })
    }
}

impl Schedule {
    /// Whether the primary, node `holder`, has to begin a run after the `last` one. `now` is its
    /// wall clock.
    pub fn is_due(&self, last: &Run, holder: u64, now: Millis) -> bool {
        let pause = if last.to != self.to {
            Duration::ZERO
        } else if last.is_done {
            self.every
        } else if last.holder == holder {
            self.every.min(RETRY)
        } else {
            Duration::ZERO
        };
        // If the last holder's clock was far ahead, backups must not pause until that time.
        Duration::from_millis(now.abs_diff(last.begun)) >= pause
    }
}

/// Which backups to keep. `3,24h,7d` means the last three, and the newest one of each of the last
/// 24 hours and 7 days that have backups. So an outage lets no backups expire.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Retention(Vec<Rule>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Rule {
    count: usize,
    unit: &'static str,
    period: Millis,
}

impl FromStr for Retention {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let rules = text.split(',').map(|rule| {
            let (count, unit) = span::split_unit(rule);
            let (unit, period) = PERIODS.into_iter().find(|(known, _)| *known == unit)?;
            Some(Rule { count: number::parse(count, &(1..=1_000)).ok()?, unit, period })
        });
        rules
            .collect::<Option<_>>()
            .map(Self)
            .ok_or_else(|| format!("`{text}` is not a list such as 3,24h,7d,4w, with numbers from 1 to 1000"))
    }
}

impl fmt::Display for Retention {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rules: Vec<_> = self.0.iter().map(|rule| format!("{}{}", rule.count, rule.unit)).collect();
        f.write_str(&rules.join(","))
    }
}

impl Retention {
    /// Selects the runs to keep from pairs of a run's number and time. They include the newest one.
    pub fn select(&self, runs: Vec<(u64, Millis)>) -> BTreeSet<u64> {
        self.periods(runs).into_iter().map(|[newest, _]| newest).collect()
    }

    /// Like [`Self::select`], but also keeps the oldest run of each period. An archive needs that one for
    /// the moments before the newest.
    pub fn select_for_archive(&self, runs: Vec<(u64, Millis)>) -> BTreeSet<u64> {
        self.periods(runs).into_iter().flatten().collect()
    }

    /// The newest and the oldest run of each period that is kept.
    fn periods(&self, mut runs: Vec<(u64, Millis)>) -> Vec<[u64; 2]> {
        runs.sort_unstable_by_key(|(number, _)| Reverse(*number));
        let kept = self.0.iter().flat_map(|rule| {
            let periods = runs.chunk_by(|a, b| a.1 / rule.period == b.1 / rule.period);
            periods.take(rule.count).map(|period| [period[0].0, period[period.len() - 1].0])
        });
        kept.collect()
    }
}

/// A scheduled run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// Counts the runs of this cluster, from 1.
    pub number: u64,
    /// The node id of the server that writes the backup.
    pub holder: u64,
    /// The holder's wall clock at the start.
    pub begun: Millis,
    /// The destination.
    pub to: String,
    /// Whether the backup was written and verified.
    pub is_done: bool,
}

/// A backup that was written and verified.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The number of its run; `None` if it was not scheduled.
    pub run: Option<u64>,
    /// The writer's wall clock when it took the snapshot.
    pub time: Millis,
    /// The revision of the state in the backup.
    pub revision: u64,
    /// The compressed size.
    pub bytes: u64,
    /// The path or URL of the destination.
    pub to: String,
}

pub(crate) fn run(tables: &impl Readable) -> Run {
    tables.get(&RUN, &()).unwrap_or_default()
}

pub(crate) fn last(tables: &impl Readable) -> Option<Record> {
    tables.get(&LAST, &())
}

pub(crate) fn begin(tables: &mut Tables<'_>, next: &Run) -> Result<(), Refusal> {
    if next.number != run(tables).number + 1 {
        return Err(taken());
    }
    tables.put(&RUN, &(), next);
    Ok(())
}

pub(crate) fn end(tables: &mut Tables<'_>, record: &Record) -> Result<(), Refusal> {
    if let Some(number) = record.run {
        let current = run(tables);
        if current.number != number {
            return Err(taken());
        }
        tables.put(&RUN, &(), &Run { is_done: true, ..current });
    }
    if last(tables).is_none_or(|last| last.revision <= record.revision) {
        tables.put(&LAST, &(), record);
    }
    Ok(())
}

/// Lets the next run begin as soon as none is in progress.
pub(crate) fn make_due(tables: &mut Tables<'_>) {
    if let Some(last) = tables.get(&RUN, &()) {
        tables.put(&RUN, &(), &Run { begun: 0, ..last });
    }
}

/// Forgets the backups of the predecessor.
pub(crate) fn clear(tables: &mut Tables<'_>) {
    tables.remove(&RUN, &());
    tables.remove(&LAST, &());
    tables.remove(&WRITER_TERMS, &());
}

pub(crate) fn writer_terms(tables: &impl Readable) -> Vec<(u64, u64)> {
    tables.get(&WRITER_TERMS, &()).unwrap_or_default()
}

pub(crate) fn begin_writer_term(tables: &mut Tables<'_>, token: u64, revision: u64) {
    let mut all = writer_terms(tables);
    all.push((token, revision));
    all.drain(..all.len().saturating_sub(MAX_WRITER_TERMS));
    tables.put(&WRITER_TERMS, &(), &all);
}

fn taken() -> Refusal {
    Refusal::new("run_taken", "another server has begun a later backup")
}

#[cfg(test)]
mod tests {
    use quorate_service::tables::{MemRows, Scratch};

    use super::*;

    #[test]
    fn the_newest_backup_of_each_period_stays() {
        // Run N begins after N half hours.
        let runs: Vec<_> = (1..=100).map(|number| (number, number * HOUR / 2)).collect();
        let kept = |keep: &str| Vec::from_iter(keep.parse::<Retention>().unwrap().select(runs.clone()));
        assert_eq!(kept("2"), [99, 100]);
        assert_eq!(kept("3h"), [97, 99, 100]);
        assert_eq!(kept("1,7d,4w"), [47, 95, 100]);
        let for_archive = "1,2h".parse::<Retention>().unwrap().select_for_archive(runs.clone());
        assert_eq!(Vec::from_iter(for_archive), [98, 99, 100]);
        for bad in ["", "0", "1,", "1y"] {
            assert!(bad.parse::<Retention>().is_err(), "{bad}");
        }
    }

    #[test]
    fn a_new_primary_repeats_an_unfinished_run_at_once() {
        let schedule: Schedule = "every 1h keep 1 to /a b".parse().unwrap();
        let last = Run { number: 1, holder: 1, begun: 0, to: "/a b".to_owned(), is_done: false };
        assert!(schedule.is_due(&last, 2, 1) && !schedule.is_due(&last, 1, 1));
        assert!(schedule.is_due(&last, 1, 60_000));
        let done = Run { is_done: true, ..last };
        assert!(!schedule.is_due(&done, 2, HOUR - 1) && schedule.is_due(&done, 2, HOUR));
    }

    #[test]
    fn only_the_holder_of_the_newest_run_can_end_it() {
        let mut rows = MemRows::default();
        let scratch = Scratch::default();
        let mut tables = Tables::new(&mut rows, &scratch, "system");
        let begun = [1, 1, 2].map(|number| begin(&mut tables, &Run { number, ..Run::default() }).is_ok());
        assert_eq!(begun, [true, false, true]);
        let ended =
            [1, 2].map(|run| end(&mut tables, &Record { run: Some(run), ..Record::default() }).is_ok());
        assert_eq!(ended, [false, true]);
    }
}

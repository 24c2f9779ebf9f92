//! Writes the record of a drill as one HTML file, which loads nothing else.

mod chart;

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use crate::load::PROBE;
use crate::schedule::Kind;
use crate::timeline::{Record, Span, Violation};

pub(crate) fn verdict(record: &Record) -> String {
    let interrupted = if record.is_interrupted { "Interrupted after " } else { "" };
    format!("{interrupted}{} faults, {} violations", record.spans.len(), record.violations.len())
}

/// Says how often `damaged-logs` has needed an operator, if it has struck.
pub(crate) fn recoveries(record: &Record) -> Option<String> {
    let rounds = record.spans.iter().filter(|span| span.kind == Kind::DamagedLogs).count();
    let needed = record.recoveries;
    (rounds > 0).then(|| format!("{needed} of {rounds} rounds of damaged-logs needed `quorate recover`."))
}

/// `command` repeats the schedule.
pub(crate) fn write(record: &Record, machines: usize, command: &str, path: &Path) -> std::io::Result<()> {
    let kinds = BTreeSet::from_iter(record.spans.iter().map(|span| span.kind));
    let times = record.samples.iter().map(|it| it.end).chain(record.violations.iter().map(|it| it.at));
    let violations = record.violations.iter().map(|Violation { at, rule, detail }| {
        format!("<h2 class=red>At {at:.1?}: {rule}</h2><pre>{}</pre>\n", escape(detail))
    });
    let left_out = record.left_out.join("; ");
    let page = format!(
        include_str!("page.html"),
        verdict = verdict(record),
        colour = if record.violations.is_empty() && !record.is_interrupted { "green" } else { "red" },
        command = escape(command),
        left_out = escape(if left_out.is_empty() { "nothing" } else { &left_out }),
        recoveries = recoveries(record).unwrap_or_default(),
        chart = chart::draw(record, &kinds, times.max().unwrap_or_default()),
        violations = String::from_iter(violations),
        pauses = String::from_iter(kinds.iter().map(|kind| pause_row(record, machines, *kind))),
        excuses = String::from_iter(
            record.excuses.iter().map(|(why, times)| format!("<tr><td>{why}<td>{times}\n"))
        ),
    );
    std::fs::write(path, page)
}

fn pause_row(record: &Record, machines: usize, kind: Kind) -> String {
    let adds = record.samples.iter().filter(|sample| sample.load == PROBE);
    // The last add ends a pause even if it has failed.
    let ends = Vec::from_iter(adds.clone().filter(|add| add.ok).chain(adds.rev().take(1)).map(|add| add.end));
    let spans = Vec::from_iter(record.spans.iter().filter(|span| span.kind == kind));
    let overlaps = |span: &Span, pause: &Range<Duration>| span.begin < pause.end && pause.start < span.end;
    let mut pauses = Vec::from_iter(ends.windows(2).map(|two| two[0]..two[1]));
    pauses.retain(|pause| spans.iter().any(|span| overlaps(span, pause)));
    pauses.sort_by_key(|pause| pause.end - pause.start);
    let alone = pauses.iter().rfind(|pause| {
        let changes = record.failures.iter().map(|failure| failure.begin).filter(|at| pause.contains(at));
        record.spans.iter().all(|span| span.kind == kind || !overlaps(span, pause))
            && changes.chain([pause.start]).all(|at| record.unhealthy_at(at).len() * 2 < machines)
    });
    let [alone, any] = [alone, pauses.last()].map(|pause| {
        pause.map_or("–".to_owned(), |pause| format!("{:.2} s", (pause.end - pause.start).as_secs_f64()))
    });
    format!("<tr><td>{kind}<td>{}<td>{alone}<td>{any}\n", spans.len())
}

fn escape(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;")
}

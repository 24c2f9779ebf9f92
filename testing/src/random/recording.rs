//! Recordings: what an older build did with some cases. A new build must do the same at that version.
//!
//! The file `v1.jsonl` belongs to version 1 of the service. Each of its lines is a [`Line`].

use std::fs;
use std::path::Path;

use quorate_machine::ErasedService;
use quorate_machine::versions::VERSION_6;
use quorate_service::Service;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::case::{Case, Step};
use super::play::{Restarts, Seen, Subject};
use super::{Failure, shortest};
use crate::kit::is_updating;
use crate::rules::Rule;

/// The number of cases in a recording.
const CASES: usize = 16;

/// One step of a recorded case.
#[derive(Serialize, Deserialize)]
struct Line {
    seed: u64,
    /// The cluster version at which the old build ran. Release 0.6.0 did not write it.
    #[serde(default = "version_6")]
    cluster_version: u32,
    step: Step,
    /// How the old build has decoded the step's command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    command: Option<Value>,
    seen: Seen,
}

fn version_6() -> u32 {
    VERSION_6
}

/// Plays the recordings in `dir`. Records the first of these `cases` if the user wants that.
pub(super) fn check<'a, S: Service>(
    dir: &Path,
    subject: &Subject<S>,
    cases: impl Iterator<Item = &'a Case>,
) -> Result<(), Failure> {
    let file = |version| dir.join(format!("v{version}.jsonl"));
    for version in (0..=S::VERSION).filter(|version| file(*version).exists()) {
        let lines = read(&file(version));
        let cases = Vec::from_iter(lines.chunk_by(|one, next| one.seed == next.seed));
        let failures = Vec::from_iter(cases.iter().filter_map(|lines| compare(subject, version, lines)));
        // Other behaviour often changes the rows first, and shows only later.
        let is_behaviour = failures.iter().any(|failure| failure.rule == Rule::NewVersion);
        let telling =
            failures.into_iter().map(|it| (!is_behaviour || it.rule == Rule::NewVersion).then_some(it));
        shortest(telling).map_or(Ok(()), Err)?;
    }
    let current = file(S::VERSION);
    if !current.exists() {
        assert!(
            is_updating(),
            "{} is missing; write it with UPDATE_GOLDENFILES=1, and commit it",
            current.display()
        );
        let text = cases.take(CASES).map(|case| record(subject, case)).collect::<Result<String, _>>()?;
        let written = fs::create_dir_all(dir).and_then(|()| fs::write(&current, text));
        written.unwrap_or_else(|error| panic!("{}: {error}", current.display()));
    }
    Ok(())
}

fn record<S: Service>(subject: &Subject<S>, case: &Case) -> Result<String, Failure> {
    // Queries may change freely, and the other steps left out change nothing.
    let is_kept =
        |step: &&Step| !matches!(step, Step::Ask(_) | Step::Snapshot | Step::Restart | Step::Finalize);
    let case = Case {
        seed: case.seed,
        version: S::VERSION,
        cluster_version: case.cluster_version,
        steps: case.steps.iter().filter(is_kept).cloned().collect(),
    };
    let trace = subject.play(&case, Restarts::Skip)?;
    let service = (subject.service)();
    let lines = case.steps.into_iter().zip(trace.seen).map(|(step, seen)| {
        let line = Line {
            seed: case.seed,
            cluster_version: case.cluster_version,
            command: command_of(&service, &step),
            step,
            seen,
        };
        serde_json::to_string(&line).expect("a line is JSON") + "\n"
    });
    Ok(lines.collect())
}

fn read(file: &Path) -> Vec<Line> {
    let text = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let lines = serde_json::Deserializer::from_str(text.trim_start_matches('\u{feff}')).into_iter();
    let lines: Vec<Line> =
        lines.collect::<Result<_, _>>().unwrap_or_else(|it| panic!("{}: {it}", file.display()));
    assert!(!lines.is_empty(), "{} is empty", file.display());
    lines
}

/// Plays one recorded case, and returns its first difference. One that clients can see takes precedence.
fn compare<S: Service>(subject: &Subject<S>, version: u32, lines: &[Line]) -> Option<Failure> {
    let Line { seed, cluster_version, .. } = *lines.first()?;
    let service = (subject.service)();
    if let Some(line) = lines.iter().find(|line| command_of(&service, &line.step) != line.command) {
        let [old, new] = [line.command.clone(), command_of(&service, &line.step)]
            .map(|command| command.map_or_else(|| "nothing".to_owned(), |json| json.to_string()));
        let detail = format!("the old build logs {old}, and this build reads that as {new}");
        return Some(Failure::new(seed, Rule::SameFormat.broken(detail), &[]));
    }
    let case =
        Case { seed, version, cluster_version, steps: lines.iter().map(|line| line.step.clone()).collect() };
    let trace = match subject.play(&case, Restarts::Skip) {
        Ok(trace) => trace,
        Err(failure) => return Some(failure),
    };
    let first = |differ: fn(&Seen, &Seen) -> bool| {
        lines.iter().zip(&trace.seen).position(|(old, new)| differ(&old.seen, new))
    };
    let (at, rule) = match first(|old, new| old.shown != new.shown) {
        Some(at) => (at, Rule::NewVersion),
        None => (first(|old, new| old.stored != new.stored)?, Rule::SameFormat),
    };
    let detail = lines[at].seen.contrast("the old build", &trace.seen[at], "this build");
    Some(trace.failure(at, rule.broken(format_args!("at version {version}, {detail}"))))
}

fn command_of(service: &dyn ErasedService, step: &Step) -> Option<Value> {
    let Step::Call(_, body) = step else { return None };
    service.command_to_json(body).ok()
}

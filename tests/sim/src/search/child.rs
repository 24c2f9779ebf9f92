//! Runs one seed in a child process. The child writes the trace to stdout, and its outcome as the
//! last line to stderr.

use std::io::{self, Write as _};
use std::process::{Command, ExitCode, Stdio};

use crate::run::{Outcome, Run};
use crate::world;

/// openraft repeats what Quorate logs itself, at length.
const DEFAULT_LOG: &str = "info,openraft=off";

/// The flags that select `run`.
pub(super) fn flags(run: &Run) -> String {
    let mut flags = format!("--seed {}", run.seed);
    if !run.without.is_empty() {
        let numbers: Vec<usize> = run.without.iter().copied().collect();
        let ranges = numbers.chunk_by(|number, next| number + 1 == *next).map(|range| match range {
            [first, .., last] => format!("{first}..{last}"),
            _ => range[0].to_string(),
        });
        flags += &format!(" --without {}", ranges.collect::<Vec<_>>().join(","));
    }
    if run.timing != 0 {
        flags += &format!(" --timing {}", run.timing);
    }
    flags + if run.quiet { " --quiet-cluster" } else { "" }
}

pub(super) fn run(run: &Run, trace: bool) -> Outcome {
    // Unlike the program's path, this one stays valid when cargo builds a new version meanwhile.
    let mut child = Command::new("/proc/self/exe");
    child.arg("--child").args(flags(run).split(' ')).args(trace.then_some("--trace"));
    let output = match child.stdout(Stdio::inherit()).output() {
        Ok(output) => output,
        Err(error) => return Outcome::aborted("crash", format!("cannot start a process: {error}")),
    };
    let text = String::from_utf8_lossy(&output.stderr);
    let outcome = text.lines().last().and_then(|line| serde_json::from_str(line).ok());
    outcome.unwrap_or_else(|| Outcome::aborted("crash", format!("{}: {}", output.status, text.trim())))
}

pub(super) fn main(run: Run, trace: bool) -> ExitCode {
    if trace {
        world::print_trace(&std::env::var("QUORATE_LOG").unwrap_or(DEFAULT_LOG.to_owned()));
    }
    let outcome = serde_json::to_string(&run.execute()).expect("an outcome has only plain data");
    writeln!(io::stderr(), "{outcome}").map_or(ExitCode::FAILURE, |()| ExitCode::SUCCESS)
}

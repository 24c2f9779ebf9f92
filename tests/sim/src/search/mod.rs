//! The program: runs many seeds side by side, each in a process of its own, and reports on them.

mod args;
mod child;
mod report;
mod shorten;

use std::fmt::Display;
use std::io::{self, Write as _};
use std::process::{self, ExitCode};
use std::sync::{Mutex, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use clap::Parser as _;

use self::args::Args;
use self::report::Totals;

pub(crate) fn main() -> ExitCode {
    let args = Args::parse();
    let totals = match args.seed {
        Some(seed) if args.child => return child::main(args.run(seed), args.trace),
        Some(seed) => replay(&args, seed),
        None => search(&args),
    };
    print(format_args!("{} seeds, {} failed\n", totals.seeds, totals.failed));
    ExitCode::from(u8::from(totals.failed > 0))
}

/// Ends the program if stdout is closed, as after `| head`. `print!` would panic.
fn print(text: impl Display) {
    if write!(io::stdout(), "{text}").is_err() {
        process::exit(1);
    }
}

fn replay(args: &Args, seed: u64) -> Totals {
    let run = args.run(seed);
    let outcome = child::run(&run, args.trace);
    let mut totals = Totals::default();
    totals.add(&outcome);
    match report::failure(&run, &outcome, args.shortens()) {
        Some(report) => print(report),
        None => print(format_args!(
            "seed {seed} passed: {:?} simulated, digest {:016x}\n",
            outcome.simulated, outcome.digest
        )),
    }
    totals
}

fn search(args: &Args) -> Totals {
    let started = Instant::now();
    let limit = args.minutes.map_or(Duration::MAX, |minutes| Duration::from_mins(minutes.into()));
    let seeds = Mutex::new(args.seeds().take_while(|_| started.elapsed() < limit));
    let next = || seeds.lock().ok()?.next();
    let mut totals = Totals::default();
    thread::scope(|scope| {
        let (sender, results) = mpsc::channel();
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            let sender = sender.clone();
            scope.spawn(move || {
                for run in std::iter::from_fn(next).map(|seed| args.run(seed)) {
                    let outcome = child::run(&run, false);
                    if sender.send((report::failure(&run, &outcome, args.shortens()), outcome)).is_err() {
                        break;
                    }
                }
            });
        }
        drop(sender);
        for (report, outcome) in results {
            totals.add(&outcome);
            print(report.unwrap_or_default());
            if args.fail_fast && totals.failed > 0 {
                break;
            }
        }
    });
    print(&totals);
    totals
}

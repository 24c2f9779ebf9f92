//! Runs a scenario as a program, and prints its steps and what it has checked.
//!
//! A check fails by a panic, as in a test. Exit codes: 0 passed, 1 failed, 2 wrong arguments,
//! 130 interrupted.
#![allow(clippy::print_stderr, reason = "the user reads why the program has failed")]

use std::fmt::Display;
use std::io::IsTerminal as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Instant;

use tokio::signal::unix::{SignalKind, signal};

const BOLD: u8 = 1;
const GREEN: u8 = 32;

/// Prints a numbered heading. Takes the arguments of `format!`.
#[macro_export]
macro_rules! step {
    ($($text:tt)+) => { $crate::story::step(format!($($text)+)) };
}

/// Prints what was checked. Takes the arguments of `format!`.
#[macro_export]
macro_rules! ok {
    ($($text:tt)+) => { $crate::story::ok(format!($($text)+)) };
}

#[doc(hidden)]
pub fn step(title: String) {
    static NEXT: AtomicU32 = AtomicU32::new(1);
    println!("\n{}", styled(BOLD, &format!("{}. {title}", NEXT.fetch_add(1, Ordering::Relaxed))));
}

#[doc(hidden)]
pub fn ok(fact: String) {
    println!("  {}  {fact}", styled(GREEN, "ok"));
}

fn styled(style: u8, text: &str) -> String {
    if std::io::stdout().is_terminal() { format!("\x1b[{style}m{text}\x1b[0m") } else { text.to_owned() }
}

/// Exits with 2. Call it before anything has started, because it runs no destructors.
pub fn usage(problem: impl Display) -> ! {
    eprintln!("error: {problem}");
    std::process::exit(2)
}

/// Reads a variable, unless it is unset or empty. Any value but 1 to `most` is a [`usage`] error.
pub fn number(variable: &str, most: u16) -> Option<u16> {
    let text = std::env::var(variable).ok().filter(|text| !text.is_empty())?;
    let number = text.parse::<u16>().ok().filter(|number| (1..=most).contains(number));
    number.or_else(|| usage(format!("{variable} must be a number from 1 to {most}")))
}

/// Whether `QUORATE_TEST_QUICK` asks for the short form, as in CI.
pub fn quick() -> bool {
    std::env::var_os("QUORATE_TEST_QUICK").is_some_and(|value| !value.is_empty())
}

/// Runs the scenario with a new, empty current directory, which is kept only after a failure.
pub fn run(scenario: impl Future<Output = ()>) -> ExitCode {
    let dir = crate::temp_dir("scenario-");
    std::env::set_current_dir(&dir).expect("the new directory");
    tempfile::env::override_temp_dir(dir.path()).expect("one scenario in each process");
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    catch_unwind(AssertUnwindSafe(|| runtime.block_on(unless_interrupted(scenario)))).unwrap_or_else(|_| {
        eprintln!("\nFailed. The scenario's other files stay in {}", dir.keep().display());
        ExitCode::FAILURE
    })
}

/// Catches SIGINT and SIGTERM from its first poll on, and waits for one of them.
pub async fn interrupted() {
    let [mut interrupt, mut terminate] =
        [SignalKind::interrupt(), SignalKind::terminate()].map(|kind| signal(kind).expect("a handler"));
    tokio::select! { _ = interrupt.recv() => {}, _ = terminate.recv() => {} }
}

async fn unless_interrupted(scenario: impl Future<Output = ()>) -> ExitCode {
    let begun = Instant::now();
    tokio::select! {
        biased;
        () = interrupted() => ExitCode::from(130),
        () = scenario => {
            println!("\n{} in {} s.", styled(GREEN, "Done"), begun.elapsed().as_secs());
            ExitCode::SUCCESS
        }
    }
}

//! A seeded random test of one service.
//!
//! Each seed gives a case: the user's commands, mixed with what a cluster adds to them. The search plays
//! all cases three times, so that each round can break other rules:
//!
//! 1. On one server. This finds panics, endless loops over the tables, and broken invariants.
//! 2. On another server, a second later. A difference means that the service is not deterministic.
//! 3. On a server that restarts. A difference now means that there is state outside the tables.
//!
//! It then plays the recordings of older builds.

mod case;
mod play;
mod quiet;
mod recording;
mod state;

use std::cell::RefCell;
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::thread::sleep;
use std::time::Duration;

use proptest::strategy::{BoxedStrategy, Strategy, ValueTree};
use proptest::test_runner::{Config, RngAlgorithm, TestCaseError, TestRng, TestRunner};
use quorate_service::{Service, codec};

use self::case::Case;
use self::play::{Restarts, Subject, Trace};
pub use self::state::State;
use crate::rules::{Breach, Rule};

/// The pause between the first two rounds. A clock that counts seconds then shows another time.
const SECOND: Duration = Duration::from_secs(1);
/// The pause between two runs of a case that is being shortened, for a clock that counts milliseconds.
const MOMENT: Duration = Duration::from_millis(1);
/// How often such a case runs before it counts as deterministic. The order of a small `HashMap` often repeats.
const REPEATS: usize = 8;

/// Sends random commands to a service, and checks each [`Rule`].
///
/// It mixes in retries, ends of sessions, ticks, outages, snapshots and restarts. If the service's version
/// is above 1, half of the cases begin at the version before it, and finalize the upgrade on the way.
/// The crate's front page has an example.
pub struct RandomTest<S: Service> {
    subject: Subject<S>,
    commands: BoxedStrategy<Vec<u8>>,
    queries: Option<BoxedStrategy<String>>,
    seeds: RangeInclusive<u64>,
    recordings: Option<PathBuf>,
}

/// A case in which the service has broken a rule.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Failure {
    /// The rule.
    pub rule: Rule,
    /// The seed of the case. Pass it to [`RandomTest::seeds`] to run only this case.
    pub seed: u64,
    /// What went wrong at the end of the script.
    pub detail: String,
    /// The shortest case that was found, as a file for [`Script`](crate::Script).
    pub script: String,
}

impl<S: Service> RandomTest<S> {
    /// Creates a test with the seeds 1 to 200. `service` creates the service, as a server does at each start.
    ///
    /// Let `commands` choose among few names, so that commands meet each other's rows.
    pub fn new(
        service: impl Fn() -> S + 'static,
        commands: impl Strategy<Value = S::Command> + 'static,
    ) -> Self {
        Self {
            subject: Subject { service: Box::new(service), invariant: Box::new(|_| ()) },
            commands: commands.prop_map(|command| codec::encode(&command)).boxed(),
            queries: None,
            seeds: 1..=200,
            recordings: None,
        }
    }

    /// Also sends these queries.
    #[must_use]
    pub fn queries(self, queries: impl Strategy<Value = S::Query> + 'static) -> Self {
        Self { queries: Some(queries.prop_map(|query| state::url_of(&query)).boxed()), ..self }
    }

    /// Calls `invariant` after each step. It must panic if the state is wrong, as `assert!` does.
    #[must_use]
    pub fn invariant(mut self, invariant: impl Fn(&State<'_, S>) + 'static) -> Self {
        self.subject.invariant = Box::new(invariant);
        self
    }

    /// Runs the cases of these seeds.
    #[must_use]
    pub fn seeds(self, seeds: RangeInclusive<u64>) -> Self {
        Self { seeds, ..self }
    }

    /// Compares this build with the recordings of older builds in the directory `dir`.
    ///
    /// The directory has one file for each version of the service. With `UPDATE_GOLDENFILES=1` in the
    /// environment, the test writes the file of the current version if it is missing. It never replaces a file.
    #[must_use]
    pub fn recordings(self, dir: impl Into<PathBuf>) -> Self {
        Self { recordings: Some(dir.into()), ..self }
    }

    /// Runs the test.
    ///
    /// # Panics
    /// With the [`Failure`], if the service breaks a rule. Also as [`Self::search`].
    #[track_caller]
    pub fn run(&self) {
        if let Err(failure) = self.search() {
            panic!("{failure}");
        }
    }

    /// Like [`Self::run`], but returns the failure.
    ///
    /// # Errors
    /// If the service breaks a rule.
    ///
    /// # Panics
    /// If there are no seeds, if a generator fails, or if a recording is missing or cannot be read.
    pub fn search(&self) -> Result<(), Failure> {
        assert!(!self.seeds.is_empty(), "the range of seeds is empty");
        let mut played = Vec::new();
        for seed in self.seeds.clone() {
            let case = self.case_of(seed).1.current();
            match self.subject.play(&case, Restarts::Skip) {
                Ok(trace) => played.push((case, trace)),
                Err(failure) => {
                    return Err(self.shrink(failure, |case| self.subject.play(case, Restarts::Skip).err()));
                }
            }
        }
        sleep(SECOND);
        if let Some(failure) = shortest(played.iter().map(|(case, first)| self.second_run(case, first))) {
            return Err(self.shrink(failure, |case| {
                let first = self.subject.play(case, Restarts::Skip).ok()?;
                sleep(MOMENT);
                (0..REPEATS).find_map(|_| self.second_run(case, &first))
            }));
        }
        if let Some(failure) = played.iter().find_map(|(case, first)| self.restarting_run(case, first)) {
            return Err(self.shrink(failure, |case| {
                self.restarting_run(case, &self.subject.play(case, Restarts::Skip).ok()?)
            }));
        }
        match &self.recordings {
            Some(dir) => recording::check(dir, &self.subject, played.iter().map(|(case, _)| case)),
            None => Ok(()),
        }
    }

    fn second_run(&self, case: &Case, first: &Trace) -> Option<Failure> {
        self.compare(case, first, Restarts::Skip, Rule::Deterministic, "another server")
    }

    fn restarting_run(&self, case: &Case, first: &Trace) -> Option<Failure> {
        self.compare(case, first, Restarts::Do, Rule::StateInTables, "one that has restarted")
    }

    /// Plays a case that has passed once. Any other outcome breaks `rule`.
    fn compare(
        &self,
        case: &Case,
        first: &Trace,
        restarts: Restarts,
        rule: Rule,
        who: &str,
    ) -> Option<Failure> {
        let trace = match self.subject.play(case, restarts) {
            Ok(trace) => trace,
            Err(failure) => {
                let detail = format!("one server passes, but {who} fails: {}", failure.detail);
                return Some(Failure { rule, detail, ..failure });
            }
        };
        let at = first.seen.iter().zip(&trace.seen).position(|(one, other)| one != other)?;
        let detail = first.seen[at].contrast("one server", &trace.seen[at], who);
        Some(trace.failure(at, rule.broken(detail)))
    }

    /// The runner for a seed, and the case that it generates.
    fn case_of(&self, seed: u64) -> (TestRunner, impl ValueTree<Value = Case> + use<S>) {
        let config = Config { failure_persistence: None, max_shrink_iters: 10_000, ..Config::default() };
        let mut bytes = [0; 32];
        bytes[..8].copy_from_slice(&seed.to_le_bytes());
        let mut runner = TestRunner::new_with_rng(config, TestRng::from_seed(RngAlgorithm::ChaCha, &bytes));
        let cases = case::cases(seed, S::VERSION, self.commands.clone(), self.queries.clone());
        let tree = cases.new_tree(&mut runner).unwrap_or_else(|why| panic!("a generator has failed: {why}"));
        (runner, tree)
    }

    /// Returns the shortest failure of the same rule that `find` sees in parts of the failure's case.
    fn shrink(&self, failure: Failure, find: impl Fn(&Case) -> Option<Failure>) -> Failure {
        let (mut runner, tree) = self.case_of(failure.seed);
        let best = RefCell::new(failure);
        let outcome = runner.run_one(tree, |case| {
            let mut best = best.borrow_mut();
            let Some(found) = find(&case).filter(|found| found.rule == best.rule) else { return Ok(()) };
            if found.length() <= best.length() {
                *best = found;
            }
            Err(TestCaseError::fail("the rule is broken"))
        });
        // A failure that does not repeat stays as it is.
        drop(outcome);
        best.into_inner()
    }
}

fn shortest(failures: impl IntoIterator<Item = Option<Failure>>) -> Option<Failure> {
    failures.into_iter().flatten().min_by_key(Failure::length)
}

impl Failure {
    fn new(seed: u64, Breach { rule, detail }: Breach, lines: &[String]) -> Self {
        let script = lines.iter().map(|line| format!("> {line}\n")).collect::<String>() + "---\n";
        Self { rule, seed, detail, script }
    }

    fn length(&self) -> usize {
        self.script.lines().count()
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { rule, seed, detail, script } = self;
        write!(f, "seed {seed} breaks a rule: {rule}\n{detail}\nThe shortest script found:\n{script}")
    }
}

impl std::error::Error for Failure {}

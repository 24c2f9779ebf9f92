//! The loop of the load generators that `scripts/compare.sh` runs next to `quorate bench`.
//!
//! Like `quorate bench`, a generator has one thread, and each client waits for a reply before it
//! sends the next request. The result covers only operations that end within the measured time,
//! without connecting and the warm-up.

use std::cell::RefCell;
use std::fmt::Display;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;
use tokio::runtime::Builder;
use tokio::task::{LocalSet, spawn_local};

/// The allocator of `quorate`, so that it makes no difference.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Time limit for connecting, and for the last replies after the measurement.
const PATIENCE: Duration = Duration::from_secs(10);
/// Connecting may take this much longer for each key, which it may have to write.
const PATIENCE_PER_KEY: Duration = Duration::from_micros(300);
/// Longest latency that the histogram records, in microseconds. Longer ones count as this.
const LONGEST_US: u64 = 60_000_000;
/// Pause of a client after a failed request, so that it does not flood a dead server.
const PAUSE_AFTER_ERROR: Duration = Duration::from_millis(10);

/// The flags of all generators.
#[derive(Debug, clap::Args)]
pub struct Load {
    /// Number of clients, each with one request in flight
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    pub clients: u32,
    /// Number of keys, which the clients choose with the same probability
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub keys: u32,
    /// Operations per second of all clients together; latency then counts from the due time [default:
    /// each client sends as soon as it has a reply]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000_000))]
    rate: Option<u32>,
    /// Measured time in seconds
    #[arg(long, default_value = "5", value_parser = seconds)]
    secs: Duration,
    /// Warm-up time in seconds
    #[arg(long, default_value = "1", value_parser = seconds)]
    warmup: Duration,
}

/// Parses a flag with a number of seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse() {
        Ok(secs @ 0.01..=86_400.0) => Ok(Duration::from_secs_f64(secs)),
        _ => Err(format!("`{text}` is not a number of seconds from 0.01 to 86400")),
    }
}

/// The name of a key.
pub fn name(key: u32) -> String {
    format!("k{key:06}")
}

/// Random letters and digits, like the texts of `quorate bench --op set`.
pub fn value(size: u32) -> String {
    (0..size).map(|_| fastrand::alphanumeric()).collect()
}

/// A connected client.
pub trait Actor: 'static {
    /// Why an operation failed.
    type Error: Display;

    /// Sends the requests of one operation, and waits for their replies.
    fn operate(&mut self) -> impl Future<Output = Result<(), Self::Error>>;
}

/// The object on stdout. Its fields are those of `quorate bench --json`.
#[derive(Debug, Serialize)]
pub struct Report {
    secs: f64,
    ops_per_sec: f64,
    p50_us: u64,
    p99_us: u64,
    p999_us: u64,
    errors: u64,
}

/// What the clients have measured so far.
pub struct Tally {
    /// With a rate, this includes the operations that have no reply at the end.
    latencies: Histogram<u64>,
    succeeded: u64,
    errors: u64,
    first_error: Option<String>,
}

impl Tally {
    /// Nothing is measured yet.
    pub fn new() -> Result<Self, String> {
        let latencies = Histogram::new_with_bounds(1, LONGEST_US, 3).map_err(|error| error.to_string())?;
        Ok(Self { latencies, succeeded: 0, errors: 0, first_error: None })
    }

    /// Counts an operation that has succeeded.
    pub fn succeed(&mut self, latency: Duration) {
        self.succeeded += 1;
        self.latencies.saturating_record(latency.as_micros() as u64);
    }

    /// Counts an operation that has failed.
    pub fn fail(&mut self, error: &dyn Display) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| error.to_string());
    }

    /// The result of a measurement that took `secs`. Fails if no operation has succeeded.
    pub fn report(&self, secs: Duration) -> Result<Report, String> {
        let Self { latencies, succeeded, errors, first_error } = self;
        if *succeeded == 0 {
            return Err(format!("no operation succeeded: {}", first_error.as_deref().unwrap_or("no reply")));
        }
        if let Some(error) = first_error {
            eprintln!("{errors} operations failed, the first with: {error}");
        }
        Ok(Report {
            secs: secs.as_secs_f64(),
            ops_per_sec: (*succeeded as f64 / secs.as_secs_f64()).round(),
            p50_us: latencies.value_at_quantile(0.5),
            p99_us: latencies.value_at_quantile(0.99),
            p999_us: latencies.value_at_quantile(0.999),
            errors: *errors,
        })
    }
}

/// When the operations of one client are due.
struct Schedule {
    next: Instant,
    period: Duration,
}

impl Schedule {
    /// Waits for the next operation, at most until `end`. Returns the time at which it was due.
    async fn due(&mut self, end: Instant) -> Instant {
        let due = self.next;
        self.next += self.period;
        if due > Instant::now() {
            tokio::time::sleep_until(due.min(end).into()).await;
        }
        due
    }

    /// How long the operation that was due at `first`, and all later ones, have waited at the `end`.
    fn overdue(&self, first: Instant, end: Instant) -> impl Iterator<Item = Duration> {
        let times = std::iter::successors(Some(first), |due| Some(*due + self.period));
        times.take_while(move |due| *due < end).map(move |due| end - due)
    }
}

impl Load {
    /// An upper bound of the time from connecting to the last reply.
    pub fn lifetime(&self) -> Duration {
        self.connect_limit() + self.warmup + self.secs + PATIENCE
    }

    fn connect_limit(&self) -> Duration {
        PATIENCE + self.keys * PATIENCE_PER_KEY
    }

    /// With a rate, the clients take turns from `begin` on.
    fn schedule(&self, index: u32, begin: Instant) -> Option<Schedule> {
        let time_for = |operations: u32| Some(Duration::from_secs(operations.into()) / self.rate?);
        Some(Schedule { next: begin + time_for(index)?, period: time_for(self.clients)? })
    }

    /// Measures the clients that `connect` returns, and prints the result as one JSON object.
    pub fn run(&self, connect: impl Future<Output = Result<Vec<impl Actor>, String>>) -> ExitCode {
        let json = Builder::new_current_thread()
            .enable_all()
            .build()
            .map_err(|error| format!("starting a runtime: {error}"))
            .and_then(|runtime| LocalSet::new().block_on(&runtime, self.measure(connect)))
            .and_then(|report| serde_json::to_string(&report).map_err(|error| error.to_string()));
        match json {
            Ok(json) => {
                println!("{json}");
                ExitCode::SUCCESS
            }
            Err(error) => {
                eprintln!("error: {error}");
                ExitCode::FAILURE
            }
        }
    }

    async fn measure(
        &self,
        connect: impl Future<Output = Result<Vec<impl Actor>, String>>,
    ) -> Result<Report, String> {
        let late = |what, limit: Duration| format!("{what} took more than {} s", limit.as_secs());
        let limit = self.connect_limit();
        let actors = tokio::time::timeout(limit, connect).await.map_err(|_| late("connecting", limit))??;
        let tally = Rc::new(RefCell::new(Tally::new()?));
        let begin = Instant::now();
        let start = begin + self.warmup;
        let end = start + self.secs;
        let tasks: Vec<_> = (0..)
            .zip(actors)
            .map(|(index, actor)| {
                spawn_local(repeat(actor, self.schedule(index, begin), start, end, Rc::clone(&tally)))
            })
            .collect();
        for task in tasks {
            let ended = tokio::time::timeout_at((end + PATIENCE).into(), task).await;
            ended.map_err(|_| late("the last reply", PATIENCE))?.map_err(|error| error.to_string())?;
        }
        tally.borrow().report(self.secs)
    }
}

/// Runs one client until `end`. Operations that end before `start` are warm-up and do not count.
async fn repeat(
    mut actor: impl Actor,
    mut schedule: Option<Schedule>,
    start: Instant,
    end: Instant,
    tally: Rc<RefCell<Tally>>,
) {
    loop {
        let begun = match &mut schedule {
            Some(schedule) => schedule.due(end).await,
            None => Instant::now(),
        };
        let result = actor.operate().await;
        let now = Instant::now();
        if now >= end {
            for waited in schedule.iter().flat_map(|schedule| schedule.overdue(begun, end)) {
                tally.borrow_mut().latencies.saturating_record(waited.as_micros() as u64);
            }
            return;
        }
        if now >= start {
            let mut tally = tally.borrow_mut();
            match &result {
                Ok(()) => tally.succeed(now - begun),
                Err(error) => tally.fail(error),
            }
        }
        if result.is_err() {
            tokio::time::sleep(PAUSE_AFTER_ERROR).await;
        }
    }
}

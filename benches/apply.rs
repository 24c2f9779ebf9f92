//! Commands per second that the machine applies, with sessions and tables, but without disk and
//! network.
//!
//! 64 sessions in turn, or one session as in a batch, add to 1,000 counters. Each request
//! acknowledges the replies to all requests before its own log entry. No flush runs, so the rows
//! stay in the cache, and the result is the work of one core per command. Entries are encoded
//! outside the measured time. A "repeated batch" is the retry of the entry before it.

mod support;

use std::time::{Duration, Instant};

use bytes::Bytes;
use criterion::{BenchmarkId, Criterion, Throughput};
use quorate::Registry;
use quorate_machine::delta::{Command, DeltaResult, SESSION_SERVICE, encode_entry};
use quorate_machine::{MAX_EVENTS, Machine, SessionCommand, TTL_BOUNDS};
use quorate_service::{Millis, codec};
use quorate_storage::rows::{Inventory, OverlaidRows};
use quorate_storage::store::SledStore;

/// The server's allocator.
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// The sessions that send in turn. 0: the commands have no session.
const SESSIONS: [(&str, u64); 3] = [("64 sessions", 64), ("one session", 1), ("without sessions", 0)];
const COUNTERS: u64 = 1_000;
/// Number of commands in a log entry, from a single client to a large batch.
const COMMANDS: [u64; 4] = [1, 16, 64, 1_000];
/// Number of entries that are encoded before they are applied.
const BUILT: u64 = 64;
const TIME: Millis = 1_700_000_000_000;

fn main() {
    let mut criterion = Criterion::default().sample_size(20).configure_from_args();
    let mut group = criterion.benchmark_group("apply");
    group.warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(3));
    for (name, sessions) in SESSIONS {
        for commands in COMMANDS {
            group.throughput(Throughput::Elements(commands));
            group.bench_with_input(BenchmarkId::new(name, commands), &commands, |bench, &commands| {
                let mut load = Load::new(sessions);
                bench.iter_custom(|entries| load.apply(commands, entries));
            });
        }
    }
    group.throughput(Throughput::Elements(1_000));
    group.bench_function(BenchmarkId::new("repeated batch", 1_000), |bench| {
        let mut load = Load::new(1);
        bench.iter_custom(|entries| (0..entries).map(|_| load.repeat(1_000)).sum());
    });
    group.finish();
    criterion.final_summary();
}

struct Load {
    machine: Machine,
    rows: OverlaidRows,
    registry: Registry,
    sessions: u64,
    /// Number of commands encoded so far.
    made: u64,
    _dir: tempfile::TempDir,
}

impl Load {
    fn new(sessions: u64) -> Self {
        let dir = support::disk_dir("apply");
        let store = SledStore::open(dir.path()).expect("a new store");
        let registry = quorate::services::registry();
        let rows = OverlaidRows::new(Box::new(store), 0, Inventory::default());
        let machine = Machine::new(registry.clone(), &rows, 0, 0).expect("a new machine");
        let mut load = Self { machine, rows, registry, sessions, made: 0, _dir: dir };
        // The session ids of a new machine begin at 1.
        let open = SessionCommand::Open { name: None, ttl_ms: Some(TTL_BOUNDS.1) };
        let open = Command::sessionless(SESSION_SERVICE, codec::encode(&open));
        let all = vec![open; sessions as usize];
        load.apply_entry(&encode_entry(TIME, &all));
        // Fills the table of events, so that each new event drops an old one, as in a server that
        // has run for a while.
        load.apply(1_000, MAX_EVENTS as u64 / 1_000 + 1);
        load
    }

    /// Applies `entries` log entries of `commands` commands each. Returns the time that the machine
    /// took.
    fn apply(&mut self, commands: u64, entries: u64) -> Duration {
        let mut spent = Duration::ZERO;
        let mut left = entries;
        while left > 0 {
            let now = left.min(BUILT);
            left -= now;
            let built: Vec<Bytes> = (0..now).map(|_| self.entry(commands)).collect();
            let begun = Instant::now();
            for entry in &built {
                self.apply_entry(entry);
            }
            spent += begun.elapsed();
        }
        spent
    }

    /// Applies an entry of `commands` commands twice. Returns the time of the second attempt.
    fn repeat(&mut self, commands: u64) -> Duration {
        let entry = self.entry(commands);
        self.apply_entry(&entry);
        let begun = Instant::now();
        self.apply_entry(&entry);
        begun.elapsed()
    }

    fn apply_entry(&mut self, entry: &[u8]) {
        let outcomes = self.machine.apply(&mut self.rows, entry).expect("an intact state");
        let applied = outcomes.iter().all(|outcome| matches!(outcome.result, DeltaResult::Reply(_)));
        assert!(applied, "a command was not applied: {outcomes:?}");
    }

    fn entry(&mut self, commands: u64) -> Bytes {
        let before = self.made;
        let adds: Vec<Command> = (0..commands).map(|_| self.add(before)).collect();
        encode_entry(TIME, &adds)
    }

    /// Encodes an add. `before` is the number of commands that were encoded before its log entry.
    fn add(&mut self, before: u64) -> Command {
        let n = self.made;
        self.made += 1;
        let fields = format!(r#"{{"name":"bench-{:03}","amount":1}}"#, n.wrapping_mul(7_919) % COUNTERS);
        let counter = self.registry.get("counter").expect("the service counter");
        let body = counter.command_from_json("add", fields.as_bytes()).expect("a command");
        let mut command = Command::sessionless("counter", body);
        if self.sessions > 0 {
            command.session = n % self.sessions + 1;
            command.sequence = n / self.sessions + 1;
            command.acked = (before / self.sessions).min(command.sequence - 1);
        }
        command
    }
}

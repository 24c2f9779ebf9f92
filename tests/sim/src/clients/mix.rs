//! What the clients of a seed do. Each seed turns about half of the features off, so that the others
//! get more of its requests (swarm testing).

use std::time::Duration;

use quorate_client::ReadLevel;
use rand::RngExt as _;

use crate::journal::Key;
use crate::world::Rng;

/// A step of the load.
#[derive(Debug, Clone, Copy)]
pub(super) enum Operation {
    Write,
    Read,
    /// Several writes in one request.
    Batch,
    /// A write in an [atomic batch](super::atomic).
    Atomic,
    /// So many writes at once that the client combines them.
    Burst,
    /// One attempt of the [`Repeater`](super::repeater::Repeater).
    Repeat,
}

/// The fields of type `f64` are probabilities.
#[derive(Debug, Default)]
pub(super) struct Mix {
    pub(super) clients: usize,
    pub(super) watches: usize,
    pub(super) keys: Key,
    /// An operation that is listed twice is twice as frequent.
    pub(super) operations: Vec<Operation>,
    pub(super) levels: Vec<ReadLevel>,
    /// The mean time between two operations.
    pub(super) pause: Duration,
    /// After an operation, all clients are silent for seconds.
    pub(super) silence: f64,
    /// The number of operations that follow an election, in quick succession.
    pub(super) rush: u32,
    /// The padding of a write is below 2 to the power of this, in bytes.
    pub(super) padding_bits: u32,
    /// A write expects a value.
    pub(super) conditional: f64,
    /// A write waits for more copies than a majority.
    pub(super) copies: f64,
    /// A write goes to all servers at once.
    pub(super) group: f64,
    /// A request goes to one server only, which may be a replaced primary.
    pub(super) pinned: f64,
    /// After a write, a client reads from every server.
    pub(super) read_back: f64,
    /// A client has no session, so that nothing hides a write that is applied twice.
    pub(super) sessionless: f64,
    /// Whether the [`auditor`](super::auditor) runs.
    pub(super) audited: bool,
}

impl Mix {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        let mut operations = [[Operation::Write; 8].as_slice(), &[Operation::Read; 2]].concat();
        for (operation, most) in [
            (Operation::Read, 16),
            (Operation::Repeat, 8),
            (Operation::Batch, 2),
            (Operation::Atomic, 6),
            (Operation::Burst, 1),
        ] {
            if rng.random_bool(0.6) {
                operations.extend(vec![operation; rng.random_range(1..=most)]);
            }
        }
        let stale = |ms| ReadLevel::Stale { max_age: Some(Duration::from_millis(ms)) };
        let mut levels =
            vec![ReadLevel::Lease, ReadLevel::Stale { max_age: None }, stale(rng.random_range(0..1000))];
        levels.retain(|_| rng.random());
        levels.push(ReadLevel::Linearizable);
        Self {
            clients: rng.random_range(1..=6),
            watches: rng.random_range(0..=2),
            keys: 1 << rng.random_range(0..5),
            operations,
            levels,
            pause: Duration::from_millis(rng.random_range(30..200)),
            silence: chance(rng, 0.04),
            rush: rng.random_range(0..30),
            padding_bits: [0, 6, 10, 13, 18][rng.random_range(0..5)],
            conditional: chance(rng, 0.5),
            copies: 0.05 + chance(rng, 0.3),
            group: chance(rng, 0.2),
            pinned: [0.0, 0.3, 0.9][rng.random_range(0..3)],
            read_back: chance(rng, 0.5),
            sessionless: [0.0, 0.3, 0.3, 0.9][rng.random_range(0..4)],
            audited: rng.random_ratio(3, 4),
        }
    }

    /// One client with ten requests a second.
    pub(super) fn light() -> Self {
        Self {
            clients: 1,
            keys: 1,
            operations: vec![Operation::Write, Operation::Read],
            levels: vec![ReadLevel::Linearizable],
            pause: Duration::from_millis(100),
            ..Self::default()
        }
    }

    pub(super) fn key(&self) -> Key {
        rand::random_range(0..self.keys)
    }

    /// Each order of magnitude is equally likely.
    pub(super) fn padding(&self) -> String {
        let limit: usize = 1 << rand::random_range(0..=self.padding_bits);
        "x".repeat(rand::random_range(0..limit))
    }
}

/// Draws a probability of up to `most`, which is 0 in half of the seeds.
fn chance(rng: &mut Rng, most: f64) -> f64 {
    if rng.random() { rng.random_range(0.0..most) } else { 0.0 }
}

/// Returns a random one of `items`, which must not be empty.
pub(super) fn pick<T>(items: &[T]) -> &T {
    &items[rand::random_range(0..items.len())]
}

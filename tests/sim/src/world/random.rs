//! Random numbers that follow from the seed.

use std::cell::Cell;

use rand::{RngExt as _, SeedableRng as _};
use xxhash_rust::xxh3::xxh3_64_with_seed;

pub(crate) type Rng = rand::rngs::SmallRng;

thread_local! {
    static SEED: Cell<u64> = const { Cell::new(0) };
    static TIMING: Cell<u64> = const { Cell::new(0) };
}

pub(super) fn set_seed(seed: u64, timing: u64) {
    SEED.set(seed);
    TIMING.set(timing);
}

/// The generator of one part of the simulator. It depends only on the seed and on `part`, so a part
/// that draws one number more does not shift the numbers of the others.
pub(crate) fn rng(part: &str) -> Rng {
    Rng::seed_from_u64(xxh3_64_with_seed(part.as_bytes(), SEED.get()))
}

/// Like [`rng`], but it also depends on the run's timing.
pub(super) fn noise(part: &str) -> Rng {
    Rng::seed_from_u64(xxh3_64_with_seed(part.as_bytes(), SEED.get()) ^ TIMING.get())
}

/// Draws one of `choices`, which must not be empty.
pub(crate) fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.random_range(..choices.len())]
}

//! The simulated world: hosts with clocks, their processes, and the network between them.
//!
//! It knows nothing about what the processes do. All of it lives on one thread, and follows from
//! the seed. Time is a whole number of milliseconds, and passes only in [`step`].

mod host;
mod marks;
pub(crate) mod net;
mod process;
mod random;
mod system;
#[cfg(test)]
mod tests;
mod time;
mod trace;
mod verdict;

use std::sync::{Mutex, MutexGuard, PoisonError};

pub(crate) use self::host::Host;
pub(crate) use self::marks::{mark, marks_reached, next_mark};
pub(crate) use self::process::{Process, is_zombie};
pub(crate) use self::random::{Rng, pick, rng};
pub(crate) use self::system::cpu_time;
pub(crate) use self::time::{now, stamp};
pub(crate) use self::trace::{print_trace, trace};
pub(crate) use self::verdict::{Broken, SOWN, broken, fail, fail_on_panic};

/// Makes this thread the world of `seed`. It must be a new thread, on which no library has drawn
/// random numbers yet. `timing` varies only the network and the randomness of the processes.
pub(crate) fn begin(seed: u64, timing: u64) {
    random::set_seed(seed, timing);
    system::replace(random::noise("operating system"));
}

/// Moves the time to the next event, delivers what has arrived, and runs the processes that are due.
pub(crate) fn step() {
    let next = [net::next_arrival(), process::next_due()].into_iter().flatten().min();
    time::advance_to(next.expect("a process runs"));
    net::deliver();
    process::run_due();
}

/// Ignores poison, because the panic has already failed the run.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

//! Replaces two functions of the C library: `getrandom` and `clock_gettime`.
//!
//! Libraries use them in places that no seam reaches: for the order of hash maps, the branch that
//! `select!` tries first, the `Date` header. The linker prefers these definitions to libc's. On a
//! thread that is not a simulated world, they ask the kernel.

#![expect(unsafe_code, reason = "functions of the C library write through their callers' pointers")]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_uint};
use std::time::Duration;

use rand::RngExt as _;

use super::random::Rng;
use super::time::{Clock, Reading};

thread_local! {
    static ENTROPY: RefCell<Option<Rng>> = const { RefCell::new(None) };
    static CLOCKS: Cell<Option<Reading>> = const { Cell::new(None) };
}

/// From now on, this thread gets no real randomness or time.
pub(super) fn replace(entropy: Rng) {
    ENTROPY.set(Some(entropy));
    CLOCKS.set(Some(Clock::CORRECT.read()));
}

/// Runs `work` while the system's clocks show `reading`.
pub(super) fn with_clocks<R>(reading: Reading, work: impl FnOnce() -> R) -> R {
    let before = CLOCKS.replace(Some(reading));
    let result = work();
    CLOCKS.set(before);
    result
}

/// The real CPU time that this program has used.
pub(crate) fn cpu_time() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a local variable.
    unsafe { clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// # Safety
/// `buffer` must have room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    ENTROPY.with_borrow_mut(|entropy| match entropy {
        Some(entropy) => {
            (0..length).for_each(|index| unsafe { buffer.add(index).write(entropy.random()) });
            length.cast_signed()
        }
        None => unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) as isize },
    })
}

/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let shown = match (CLOCKS.get(), clock) {
        (Some(reading), libc::CLOCK_MONOTONIC | libc::CLOCK_BOOTTIME) => reading.monotonic,
        (Some(reading), libc::CLOCK_REALTIME) => reading.wall,
        _ => return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) as c_int },
    };
    let shown = libc::timespec { tv_sec: shown.as_secs() as _, tv_nsec: shown.subsec_nanos().into() };
    unsafe { time.write(shown) };
    0
}

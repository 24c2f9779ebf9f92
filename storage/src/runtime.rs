//! The async runtime for openraft: tokio, with tasks that the [`standby`] thread covers, and random
//! numbers that simulations can seed.

use std::cell::RefCell;
use std::future::Future;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant as _, OptionalSend, TokioRuntime};
use quorate_standby as standby;
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use tokio::sync::oneshot::error::RecvError;

thread_local! {
    static SEEDED: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Seeds the random numbers of this runtime on this thread, such as election timeouts. For
/// simulations, which run all servers on one thread.
pub fn seed_thread(seed: u64) {
    SEEDED.set(Some(SmallRng::seed_from_u64(seed)));
}

/// openraft's tokio runtime, with support for [`seed_thread`].
#[derive(Debug)]
pub struct Runtime(TokioRuntime);

type Tokio = TokioRuntime;

impl AsyncRuntime for Runtime {
    type JoinError = RecvError;
    type JoinHandle<T: OptionalSend + 'static> = standby::JoinHandle<T>;
    type Sleep = standby::Sleep;
    type Instant = <Tokio as AsyncRuntime>::Instant;
    type TimeoutError = standby::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = standby::Timeout<T>;
    type ThreadLocalRng = SmallRng;
    type Mpsc = <Tokio as AsyncRuntime>::Mpsc;
    type Watch = <Tokio as AsyncRuntime>::Watch;
    type Oneshot = <Tokio as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <Tokio as AsyncRuntime>::Mutex<T>;

    fn thread_rng() -> SmallRng {
        SEEDED.with_borrow_mut(|seeded| match seeded {
            Some(seeded) => SmallRng::from_rng(seeded),
            None => rand::make_rng(),
        })
    }

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        standby::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        standby::sleep(duration)
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        standby::sleep(deadline - Self::Instant::now())
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        Self::sleep(duration).limit(future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        Self::sleep_until(deadline).limit(future)
    }

    /// Nothing aborts these tasks.
    fn is_panic(_: &Self::JoinError) -> bool {
        true
    }

    fn new(threads: usize) -> Self {
        Self(Tokio::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

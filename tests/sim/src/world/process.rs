//! Processes, and their scheduler.
//!
//! Each process is a tokio runtime with a paused clock. A *step* moves that clock to the host's
//! time, and runs the tasks until all of them wait. So a paused process is one that gets no steps.
//! A process that ends is leaked, because no destructor runs after `kill -9` either.
//!
//! tokio does not tell when its next timer is due, and a step for each millisecond would cost more
//! than the product's own work. So a process gets a step at once when the network wakes it, and then
//! at growing intervals. Its timers fire late by at most [`TIMER_SLACK`], and never early.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::{Notify, oneshot};
use tokio::task::LocalSet;

use super::host::Host;
use super::system;
use super::time::now;

const TICK: Duration = Duration::from_millis(1);
const TIMER_SLACK: Duration = Duration::from_millis(8);

thread_local! {
    /// All processes that ever existed, by id.
    static ALL: RefCell<Vec<&'static State>> = const { RefCell::new(Vec::new()) };
    static ALIVE: RefCell<Vec<&'static State>> = const { RefCell::new(Vec::new()) };
    static CURRENT: Cell<Option<Process>> = const { Cell::new(None) };
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Status {
    Running,
    Paused,
    Ended,
}

struct State {
    process: Process,
    host: Host,
    name: &'static str,
    status: Cell<Status>,
    runtime: Runtime,
    tasks: LocalSet,
    /// Notified when the runtime has nothing left to do.
    idle: Arc<Notify>,
    /// The monotonic time that the runtime's clock shows.
    clock: Cell<Duration>,
    /// The true times of the last wake-up and of the next step.
    woken: Cell<Duration>,
    due: Cell<Duration>,
    on_exit: RefCell<Vec<Box<dyn FnOnce()>>>,
}

impl State {
    fn next_step(&self) -> Option<Duration> {
        (self.status.get() == Status::Running).then(|| self.due.get())
    }

    fn step(&self) {
        self.due.set(now() + (now() - self.woken.get()).clamp(TICK, TIMER_SLACK));
        self.as_current(|| {
            let time = self.host.clocks().monotonic;
            self.tasks.block_on(&self.runtime, async {
                tokio::time::advance(time - self.clock.replace(time)).await;
                self.idle.notified().await;
            });
        });
    }

    fn as_current<R>(&self, work: impl FnOnce() -> R) -> R {
        let before = CURRENT.replace(Some(self.process));
        let result = system::with_clocks(self.host.clocks(), work);
        CURRENT.set(before);
        result
    }
}

/// When the next process needs a step.
pub(super) fn next_due() -> Option<Duration> {
    ALIVE.with_borrow(|alive| alive.iter().filter_map(|state| state.next_step()).min())
}

/// Gives a step to each process that is due, also to those that become due meanwhile.
pub(super) fn run_due() {
    let is_due = |state: &&State| state.next_step().is_some_and(|due| due <= now());
    while let Some(state) = ALIVE.with_borrow(|alive| alive.iter().copied().find(is_due)) {
        state.step();
    }
}

/// Whether the running process was killed in this step. It runs on until its tasks wait, and
/// nothing that it does until then may have an effect.
pub(crate) fn is_zombie() -> bool {
    CURRENT.get().is_some_and(|process| !process.is_alive())
}

impl Host {
    pub(crate) fn current() -> Self {
        Process::current().host()
    }

    /// Starts a process, which ends when `main` returns.
    pub(crate) fn spawn(self, name: &str, main: impl Future<Output = ()> + 'static) -> Process {
        let process = Process(ALL.with_borrow(Vec::len) as u32 + 1);
        let idle = Arc::new(Notify::new());
        let parked = Arc::clone(&idle);
        let mut runtime = Builder::new_current_thread();
        runtime.enable_time().start_paused(true).on_thread_park(move || parked.notify_one());
        let runtime = system::with_clocks(self.clocks(), || runtime.build());
        let state: &State = Box::leak(Box::new(State {
            process,
            host: self,
            name: name.to_owned().leak(),
            status: Cell::new(Status::Running),
            runtime: runtime.expect("a runtime without IO needs nothing from the system"),
            tasks: LocalSet::new(),
            idle,
            clock: Cell::new(self.clocks().monotonic),
            woken: Cell::new(now()),
            due: Cell::new(now()),
            on_exit: RefCell::default(),
        }));
        let main = Box::pin(main);
        state.tasks.spawn_local(async move {
            main.await;
            process.kill();
        });
        ALL.with_borrow_mut(|all| all.push(state));
        ALIVE.with_borrow_mut(|alive| alive.push(state));
        if is_zombie() || !self.is_on() {
            process.kill();
        }
        process
    }

    /// The processes that have not ended, oldest first.
    pub(crate) fn processes(self) -> Vec<Process> {
        let own = |state: &&State| (state.host == self).then_some(state.process);
        ALIVE.with_borrow(|alive| alive.iter().filter_map(own).collect())
    }

    /// Ends all processes. Their peers get no notice.
    pub(crate) fn power_off(self) {
        self.set_on(false);
        self.processes().into_iter().for_each(Process::kill);
    }

    pub(crate) fn power_on(self) {
        self.set_on(true);
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Process(u32);

impl Process {
    pub(crate) fn current() -> Self {
        Self::try_current().expect("a simulated process is running")
    }

    pub(super) fn try_current() -> Option<Self> {
        CURRENT.get()
    }

    /// The pid. It is never reused.
    pub(crate) fn id(self) -> u32 {
        self.0
    }

    pub(crate) fn host(self) -> Host {
        self.state().host
    }

    pub(crate) fn name(self) -> &'static str {
        self.state().name
    }

    pub(crate) fn is_alive(self) -> bool {
        self.state().status.get() != Status::Ended
    }

    pub(crate) fn is_paused(self) -> bool {
        self.state().status.get() == Status::Paused
    }

    /// SIGKILL.
    pub(crate) fn kill(self) {
        self.state().status.set(Status::Ended);
        ALIVE.with_borrow_mut(|alive| alive.retain(|state| state.process != self));
        self.state().on_exit.take().into_iter().for_each(|hook| hook());
    }

    /// SIGSTOP. The clocks run on, and the host still accepts connections and data.
    pub(crate) fn pause(self) {
        if self.is_alive() {
            self.state().status.set(Status::Paused);
        }
    }

    /// SIGCONT.
    pub(crate) fn resume(self) {
        if self.is_paused() {
            self.state().status.set(Status::Running);
            self.wake();
        }
    }

    /// Gives the process a step in this millisecond.
    pub(crate) fn wake(self) {
        let state = self.state();
        state.woken.set(now());
        state.due.set(now());
    }

    /// Calls `hook` at the moment when the process ends, or now if it has ended.
    pub(crate) fn on_exit(self, hook: impl FnOnce() + 'static) {
        if self.is_alive() { self.state().on_exit.borrow_mut().push(Box::new(hook)) } else { hook() }
    }

    pub(crate) async fn exited(self) {
        let (alive, ended) = oneshot::channel::<()>();
        self.on_exit(move || drop(alive));
        _ = ended.await;
    }

    /// Runs `work` with the clocks of this process.
    pub(crate) fn enter<R>(self, work: impl FnOnce() -> R) -> R {
        let _runtime = self.state().runtime.enter();
        self.state().as_current(work)
    }

    fn state(self) -> &'static State {
        ALL.with_borrow(|all| all[self.0 as usize - 1])
    }
}

impl fmt::Display for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&format!("{}/{}", self.host(), self.name()))
    }
}

//! Requests of clients that know nothing of failovers or sessions. This server waits for the new
//! primary, and retries in their place (docs/book/src/reference/redis.md).
//!
//! | module | job |
//! |---|---|
//! | `pool` | the internal sessions of a principal, and their sequences |
//! | `finish` | proposes commands until their outcomes are known |
//! | `hang_up` | cancels a delayed write when its client gives up |

mod finish;
mod hang_up;
mod pool;
#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_cluster::message::Stamp;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_cluster::stages::{self, Stage};
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_ports::Caller;
use quorate_storage::ram::Memory;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use self::finish::{Job, Log, Outcomes, PAUSE, finish, is_of_failover};
pub(crate) use self::hang_up::{later_step, unless_hung_up};
use self::pool::{Owner, Pools};
use super::{NO_PRIMARY_PATIENCE, Pipeline, REQUEST_TIMEOUT, Rejects, RequestError, deadline, only};
use crate::access::User;

/// After this time without a primary, an election is not the cause.
const OUTAGE: Duration = Duration::from_secs(10);
/// Maximum size of the commands that wait for the end of an overload. It is less on a small machine.
const BACKLOG_BYTES: usize = 128 << 20;

/// What the requests of all connections share.
pub(super) struct Failover {
    pools: Pools,
    /// Since when this server has known no primary.
    lost_primary: Mutex<Option<Instant>>,
    backlog: Semaphore,
}

impl Failover {
    pub(super) fn new(memory: Memory) -> Self {
        let backlog = Semaphore::new(memory.scale(BACKLOG_BYTES));
        Self { pools: Pools::default(), lost_primary: Mutex::default(), backlog }
    }
}

impl Pipeline {
    /// Executes commands in order, and returns a result for each. It is like [`Self::run`], but a
    /// change of the primary or an overload causes no error unless it lasts long.
    pub(crate) async fn run_in_order(
        &self,
        caller: &Caller,
        mut commands: Vec<Command>,
    ) -> Vec<Result<Outcome, RequestError>> {
        let (count, deadline) = (commands.len(), deadline());
        let results = async {
            let user = self.identify(caller).await?;
            self.await_election().await?;
            let screening = self.screen(caller, &user, &mut commands, Rejects::Command).await?;
            let pool =
                self.failover.pools.of(Owner { principal: user.author().principal, runs_scripts: false });
            // Before the attempts share the commands, so that none has to copy them.
            commands.iter_mut().for_each(|command| command.author = user.author());
            let sender = Sender { pipeline: self, caller, user };
            let results = finish(&sender, Some(&pool), commands, deadline).await;
            Ok::<_, RequestError>(self.merge(screening, results))
        };
        let results = results.await.inspect_err(|error| self.refusals.note(error, count));
        results.unwrap_or_else(|error| vec![Err(error); count])
    }

    /// Like [`Self::run_in_order`], for a request to run scripts. The primary checks the permissions and
    /// calls the hooks. `encode` creates the body of each attempt, and learns whether an earlier attempt
    /// may have written something.
    #[cfg_attr(not(feature = "scripts"), allow(dead_code, reason = "only scripts use it"))]
    pub(crate) async fn run_script(
        &self,
        caller: &Caller,
        stamp: Stamp,
        encode: impl Fn(bool) -> Bytes + Clone,
    ) -> Result<Outcome, RequestError> {
        let deadline = deadline();
        let user = self.identify(caller).await?;
        self.await_election().await.inspect_err(|error| self.refusals.note(error, 1))?;
        let owner = Owner { principal: user.author().principal, runs_scripts: true };
        // A reader may run scripts, but must not use up sessions.
        let pool = user.may_write(self.node.state().registry()).then(|| self.failover.pools.of(owner));
        let sender = Sender { pipeline: self, caller, user };
        let result = only(finish(&sender, pool.as_deref(), vec![Script { stamp, encode }], deadline).await);
        self.refusals.note_result(&result);
        result
    }

    /// Like [`Self::read_point`] for a linearizable read, but it waits for an election until the time
    /// limit.
    pub(crate) async fn read_point_in_time(&self, caller: &Caller) -> Result<ReadPoint, RequestError> {
        let deadline = deadline();
        self.identify(caller).await?;
        let confirming = async {
            self.await_election().await?;
            self.confirm_primary(deadline).await
        };
        confirming.await.inspect_err(|error| self.refusals.note(error, 1))
    }

    /// Waits until a primary has confirmed that it leads, and this server has applied its commits.
    pub(crate) async fn confirm_primary(&self, deadline: Instant) -> Result<ReadPoint, RequestError> {
        loop {
            match self.confirm(ReadLevel::Linearizable, deadline).await {
                Err(error)
                    if is_of_failover(&error)
                        && Instant::now() + 2 * PAUSE < deadline
                        && !self.node.draining() =>
                {
                    stages::during(Stage::Primary, sleep(PAUSE)).await;
                }
                result => return result,
            }
        }
    }

    /// Waits for a primary, and checks that this server serves clients.
    async fn await_election(&self) -> Result<(), RequestError> {
        if self.admits() {
            return Ok(());
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        Box::pin(async {
            if self.node.await_primary(Duration::ZERO).await.is_err() && !self.node.is_witness() {
                let patience = if self.note_primary() { NO_PRIMARY_PATIENCE } else { REQUEST_TIMEOUT };
                self.node.await_primary(patience).await?;
            }
            self.serves().await
        })
        .await
    }

    /// Notes whether this server knows a primary, and returns whether it has known none for longer than
    /// any election takes. That is only right if somebody calls this regularly.
    pub(crate) fn note_primary(&self) -> bool {
        let mut lost = self.failover.lost_primary.lock();
        *lost = self.node.primary_name().is_none().then(|| lost.unwrap_or_else(Instant::now));
        lost.is_some_and(|since| since.elapsed() >= OUTAGE)
    }
}

/// Proposes commands for a caller, who is `user`.
struct Sender<'a> {
    pipeline: &'a Pipeline,
    caller: &'a Caller,
    user: User,
}

impl Log for Sender<'_> {
    async fn propose(&self, commands: Arc<Vec<Command>>, deadline: Instant) -> Outcomes {
        self.pipeline.propose_until(self.caller, &self.user, commands, deadline).await
    }

    fn is_stopping(&self) -> bool {
        self.pipeline.node.draining()
    }

    fn backlog(&self) -> &Semaphore {
        &self.pipeline.failover.backlog
    }
}

/// A request of [`Pipeline::run_script`].
#[derive(Clone)]
struct Script<E> {
    stamp: Stamp,
    encode: E,
}

impl<'a, E: Fn(bool) -> Bytes + Clone> Job<Sender<'a>> for Script<E> {
    fn counts_once(&self) -> bool {
        self.stamp.session != 0
    }

    fn set_stamp(&mut self, stamp: Stamp) {
        self.stamp = stamp;
    }

    fn bytes(&self) -> usize {
        (self.encode)(false).len()
    }

    async fn send(sender: &Sender<'a>, jobs: Arc<Vec<Self>>, in_doubt: bool, until: Instant) -> Outcomes {
        let [Self { stamp, encode }] = &jobs[..] else { unreachable!("a script is sent alone") };
        let outcome = sender.pipeline.node.run_script(*stamp, encode(in_doubt), until).await?;
        if outcome.result == DeltaResult::PermissionsChanged {
            sender.pipeline.identify_again(sender.caller, &sender.user, outcome.revision, until).await?;
        }
        Ok(vec![outcome])
    }
}

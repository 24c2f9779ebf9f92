//! Requests of clients that know nothing of failovers or sessions. This server waits for the new
//! primary, and retries in their place (docs/book/src/guides/redis-failover.md).
//!
//! | module | job |
//! |---|---|
//! | `pool` | the internal sessions of a principal, and their sequences |
//! | `finish` | proposes commands until their outcomes are known |

mod finish;
mod pool;
#[cfg(test)]
mod tests;

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_cluster::stages::{self, Stage};
use quorate_machine::delta::{Command, Outcome, SESSION_SERVICE};
use quorate_ports::Caller;
use tokio::time::{Instant, sleep};

use self::finish::{Log, PAUSE, finish, is_of_failover};
use self::pool::{Owner, Pools};
use super::{NO_PRIMARY_PATIENCE, Pipeline, REQUEST_TIMEOUT, Rejects, RequestError, deadline, only};
use crate::access::User;

/// After this time without a primary, an election is not the cause.
const OUTAGE: Duration = Duration::from_secs(10);

/// What the requests of all connections share.
#[derive(Default)]
pub(super) struct Failover {
    pools: Pools,
    /// Since when this server has known no primary.
    lost_primary: Mutex<Option<Instant>>,
}

impl Pipeline {
    /// Executes commands in order, and returns a result for each. It is like [`Self::run`], but a
    /// change of the primary causes no error unless it takes longer than the time limit.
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
            let sender = Sender { pipeline: self, caller, user };
            let results = finish(&sender, Some(&pool), sender.sign(commands), deadline).await;
            Ok::<_, RequestError>(self.merge(screening, results))
        };
        let results = results.await.inspect_err(|error| self.refusals.note(error, count));
        results.unwrap_or_else(|error| vec![Err(error); count])
    }

    /// Like [`Self::run_in_order`], for a request to run scripts. The primary checks the permissions and
    /// calls the hooks. The first attempt has `first_body` in place of the command's body: only then is it
    /// certain that no earlier attempt has written anything.
    pub(crate) async fn run_script(
        &self,
        caller: &Caller,
        command: Command,
        first_body: Bytes,
    ) -> Result<Outcome, RequestError> {
        let deadline = deadline();
        let user = self.identify(caller).await?;
        self.await_election().await.inspect_err(|error| self.refusals.note(error, 1))?;
        let owner = Owner { principal: user.author().principal, runs_scripts: true };
        // A reader may run scripts, but must not use up sessions.
        let pool = user.may_write(self.node.state().registry()).then(|| self.failover.pools.of(owner));
        let sender = Sender { pipeline: self, caller, user };
        let commands = sender.sign(vec![command]);
        let sender = ScriptSender { sender, first_body: Mutex::new(Some(first_body)) };
        let result = only(finish(&sender, pool.as_deref(), commands, deadline).await);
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
        if self.node.admits() {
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
        let mut lost = self.failover.lost_primary.lock().unwrap_or_else(PoisonError::into_inner);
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

impl Sender<'_> {
    /// Sets the author before the attempts share the commands, so that none has to copy them.
    fn sign(&self, mut commands: Vec<Command>) -> Vec<Command> {
        for command in &mut commands {
            command.author = self.user.author();
        }
        commands
    }
}

impl Log for Sender<'_> {
    async fn propose(
        &self,
        commands: Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        self.pipeline.propose_until(self.caller, &self.user, commands, deadline).await
    }

    fn is_stopping(&self) -> bool {
        self.pipeline.node.draining()
    }
}

/// Proposes one request to run scripts, the first time with another body.
struct ScriptSender<'a> {
    sender: Sender<'a>,
    first_body: Mutex<Option<Bytes>>,
}

impl Log for ScriptSender<'_> {
    async fn propose(
        &self,
        mut commands: Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        if let [command] = &commands[..]
            && command.service != SESSION_SERVICE
            && let Some(body) = self.first_body.lock().unwrap_or_else(PoisonError::into_inner).take()
        {
            commands = Arc::new(vec![Command { body, ..command.clone() }]);
        }
        self.sender.propose(commands, deadline).await
    }

    fn is_stopping(&self) -> bool {
        self.sender.is_stopping()
    }
}

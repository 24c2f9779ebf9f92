//! The commands of services: checks their permissions, calls the hooks, and proposes them.

use std::slice;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use quorate_api::service::FENCED;
use quorate_cluster::stages::{self, Stage};
use quorate_machine::ErasedService;
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::versions::VERSION_3;
use quorate_ports::Caller;
use quorate_service::{Refusal, Service as _, codec};
use quorate_services::redis::{self, Redis};
use tokio::time::Instant;

use super::lookups::{PermissionCheck, catch_up};
use super::{Pipeline, REQUEST_TIMEOUT, RequestError, deadline};
use crate::access::User;
use crate::hooks::Call;

/// How many times a command is proposed, if tokens are revoked while it waits.
const MAX_PROPOSALS: usize = 8;

/// For each command of a request, why it is not proposed, or else its call for the hooks.
pub(super) type Screening<E> = Vec<Result<Option<Box<Call>>, E>>;

impl Pipeline {
    /// Executes a command, and calls the hooks before and after it.
    ///
    /// # Errors
    /// If the caller may not do that, this server does not serve clients, a hook refuses the command,
    /// or the node has no outcome in time. A refusal by the service or the session is not an error
    /// here, but part of the outcome.
    pub(crate) async fn run(&self, caller: &Caller, command: Command) -> Result<Outcome, RequestError> {
        let running = async {
            let user = self.identify(caller).await?;
            self.admit().await?;
            let registry = self.node.state().registry();
            PermissionCheck::new(self, &user).check(&command).await?;
            self.prepare(caller, slice::from_ref(&command)).await?;
            let call = self.hooked.before(registry, &command).map_err(RequestError::of_hook)?;
            let outcome = self.propose_one(caller, user, command).await?;
            self.hooked.after(registry, call.as_ref(), &outcome.result);
            Ok(outcome)
        };
        let result = running.await;
        self.refusals.note_result(&result);
        result
    }

    /// Like [`Self::run`], for a batch. All its commands are part of one log entry.
    ///
    /// # Errors
    /// As for [`Self::run`]. An error applies to the whole batch.
    pub(crate) async fn run_all(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, RequestError> {
        let count = commands.len();
        self.run_batch(caller, commands).await.inspect_err(|error| self.refusals.note(error, count))
    }

    async fn run_batch(&self, caller: &Caller, commands: Vec<Command>) -> Result<Vec<Outcome>, RequestError> {
        let user = self.identify(caller).await?;
        self.admit().await?;
        let registry = self.node.state().registry();
        let mut permissions = PermissionCheck::new(self, &user);
        for (n, command) in commands.iter().enumerate() {
            permissions.check(command).await.map_err(|error| error.in_item(n))?;
        }
        self.prepare(caller, &commands).await?;
        let calls = self.hooked.before_all(registry, &commands);
        let calls = calls.map_err(|(n, refusal)| RequestError::of_hook(refusal).in_item(n))?;
        let outcomes = self.propose(caller, user, commands).await?;
        outcomes.iter().for_each(|outcome| self.refusals.note_outcome(outcome));
        for (call, outcome) in calls.iter().zip(&outcomes) {
            self.hooked.after(registry, call.as_ref(), &outcome.result);
        }
        Ok(outcomes)
    }

    /// Like [`Self::run_all`], but each command has its own outcome: the others are executed even
    /// if one is invalid, the caller may not send it, or a hook refuses it. Invalid commands are
    /// passed as the port's own errors.
    ///
    /// # Errors
    /// If the caller has no valid token, this server does not serve clients, or the node has no
    /// outcomes in time. Such an error applies to all commands.
    pub(crate) async fn run_each<E: From<RequestError>>(
        &self,
        caller: &Caller,
        commands: Vec<Result<Command, E>>,
    ) -> Result<Vec<Result<Outcome, E>>, RequestError> {
        let mut count = commands.iter().flatten().count();
        let running = async {
            let user = self.identify(caller).await?;
            self.admit().await?;
            let (admitted, screening) = self.screen(caller, &user, commands.into_iter()).await?;
            count = admitted.len();
            let outcomes = self.propose(caller, user, admitted).await?;
            Ok::<_, RequestError>(self.merge(screening, outcomes.into_iter().map(Ok)))
        };
        running.await.inspect_err(|error| self.refusals.note(error, count))
    }

    /// Checks each command and calls its first hook. Returns those that may be proposed.
    pub(super) async fn screen<E: From<RequestError>>(
        &self,
        caller: &Caller,
        user: &User,
        commands: impl ExactSizeIterator<Item = Result<Command, E>>,
    ) -> Result<(Vec<Command>, Screening<E>), RequestError> {
        let registry = self.node.state().registry();
        let (mut admitted, mut screening) =
            (Vec::with_capacity(commands.len()), Vec::with_capacity(commands.len()));
        let mut permissions = PermissionCheck::new(self, user);
        let refuse = |error: RequestError| {
            self.refusals.note(&error, 1);
            E::from(error)
        };
        for command in commands {
            let permitted = match command {
                Ok(command) => permissions.check(&command).await.map(|()| command).map_err(refuse),
                Err(invalid) => Err(invalid),
            };
            screening.push(permitted.and_then(|command| {
                let call =
                    self.hooked.before(registry, &command).map_err(RequestError::of_hook).map_err(refuse)?;
                admitted.push(command);
                Ok(call.map(Box::new))
            }));
        }
        self.prepare(caller, &admitted).await?;
        Ok((admitted, screening))
    }

    /// Puts the results of the proposed commands between the errors of the others, and calls their
    /// second hook.
    pub(super) fn merge<E: From<RequestError>>(
        &self,
        screening: Screening<E>,
        mut results: impl Iterator<Item = Result<Outcome, RequestError>>,
    ) -> Vec<Result<Outcome, E>> {
        let merged = screening.into_iter().map(|screened| {
            let call = screened?;
            let result = results.next().unwrap_or_else(|| Err(no_outcome()));
            self.refusals.note_result(&result);
            let outcome = result?;
            self.hooked.after(self.node.state().registry(), call.as_deref(), &outcome.result);
            Ok(outcome)
        });
        merged.collect()
    }

    /// Does what some commands need before they are proposed. Their permissions have been checked.
    async fn prepare(&self, caller: &Caller, commands: &[Command]) -> Result<(), RequestError> {
        // The rare steps are boxed, so that they do not make the future of every command larger.
        if commands.iter().any(|command| command.fence.is_some()) {
            Box::pin(self.check_fences_exist()).await?;
        }
        for (act, subject) in self.acts_among(commands) {
            Box::pin(self.note(caller, &act, &subject)).await?;
        }
        self.check_redis(commands).await
    }

    /// Refuses a fence before cluster version 3. No grant exists then, and older servers could not check it.
    async fn check_fences_exist(&self) -> Result<(), RequestError> {
        let exist = || self.look(|reader| Ok(reader.versions().cluster >= VERSION_3));
        if !exist()? {
            // This server may not know yet that the upgrade was finalized.
            catch_up(self).await?;
            if !exist()? {
                let text = "no grant has this fencing token, because locks need cluster version 3: nothing was \
                            done. Upgrade all servers, and then run `quorate cluster upgrade finalize`";
                return Err(Refusal::new(FENCED, text).into());
            }
        }
        Ok(())
    }

    /// Enables the service `redis` before its first command. If the cluster has not finalized the
    /// service, this asks all members, because one that runs an older build would stop at that command.
    async fn check_redis(&self, commands: &[Command]) -> Result<(), RequestError> {
        if self.redis_enabled.load(Ordering::Relaxed)
            || commands.iter().all(|command| command.service != Redis::NAME)
        {
            return Ok(());
        }
        if !self.look(|reader| reader.view(Redis::NAME, redis::is_enabled))? {
            let enable = Command::sessionless(Redis::NAME, codec::encode(&redis::Command::Enable {}));
            if !self.look(|reader| Ok(reader.versions().has_command(Redis::NAME, &enable.body)))? {
                self.node.check_all_have(Redis::NAME).await?;
            }
            // If this fails, the client's command was not proposed, so it was certainly not applied.
            let enabled = self.node.propose(enable, deadline()).await;
            let enabled = enabled.map_err(|error| RequestError::from(error).not_applied())?;
            if let Some(error) = RequestError::of_result(&enabled.result) {
                return Err(error.not_applied());
            }
        }
        self.redis_enabled.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Like [`Self::propose`], for one command.
    pub(super) async fn propose_one(
        &self,
        caller: &Caller,
        user: User,
        command: Command,
    ) -> Result<Outcome, RequestError> {
        self.propose(caller, user, vec![command]).await?.pop().ok_or_else(no_outcome)
    }

    /// Has the commands of `user` applied. Their permissions have been checked.
    async fn propose(
        &self,
        caller: &Caller,
        user: User,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, RequestError> {
        let now = Instant::now();
        stages::end_at(Stage::Prepare, now);
        self.propose_until(caller, &user, Arc::new(commands), now + REQUEST_TIMEOUT).await
    }

    /// Like [`Self::propose`], for a caller that keeps the commands for further attempts.
    pub(super) async fn propose_until(
        &self,
        caller: &Caller,
        user: &User,
        commands: Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        if matches!(user, User::Unlimited) {
            return Ok(self.node.propose_all(commands, deadline).await?);
        }
        // Boxed, so that it does not make the future of other requests larger.
        Box::pin(self.propose_for(caller, user.clone(), commands, deadline)).await
    }

    async fn propose_for(
        &self,
        caller: &Caller,
        mut user: User,
        mut commands: Arc<Vec<Command>>,
        deadline: Instant,
    ) -> Result<Vec<Outcome>, RequestError> {
        let mut left = MAX_PROPOSALS;
        loop {
            if commands.iter().any(|command| command.author != user.author()) {
                Arc::make_mut(&mut commands).iter_mut().for_each(|command| command.author = user.author());
            }
            let outcomes = self.node.propose_all(Arc::clone(&commands), deadline).await?;
            // The commands were in one entry, and only another request can change the permissions. So
            // this is the outcome of all or of none.
            let stale = outcomes.iter().find(|outcome| outcome.result == DeltaResult::PermissionsChanged);
            left -= 1;
            let Some(revision) = stale.map(|outcome| outcome.revision).filter(|_| left > 0) else {
                return Ok(outcomes);
            };
            let mut applied = self.node.state().applied();
            let reached = applied.wait_for(|applied| applied.revision >= revision);
            // If this server does not get there in time, the next proposal is refused as well.
            let _ = tokio::time::timeout_at(deadline, reached).await;
            let now = self.identify(caller).await?;
            // The permissions of a principal never change, so they need no other check.
            if now.author().principal != user.author().principal {
                return Err(RequestError::unauthenticated());
            }
            user = now;
        }
    }
}

/// Appends a reply of `service` to `out` as a JSON object.
///
/// # Errors
/// If the reply cannot be read. Its command was applied.
pub(crate) fn push_reply(
    service: &dyn ErasedService,
    reply: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), RequestError> {
    service.reply_to_json(reply, out).map_err(|error| {
        let text = format!("the command was applied, but its reply cannot be read: {error}");
        RequestError::internal(text)
    })
}

pub(super) fn no_outcome() -> RequestError {
    RequestError::internal("the command has no outcome")
}

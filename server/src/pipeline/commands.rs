//! The commands of services: checks their permissions, calls the hooks, and proposes them.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_cluster::stages::{self, Stage};
use quorate_machine::access::{CLUSTER, Level};
use quorate_machine::delta::{
    ACCESS_SERVICE, BATCH_SERVICE, Command, DeltaResult, Outcome, SESSION_SERVICE, SYSTEM_SERVICE,
};
use quorate_machine::{ErasedService, envelope, passes_low_disk};
use quorate_ports::Caller;
use quorate_service::{Names, Service as _};
use quorate_services::schedules::Schedules;
use tokio::time::Instant;

use super::lookups::PermissionCheck;
use super::{Pipeline, REQUEST_TIMEOUT, RequestError, deadline};
use crate::access::User;
use crate::hooks::Call;
use crate::panics::contain;
use crate::slots;

/// How many times a command is proposed, if tokens change while it waits.
const MAX_PROPOSALS: usize = 8;

/// What became of each command of a request. A refusal by the service or the session is not an error
/// here, but part of the outcome.
pub(crate) type Results = Vec<Result<Outcome, RequestError>>;

/// What is rejected if the caller may not send a command, or a hook refuses it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Rejects {
    /// All commands of the request.
    Batch,
    /// Only that command.
    Command,
}

/// What [`Pipeline::merge`] needs to know about the checks. Without hooks and rejections it is empty.
#[derive(Default)]
pub(super) struct Screening {
    /// The commands that are not proposed, by their position in the request.
    rejected: BTreeMap<usize, RequestError>,
    /// The calls of the others, for the hooks.
    calls: Vec<Option<Call>>,
}

impl Pipeline {
    /// Executes commands, in one log entry if they fit, and calls the hooks before and after each. `user` is what
    /// [`Self::identify`] has returned for `caller`.
    ///
    /// # Errors
    /// If this server does not serve clients, the batch is rejected, or the node has no outcomes in
    /// time. Such an error applies to all commands.
    pub(crate) async fn run(
        &self,
        caller: &Caller,
        user: &User,
        mut commands: Vec<Command>,
        rejects: Rejects,
    ) -> Result<Results, RequestError> {
        let note = |count| move |error: &RequestError| self.refusals.note(error, count);
        self.admit().await.inspect_err(note(commands.len()))?;
        let screening = self.screen(caller, user, &mut commands, rejects).await;
        let count = commands.len();
        let screening = screening.inspect_err(note(count))?;
        // Before the commands are shared, so that no attempt has to copy them.
        commands.iter_mut().for_each(|command| command.author = user.author());
        let commands = Arc::new(commands);
        let results = match self.propose_to_the_end(caller, user, &commands, end_preparing()).await {
            Err(error) if rejects == Rejects::Command && error.lacks_space() => {
                Box::pin(self.propose_remedies(caller, user, &commands, error)).await
            }
            outcomes => outcomes.map(|outcomes| outcomes.into_iter().map(Ok).collect()),
        };
        Ok(self.merge(screening, results.inspect_err(note(count))?))
    }

    /// Fails if this server is shedding load. Do not ask for a small request that may hold only renewals.
    pub(crate) fn check_wait(&self) -> Result<(), RequestError> {
        self.node.check_wait().map_err(RequestError::from).inspect_err(|error| self.refusals.note(error, 1))
    }

    /// Whether a cluster that is short of disk space accepts the command.
    pub(crate) fn is_remedy(&self, command: &Command) -> bool {
        passes_low_disk(self.node.state().registry(), &command.service, &command.body)
    }

    /// Proposes the remedies among independent commands that got the error `full` together. If they get it
    /// again, it leaves out those that a long shortage limits.
    async fn propose_remedies(
        &self,
        caller: &Caller,
        user: &User,
        commands: &[Command],
        full: RequestError,
    ) -> Result<Results, RequestError> {
        let mut refused = commands.len();
        for is_strict in [false, true] {
            let passes = |command: &Command| {
                if is_strict { self.node.is_unlimited_remedy(command) } else { self.is_remedy(command) }
            };
            let (places, remedies): (Vec<_>, Vec<_>) =
                commands.iter().cloned().enumerate().filter(|(_, command)| passes(command)).unzip();
            if remedies.is_empty() || remedies.len() == refused {
                continue;
            }
            match self.propose_to_the_end(caller, user, &Arc::new(remedies), deadline()).await {
                Err(error) if error.lacks_space() => refused = places.len(),
                outcomes => {
                    let mut results = vec![Err(full); commands.len()];
                    for (place, outcome) in places.into_iter().zip(outcomes?) {
                        results[place] = Ok(outcome);
                    }
                    return Ok(results);
                }
            }
        }
        Err(full)
    }

    /// Checks the commands and calls their first hook. Removes those that must not be proposed.
    pub(super) async fn screen(
        &self,
        caller: &Caller,
        user: &User,
        commands: &mut Vec<Command>,
        rejects: Rejects,
    ) -> Result<Screening, RequestError> {
        let Screening { mut rejected, mut calls } = Screening::default();
        let reject = |n, error: RequestError| {
            if rejects == Rejects::Batch {
                return Err(error.in_item(n));
            }
            self.refusals.note(&error, 1);
            Ok(error)
        };
        let is_envelope = |command: &Command| command.service == BATCH_SERVICE;
        if !matches!(user, User::Unlimited) {
            let mut permissions = PermissionCheck::new(self, user);
            for (n, command) in commands.iter().enumerate() {
                if let Err(error) = permissions.check(&envelope::unwrapped(command)).await {
                    rejected.insert(n, reject(n, error)?);
                }
            }
        }
        for (n, command) in commands.iter().enumerate() {
            let is_schedule = |command: &Command| command.service == Schedules::NAME;
            let is_checked =
                is_schedule(command) || is_envelope(command) && is_schedule(&envelope::unwrapped(command));
            if !is_checked || rejected.contains_key(&n) {
                continue;
            }
            if let Err(refusal) = slots::check(&envelope::unwrapped(command), self.node.wall()) {
                rejected.insert(n, reject(n, RequestError::from(refusal).not_applied())?);
            }
            // The search for a rare date takes milliseconds, and a batch can have thousands.
            tokio::task::yield_now().await;
        }
        if self.hooked.0.is_some() {
            for (n, command) in commands.iter().enumerate() {
                if rejected.contains_key(&n) {
                    continue;
                }
                match self.hooked.before(self.node.state().registry(), &envelope::unwrapped(command)) {
                    Ok(call) => calls.push(call),
                    Err(veto) => drop(rejected.insert(n, reject(n, veto.into())?)),
                }
            }
        }
        if !rejected.is_empty() {
            let mut is_rejected = (0..).map(|n| rejected.contains_key(&n));
            commands.retain(|_| is_rejected.next() == Some(false));
        }
        self.prepare(caller, commands).await?;
        Ok(Screening { rejected, calls })
    }

    /// Calls the second hook of the proposed commands, and puts their results between the errors of the
    /// others.
    pub(super) fn merge(&self, screening: Screening, results: Results) -> Results {
        let Screening { mut rejected, calls } = screening;
        results.iter().for_each(|result| self.refusals.note_result(result));
        for (call, result) in calls.iter().zip(&results) {
            if let Ok(outcome) = result {
                self.hooked.after(self.node.state().registry(), call.as_ref(), &outcome.result);
            }
        }
        if rejected.is_empty() {
            return results;
        }
        let mut results = results.into_iter();
        (0..).map_while(|n| rejected.remove(&n).map(Err).or_else(|| results.next())).collect()
    }

    /// Does what some commands need before they are proposed. Their permissions have been checked.
    async fn prepare(&self, caller: &Caller, commands: &[Command]) -> Result<(), RequestError> {
        // Boxed, because it is rare, and would make the future of every command larger.
        for (act, subject) in self.acts_among(commands) {
            Box::pin(self.note(caller, &act, &subject)).await?;
        }
        Ok(())
    }

    /// Like [`Self::propose_to_the_end`], for one command and with the usual time limit.
    pub(super) async fn propose_one(
        &self,
        caller: &Caller,
        user: &User,
        command: Command,
    ) -> Result<Outcome, RequestError> {
        let outcomes = self.propose_to_the_end(caller, user, &Arc::new(vec![command]), end_preparing()).await;
        outcomes?.pop().ok_or_else(no_outcome)
    }

    /// Like [`Self::propose_to_the_end`], for commands that this server sends in its own name.
    pub(crate) async fn propose_own(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, RequestError> {
        self.propose_to_the_end(caller, &User::Unlimited, &Arc::new(commands), deadline()).await
    }

    /// Has the commands of `user` applied. Their permissions have been checked.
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
            let now = self.identify_again(caller, &user, revision, deadline).await?;
            if now.grants() != user.grants() {
                self.check_again(&now, &commands).await?;
            }
            user = now;
        }
    }

    /// Checks commands whose sender's token was updated while they waited.
    async fn check_again(&self, user: &User, commands: &[Command]) -> Result<(), RequestError> {
        let mut permissions = PermissionCheck::new(self, user);
        let opened = Vec::from_iter(commands.iter().flat_map(envelope::opened));
        for command in opened {
            match &*command.service {
                SESSION_SERVICE => {}
                ACCESS_SERVICE | SYSTEM_SERVICE => user.check(CLUSTER, Names::All, Level::Admin)?,
                _ => permissions.check(&command).await?,
            }
        }
        Ok(())
    }

    /// Checks that `caller` is still `user` at `revision`, where the permissions had changed.
    pub(super) async fn identify_again(
        &self,
        caller: &Caller,
        user: &User,
        revision: u64,
        deadline: Instant,
    ) -> Result<User, RequestError> {
        let mut applied = self.node.state().applied();
        let reached = applied.wait_for(|applied| applied.revision >= revision);
        // If this server does not get there in time, the next proposal is refused as well.
        let _ = tokio::time::timeout_at(deadline, reached).await;
        let now = self.identify(caller).await?;
        if now.author().principal != user.author().principal {
            return Err(RequestError::unauthenticated());
        }
        Ok(now)
    }
}

/// Ends the stage in which a request is prepared, and returns the deadline for its commands.
fn end_preparing() -> Instant {
    let now = Instant::now();
    stages::end_at(Stage::Prepare, now);
    now + REQUEST_TIMEOUT
}

/// Returns the result of a request that had one command.
pub(crate) fn only(mut results: Results) -> Result<Outcome, RequestError> {
    results.pop().unwrap_or_else(|| Err(no_outcome()))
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
    let cause = match contain("the encoder of a reply", service.name(), || service.reply_to_json(reply, out))
    {
        Ok(Ok(())) => return Ok(()),
        Ok(Err(error)) => error.to_string(),
        Err(_) => format!("the service {} panicked", service.name()),
    };
    Err(RequestError::internal(format!("the command was applied, but its reply cannot be read: {cause}")))
}

pub(crate) fn no_outcome() -> RequestError {
    RequestError::internal("the command has no outcome")
}

//! The common path of client requests from any port to the node. The ports parse requests and
//! format responses. The pipeline checks who the caller is and what it may do, finds the service,
//! checks whether this server serves clients, waits for a primary, calls the hooks, sets the time
//! limits, and converts replies to JSON.
//!
//! Permissions are checked in the state that a request uses. A query is checked in the state that it
//! reads. A command is checked here before it is proposed, and refused by the machine if a token was
//! revoked since. Then it is checked and proposed again.

pub(crate) mod lookups;

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use quorate_api::problem::code;
use quorate_cluster::node::{Node, ReadLevel, ReadPoint};
use quorate_machine::access::{AccessCommand, CLUSTER, Level};
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{ErasedService, Reader, SessionCommand, SessionReply, secrets};
use quorate_service::tables::Damage;
use quorate_service::{Names, Service as _, codec};
use quorate_services::redis::{self, Redis};

use self::lookups::Permits;
use crate::access::{Known, User};
use crate::hooks::Hooked;
use crate::strangers::Strangers;
use quorate_ports::Caller;
use quorate_ports::ErrorResponse;
use quorate_ports::shares::{Claimant, TokenHash};

/// Every request is answered within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a primary. This is longer than an election, but shorter than a
/// client's default time limit for one attempt.
pub(crate) const NO_PRIMARY_PATIENCE: Duration = Duration::from_millis(800);
/// The highest sequence in a session. Every JSON parser can represent it exactly, and a `u64` can
/// still hold the next one.
pub(crate) const MAX_SEQUENCE: u64 = (1 << 53) - 1;

/// Maximum age of the state that a cluster with an authority reads without asking the primary. A
/// server that is cut off does not learn that a token was revoked.
const MAX_STALE: Duration = Duration::from_secs(60);
/// How often a server of a secured cluster confirms with the primary that its state is current.
const CONFIRM_PERIOD: Duration = Duration::from_secs(5);
/// When a client may retry if this server cannot check its token yet.
const RETRY_MS: u64 = 100;
/// How often a port looks for tokens that have ended.
const REVOCATIONS_PERIOD: Duration = Duration::from_secs(1);
/// How long the connections of a token that has ended stay open, so that requests in progress get
/// their answers. No new request succeeds in this time.
const LAST_ANSWERS: Duration = Duration::from_secs(2);
/// How many times a command is proposed, if tokens are revoked while it waits.
const MAX_PROPOSALS: usize = 8;

/// Maximum length of a session's name, in bytes.
const MAX_SESSION_NAME: usize = 256;

/// Checks a session's name. It must not contain control characters or a token, because logs and
/// terminals show it.
pub(crate) fn check_session_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > MAX_SESSION_NAME {
        return Err(format!("a session's name has {} bytes; give it 1 to {MAX_SESSION_NAME}", name.len()));
    }
    if secrets::contains(name) {
        return Err(
            "a session's name must not contain a token, because others can read it; choose another name"
                .to_owned(),
        );
    }
    match name.chars().find(|char| char.is_control()) {
        Some(char) => Err(format!(
            "a session's name has no control characters, and {name:?} has {char:?}; leave it out"
        )),
        None => Ok(()),
    }
}

/// Returns the deadline of a request that begins now.
pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

/// Returns the service called `name`.
///
/// # Errors
/// If there is none. The error names the services that exist.
pub(crate) fn find_service<'a>(
    node: &'a Node,
    name: &str,
) -> Result<&'a Arc<dyn ErasedService>, ErrorResponse> {
    let registry = node.state().registry();
    registry.get(name).ok_or_else(|| ErrorResponse::unknown_service(name, registry))
}

/// Appends a reply of `service` to `out` as a JSON object.
///
/// # Errors
/// If the reply cannot be read. Its command was applied.
pub(crate) fn push_reply(
    service: &dyn ErasedService,
    reply: &[u8],
    out: &mut Vec<u8>,
) -> Result<(), ErrorResponse> {
    service.reply_to_json(reply, out).map_err(|error| {
        let text = format!("the command was applied, but its reply cannot be read: {error}");
        ErrorResponse::new(500, code::FAILED, text).unknown()
    })
}

/// Makes the node fail because its state cannot be read, and returns the error for the client.
pub(crate) fn failed(node: &Node, error: impl ToString) -> ErrorResponse {
    let text = error.to_string();
    node.fail(&text);
    ErrorResponse::new(503, code::SHUTTING_DOWN, text)
}

fn no_outcome() -> ErrorResponse {
    ErrorResponse::new(500, code::FAILED, "the command has no outcome").unknown()
}

/// Passes client requests to the node.
#[derive(Clone)]
pub(crate) struct Pipeline {
    node: Node,
    hooked: Hooked,
    /// Whether commands of the service `redis` are known to be enabled.
    redis_enabled: Arc<AtomicBool>,
    known: Known,
    strangers: Arc<Strangers>,
}

impl Pipeline {
    pub(crate) fn new(node: Node, hooked: Hooked) -> Self {
        let (known, strangers) = (Known::default(), Arc::default());
        Self { node, hooked, redis_enabled: Arc::default(), known, strangers }
    }

    /// The requests without a valid token. The ports report them, because they know the addresses.
    pub(crate) fn strangers(&self) -> &Strangers {
        &self.strangers
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    /// Whether the cluster has an authority, so that callers need tokens.
    pub(crate) fn is_secured(&self) -> bool {
        // A server that has just joined has its keys before it has the permissions.
        self.node.state().permissions() != 0 || self.node.keyring().is_some()
    }

    /// Returns who a request acts for.
    ///
    /// # Errors
    /// If the caller needs a valid token and has none, or this server cannot check tokens yet.
    pub(crate) async fn identify(&self, caller: &Caller) -> Result<User, ErrorResponse> {
        let permissions = self.node.state().permissions();
        if permissions == 0 && self.node.keyring().is_none() {
            return Ok(User::Unlimited);
        }
        if let Caller::Token(hash) = caller
            && let Some(user) = self.known.get(hash, permissions)
        {
            return Ok(user);
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        Box::pin(self.find_user(caller)).await
    }

    async fn find_user(&self, caller: &Caller) -> Result<User, ErrorResponse> {
        if let Ok(user) = self.look_as(caller, |_, user| Ok(user.clone())) {
            return Ok(user);
        }
        if self.node.state().permissions() == 0 {
            let text = "this server has just joined the cluster, and cannot check tokens yet: nothing was \
                        done. Use another server, or retry later";
            return Err(ErrorResponse::new(503, code::NOT_READY, text).retry_after(RETRY_MS));
        }
        if !matches!(caller, Caller::Anonymous) {
            // The token or the member may be so new that this server does not know it yet.
            self.node.read_point(ReadLevel::Linearizable, Instant::now() + NO_PRIMARY_PATIENCE).await?;
        }
        self.look_as(caller, |_, user| Ok(user.clone()))
    }

    /// Looks up who the caller is, in the state of `reader`.
    fn user(&self, reader: &Reader<'_>, caller: &Caller) -> Result<Option<User>, Damage> {
        let checked = reader.permissions();
        let hash = match caller {
            Caller::Member(member) => {
                return Ok(self.node.may_be_member(member.node_id).then_some(User::Unlimited));
            }
            _ if checked == 0 => return Ok(self.node.keyring().is_none().then_some(User::Unlimited)),
            Caller::Anonymous => return Ok(None),
            Caller::Token(hash) => hash,
        };
        if let Some(user) = self.known.get(hash, checked) {
            return Ok(Some(user));
        }
        let Some(principal) = reader.principal(hash)? else { return Ok(None) };
        let user = User::Holder { principal: Arc::new(principal), checked };
        self.known.insert(*hash, user.clone());
        Ok(Some(user))
    }

    /// Checks that the caller has a permission for the cluster itself.
    ///
    /// # Errors
    /// If it has no valid token, or lacks the permission.
    pub(crate) async fn check_cluster(&self, caller: &Caller, level: Level) -> Result<(), ErrorResponse> {
        Ok(self.identify(caller).await?.check(CLUSTER, Names::All, level)?)
    }

    /// Has the commands of `user` applied. Their permissions have been checked.
    async fn propose(
        &self,
        caller: &Caller,
        user: User,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, ErrorResponse> {
        if matches!(user, User::Unlimited) {
            return Ok(self.node.propose_all(commands, deadline()).await?);
        }
        // Boxed, so that it does not make the future of other requests larger.
        Box::pin(self.propose_for(caller, user, commands)).await
    }

    async fn propose_for(
        &self,
        caller: &Caller,
        mut user: User,
        mut commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, ErrorResponse> {
        let (deadline, mut left) = (deadline(), MAX_PROPOSALS);
        loop {
            commands.iter_mut().for_each(|command| command.author = user.author());
            let outcomes = self.node.propose_all(commands.clone(), deadline).await?;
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
            let _ = tokio::time::timeout_at(deadline.into(), reached).await;
            let now = self.identify(caller).await?;
            // The permissions of a principal never change, so they need no other check.
            if now.author().principal != user.author().principal {
                return Err(ErrorResponse::unauthenticated());
            }
            user = now;
        }
    }

    /// Executes a command, and calls the hooks before and after it.
    ///
    /// # Errors
    /// If the caller may not do that, this server does not serve clients, a hook refuses the command,
    /// or the node has no outcome in time. A refusal by the service or the session is not an error
    /// here, but part of the outcome.
    pub(crate) async fn run(&self, caller: &Caller, command: Command) -> Result<Outcome, ErrorResponse> {
        let user = self.identify(caller).await?;
        self.admit().await?;
        let registry = self.node.state().registry();
        Permits::new(self, &user).check(&command).await?;
        self.check_redis([&command]).await?;
        let call = self.hooked.before(registry, &command).map_err(ErrorResponse::of_hook)?;
        let outcome = self.propose(caller, user, vec![command]).await?.pop().ok_or_else(no_outcome)?;
        self.hooked.after(registry, call.as_ref(), &outcome.result);
        Ok(outcome)
    }

    /// Like [`Self::run`], for a batch. All its commands are part of one log entry.
    ///
    /// # Errors
    /// As for [`Self::run`]. An error applies to the whole batch.
    pub(crate) async fn run_all(
        &self,
        caller: &Caller,
        commands: Vec<Command>,
    ) -> Result<Vec<Outcome>, ErrorResponse> {
        let user = self.identify(caller).await?;
        self.admit().await?;
        let registry = self.node.state().registry();
        let mut permits = Permits::new(self, &user);
        for (n, command) in commands.iter().enumerate() {
            permits.check(command).await.map_err(|problem| problem.in_item(n))?;
        }
        self.check_redis(&commands).await?;
        let calls = self.hooked.before_all(registry, &commands);
        let calls = calls.map_err(|(n, refusal)| ErrorResponse::of_hook(refusal).in_item(n))?;
        let outcomes = self.propose(caller, user, commands).await?;
        for (call, outcome) in calls.iter().zip(&outcomes) {
            self.hooked.after(registry, call.as_ref(), &outcome.result);
        }
        Ok(outcomes)
    }

    /// Like [`Self::run_all`], but each command has its own outcome: the others are executed even
    /// if one is invalid, the caller may not send it, or a hook refuses it. Invalid commands are
    /// passed as their errors.
    ///
    /// # Errors
    /// If the caller has no valid token, this server does not serve clients, or the node has no
    /// outcomes in time. Such an error applies to all commands.
    pub(crate) async fn run_each(
        &self,
        caller: &Caller,
        commands: Vec<Result<Command, ErrorResponse>>,
    ) -> Result<Vec<Result<Outcome, ErrorResponse>>, ErrorResponse> {
        let user = self.identify(caller).await?;
        self.admit().await?;
        let registry = self.node.state().registry();
        let (mut admitted, mut calls) = (Vec::with_capacity(commands.len()), Vec::new());
        let mut errors = Vec::with_capacity(commands.len());
        let mut permits = Permits::new(self, &user);
        for command in commands {
            let permitted = match command {
                Ok(command) => permits.check(&command).await.map(|()| command),
                invalid => invalid,
            };
            let hooked = permitted.and_then(|command| {
                let call = self.hooked.before(registry, &command).map_err(ErrorResponse::of_hook)?;
                Ok((command, call))
            });
            errors.push(match hooked {
                Ok((command, call)) => {
                    admitted.push(command);
                    calls.push(call);
                    None
                }
                Err(problem) => Some(problem),
            });
        }
        self.check_redis(&admitted).await?;
        let outcomes = self.propose(caller, user, admitted).await?;
        for (call, outcome) in calls.iter().zip(&outcomes) {
            self.hooked.after(registry, call.as_ref(), &outcome.result);
        }
        let mut outcomes = outcomes.into_iter();
        let results = errors.into_iter().map(|error| match error {
            Some(problem) => Err(problem),
            None => outcomes.next().ok_or_else(no_outcome),
        });
        Ok(results.collect())
    }

    /// Enables the service `redis` before its first command. If the cluster has not finalized the
    /// service, this asks all members, because one that runs an older build would stop at that command.
    async fn check_redis(&self, commands: impl IntoIterator<Item = &Command>) -> Result<(), ErrorResponse> {
        if self.redis_enabled.load(Ordering::Relaxed)
            || commands.into_iter().all(|command| command.service != Redis::NAME)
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
            let enabled = enabled.map_err(|error| ErrorResponse::from(error).not_applied())?;
            if let Some(problem) = ErrorResponse::of_result(&enabled.result) {
                return Err(problem.not_applied());
            }
        }
        self.redis_enabled.store(true, Ordering::Relaxed);
        Ok(())
    }

    /// Reads this server's state as it is now.
    ///
    /// # Errors
    /// If a row cannot be read. Then the server stops.
    pub(crate) fn look<R>(
        &self,
        read: impl FnOnce(&Reader<'_>) -> Result<R, Damage>,
    ) -> Result<R, ErrorResponse> {
        match self.node.state().read(read) {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(damage)) => Err(failed(&self.node, damage)),
            Err(error) => Err(failed(&self.node, error)),
        }
    }

    /// Reads this server's state as it is now, for the caller.
    ///
    /// # Errors
    /// If the caller has no valid token in this state, or a row cannot be read.
    pub(crate) fn look_as<R>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&Reader<'_>, &User) -> Result<R, Damage>,
    ) -> Result<R, ErrorResponse> {
        let looked = self.look(|reader| match self.user(reader, caller)? {
            Some(user) => read(reader, &user).map(Some),
            None => Ok(None),
        });
        looked?.ok_or_else(ErrorResponse::unauthenticated)
    }

    /// Opens, extends or closes a session of the caller. This does not call the hooks.
    ///
    /// # Errors
    /// As for [`Self::run`], and if the session refuses the command, or the caller opens one but may
    /// send no commands.
    pub(crate) async fn run_session(
        &self,
        caller: &Caller,
        command: SessionCommand,
    ) -> Result<SessionReply, ErrorResponse> {
        let user = self.identify(caller).await?;
        // The number of sessions is limited, and those of a reader would be useless.
        if matches!(command, SessionCommand::Open { .. }) && !user.may_write(self.node.state().registry()) {
            let text = "this token lacks the permission to send commands, and nothing else needs a session: \
                        nothing was done. An administrator can create a token with such a permission, for \
                        example counter=write: `quorate token create`";
            return Err(ErrorResponse::new(403, code::FORBIDDEN, text));
        }
        self.admit().await?;
        let command = Command::sessionless(SESSION_SERVICE, codec::encode(&command));
        let outcome = self.propose(caller, user, vec![command]).await?.pop().ok_or_else(no_outcome)?;
        let failed = |text: String| ErrorResponse::new(500, code::FAILED, text).unknown();
        match &outcome.result {
            DeltaResult::Reply(reply) => codec::decode(reply).map_err(|error| {
                failed(format!("the session command was applied, but its reply cannot be read: {error}"))
            }),
            other => Err(ErrorResponse::of_result(other)
                .unwrap_or_else(|| failed("the session command has no reply".to_owned()))),
        }
    }

    /// Changes the tokens or the authority, and returns the revision of the change. The caller's
    /// permission has been checked.
    ///
    /// # Errors
    /// As for [`Self::run`], and if the command is refused, such as in a cluster without an authority.
    pub(crate) async fn run_access(
        &self,
        caller: &Caller,
        command: &AccessCommand,
    ) -> Result<u64, ErrorResponse> {
        let user = self.identify(caller).await?;
        if !self.is_secured() {
            // Servers of earlier versions would stop at such a command.
            let text = "this cluster is not secured, so everybody may do everything, and tokens have no \
                        effect. `quorate cluster init --tls` creates a secured one";
            return Err(ErrorResponse::new(409, code::REFUSED, text));
        }
        self.primary().await?;
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(command));
        let outcome = self.propose(caller, user, vec![command]).await?.pop().ok_or_else(no_outcome)?;
        ErrorResponse::of_result(&outcome.result).map_or(Ok(outcome.revision), Err)
    }

    /// Records an administrative act before it is carried out, if the cluster has an authority.
    ///
    /// # Errors
    /// As for [`Self::run_access`]. Then the act must not be carried out.
    pub(crate) async fn note(&self, caller: &Caller, act: &str, subject: &str) -> Result<(), ErrorResponse> {
        quorate_machine::secrets::refuse("the request", subject).map_err(ErrorResponse::bad_request)?;
        if !self.is_secured() {
            return Ok(());
        }
        let note = AccessCommand::Note { act: act.to_owned(), subject: subject.to_owned() };
        self.run_access(caller, &note).await.map(drop).map_err(ErrorResponse::not_applied)
    }

    /// Waits until this server's state is fresh enough to answer the caller's query at `level`.
    ///
    /// # Errors
    /// If the caller has no valid token, this server does not serve clients, or it cannot confirm in
    /// time that its state is fresh enough.
    pub(crate) async fn read_point(
        &self,
        caller: &Caller,
        level: ReadLevel,
    ) -> Result<ReadPoint, ErrorResponse> {
        self.identify(caller).await?;
        self.serves().await?;
        let level = match level {
            ReadLevel::Stale { max_age } if self.is_secured() => {
                ReadLevel::Stale { max_age: Some(max_age.map_or(MAX_STALE, |age| age.min(MAX_STALE))) }
            }
            level => level,
        };
        if !matches!(level, ReadLevel::Stale { .. }) {
            self.primary().await?;
        }
        Ok(self.node.read_point(level, deadline()).await?)
    }

    /// Checks that this server knows which tokens were revoked, except in the last [`MAX_STALE`]. In a
    /// cluster without an authority, this does nothing.
    ///
    /// # Errors
    /// If it had no contact to the primary for longer.
    pub(crate) async fn check_recent(&self) -> Result<(), ErrorResponse> {
        if self.is_secured() {
            self.node.read_point(ReadLevel::Stale { max_age: Some(MAX_STALE) }, deadline()).await?;
        }
        Ok(())
    }

    /// Renews the confirmation of this server's state. So stale reads continue for nearly
    /// [`MAX_STALE`] after the loss of the majority, even if clients have only written until then.
    pub(crate) async fn keep_recent(&self) -> Infallible {
        loop {
            tokio::time::sleep(CONFIRM_PERIOD).await;
            if self.is_secured()
                && let Err(error) = self.node.read_point(ReadLevel::Linearizable, deadline()).await
            {
                tracing::debug!(%error, "state not confirmed by the primary, retrying");
            }
        }
    }

    /// Returns who a request counts against in the shared limits; `None` if this server does not know
    /// the caller. Unlike [`Self::identify`], this never waits for the primary.
    pub(crate) fn claimant(&self, caller: &Caller) -> Option<Claimant> {
        match caller {
            Caller::Token(_) => self.look_as(caller, |reader, user| user.claimant(reader, caller)).ok(),
            // The others include the heartbeats of detectors, which must not wait for the state.
            Caller::Member(member) => self.node.may_be_member(member.node_id).then_some(Claimant::SERVER),
            Caller::Anonymous => (!self.is_secured()).then(Claimant::default),
        }
    }

    /// Calls `end` whenever tokens have been revoked, rotated or have expired, with those of the
    /// `held` ones that are no longer valid. The call comes [`LAST_ANSWERS`] later.
    pub(crate) async fn follow_revocations(
        &self,
        held: impl Fn() -> HashSet<TokenHash>,
        end: impl Fn(&HashSet<TokenHash>),
    ) -> Infallible {
        let mut seen = self.node.state().permissions();
        loop {
            tokio::time::sleep(REVOCATIONS_PERIOD).await;
            let permissions = self.node.state().permissions();
            if std::mem::replace(&mut seen, permissions) == permissions {
                continue;
            }
            let mut ended = held();
            ended.retain(|token| self.look_as(&Caller::Token(*token), |_, _| Ok(())).is_err());
            if !ended.is_empty() {
                tokio::time::sleep(LAST_ANSWERS).await;
                end(&ended);
            }
        }
    }

    /// Waits for a primary. If there is none after [`NO_PRIMARY_PATIENCE`], the client gets an
    /// error before it gives up by itself.
    pub(crate) async fn primary(&self) -> Result<(), ErrorResponse> {
        Ok(self.node.await_primary(NO_PRIMARY_PATIENCE).await?)
    }

    /// Checks that this server serves clients. A witness does not, and neither does a backup in
    /// passive mode.
    async fn serves(&self) -> Result<(), ErrorResponse> {
        Ok(self.node.check_serves(NO_PRIMARY_PATIENCE).await?)
    }

    async fn admit(&self) -> Result<(), ErrorResponse> {
        self.serves().await?;
        self.primary().await
    }
}

//! Proposes the commands that change keys, in a form that the cluster's version knows.
//!
//! A command has two forms if [`legacy`] can express it. A session recognises a retry by its bytes, and
//! the cluster may be finalized between two attempts. So if the session knows the sequence under other
//! bytes, the other form is sent as well. That only fetches a reply: a session never applies a sequence
//! twice.
//!
//! The plain calls of a pipeline are joined into one command, so that they share a sequence, a stored
//! reply and all the work for a delta (design/redis.md).

use std::sync::atomic::{AtomicBool, Ordering};

use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_ports::Caller;
use quorate_redis::{Action, Call, Database, Reply, Write::Delete};
use quorate_service::{Refusal, Service as _, codec};
use quorate_services::keys::Keys;
use quorate_services::keyspace::{self, Applied, Flush, Store};
use quorate_services::redis::Redis;

use super::errors::is_refusal;
use crate::access::denial;
use crate::hooks::legacy;
use crate::pipeline::{Pipeline, RequestError, later_step};
use crate::scripts::Stamp;
use crate::sweep::{self, Deletion, incomplete};

type Replies = Vec<Result<Reply, RequestError>>;

/// A command for the log.
pub(super) struct Write {
    pub(super) stamp: Stamp,
    pub(super) command: keyspace::Command,
}

/// The service that carries out a [`Write`].
#[derive(Clone, Copy)]
enum Form {
    Keyspace,
    Legacy,
}

impl From<Call> for Write {
    fn from(call: Call) -> Self {
        Self::unstamped(keyspace::Command::Call(call))
    }
}

impl Write {
    fn unstamped(command: keyspace::Command) -> Self {
        Self { stamp: Stamp::default(), command }
    }

    /// Returns `None` if the command does not have this form.
    fn encode(&self, form: Form) -> Option<Command> {
        let command = match (form, &self.command) {
            (Form::Keyspace, command) => Command::sessionless(Store::NAME, codec::encode(command)),
            (Form::Legacy, keyspace::Command::Call(call)) => {
                Command::sessionless(Redis::NAME, codec::encode(&legacy::command(call)?))
            }
            (Form::Legacy, _) => return None,
        };
        let Stamp { session, sequence, acked } = self.stamp;
        Some(Command { session, sequence, acked, ..command })
    }
}

/// An [`Outcome`], with the form of its command.
struct Done(Form, Outcome);

impl Done {
    fn applied(&self) -> Result<Applied, RequestError> {
        let Self(form, Outcome { result, .. }) = self;
        let DeltaResult::Reply(reply) = result else {
            return RequestError::of_result(result).map_or(Ok(Applied::Reply(Reply::Null)), Err);
        };
        let applied = match form {
            Form::Keyspace => codec::decode(reply),
            Form::Legacy => codec::decode(reply).map(|reply| Applied::Reply(legacy::reply(reply))),
        };
        applied.map_err(|error| RequestError::internal(format!("the reply cannot be read: {error}")))
    }

    fn reply(&self) -> Result<Reply, RequestError> {
        Ok(match self.applied()? {
            Applied::Reply(reply) => reply,
            Applied::Flushed { .. } => Reply::OK,
        })
    }
}

/// What the writes of all connections share.
pub(super) struct Writes {
    pipeline: Pipeline,
    /// Whether the cluster is known to have finalized the service `quorate-keyspace`.
    has_keyspace: AtomicBool,
}

impl Writes {
    pub(super) fn new(pipeline: Pipeline) -> Self {
        Self { pipeline, has_keyspace: AtomicBool::new(false) }
    }

    /// Carries out `writes` and then `calls`, in order. Returns the results of the first ones, and the rest,
    /// which must wait until the client has those replies.
    pub(super) async fn run(
        &self,
        caller: &Caller,
        mut writes: Vec<Write>,
        mut calls: Vec<Call>,
    ) -> (Replies, Vec<Write>) {
        let mut results = Vec::new();
        if writes.is_empty() && calls.len() > 1 && self.can_join() {
            (results, calls) = self.run_joined(caller, calls).await;
        }
        writes.extend(calls.into_iter().map(Write::from));
        if results.is_empty() {
            let outcomes = self.propose(caller, &writes).await.into_iter();
            let sent = outcomes.take_while(|done| !done.as_ref().is_err_and(RequestError::is_unsent));
            results.extend(sent.map(|done| done?.reply()));
            writes.drain(..results.len());
        }
        (results, writes)
    }

    /// Hooks must see each call by itself.
    fn can_join(&self) -> bool {
        self.has_keyspace.load(Ordering::Relaxed) && self.pipeline.hooked().0.is_none()
    }

    /// Proposes calls as one command. Returns the results of the first ones, and the other calls: those
    /// were not applied, and this command never applies them.
    async fn run_joined(&self, caller: &Caller, calls: Vec<Call>) -> (Replies, Vec<Call>) {
        let (count, joined) = (calls.len(), Write::unstamped(keyspace::Command::Pipeline { calls }));
        let results: Replies = match self.run_one(caller, &joined).await {
            Ok(Reply::Array(replies)) if replies.len() <= count => replies.into_iter().map(Ok).collect(),
            Ok(_) => vec![Err(RequestError::internal("the replies do not match the commands")); count],
            // A missing permission, a full state or a full disk may concern only some of the calls.
            Err(error) if is_refusal(&error) || error.lacks_space() => Vec::new(),
            Err(error) => vec![Err(error); count],
        };
        let rest = match joined.command {
            keyspace::Command::Pipeline { mut calls } => calls.split_off(results.len()),
            _ => Vec::new(),
        };
        (results, rest)
    }

    pub(super) async fn run_one(&self, caller: &Caller, write: &Write) -> Result<Reply, RequestError> {
        self.propose_one(caller, write).await?.reply()
    }

    /// Removes all keys of a database, or of all, step by step. A client's session covers the first step.
    pub(super) async fn flush(
        &self,
        caller: &Caller,
        stamp: Stamp,
        database: Option<Database>,
    ) -> Result<Reply, RequestError> {
        self.pipeline.read_point_in_time(caller).await?;
        let first = keyspace::Command::Flush(Flush::of(database));
        let user = self.pipeline.identify(caller).await?;
        if let Err(missing) = user.check_needs(|check| Store.command_needs(&first, check)) {
            return Ok(denial(&missing));
        }
        let before = self.pipeline.look(|reader| Ok(reader.revision()))?;
        let mut step = Write { stamp, command: first };
        let mut done = self.propose_one(caller, &step).await?;
        while let Applied::Flushed { rest: Some(rest) } = done.applied()? {
            if done.1.revision <= before {
                // To continue could remove keys that were written after the first attempt had ended.
                return Err(incomplete("this is a retry. Send the command with a new sequence number"));
            }
            step = Write::unstamped(keyspace::Command::Flush(rest));
            let next = later_step(self.propose_one(caller, &step)).await;
            done = match next.and_then(|done| done.applied().map(|_| done)) {
                Ok(done) => done,
                Err(error) => return Err(incomplete(error.detail())),
            };
        }
        Ok(Reply::OK)
    }

    /// Carries out calls of `DEL` in steps, and returns how many keys each has removed. Their permissions
    /// have been checked.
    pub(super) async fn sweep(&self, caller: &Caller, calls: Vec<Call>) -> Result<Vec<i64>, RequestError> {
        // This server may not know yet that the upgrade was finalized.
        self.pipeline.read_point_in_time(caller).await?;
        if !self.check_keyspace()? {
            return Err(self.too_new());
        }
        let deletion = |call: Call| match call.action {
            Action::Write(Delete { keys }) => Some(Deletion { database: call.database, keys }),
            _ => None,
        };
        let deletions: Option<Vec<_>> = calls.into_iter().map(deletion).collect();
        let deletions = deletions.ok_or_else(|| RequestError::internal("a sweep can only delete"))?;
        sweep::run(&self.pipeline, caller, &deletions).await
    }

    async fn propose_one(&self, caller: &Caller, write: &Write) -> Result<Done, RequestError> {
        self.propose(caller, std::slice::from_ref(write)).await.remove(0)
    }

    /// Returns a result for each write.
    async fn propose(&self, caller: &Caller, writes: &[Write]) -> Vec<Result<Done, RequestError>> {
        // The rare steps are boxed, so that they take no memory in every connection.
        let form = if self.has_keyspace.load(Ordering::Relaxed) {
            Form::Keyspace
        } else {
            match Box::pin(self.form_for(caller, writes)).await {
                Ok(form) => form,
                Err(error) => return writes.iter().map(|_| Err(error.clone())).collect(),
            }
        };
        let mut results = self.propose_as(form, caller, writes).await;
        if writes.len() > 1 && results.iter().any(lacks_space) {
            Box::pin(self.repeat_remedies(form, caller, writes, &mut results)).await;
        }
        for (write, result) in writes.iter().zip(&mut results) {
            if matches!(result, Ok(Done(_, Outcome { result: DeltaResult::SequenceReused, .. })))
                && let Some(first) = Box::pin(self.ask_in_other_form(form, caller, write)).await
            {
                *result = Ok(first);
            }
        }
        results
    }

    async fn propose_as(
        &self,
        form: Form,
        caller: &Caller,
        writes: &[Write],
    ) -> Vec<Result<Done, RequestError>> {
        let (mut commands, mut lacking) = (Vec::with_capacity(writes.len()), Vec::new());
        for (place, write) in writes.iter().enumerate() {
            match write.encode(form) {
                Some(command) => commands.push(command),
                None => lacking.push(place),
            }
        }
        let outcomes = self.pipeline.run_in_order(caller, commands).await;
        let mut results: Vec<_> = outcomes.into_iter().map(|outcome| Ok(Done(form, outcome?))).collect();
        lacking.into_iter().for_each(|place| results.insert(place, Err(self.too_new())));
        results
    }

    /// Proposes the deletes and renewals again that were rejected with other writes, for lack of disk space.
    /// No write after them was applied, so the order holds.
    async fn repeat_remedies(
        &self,
        form: Form,
        caller: &Caller,
        writes: &[Write],
        results: &mut [Result<Done, RequestError>],
    ) {
        let (places, remedies): (Vec<_>, Vec<_>) = (0..writes.len())
            .filter(|place| lacks_space(&results[*place]))
            .filter_map(|place| Some((place, writes[place].encode(form)?)))
            .filter(|(_, command)| self.pipeline.is_remedy(command))
            .unzip();
        let outcomes = self.pipeline.run_in_order(caller, remedies).await;
        for (place, outcome) in places.into_iter().zip(outcomes) {
            results[place] = outcome.map(|outcome| Done(form, outcome));
        }
    }

    /// Asks the session of `write` for the reply to an attempt that was not in the form `tried`.
    async fn ask_in_other_form(&self, tried: Form, caller: &Caller, write: &Write) -> Option<Done> {
        let other = match tried {
            Form::Keyspace => Form::Legacy,
            Form::Legacy => {
                self.pipeline.read_point_in_time(caller).await.ok()?;
                self.check_keyspace().ok()?.then_some(Form::Keyspace)?
            }
        };
        let outcome = self.pipeline.run_in_order(caller, vec![write.encode(other)?]).await.pop()?;
        outcome.ok().map(|outcome| Done(other, outcome))
    }

    /// Chooses the form for `writes`. Before it refuses one, it makes sure that the upgrade was not just
    /// finalized.
    async fn form_for(&self, caller: &Caller, writes: &[Write]) -> Result<Form, RequestError> {
        if !self.check_keyspace()? && writes.iter().any(|write| write.encode(Form::Legacy).is_none()) {
            self.pipeline.read_point_in_time(caller).await?;
        }
        Ok(if self.check_keyspace()? { Form::Keyspace } else { Form::Legacy })
    }

    /// Whether the services for all commands are finalized in this server's state.
    fn check_keyspace(&self) -> Result<bool, RequestError> {
        let is_finalized = |name| self.pipeline.look(|reader| Ok(reader.versions().of(name).is_some()));
        let has_keyspace = self.has_services() && is_finalized(Store::NAME)? && is_finalized(Keys::NAME)?;
        self.has_keyspace.fetch_or(has_keyspace, Ordering::Relaxed);
        Ok(has_keyspace)
    }

    /// Whether this program has the services for all commands. The ticks of `keys` remove expired keys.
    fn has_services(&self) -> bool {
        let registry = self.pipeline.node().state().registry();
        [Store::NAME, Keys::NAME].iter().all(|name| registry.get(name).is_some())
    }

    /// The error for a command that has no legacy form.
    fn too_new(&self) -> RequestError {
        let (needs, remedy) = if self.has_services() {
            ("cluster version 3", "Upgrade all servers")
        } else {
            ("the services keyspace::Store and keys::Keys of quorate_services", "Add them to all servers")
        };
        let text = format!(
            "this command needs {needs}: nothing was done. {remedy}, and then run `quorate cluster upgrade \
             finalize`. Until then, only SET without an expiry, INCR, DECR, APPEND and DEL can change keys: in \
             database 0, with UTF-8, and outside MULTI"
        );
        Refusal::new("too_new", text).into()
    }
}

fn lacks_space(result: &Result<Done, RequestError>) -> bool {
    result.as_ref().is_err_and(RequestError::lacks_space)
}

#[cfg(test)]
mod tests;

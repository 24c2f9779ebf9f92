//! Proposes the commands that change keys.
//!
//! The plain calls of a pipeline are joined into one command, so that they share a sequence, a stored
//! reply and all the work for a delta (design/redis.md).

use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_ports::Caller;
use quorate_redis::{Action, Call, Database, Reply, Write::Delete};
use quorate_service::{Service as _, codec};
use quorate_services::keyspace::{self, Applied, Flush, Store};

use super::errors::is_refusal;
use crate::access::denial;
use crate::pipeline::{Pipeline, RequestError, Results, later_step};
use crate::scripts::Stamp;
use crate::sweep::{self, Deletion, incomplete};

type Replies = Vec<Result<Reply, RequestError>>;

/// A command for the log.
pub(super) struct Write {
    pub(super) stamp: Stamp,
    pub(super) command: keyspace::Command,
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

    fn encode(&self) -> Command {
        let Stamp { session, sequence, acked } = self.stamp;
        Command {
            session,
            sequence,
            acked,
            ..Command::sessionless(Store::NAME, codec::encode(&self.command))
        }
    }
}

fn applied(Outcome { result, .. }: &Outcome) -> Result<Applied, RequestError> {
    let DeltaResult::Reply(reply) = result else {
        return RequestError::of_result(result).map_or(Ok(Applied::Reply(Reply::Null)), Err);
    };
    codec::decode(reply).map_err(|error| RequestError::internal(format!("the reply cannot be read: {error}")))
}

fn reply(outcome: &Outcome) -> Result<Reply, RequestError> {
    Ok(match applied(outcome)? {
        Applied::Reply(reply) => reply,
        Applied::Flushed { .. } => Reply::OK,
    })
}

/// What the writes of all connections share.
pub(super) struct Writes {
    pipeline: Pipeline,
}

impl Writes {
    pub(super) fn new(pipeline: Pipeline) -> Self {
        Self { pipeline }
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
            results.extend(sent.map(|done| reply(&done?)));
            writes.drain(..results.len());
        }
        (results, writes)
    }

    /// Hooks must see each call by itself.
    fn can_join(&self) -> bool {
        self.pipeline.hooked().0.is_none()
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
        reply(&self.propose_one(caller, write).await?)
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
        let before = self.pipeline.read_state(|reader| Ok(reader.revision()))?;
        let mut step = Write { stamp, command: first };
        let mut done = self.propose_one(caller, &step).await?;
        while let Applied::Flushed { rest: Some(rest) } = applied(&done)? {
            if done.revision <= before {
                // To continue could remove keys that were written after the first attempt had ended.
                return Err(incomplete("this is a retry. Send the command with a new sequence number"));
            }
            step = Write::unstamped(keyspace::Command::Flush(rest));
            let next = later_step(self.propose_one(caller, &step)).await;
            done = match next.and_then(|done| applied(&done).map(|_| done)) {
                Ok(done) => done,
                Err(error) => return Err(incomplete(error.detail())),
            };
        }
        Ok(Reply::OK)
    }

    /// Carries out calls of `DEL` in steps, and returns how many keys each has removed. Their permissions
    /// have been checked.
    pub(super) async fn sweep(&self, caller: &Caller, calls: Vec<Call>) -> Result<Vec<i64>, RequestError> {
        self.pipeline.read_point_in_time(caller).await?;
        let deletion = |call: Call| match call.action {
            Action::Write(Delete { keys }) => Some(Deletion { database: call.database, keys }),
            _ => None,
        };
        let deletions: Option<Vec<_>> = calls.into_iter().map(deletion).collect();
        let deletions = deletions.ok_or_else(|| RequestError::internal("a sweep can only delete"))?;
        sweep::run(&self.pipeline, caller, &deletions).await
    }

    async fn propose_one(&self, caller: &Caller, write: &Write) -> Result<Outcome, RequestError> {
        self.propose(caller, std::slice::from_ref(write)).await.remove(0)
    }

    /// Returns a result for each write.
    async fn propose(&self, caller: &Caller, writes: &[Write]) -> Results {
        let mut results =
            self.pipeline.run_in_order(caller, writes.iter().map(Write::encode).collect()).await;
        if writes.len() > 1 && results.iter().any(lacks_space) {
            // Boxed, because it is rare, and would take memory in every connection.
            Box::pin(self.repeat_remedies(caller, writes, &mut results)).await;
        }
        results
    }

    /// Proposes the deletes and renewals again that were rejected with other writes, for lack of disk space.
    /// No write after them was applied, so the order holds.
    async fn repeat_remedies(&self, caller: &Caller, writes: &[Write], results: &mut Results) {
        let (places, remedies): (Vec<_>, Vec<_>) = (0..writes.len())
            .filter(|place| lacks_space(&results[*place]))
            .map(|place| (place, writes[place].encode()))
            .filter(|(_, command)| self.pipeline.is_remedy(command))
            .unzip();
        let outcomes = self.pipeline.run_in_order(caller, remedies).await;
        for (place, outcome) in places.into_iter().zip(outcomes) {
            results[place] = outcome;
        }
    }
}

fn lacks_space(result: &Result<Outcome, RequestError>) -> bool {
    result.as_ref().is_err_and(RequestError::lacks_space)
}

#[cfg(test)]
mod tests;

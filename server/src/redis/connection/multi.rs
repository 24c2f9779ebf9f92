//! `WATCH`, `MULTI`, `EXEC` and `DISCARD`.
//!
//! A transaction with a script goes to the primary's worker. Any other one that writes is one command in
//! the log. One that only reads is answered from this server's state. One that only deletes, and is
//! too large for one command, becomes a [sweep](crate::sweep).

use std::io;
use std::mem::take;
use std::pin::pin;

use quorate_ports::Caller;
use quorate_redis::{Call, Database, MAX_KEYS, Reply};
use quorate_services::keyspace::{self, Condition};

use super::Connection;
use super::batch::Job;
use crate::access::User;
use crate::access::denial;
use crate::pipeline::RequestError;
use crate::redis::command::{Command, Meaning};
use crate::redis::errors::NOT_ONCE;
use crate::redis::reads::check_call;
use crate::redis::request::Request;
use crate::redis::shared::Shared;
use crate::redis::transaction::{Deferred, Queue, Transaction, aborted};
use crate::redis::writes::{Write, Writes};
use crate::scripts::{Item, Stamp};

/// How a transaction is carried out.
enum Plan {
    Read(Vec<Condition>, Vec<Call>),
    Write(Write),
    Script(Stamp, Vec<Condition>, Vec<(Database, Item)>),
}

impl Plan {
    fn of(stamp: Stamp, conditions: Vec<Condition>, items: Vec<(Database, Item)>) -> Self {
        if items.iter().any(|(_, item)| matches!(item, Item::Eval(_))) {
            return Self::Script(stamp, conditions, items);
        }
        let calls = calls_of(items);
        if calls.iter().any(Call::writes) {
            Self::Write(Write { stamp, command: keyspace::Command::Multi { conditions, calls } })
        } else {
            Self::Read(conditions, calls)
        }
    }

    async fn run(self, port: &Shared, caller: &Caller) -> Result<Reply, RequestError> {
        match self {
            Self::Read(watched, calls) => port.reads.begin(caller).await?.answer_all(&watched, &calls).await,
            Self::Write(write) => port.writes.run_one(caller, &write).await,
            Self::Script(stamp, watched, items) => port.scripts.exec(caller, stamp, watched, items).await,
        }
    }
}

fn calls_of(items: Vec<(Database, Item)>) -> Vec<Call> {
    let call = |(_, item)| if let Item::Call(call) = item { Some(call) } else { None };
    items.into_iter().filter_map(call).collect()
}

impl Connection<'_> {
    pub(super) async fn watch(&mut self, keys: &[&[u8]]) -> io::Result<()> {
        if self.transaction.queue.is_some() {
            self.answer(Reply::error("WATCH inside MULTI is not allowed"));
            return Ok(());
        }
        self.finish_batch().await?;
        let watched = self.add_watches(keys).await;
        if watched.is_err() {
            // The client may have sent `EXEC` already, which must not run unguarded.
            self.transaction.watches.break_off();
        }
        self.answer(watched.err().unwrap_or(Reply::OK));
        Ok(())
    }

    async fn add_watches(&mut self, keys: &[&[u8]]) -> Result<(), Reply> {
        let new: Vec<_> = keys
            .iter()
            .copied()
            .filter(|key| !self.transaction.watches.contains(self.database, key))
            .collect();
        self.reserve(&new)?;
        let conditions = async {
            self.outage.clone().map_or(Ok(()), Err)?;
            self.port.reads.begin(&self.caller).await?.watch(self.database, &new).await
        };
        let conditions = conditions.await;
        let conditions = self.note_outage(conditions)?;
        self.transaction.watches.add(conditions)
    }

    fn reserve(&mut self, words: &[&[u8]]) -> Result<(), Reply> {
        self.transaction.reserve(words, &self.port.memory, || self.port.pipeline.claimant(&self.caller))
    }

    pub(super) fn multi(&mut self, command: &Command<'_>) {
        if self.transaction.queue.is_some() {
            return self.answer(Reply::error("MULTI calls can not be nested"));
        }
        self.transaction.begin(command.stamp.unwrap_or_default(), self.database);
        self.answer(Reply::OK);
    }

    pub(super) fn discard(&mut self) {
        if self.transaction.queue.is_none() {
            return self.answer(Reply::error("DISCARD without MULTI"));
        }
        self.transaction = Transaction::default();
        self.answer(Reply::OK);
    }

    /// Adds a command of `user` to the open transaction.
    pub(super) fn enqueue(&mut self, command: &Command<'_>, user: &User) {
        match self.try_enqueue(command, user) {
            Ok(()) => self.answer(Reply::simple("QUEUED")),
            Err(error) => self.fail_transaction(error),
        }
    }

    fn try_enqueue(&mut self, command: &Command<'_>, user: &User) -> Result<(), Reply> {
        // After a failure, nothing will run, so nothing is kept.
        let Some(Queue { has_failed: false, database, .. }) = self.transaction.queue else { return Ok(()) };
        let meaning = command.meaning(database);
        if let Meaning::Keys(Item::Call(call)) | Meaning::Bulk(call) = &meaning {
            check_call(user, call).map_err(|missing| denial(&missing))?;
        }
        self.transaction.announce(command);
        self.reserve(command.words)?;
        self.transaction.queue.as_mut().map_or(Ok(()), |queue| queue.push(command, meaning))
    }

    /// Answers a request that is refused before it is carried out or queued.
    pub(super) fn reject(&mut self, request: &Request<'_>, error: Reply) {
        let name = request.as_ref().ok().and_then(|words| words.first().copied()).unwrap_or_default();
        if name.eq_ignore_ascii_case(b"exec") && self.transaction.queue.is_some() {
            self.transaction = Transaction::default();
            return self.answer(aborted(error));
        }
        self.fail_transaction(error);
    }

    /// Gives an error, and makes the open transaction fail, if there is one.
    fn fail_transaction(&mut self, error: Reply) {
        if self.transaction.queue.is_some() {
            self.transaction.fail();
        }
        self.answer(error);
    }

    pub(super) async fn exec(&mut self, command: &Command<'_>) -> io::Result<()> {
        let Some(queue) = self.transaction.queue.take() else {
            self.answer(Reply::error("EXEC without MULTI"));
            return Ok(());
        };
        let transaction = take(&mut self.transaction);
        if queue.has_failed || transaction.watches.is_broken() {
            let failed =
                Reply::Error("EXECABORT Transaction discarded because of previous errors.".to_owned());
            self.answer(if queue.has_failed { failed } else { Reply::NullArray });
            return Ok(());
        }
        let (bytes, stamp) = (transaction.size(), command.stamp.unwrap_or(queue.stamp));
        let fits = queue.fits_one_step(bytes);
        let Queue { deleted_keys, database, items, outline, deferred, .. } = queue;
        if deleted_keys.is_some_and(|keys| keys > MAX_KEYS || !fits) {
            self.finish_batch().await?;
            let result = match self.outage.clone() {
                Some(error) => Err(error),
                None => {
                    let run = pin!(Self::delete_many(
                        &self.port.writes,
                        &self.caller,
                        stamp,
                        calls_of(items),
                        fits
                    ));
                    self.wire.await_write(run).await?
                }
            };
            let reply = outline.fill(self.note_outage(result));
            self.answer(reply);
            return Ok(());
        }
        let plan = match Plan::of(stamp, transaction.watches.into_conditions(), items) {
            // Later requests do not depend on the outcome, so they can share its entry.
            Plan::Write(write) if database == self.database && deferred.is_empty() => {
                return self.add_job(Job::Write(write, Some(outline)), bytes).await;
            }
            plan => plan,
        };
        self.finish_batch().await?;
        let result = match self.outage.clone() {
            Some(error) => Err(error),
            None => {
                let run = pin!(plan.run(self.port, &self.caller));
                self.wire.await_write(run).await?
            }
        };
        let mut reply = outline.fill(self.note_outage(result));
        if let Reply::Array(replies) = &mut reply {
            self.select(database);
            for Deferred { place, spec, words } in deferred {
                let words: Vec<&[u8]> = words.iter().map(|word| &word[..]).collect();
                let answer = self.ask_server(&Command { spec, words: &words, stamp: None }).await;
                if let Some(reply) = replies.get_mut(place) {
                    *reply = answer;
                }
            }
        }
        self.answer(reply);
        Ok(())
    }

    /// Carries out calls of `DEL` atomically if they fit one step and are not too much work, or else as a
    /// sweep.
    async fn delete_many(
        writes: &Writes,
        caller: &Caller,
        stamp: Stamp,
        calls: Vec<Call>,
        fits: bool,
    ) -> Result<Reply, RequestError> {
        if fits {
            let command = keyspace::Command::Multi { conditions: Vec::new(), calls: calls.clone() };
            let result = writes.run_one(caller, &Write { stamp, command }).await;
            if !result.as_ref().is_err_and(RequestError::is_too_large) {
                return result;
            }
        }
        if stamp.session != 0 {
            return Ok(aborted(Reply::error(NOT_ONCE)));
        }
        Ok(Reply::Array(writes.sweep(caller, calls).await?.into_iter().map(Reply::Integer).collect()))
    }
}

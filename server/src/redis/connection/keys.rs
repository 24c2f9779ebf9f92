//! Carries out the commands for keys: in batches, or by themselves.

use std::io;
use std::mem::take;
use std::pin::pin;

use quorate_ports::Caller;
use quorate_redis::{Action, Call, Read, Reply, Write::Flush};
use quorate_services::keyspace;
use tokio::task::coop::consume_budget;

use super::Connection;
use super::batch::{Batch, Job, Jobs, WriteJobs};
use crate::pipeline::RequestError;
use crate::redis::command::Command;
use crate::redis::errors::{NOT_ONCE, lacks_primary, needs_other_server};
use crate::redis::reads::{check_call, memory_of};
use crate::redis::shared::Shared;
use crate::redis::writes::Write;
use crate::scripts::{Eval, Item};

/// Whether the call is a plain read or write, as most are. Any other needs [`Connection::submit`].
pub(super) fn ordinary(call: &Call, command: &Command<'_>) -> bool {
    match call.action {
        Action::Read(Read::Time) | Action::Write(Flush { .. }) => false,
        Action::Read(_) => true,
        Action::Write(_) => command.stamp.is_none(),
    }
}

impl Connection<'_> {
    /// Has `item` carried out, which is the meaning of `command`, and no [`ordinary`] call.
    pub(super) async fn submit(&mut self, item: Item, command: &Command<'_>) -> io::Result<()> {
        let (port, stamp) = (self.port, command.stamp.unwrap_or_default());
        match item {
            // As in Redis, this needs no other server.
            Item::Call(Call { action: Action::Read(Read::Time), .. }) => {
                let unix = port.pipeline.node().wall();
                let parts = [unix / 1_000, unix % 1_000 * 1_000].map(|part| Reply::bulk(part.to_string()));
                self.answer(Reply::Array(parts.into()));
            }
            Item::Call(Call { action: Action::Write(Flush { all }), database }) => {
                self.finish_batch().await?;
                let flushed = {
                    let mut flush =
                        Box::pin(port.writes.flush(&self.caller, stamp, (!all).then_some(database)));
                    self.wire.await_write(flush.as_mut()).await?
                };
                let reply = self.note_outage(flushed).unwrap_or_else(Reply::from);
                self.answer(reply);
            }
            Item::Call(call) => {
                let write = Write { stamp, command: keyspace::Command::Call(call) };
                self.add_job(Job::Write(write, None), command.size()).await?;
            }
            Item::Eval(eval) if command.stamp.is_some() => {
                self.finish_batch().await?;
                let result = {
                    let mut run = Box::pin(port.scripts.eval(&self.caller, stamp, self.database, eval));
                    self.wire.await_write(run.as_mut()).await?
                };
                let reply = self.note_outage(result).unwrap_or_else(Reply::from);
                self.answer(reply);
            }
            Item::Eval(eval) => self.add_job(Job::Script(eval), command.size()).await?,
        }
        Ok(())
    }

    /// Carries out `call` in steps. It is the meaning of `command`, a bulk request.
    pub(super) async fn submit_bulk(&mut self, call: Call, command: &Command<'_>) -> io::Result<()> {
        self.finish_batch().await?;
        let reply = if call.writes() && command.stamp.is_some() {
            Reply::error(NOT_ONCE)
        } else if let Some(error) = self.outage.clone() {
            Reply::from(error)
        } else {
            let result = {
                let run = pin!(Self::run_bulk(self.port, &self.caller, call));
                self.wire.await_write(run).await?
            };
            self.note_outage(result).unwrap_or_else(Reply::from)
        };
        self.answer(reply);
        Ok(())
    }

    async fn run_bulk(port: &Shared, caller: &Caller, call: Call) -> Result<Reply, RequestError> {
        check_call(&port.pipeline.identify(caller).await?, &call)?;
        match &call.action {
            Action::Read(Read::GetAll { keys }) => {
                let state = port.reads.begin(caller).await?;
                state.answer_in_steps(call.database, keys, |keys| Read::GetAll { keys }).await
            }
            Action::Read(Read::Exists { keys }) => {
                let state = port.reads.begin(caller).await?;
                state.answer_in_steps(call.database, keys, |keys| Read::Exists { keys }).await
            }
            _ => Ok(Reply::Integer(port.writes.sweep(caller, vec![call]).await?.into_iter().sum())),
        }
    }

    /// Adds a job to the batch. A batch of another kind is finished first.
    pub(super) async fn add_job(&mut self, mut job: Job, bytes: usize) -> io::Result<()> {
        while let Some(returned) = self.batch.offer(job, bytes) {
            job = returned;
            self.finish_batch().await?;
        }
        Ok(())
    }

    /// Like [`Self::run_batch`], within a round. Boxed, so that the future of each request stays small.
    pub(super) async fn finish_batch(&mut self) -> io::Result<()> {
        if self.batch.len() == 0 { Ok(()) } else { Box::pin(self.run_batch()).await }
    }

    /// Carries out the batch, and collects its replies.
    pub(super) async fn run_batch(&mut self) -> io::Result<()> {
        let Some(jobs) = self.batch.jobs.take() else { return Ok(()) };
        let batch = take(&mut self.batch);
        match jobs {
            _ if let Some(error) = self.outage.clone() => self.refuse_all(batch, error),
            Jobs::Reads(calls) => self.finish_reads(batch, calls).await?,
            Jobs::Writes(jobs) => self.finish_writes(batch, jobs).await?,
            Jobs::Scripts(scripts) => Box::pin(self.finish_scripts(batch, scripts)).await?,
        }
        Ok(())
    }

    async fn finish_writes(&mut self, mut batch: Batch, jobs: WriteJobs) -> io::Result<()> {
        let WriteJobs { mut writes, mut calls, mut outlines } = jobs;
        let mut places = 0_usize..;
        loop {
            let (results, rest) = {
                let run = pin!(self.port.writes.run(&self.caller, writes, take(&mut calls)));
                self.wire.await_write(run).await?
            };
            for (result, place) in results.into_iter().zip(&mut places) {
                let result = self.note_outage(result);
                let reply = match outlines.pop_front_if(|(of, _)| *of == place) {
                    Some((_, outline)) => outline.fill(result),
                    None => result.unwrap_or_else(Reply::from),
                };
                self.answer_job(&mut batch, &reply);
            }
            if rest.is_empty() {
                return Ok(());
            }
            writes = rest;
            self.wire.send().await?;
        }
    }

    async fn finish_scripts(&mut self, mut batch: Batch, mut scripts: Vec<Eval>) -> io::Result<()> {
        loop {
            let results = {
                let run = pin!(self.port.scripts.eval_each(&self.caller, self.database, &scripts));
                self.wire.await_write(run).await?
            };
            scripts.drain(..results.len());
            for result in results {
                let reply = self.note_outage(result).unwrap_or_else(Reply::from);
                self.answer_job(&mut batch, &reply);
            }
            if scripts.is_empty() {
                return Ok(());
            }
            self.wire.send().await?;
        }
    }

    async fn finish_reads(&mut self, mut batch: Batch, calls: Vec<Call>) -> io::Result<()> {
        let (port, caller) = (self.port, self.caller.clone());
        let state = match self.note_outage(port.reads.begin(&caller).await) {
            Ok(state) => state,
            Err(error) => {
                self.refuse_all(batch, error);
                return Ok(());
            }
        };
        for call in &calls {
            let mut reply = state.answer(call).await.unwrap_or_else(Reply::from);
            let bytes = memory_of(&reply);
            if !self.wire.try_make_room(bytes) {
                drop(reply);
                Box::pin(self.wire.make_room(bytes)).await?;
                reply = Box::pin(state.answer(call)).await.unwrap_or_else(Reply::from);
            }
            self.answer_job(&mut batch, &reply);
            // The wait for the client must not keep a second copy.
            drop(reply);
            if self.wire.is_full() {
                self.wire.send().await?;
            }
            consume_budget().await;
        }
        Ok(())
    }

    pub(super) fn note_outage<T>(&mut self, result: Result<T, RequestError>) -> Result<T, RequestError> {
        if let Err(error) = &result
            && (lacks_primary(error) || needs_other_server(error))
        {
            self.outage = Some(error.clone());
        }
        result
    }

    fn refuse_all(&mut self, mut batch: Batch, error: RequestError) {
        let error = Reply::from(error);
        (0..batch.len()).for_each(|_| self.answer_job(&mut batch, &error));
    }

    fn answer_job(&mut self, batch: &mut Batch, reply: &Reply) {
        self.wire.reply(reply);
        batch.note_answer(|known| self.wire.reply(known));
    }
}

//! Answers the requests for scripts on the primary, and repeats a job until its conditions hold.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::{Mutex, MutexGuard};
use quorate_cluster::error::{Code, NodeError};
use quorate_cluster::message::Stamp;
use quorate_cluster::node::{ReadLevel, ScriptRunner};
use quorate_lua::{Limits, Script};
use quorate_machine::delta::{DeltaResult, Outcome};
use quorate_ports::Caller;
use quorate_redis::Reply;
use quorate_service::{POSTPONED, Service as _, View, codec};
use quorate_services::keyspace::{self, Applied, CONFLICT, Condition, Digest, MAX_OPERATIONS, Store};
use tokio::time::Instant;

use super::attempt::{Job, QUICK, ScriptOutcome};
use super::cache::Cache;
use super::keys::Keys;
use super::lane::Lane;
use super::listing::ForeignCursors;
use super::overlay::exceeded;
use super::request::{Action, Request, Step, Sweep, Work};
use super::steps::Owner;
use crate::pipeline::{Pipeline, deadline};

/// A longer source runs in the slow lane, because no limit can interrupt Lua's parser.
const QUICK_SOURCE_BYTES: usize = 8 << 10;
/// Lua's heap may take this fraction of a small machine's memory. Its buffers may take as much again.
const HEAP_FRACTION: u64 = 8;

type Result<T> = std::result::Result<T, NodeError>;

/// What a server needs to run scripts while it leads.
pub(super) struct Primary {
    pipeline: Pipeline,
    cache: Mutex<Cache>,
    quick: Lane,
    slow: Lane,
}

impl ScriptRunner for Primary {
    fn run(&self, stamp: Stamp, body: Bytes) -> BoxFuture<'_, Result<Outcome>> {
        Box::pin(self.answer(stamp, body))
    }
}

impl Primary {
    pub(super) fn start(pipeline: Pipeline) -> Self {
        let quick = Lane::start(pipeline.clone(), QUICK);
        let most = Limits::default();
        let share = pipeline.node().state().memory().limit().map_or(u64::MAX, |bytes| bytes / HEAP_FRACTION);
        let memory_bytes = share.clamp(QUICK.memory_bytes as u64, most.memory_bytes as u64) as usize;
        let slow =
            Lane::start(pipeline.clone(), Limits { memory_bytes, reply_bytes: QUICK.reply_bytes, ..most });
        Self { pipeline, cache: Mutex::default(), quick, slow }
    }

    /// This server's cache. It also serves the server's own clients while another one leads.
    pub(super) fn cache(&self) -> MutexGuard<'_, Cache> {
        self.cache.lock()
    }

    async fn answer(&self, stamp: Stamp, body: Bytes) -> Result<Outcome> {
        let arrived = Instant::now();
        let Request { token, may_skip_log, action } = decode(&body)?;
        let caller = token.map_or(Caller::Anonymous, Caller::Token);
        let Ok(user) = self.pipeline.identify(&caller).await else {
            return Ok(self.permissions_changed());
        };
        let principal = user.author().principal;
        let is_reader = !user.may_write(self.pipeline.node().state().registry());
        let owner = Owner { caller, user, cursors: ForeignCursors::default() };
        match action {
            Action::Run(encoded) => {
                let work: Work = decode(&encoded)?;
                let digest = work.digest(&encoded);
                let needs_log = stamp.session != 0 && !may_skip_log;
                self.finish(Job { work, digest, stamp, needs_log, is_reader, owner, arrived }).await
            }
            Action::Load(source) => {
                let work = Work { watched: Vec::new(), steps: vec![Step::Compile(source.clone())] };
                let job = Job {
                    work,
                    digest: Digest::default(),
                    stamp: Stamp::default(),
                    needs_log: false,
                    is_reader,
                    owner,
                    arrived,
                };
                let outcome = self.finish(job).await?;
                if let Some(script) = loaded(&outcome.result, source) {
                    self.cache().insert(&script, principal);
                }
                Ok(outcome)
            }
            Action::Fetch(sha) => {
                let script = self.cache().get(&sha);
                Ok(unlogged(script.map_or(Reply::Null, |script| Reply::Bulk(script.source().clone()))))
            }
            Action::Flush => {
                self.cache().clear();
                Ok(unlogged(Reply::OK))
            }
        }
    }

    /// Runs a job until it has an outcome. The lanes refuse it when its time is up.
    async fn finish(&self, job: Job) -> Result<Outcome> {
        let (job, deadline) = (Arc::new(job), deadline());
        let is_long = job.work.steps.iter().any(|step| step.source_bytes() > QUICK_SOURCE_BYTES);
        let (mut lane, mut contended) = (if is_long { &self.slow } else { &self.quick }, None::<Keys>);
        loop {
            let attempt = lane.attempt(Arc::clone(&job), contended.clone()).await?;
            match attempt.outcome {
                ScriptOutcome::TooLarge => {
                    (lane, contended) = (&self.slow, None);
                    continue;
                }
                ScriptOutcome::NeedsTurn => {}
                ScriptOutcome::NeedsCursor(cursor) => {
                    let key = self.pipeline.node().find_cursor(cursor).await;
                    job.owner.cursors.insert(cursor, key);
                    continue;
                }
                ScriptOutcome::Sweep(sweep) => return Ok(delegated(&sweep)),
                ScriptOutcome::Read { reply, conditions, turn } => {
                    if let Some(outcome) = self.confirm(&job, reply, &conditions, deadline).await? {
                        turn.map_or(Ok(()), |turn| turn.check_term())?;
                        return Ok(outcome);
                    }
                }
                ScriptOutcome::Log((submitted, call)) => {
                    let outcome = submitted.outcome(deadline).await?;
                    if !must_run_again(&outcome.result) {
                        let registry = self.pipeline.node().state().registry();
                        self.pipeline.hooked().after(registry, call.as_ref(), &outcome.result);
                        return Ok(outcome);
                    }
                }
            }
            // A script may read other keys each time.
            contended.get_or_insert_default().extend(&attempt.keys);
        }
    }

    /// Checks the conditions of a job without writes by a linearizable read. Returns its outcome if they
    /// hold: the job then counts as having run at that read.
    async fn confirm(
        &self,
        job: &Job,
        reply: Reply,
        conditions: &[Condition],
        deadline: Instant,
    ) -> Result<Option<Outcome>> {
        let node = self.pipeline.node();
        let point = node.read_point(ReadLevel::Linearizable, deadline).await?;
        loop {
            let read = self.pipeline.read_state(|reader| {
                let check = |view: &View<'_>| keyspace::read_all(view, reader.wall_time(), conditions, &[]);
                let checked = reader.view_at(Store::NAME, point.clocks, check)?;
                Ok((reader.revision(), reader.permissions(), checked))
            });
            let (revision, permissions, (checked, waits)) =
                read.map_err(|error| NodeError::not_applied(Code::Failed, error.detail()))?;
            let author = job.owner.user.author();
            if author.principal != 0 && author.checked != permissions {
                return Ok(Some(self.permissions_changed()));
            }
            if waits.uptime.is_none() {
                return Ok(matches!(checked, Ok(Reply::Array(_))).then(|| unlogged(reply)));
            }
            node.await_entry_after(revision, deadline).await?;
        }
    }

    /// The outcome after which the client's server checks the token again.
    fn permissions_changed(&self) -> Outcome {
        let revision = self.pipeline.node().state().applied().borrow().revision;
        Outcome { revision, result: DeltaResult::PermissionsChanged }
    }
}

fn must_run_again(result: &DeltaResult) -> bool {
    matches!(result, DeltaResult::Refused(refusal) if [CONFLICT, POSTPONED].contains(&&*refusal.code))
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T> {
    codec::decode(bytes).map_err(|error| {
        let text = format!("the primary cannot read the script's request: {error}. Upgrade all servers");
        NodeError::not_applied(Code::BadRequest, text)
    })
}

/// An outcome that does not come from the log.
fn unlogged(reply: Reply) -> Outcome {
    Outcome { revision: 0, result: DeltaResult::Reply(codec::encode(&Applied::Reply(reply))[..].into()) }
}

/// The outcome that leaves a sweep to the client's server, which can finish it after a failover.
fn delegated(sweep: &Sweep) -> Outcome {
    let refusal = Reply::Error(exceeded(format_args!("{MAX_OPERATIONS} keys")).to_string());
    let mut record = codec::encode(&Applied::Reply(refusal));
    codec::extend(&mut record, Sweep::TAG, sweep);
    Outcome { revision: 0, result: DeltaResult::Reply(record[..].into()) }
}

/// Returns the script of `source`, if `result` says that it compiles.
fn loaded(result: &DeltaResult, source: Bytes) -> Option<Script> {
    let DeltaResult::Reply(reply) = result else { return None };
    let Ok(Applied::Reply(Reply::Array(replies))) = codec::decode(reply) else { return None };
    Script::new(source).ok().filter(|_| matches!(replies[..], [Reply::Bulk(_)]))
}

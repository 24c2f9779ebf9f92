//! Answers from this server's state. Each command locks the state by itself, and only for a bounded
//! amount of work.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_cluster::node::ReadPoint;
use quorate_ports::Caller;
use quorate_redis::{
    Action, Call, DATABASES, Database, Key, KeyName, Page, Read, Reply, Scan, Word, scan_page,
};
use quorate_service::{Level, Refusal, Service as _, View};
use quorate_services::keyspace::{self, Condition, Reading, Size, Store};
use quorate_services::redis::{self, Redis};
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::task::yield_now;
use tokio::time::timeout;

use crate::access::{Missing, User};
use crate::pipeline::{Pipeline, RequestError, failed};

/// How long `DBSIZE` waits until the rows of expired keys are removed. Then it counts them, as Redis does.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(1);
/// Maximum size of the reply to `KEYS` or to a bulk `MGET`, in bytes of memory.
const MAX_LIST: usize = 32 << 20;
/// A list up to this size, in bytes of memory, needs no turn.
const SHORT_LIST: usize = 64 << 10;
/// Maximum number of longer lists that are collected at the same time. A small machine allows fewer.
const MAX_LONG_LISTS: usize = 8;
/// The number of keys that a bulk request reads in one step.
const STEP_KEYS: usize = 250;

/// Checks that `user` may make a call.
pub(super) fn check_call(user: &User, call: &Call) -> Result<(), Missing> {
    user.check_needs(|check| keyspace::call_needs(call, check))
}

/// What the reads of all connections share.
pub(super) struct Reads {
    pipeline: Pipeline,
    /// Has a permit for each long list that may be collected.
    long_lists: Semaphore,
    /// How many keys `GET` and `MGET` have found.
    pub(super) hits: AtomicU64,
    /// How many they have not found.
    pub(super) misses: AtomicU64,
}

/// A caller's permission to read a state that contains all writes that were acknowledged before.
pub(super) struct Linearized<'a> {
    reads: &'a Reads,
    caller: &'a Caller,
    point: ReadPoint,
}

/// When a read happens.
#[derive(Clone, Copy)]
struct At {
    revision: u64,
    unix: u64,
}

impl Reads {
    pub(super) fn new(pipeline: Pipeline) -> Self {
        let long_lists = Semaphore::new(pipeline.node().state().memory().scale(MAX_LONG_LISTS).max(1));
        Self { pipeline, long_lists, hits: AtomicU64::new(0), misses: AtomicU64::new(0) }
    }

    /// Waits for the turn to collect a long list.
    async fn turn(&self) -> Result<SemaphorePermit<'_>, RequestError> {
        self.long_lists.acquire().await.map_err(|closed| RequestError::internal(closed.to_string()))
    }

    /// Waits until the primary has confirmed this server's state. That serves all reads that have
    /// arrived by now.
    pub(super) async fn begin<'a>(&'a self, caller: &'a Caller) -> Result<Linearized<'a>, RequestError> {
        Ok(Linearized { reads: self, caller, point: self.pipeline.read_point_in_time(caller).await? })
    }

    /// The sizes of all databases in this server's state. The first call reads all keys. If it is
    /// cancelled, the next one continues.
    pub(super) async fn sizes(&self) -> Result<[Size; DATABASES as usize], RequestError> {
        let node = self.pipeline.node();
        let counts = node.state().count_keys(&keyspace::key_tables(), keyspace::key_class).await;
        let counts = counts.map_err(|error| failed(node, error))?;
        Ok(std::array::from_fn(|database| Size::of(&counts, database as Database)))
    }

    /// Counts the values in the reply to `GET` or `MGET`.
    fn count_hits(&self, reply: &Reply) {
        let counter = match reply {
            Reply::Bulk(_) => &self.hits,
            Reply::Null => &self.misses,
            Reply::Array(values) => return values.iter().for_each(|value| self.count_hits(value)),
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

impl Linearized<'_> {
    /// Answers a call that writes nothing.
    pub(super) async fn answer(&self, call: &Call) -> Result<Reply, RequestError> {
        let Action::Read(read) = &call.action else {
            return Err(RequestError::internal("a write is no read"));
        };
        // The rare commands are boxed, so that they take no memory in every connection.
        match read {
            Read::Scan(scan) => Box::pin(self.scan(call, scan)).await,
            Read::Keys { pattern } => Box::pin(self.keys(call, pattern)).await,
            Read::Size => Box::pin(self.size(call)).await,
            _ => {
                let answer =
                    |view: &View<'_>, At { unix, .. }| keyspace::read(view, unix, call.database, read);
                let reply = self.view(|user| check_call(user, call), answer).await?;
                if matches!(read, Read::Get { .. } | Read::GetAll { .. }) {
                    self.reads.count_hits(&reply);
                }
                Ok(reply)
            }
        }
    }

    /// Answers a bulk `MGET` or `EXISTS`. `read` makes the command for a part of the keys. Other commands
    /// run between the parts.
    pub(super) async fn answer_in_steps(
        &self,
        database: Database,
        keys: &[KeyName],
        read: fn(Vec<KeyName>) -> Read,
    ) -> Result<Reply, RequestError> {
        let _turn = self.reads.turn().await?;
        let (mut count, mut values, mut bytes) = (0, Vec::new(), 0);
        for part in keys.chunks(STEP_KEYS) {
            let call = Call { database, action: Action::Read(read(part.to_vec())) };
            match self.answer(&call).await? {
                Reply::Integer(more) => count += more,
                Reply::Array(more) => {
                    bytes += more.iter().map(memory_of).sum::<usize>();
                    values.extend(more);
                }
                error => return Ok(error),
            }
            if bytes > MAX_LIST {
                let text =
                    format!("the values take more than {MAX_LIST} bytes; ask for fewer keys at a time");
                return Ok(Reply::error(text));
            }
            yield_now().await;
        }
        Ok(if values.is_empty() { Reply::Integer(count) } else { Reply::Array(values) })
    }

    /// Answers `EXEC` for calls that write nothing.
    pub(super) async fn answer_all(
        &self,
        watched: &[Condition],
        calls: &[Call],
    ) -> Result<Reply, RequestError> {
        let check = |user: &User| {
            check_keys(user, watched.iter().map(|condition| &condition.key[..]))?;
            calls.iter().try_for_each(|call| check_call(user, call))
        };
        self.view(check, |view, at| keyspace::read_all(view, at.unix, watched, calls)).await
    }

    /// Returns the conditions that these keys stay as they are now.
    pub(super) async fn watch(
        &self,
        database: Database,
        keys: &[&[u8]],
    ) -> Result<Vec<Condition>, RequestError> {
        let watch = |view: &View<'_>, at: At| {
            keyspace::watch(view, at.revision, keys.iter().map(|name| Key { database, name }))
        };
        self.view(|user| check_keys(user, keys.iter().copied()), watch).await
    }

    async fn scan(&self, call: &Call, scan: &Scan) -> Result<Reply, RequestError> {
        let pipeline = &self.reads.pipeline;
        let after = match pipeline.cursors().position(scan.cursor) {
            Ok(after) => after,
            Err(unknown) => match pipeline.node().find_cursor(scan.cursor).await {
                None => return Ok(unknown),
                after => after,
            },
        };
        let Page { keys, next } = self.page(call, scan, after.as_deref()).await?;
        let claimant = pipeline.claimant(self.caller).ok_or_else(RequestError::unauthenticated)?;
        let cursor = next.map_or(0, |last| pipeline.cursors().after(last, claimant));
        let keys = Reply::Array(keys.into_iter().map(Reply::Bulk).collect());
        Ok(Reply::Array(vec![Reply::bulk(cursor.to_string()), keys]))
    }

    /// `KEYS` is a whole scan. Other commands run between its pages.
    async fn keys(&self, call: &Call, pattern: &Word) -> Result<Reply, RequestError> {
        let scan = Scan { cursor: 0, pattern: pattern.clone(), count: u32::MAX, strings: true };
        let (mut found, mut bytes, mut after) = (Vec::new(), 0, None);
        let mut turn = None;
        loop {
            if bytes > SHORT_LIST && turn.is_none() {
                turn = Some(self.reads.turn().await?);
            }
            let page = self.page(call, &scan, after.as_deref()).await?;
            bytes += page.keys.iter().map(|key| key.len() + size_of::<Reply>()).sum::<usize>();
            if bytes > MAX_LIST {
                return Ok(Reply::error(format!("the keys take more than {MAX_LIST} bytes; use SCAN")));
            }
            found.extend(page.keys.into_iter().map(Reply::Bulk));
            after = page.next;
            if after.is_none() {
                return Ok(Reply::Array(found));
            }
            yield_now().await;
        }
    }

    async fn page(&self, call: &Call, scan: &Scan, after: Option<&[u8]>) -> Result<Page, RequestError> {
        let page =
            |view: &View<'_>, at: At| scan_page(&mut Reading::new(view, at.unix), call.database, scan, after);
        self.view(|user| check_call(user, call), page).await
    }

    async fn size(&self, call: &Call) -> Result<Reply, RequestError> {
        check_call(&self.reads.pipeline.identify(self.caller).await?, call)?;
        timeout(REMOVAL_PATIENCE, self.await_removal()).await.unwrap_or(Ok(()))?;
        let sizes = self.reads.sizes().await?;
        Ok(Reply::Integer(sizes[usize::from(call.database)].keys.cast_signed()))
    }

    /// Waits until no expired key has a row.
    async fn await_removal(&self) -> Result<(), RequestError> {
        let pipeline = &self.reads.pipeline;
        loop {
            let (revision, (has_expired_rows, waits)) = pipeline.read_state(|reader| {
                Ok((
                    reader.revision(),
                    reader.view_at(Store::NAME, self.point.clocks, redis::has_expired_rows)?,
                ))
            })?;
            if !has_expired_rows && waits.uptime.is_none() {
                return Ok(());
            }
            pipeline.await_tick(revision).await?;
        }
    }

    /// Checks the caller's permissions, and reads the same state. If `read`
    /// meets a key that is about to expire, it runs again after the next tick.
    async fn view<R>(
        &self,
        check: impl Fn(&User) -> Result<(), Missing>,
        read: impl Fn(&View<'_>, At) -> Result<R, Refusal>,
    ) -> Result<R, RequestError> {
        let pipeline = &self.reads.pipeline;
        let rendered = |refusal: Refusal| RequestError::from(refusal.rendered(|key| Store.refusal_text(key)));
        loop {
            // The second part is the revision after which the read needs a tick.
            let (result, revision) = pipeline.read_state_as(self.caller, |reader, user| {
                if let Err(missing) = check(user) {
                    return Ok((Err(missing.into()), None));
                }
                let at = At { revision: reader.revision(), unix: pipeline.node().wall() };
                let (result, waits) =
                    reader.view_at(Store::NAME, self.point.clocks, |view| read(view, at))?;
                Ok((result.map_err(rendered), waits.uptime.map(|_| reader.revision())))
            })?;
            match revision {
                None => return result,
                Some(revision) => pipeline.await_tick(revision).await?,
            }
        }
    }
}

/// About the memory that a reply to a read takes, in bytes.
pub(super) fn memory_of(reply: &Reply) -> usize {
    let content = match reply {
        Reply::Bulk(bytes) => bytes.len(),
        Reply::Array(values) => values.iter().map(memory_of).sum(),
        _ => 0,
    };
    size_of::<Reply>() + content
}

fn check_keys<'a>(user: &User, mut keys: impl Iterator<Item = &'a [u8]>) -> Result<(), Missing> {
    keys.try_for_each(|key| user.check(Redis::NAME, keyspace::names(key), Level::Read))
}

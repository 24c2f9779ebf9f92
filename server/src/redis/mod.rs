//! The Redis port (`--redis-listen`): counters and registers for clients that speak the protocol of
//! Redis. The service `redis` defines what the commands mean
//! (docs/book/src/guides/redis.md).
//!
//! | module | job |
//! |---|---|
//! | `request` | splits the input into requests |
//! | `value` | encodes replies |
//! | `command` | parses the commands for keys |
//! | `glob`, `cursors` | the patterns and the cursors of `SCAN` |
//! | `about` | `INFO`, `HELLO`, `COMMAND` and `CONFIG` |
//! | `connection` | has requests carried out |

mod about;
pub(crate) mod command;
mod connection;
mod cursors;
mod glob;
mod request;
mod value;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_machine::Reader;
use quorate_machine::access::Level;
use quorate_ports::pipelined::BLOCKS_OF_PORT;
use quorate_ports::shares::{Claimant, Quota};
use quorate_ports::slots::{Acceptor, Limits, Slots};
use quorate_ports::stream::Stream;
use quorate_ports::threads::Threads;
use quorate_ports::tls::Tls;
use quorate_ports::{Caller, hang_up, hang_up_stream};
use quorate_service::tables::Damage;
use quorate_service::{Names, Refusal, Service as _, View};
use quorate_services::Listing;
use quorate_services::redis::{self, Redis};
use quorate_tls::Keyring;
use tokio::net::TcpListener;
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, watch};
use tokio::time::timeout;

use self::command::{Read, Scan};
use self::connection::Connection;
use self::cursors::Cursors;
use self::value::Value;
use crate::access::User;
use crate::pipeline::{Pipeline, RequestError, failed};

/// The maximum. It is lower if the system allows few open files. Clients keep idle connections in a
/// pool, so these last for a day, or until another client needs the slot.
const LIMITS: Limits = Limits { port: "redis", slots: 4096, spare: 0, silence: 86_400, stall: 20 };
/// How long `DBSIZE` waits until the rows of expired keys are removed. Then it counts them, as Redis does.
const REMOVAL_PATIENCE: Duration = Duration::from_secs(1);
/// How many quarters of the clients' connections this port gets.
pub(crate) const QUARTERS: usize = 1;
/// Maximum number of large requests that are being read at the same time.
const MAX_LARGE: usize = 64;
/// Maximum total size of the texts that `MGET` returns, in bytes.
const MAX_TEXTS: usize = 4 << 20;
const FULL: &str = "max number of clients reached, and each has a request in progress: retry later";
const NEEDS_TLS: &[u8] = b"-ERR this port requires TLS: connect with TLS and the CA of the cluster\r\n";
const STARTING: &[u8] = b"-LOADING this server is starting: use another server, or wait\r\n";

/// The state that all connections share.
pub(crate) struct RedisPort {
    pipeline: Pipeline,
    slots: Arc<Slots>,
    /// The memory for requests that wait behind unread replies.
    backlogs: Arc<Quota>,
    cursors: Cursors,
    large: Semaphore,
    connections: AtomicU64,
}

/// The limits of the port's connections in this process.
pub(crate) fn limits() -> Limits {
    LIMITS.within(QUARTERS)
}

/// Answers connections while the server is starting. A client that uses TLS could not read an
/// answer, so its connection is only closed.
pub(crate) async fn refuse(listener: Option<&TcpListener>, over_tls: bool) -> Infallible {
    let Some(listener) = listener else { return std::future::pending().await };
    let slots = Slots::new(limits());
    let reject = |stream| {
        if !over_tls {
            hang_up(stream, STARTING);
        }
    };
    let mut acceptor = Acceptor::new(&slots, listener, &reject);
    loop {
        reject(acceptor.next().await.0);
    }
}

impl RedisPort {
    pub(crate) fn new(pipeline: Pipeline, limits: Limits) -> Self {
        let (slots, backlogs) =
            (Slots::with_reserve(limits, pipeline.is_secured()), Quota::new(BLOCKS_OF_PORT));
        let (large, connections) = (Semaphore::new(MAX_LARGE), AtomicU64::new(1));
        Self { pipeline, slots, backlogs, cursors: Cursors::new(), large, connections }
    }

    /// Serves connections until `stop` becomes true, and then finishes the requests in progress.
    /// With a `keyring`, it serves only connections with TLS.
    pub(crate) async fn serve(
        self,
        listener: TcpListener,
        keyring: Option<Keyring>,
        second_runtime: Option<Handle>,
        mut stop: watch::Receiver<bool>,
    ) {
        let (slots, port) = (Arc::clone(&self.slots), Arc::new(self));
        let tls = keyring.map(|keyring| Tls::new(keyring, LIMITS.port, second_runtime.clone(), NEEDS_TLS));
        let (tls, threads) = (Arc::new(tls), Threads::new(&slots, second_runtime));
        let reject = |stream| {
            if tls.is_none() {
                hang_up(stream, format!("-ERR {FULL}\r\n").as_bytes());
            }
        };
        let mut acceptor = Acceptor::new(&slots, &listener, &reject);
        let mut revocations = pin!(port.follow_revocations());
        loop {
            let (stream, free) = tokio::select! {
                // An error means that the sender was dropped. Then the server has to stop, too.
                _ = stop.wait_for(|stop| *stop) => break,
                accepted = acceptor.next() => accepted,
                never = &mut revocations => match never {},
            };
            // If this fails, replies may be a little later.
            let _ = stream.set_nodelay(true);
            let (port, tls) = (Arc::clone(&port), Arc::clone(&tls));
            slots.open(free, |slot| {
                threads.spawn(stream, async move |stream, _| {
                    let stall = Arc::clone(&slot.activity.stall);
                    let address = port.pipeline.is_secured().then(|| stream.peer_addr().ok()).flatten();
                    let stream = match &*tls {
                        None => Stream::plain(stream, stall),
                        // Boxed, so that it takes no memory in plain connections.
                        Some(tls) => match Box::pin(tls.accept(stream, stall)).await {
                            Some(secured) => secured.stream,
                            None => return,
                        },
                    };
                    let id = port.connections.fetch_add(1, Ordering::Relaxed);
                    match Connection::new(&port, id, address, stream, Arc::new(slot)).serve().await {
                        Ok(None) => {}
                        Ok(Some((stream, last_reply))) => hang_up_stream(stream, last_reply),
                        Err(error) => tracing::debug!(%error, "redis connection failed"),
                    }
                })
            });
        }
        drop(listener);
        slots.close().await;
    }

    /// Ends the connections and the cursors of tokens that have ended.
    async fn follow_revocations(&self) -> Infallible {
        let held = || &self.slots.tokens() | &self.cursors.tokens();
        let end = |tokens: &_| {
            self.slots.end_held_by(tokens);
            self.cursors.end_held_by(tokens);
        };
        self.pipeline.follow_revocations(held, end).await
    }

    /// Answers a read of `caller`, who is `user` in the state of `reader`. Returns `None` if the read has
    /// to wait for a tick, because a key is about to expire.
    ///
    /// # Errors
    /// [`Damage`] if a row cannot be read.
    fn value_of(
        &self,
        reader: &Reader<'_>,
        caller: &Caller,
        user: &User,
        read: &Read,
        point: ReadPoint,
    ) -> Result<Option<Value>, Damage> {
        if let Err(missing) = user.check(Redis::NAME, read.names(), Level::Read) {
            return Ok(Some(RequestError::from(missing).into()));
        }
        let claimant = match read {
            Read::Scan(_) => user.claimant(reader, caller)?,
            _ => Claimant::default(),
        };
        let (answer, waits) =
            reader.view_at(Redis::NAME, point.uptime, |view| self.answer(view, read, claimant))?;
        let error = |refusal: Refusal| Value::error(refusal.rendered(|key| Redis.refusal_text(key)).detail);
        Ok(waits.uptime.is_none().then(|| answer.unwrap_or_else(error)))
    }

    /// A new cursor counts against `claimant`.
    fn answer(&self, view: &View<'_>, read: &Read, claimant: Claimant) -> Result<Value, Refusal> {
        match read {
            Read::Get(key) => redis::get(view, key).map(Value::text_or_null),
            Read::GetAll(keys) => {
                let (mut bytes, mut texts) = (0, Vec::with_capacity(keys.len()));
                for key in keys {
                    let text = redis::get(view, key)?;
                    bytes += text.as_ref().map_or(0, String::len);
                    if bytes > MAX_TEXTS {
                        let text =
                            format!("MGET returns at most {MAX_TEXTS} bytes: ask for fewer keys at once");
                        return Ok(Value::error(text));
                    }
                    texts.push(Value::text_or_null(text));
                }
                Ok(Value::List(texts))
            }
            Read::Exists(keys) => {
                let mut found = 0;
                for key in keys {
                    found += i64::from(redis::length(view, key)?.is_some());
                }
                Ok(Value::Integer(found))
            }
            Read::Length(key) => Ok(Value::Integer(redis::length(view, key)?.unwrap_or(0) as i64)),
            Read::Type(key) => {
                Ok(Value::Simple(if redis::length(view, key)?.is_some() { "string" } else { "none" }))
            }
            Read::Scan(scan) => {
                let after = match scan.cursor {
                    0 => None,
                    cursor => match self.cursors.key(cursor) {
                        None => return Ok(unknown_cursor()),
                        known => known,
                    },
                };
                let listing = Listing { prefix: String::new(), after, limit: scan.count };
                redis::keys(view, &listing).map(|page| self.page(scan, page, claimant))
            }
        }
    }

    /// The reply to `SCAN`: the next cursor, and the keys that match.
    fn page(&self, scan: &Scan, redis::Keys { mut keys, next }: redis::Keys, claimant: Claimant) -> Value {
        keys.retain(|key| {
            scan.strings && scan.pattern.as_ref().is_none_or(|pattern| glob::matches(pattern, key))
        });
        let cursor = next.map_or(0, |last| self.cursors.after(last, claimant));
        let keys = keys.into_iter().map(Value::text).collect();
        Value::List(vec![Value::text(cursor.to_string()), Value::List(keys)])
    }

    /// Returns the number of keys.
    async fn size(&self, caller: &Caller) -> Result<i64, RequestError> {
        let point = self.pipeline.read_point(caller, ReadLevel::Linearizable).await?;
        self.pipeline.identify(caller).await?.check(Redis::NAME, Names::All, Level::Read)?;
        timeout(REMOVAL_PATIENCE, self.await_removal(point)).await.unwrap_or(Ok(()))?;
        let node = self.pipeline.node();
        let keys = node.state().count_keys(&redis::key_tables()).await;
        keys.map(u64::cast_signed).map_err(|error| failed(node, error))
    }

    /// Waits until no expired key has a row.
    async fn await_removal(&self, point: ReadPoint) -> Result<(), RequestError> {
        loop {
            let (revision, (has_expired_rows, waits)) = self.pipeline.look(|reader| {
                Ok((reader.revision(), reader.view_at(Redis::NAME, point.uptime, redis::has_expired_rows)?))
            })?;
            if !has_expired_rows && waits.uptime.is_none() {
                return Ok(());
            }
            self.pipeline.await_tick(revision).await?;
        }
    }
}

fn unknown_cursor() -> Value {
    Value::error(
        "unknown cursor: it comes from another server or from before a restart, or it is too old. Begin again \
         with 0",
    )
}

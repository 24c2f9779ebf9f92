//! Keys: counters and registers as one kind.

mod delete_prefix;
mod follow;
mod list;
mod mirror;
mod parts;
mod wait;

use std::sync::OnceLock;
use std::time::Duration;

use quorate_api::problem::code;
use quorate_service::Service as _;
use quorate_services::keys::{Keys, Value};
use quorate_services::kv::{self, Delete, Found, GetMany, Row, Set};
use serde::Deserialize;

pub use self::delete_prefix::PrefixDeletion;
pub use self::follow::{KeyChanges, KvFollow};
pub use self::list::KvList;
pub use self::mirror::{KeyValues, KvMirror};
pub use self::parts::KvParts;
pub use self::wait::KvWaited;
use crate::request::{self, Path, Repeat, Request};
use crate::{Client, Error, KvWritten, ReadLevel, Reply, Result, decode};

/// The refusal of a write whose condition does not hold.
const COMPARE_FAILED: &str = "compare_failed";

/// A handle on the keys, as `quorate kv` and Redis clients see them.
///
/// A whole number is stored as a counter, which [`Client::counter`] can add to, and any other value as a register.
/// The token needs permissions for both.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_services::kv::Set;
///
/// let kv = client.kv();
/// kv.set("config/limit", "100").await?;
/// assert_eq!(kv.get("config/limit").await?, Some(b"100".to_vec()));
/// if !kv.set_with(Set::new("config/limit", "200").if_value("100")).await? {
///     println!("somebody else has changed it");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Kv {
    client: Client,
    level: ReadLevel,
}

impl Client {
    /// Returns a handle on the keys. Its reads are linearizable.
    pub fn kv(&self) -> Kv {
        Kv { client: self.clone(), level: ReadLevel::Linearizable }
    }
}

/// The result of [`Kv::entry`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KvEntry {
    /// The value. A number has its digits.
    pub value: Vec<u8>,
    /// The revision of the key's last write; `None` before cluster version 7.
    pub mod_revision: Option<u64>,
    /// The time until the key expires, by its TTL or its lease.
    pub ttl: Option<Duration>,
}

impl KvEntry {
    /// `None` if the key does not exist.
    fn of(row: &Row) -> Option<Self> {
        let ttl = row.ttl_ms.map(Duration::from_millis);
        Some(Self { value: row.bytes()?.to_vec(), mod_revision: row.mod_revision, ttl })
    }
}

impl Kv {
    /// Sets the level of [`Self::get`], [`Self::get_many`], [`Self::read`] and [`Self::list`].
    #[must_use]
    pub fn read_level(self, level: ReadLevel) -> Self {
        Self { level, ..self }
    }

    /// Returns the value of a key, or `None` if it does not exist. A number has its digits.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn get(&self, key: &str) -> Result<Option<Vec<u8>>> {
        let binary = OnceLock::new();
        let mut request = Request::get(Path::service(kv::Kv::NAME, "get"), vec![("key", key.to_owned())]);
        self.level.add_to(&mut request.query);
        request.binary = Some(&binary);
        let row = match (self.client.call(&request, self.client.deadline()).await, binary.get()) {
            (Ok(_), Some(bytes)) => return Ok(Some(bytes.to_vec())),
            (Ok(answer), None) => decode(answer, false)?.data,
            (Err(error), _) => self.read_counter(key, error).await?,
        };
        Ok(row.bytes().map(<[u8]>::to_vec))
    }

    /// Returns the values of up to 10,000 keys, in their order, from one state. They may have 8 MiB in all.
    ///
    /// ```no_run
    /// # async fn example(kv: quorate_client::Kv) -> quorate_client::Result<()> {
    /// let values = kv.get_many(&["config/color", "config/limit"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::query`]. Beyond the limits, the refusal is `too_large`.
    pub async fn get_many(&self, keys: &[impl AsRef<str>]) -> Result<Vec<Option<Vec<u8>>>> {
        let query = GetMany::new(keys.iter().map(|key| key.as_ref().to_owned()).collect());
        let path = Path::service(kv::Kv::NAME, "get_many");
        let mut request = Request::post(path, request::body(&query), Repeat::Read);
        self.level.add_to(&mut request.query);
        let reply: Reply<kv::KeyValues> =
            decode(self.client.call(&request, self.client.deadline()).await?, false)?;
        Ok(reply.data.values.iter().map(|value| value.as_ref()?.as_bytes().map(<[u8]>::to_vec)).collect())
    }

    /// Like [`Self::get`], and also says how the key is stored.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn read(&self, key: &str) -> Result<Row> {
        match self.client.query(kv::Kv::NAME, "get", &[("key", key)], self.level).await {
            Ok(reply) => Ok(reply.data),
            Err(error) => self.read_counter(key, error).await,
        }
    }

    /// For a token that may read only counters. Otherwise it returns `error`, that of the query `get`.
    async fn read_counter(&self, key: &str, error: Error) -> Result<Row> {
        #[derive(Deserialize)]
        struct Counter {
            exists: bool,
            value: i64,
        }
        if error.code() != Some(code::FORBIDDEN) {
            return Err(error);
        }
        let reply = self.client.query::<Counter>(Keys::NAME, "get", &[("counter", key)], self.level).await;
        match reply.map(|reply| reply.data) {
            Ok(Counter { exists: true, value }) => Ok(Row::new(key.to_owned(), Some(value), None)),
            _ => Err(error),
        }
    }

    /// Returns a key with its revision and its TTL, or `None` if it does not exist.
    ///
    /// ```no_run
    /// # async fn example(kv: quorate_client::Kv) -> quorate_client::Result<()> {
    /// use quorate_services::kv::Set;
    ///
    /// loop {
    ///     let (mut list, revision) = match kv.entry("hosts").await? {
    ///         Some(entry) => (entry.value, entry.mod_revision.expect("a revision")),
    ///         None => (Vec::new(), 0),
    ///     };
    ///     list.extend(b"db3\n");
    ///     if kv.set_with(Set::new("hosts", list).if_revision(revision)).await? {
    ///         return Ok(());
    ///     }
    /// }
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn entry(&self, key: &str) -> Result<Option<KvEntry>> {
        let found: Found = self.client.query(kv::Kv::NAME, "get", &[("key", key)], self.level).await?.data;
        Ok(KvEntry::of(&found.row))
    }

    /// Replaces the value of a key, which then no longer expires.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn set(&self, key: &str, value: impl Into<Value>) -> Result<()> {
        self.set_with(Set::new(key, value)).await.map(drop)
    }

    /// Like [`Self::set`], with an expiry or a condition. Returns false if the condition does not hold.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn set_with(&self, set: Set) -> Result<bool> {
        match self.put(set).await {
            Err(error) if error.is_refusal(COMPARE_FAILED) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Like [`Self::set_with`], and returns the key's new revision. That is `None` before cluster version 7.
    ///
    /// # Errors
    /// As [`Client::command`]. If the condition does not hold, the refusal is `compare_failed`, and its `current`
    /// has the `value` and the `mod_revision` of the key.
    pub async fn put(&self, set: Set) -> Result<Option<u64>> {
        let reply: Reply<KvWritten> = self.client.command(kv::Kv::NAME, "set", &set).await?;
        Ok(reply.data.mod_revision)
    }

    /// Removes a key, and returns whether it existed.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn delete(&self, key: &str) -> Result<bool> {
        self.delete_with(Delete::new(key)).await
    }

    /// Like [`Self::delete`], with a condition. Also returns false if that does not hold.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn delete_with(&self, delete: Delete) -> Result<bool> {
        match self.client.command::<KvWritten>(kv::Kv::NAME, "delete", &delete).await {
            Err(error) if error.is_refusal(COMPARE_FAILED) => Ok(false),
            reply => Ok(reply?.data.changed),
        }
    }

    /// Lists the keys whose names begin with `prefix`, sorted by name, as one state. It holds them all in memory.
    pub fn list(&self, prefix: &str) -> KvList {
        KvList::new(self.parts(prefix))
    }

    /// Like [`Self::list`], for more keys than fit into memory. A part may correct keys of earlier parts.
    pub fn parts(&self, prefix: &str) -> KvParts {
        KvParts::of_prefix(&self.client, prefix, self.level)
    }

    /// Returns a local copy of the keys whose names begin with `prefix`, which a task keeps current. It outlasts an
    /// outage. With `max_silence`, its reads fail while no quorum has confirmed the keys for that long.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let flags = client.kv().mirror("flags/", None).await?;
    /// let is_on = flags.get("flags/payments")?.is_some_and(|value| value == b"on");
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`KvParts::next`], if it cannot read the first state.
    pub async fn mirror(&self, prefix: &str, max_silence: Option<Duration>) -> Result<KvMirror> {
        let mut follow = self.follow(prefix);
        if let Some(limit) = max_silence {
            follow = follow.max_silence(limit);
        }
        KvMirror::start(follow, prefix, max_silence).await
    }

    /// Follows the keys whose names begin with `prefix`, for example to keep a configuration current.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let mut config = client.kv().follow("config/");
    /// loop {
    ///     for (name, value) in config.next().await? {
    ///         println!("{name} is now {:?}", value.map(String::from_utf8));
    ///     }
    /// }
    /// # }
    /// ```
    pub fn follow(&self, prefix: &str) -> KvFollow {
        KvFollow::new(&self.client, prefix)
    }
}

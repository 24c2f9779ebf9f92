//! Leases, locks and elections.

mod claim;
mod clock;
mod guard;
mod lease;
mod options;
mod renewals;
mod requests;

use std::time::Duration;

use quorate_service::Service as _;
use quorate_services::locks::{self as service, Command, LeaseListing, Query};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::json;

pub use quorate_services::locks::{
    ClaimState, Holder, LeaseKeys, LeaseLock, LeaseLocks, LeaseRow, LeaseRows, LockRow, LockState, Waiter,
};

pub(crate) use self::clock::Moment;
pub use self::guard::LockGuard;
pub use self::lease::Lease;
pub(crate) use self::lease::SharedLeases;
pub use self::options::{DEFAULT_TTL, LockOptions};
pub(crate) use self::renewals::Renewals;

use self::requests::{plain, urgent};
use crate::waiting::{is_final, warn_and_pause};
use crate::{Client, ListQuery, ReadLevel, Reply, Result};

/// How long one long poll of an observer waits, and so how long a server that hangs can delay it.
const LEADER_POLL: Duration = Duration::from_secs(10);

/// A handle on the locks and leases of other clients. Its queries are linearizable.
#[derive(Debug, Clone)]
pub struct Locks {
    client: Client,
}

/// A page of locks, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockRows {
    /// The locks on this page.
    pub locks: Vec<LockRow>,
    /// The name to pass as [`ListQuery::after`] for the next page, if there is one.
    pub next: Option<String>,
    /// The revision at which they were read.
    pub revision: u64,
}

/// The answer to [`Locks::lease`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LeaseTimes {
    /// How long the lease lives after each renewal.
    pub ttl_ms: u64,
    /// The uptime that is left until it expires.
    pub remaining_ms: u64,
}

#[derive(Deserialize)]
struct Revoked {
    ended: bool,
}

/// The reply to [`Locks::force_release`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Forced {
    /// The number of holders that have lost the lock.
    pub released: u32,
    /// The revision of the command.
    pub revision: u64,
}

/// A handle on an election: a lock whose holder, the leader, has a value that others read.
#[derive(Debug, Clone)]
pub struct Election {
    client: Client,
    name: String,
}

impl Client {
    /// Returns a handle for inspecting locks. To take one, use [`Client::lock`].
    pub fn locks(&self) -> Locks {
        Locks { client: self.clone() }
    }

    /// Returns a handle on the election with this name.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let leadership = client.election("scheduler").campaign("10.0.0.5:9000").await?;
    /// println!("leading with token {}", leadership.token());
    /// leadership.lost().await;
    /// # Ok(())
    /// # }
    /// ```
    pub fn election(&self, name: impl Into<String>) -> Election {
        Election { client: self.clone(), name: name.into() }
    }
}

impl Locks {
    /// Lists the locks that have holders or waiters.
    pub async fn list(&self, list: &ListQuery) -> Result<Reply<LockRows>> {
        self.client.list(service::Locks::NAME, list, ReadLevel::Linearizable).await
    }

    /// Returns a lock with its holders and waiters.
    pub async fn show(&self, name: &str) -> Result<Reply<LockState>> {
        self.ask(&Query::Show { name: name.to_owned() }).await
    }

    /// Lists 1 to 1,000 leases, oldest first. Needs the permission to read all locks.
    pub async fn leases(&self, after: Option<u64>, limit: u32) -> Result<Reply<LeaseRows>> {
        self.ask(&Query::Leases { after, limit }).await
    }

    /// Returns the times of a lease. This and the lists of its locks and keys are refused with
    /// `lease_ended` if it has ended.
    pub async fn lease(&self, lease: u64) -> Result<Reply<LeaseTimes>> {
        self.ask(&Query::Lease { lease }).await
    }

    /// Lists the locks that a lease holds or awaits. Needs the permission to read locks with the prefix.
    pub async fn lease_locks(&self, lease: u64, list: &ListQuery) -> Result<Reply<LeaseLocks>> {
        self.ask(&Query::LeaseLocks(listing(lease, list))).await
    }

    /// Lists the counters that end with a lease. Needs the permission to read counters with the prefix.
    pub async fn lease_counters(&self, lease: u64, list: &ListQuery) -> Result<Reply<LeaseKeys>> {
        self.ask(&Query::LeaseCounters(listing(lease, list))).await
    }

    /// Like [`Self::lease_counters`], for registers.
    pub async fn lease_registers(&self, lease: u64, list: &ListQuery) -> Result<Reply<LeaseKeys>> {
        self.ask(&Query::LeaseRegisters(listing(lease, list))).await
    }

    async fn ask<T: DeserializeOwned>(&self, query: &Query) -> Result<Reply<T>> {
        self.client.service::<service::Locks>().ask(query, ReadLevel::Linearizable).await
    }

    /// Whether the grant with this fencing token is held. It can end right after the answer.
    pub async fn is_held(&self, token: u64) -> Result<bool> {
        requests::is_held(&self.client, token, Duration::ZERO).await
    }

    /// Renews a lease once, such as one that another process has created with the same access token.
    /// Refused with `lease_ended` if it is too late.
    pub async fn renew_lease(&self, lease: u64) -> Result<()> {
        urgent(&plain(&self.client), "renew_lease", &json!({"lease": lease})).await
    }

    /// Ends a lease, with its keys and locks. Returns false if it had ended before, which includes a
    /// retry after a lost reply.
    pub async fn revoke_lease(&self, lease: u64) -> Result<bool> {
        let (client, fields) = (plain(&self.client), json!({"lease": lease}));
        Ok(client.urgent_command::<Revoked>(service::Locks::NAME, "revoke_lease", &fields).await?.ended)
    }

    /// Ends a lease of any access token. Its locks pass on at once, as after [`Self::force_release`].
    /// Returns false if it had ended before. Needs the permission `admin`.
    pub async fn force_revoke(&self, lease: u64) -> Result<bool> {
        Ok(self
            .client
            .service::<service::Locks>()
            .call::<Revoked>(&Command::ForceRevoke { lease })
            .await?
            .ended)
    }

    /// Ends all grants of a lock, and passes it on. Its holders may not notice that at once, but their
    /// fenced commands are refused. Needs the permission `admin`.
    pub async fn force_release(&self, name: &str) -> Result<Reply<Forced>> {
        self.client.service::<service::Locks>().call(&Command::ForceRelease { name: name.to_owned() }).await
    }
}

fn listing(lease: u64, list: &ListQuery) -> LeaseListing {
    let mut listing = LeaseListing::new(lease);
    (listing.prefix, listing.after) = (list.prefix.clone(), list.after.clone());
    listing.limit = list.limit.unwrap_or(listing.limit);
    listing
}

impl Election {
    /// Waits until this client is the leader, with this value. Dropping the guard resigns. For another
    /// TTL, use [`Client::lock_with`] and [`LockOptions::value`].
    pub async fn campaign(&self, value: &str) -> Result<LockGuard> {
        self.client.await_lock(&self.name, &LockOptions::default().value(value).wait(Duration::MAX)).await
    }

    /// Returns the current leader, if there is one.
    pub async fn leader(&self) -> Result<Option<Holder>> {
        self.poll(None, Duration::ZERO).await
    }

    /// Like [`Self::leader`], but waits through an outage for the answer.
    pub async fn await_leader(&self) -> Result<Option<Holder>> {
        self.poll_until_answered(None, Duration::ZERO).await
    }

    /// Waits until the leader is not `known`, also through an outage, and returns the current one. A
    /// leader whose term falls between two calls is skipped.
    pub async fn next_leader(&self, known: Option<&Holder>) -> Result<Option<Holder>> {
        let known = known.map(|leader| leader.token);
        loop {
            let leader = self.poll_until_answered(known, LEADER_POLL).await?;
            if leader.as_ref().map(|leader| leader.token) != known {
                return Ok(leader);
            }
        }
    }

    async fn poll_until_answered(&self, known: Option<u64>, wait: Duration) -> Result<Option<Holder>> {
        loop {
            match self.poll(known, wait).await {
                Err(error) if !is_final(&self.client, &error) => warn_and_pause(&self.name, &error).await,
                result => return result,
            }
        }
    }

    async fn poll(&self, known: Option<u64>, wait: Duration) -> Result<Option<Holder>> {
        #[derive(Deserialize)]
        struct Answer {
            leader: Option<Holder>,
        }
        let token = known.map(|token| token.to_string());
        let mut params = vec![("name", self.name.as_str())];
        params.extend(token.as_deref().map(|token| ("known", token)));
        let has_changed = |answer: &Answer| answer.leader.as_ref().map(|leader| leader.token) != known;
        let poll = self.client.long_poll_until(service::Locks::NAME, "leader", &params, wait, has_changed);
        Ok(poll.await?.data.leader)
    }
}

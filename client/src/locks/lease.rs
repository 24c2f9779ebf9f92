//! Leases: the client's own timer, and the renewals.
//!
//! The timer counts from before the first attempt of the last command that renewed the lease, because
//! the cluster may have applied any of its attempts. So it ends before the lease does.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_service::Service as _;
use quorate_services::locks::{Command, Locks};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::sync::{oneshot, watch};
use tokio::time::{sleep, timeout_at};
use tracing::{debug, warn};

use super::clock::Moment;
use super::renewals::{self, Combined};
use super::requests::{insist, millis, plain, urgent};
use crate::error::History;
use crate::waiting::{is_final, pause};
use crate::{Client, DEFAULT_TIMEOUT, Error, Result, refusal};

pub(super) const LEASE_ENDED: &str = "lease_ended";
/// The timer is shorter than the TTL by a hundredth, in case the primary's clock runs faster.
const DRIFT: u32 = 100;
/// The longest sleep between renewals. Sleeps do not count a suspend.
const LONGEST_SLEEP: Duration = Duration::from_secs(5);
/// The average time between two long polls of the claims of one client, if it has many.
const POLL_SPACING: Duration = Duration::from_millis(10);

/// A lease that the client renews in the background. Keys and locks can belong to it.
///
/// The client keeps trying through an outage, so the lease usually survives it. When the last clone is
/// dropped, the client revokes the lease.
#[derive(Debug, Clone)]
#[must_use = "the lease is revoked when this is dropped"]
pub struct Lease {
    client: Client,
    pub(super) state: Arc<LeaseState>,
    /// Dropped with the last clone, which ends the renewals.
    _stop: Arc<oneshot::Sender<()>>,
}

impl Client {
    /// Creates a lease with a TTL from 1 s to 24 h. It needs a Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let lease = client.lease(std::time::Duration::from_secs(10)).await?;
    /// println!("keys with the lease {} live as long as this program", lease.id());
    /// lease.ended().await;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn lease(&self, ttl: Duration) -> Result<Lease> {
        let client = plain(self);
        let state = LeaseState::create(&client, ttl).await?;
        let (stop, stopped) = oneshot::channel();
        let lease = Lease { client: client.clone(), state: Arc::clone(&state), _stop: Arc::new(stop) };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = state.keep(&client) => {}
                _ = stopped => {
                    state.end();
                    insist(&client, "revoke_lease", &state.fields()).await;
                }
            }
        });
        Ok(lease)
    }
}

impl Lease {
    /// The id by which commands name the lease.
    pub fn id(&self) -> u64 {
        self.state.id
    }

    /// How long the lease lives after each renewal.
    pub fn ttl(&self) -> Duration {
        self.state.ttl
    }

    /// How long the lease certainly lives without another renewal, by the client's timer. In an outage
    /// this reaches zero, and rises again if the lease has survived.
    pub fn remaining(&self) -> Duration {
        self.state.timer().remaining
    }

    /// Waits until the client knows that the lease has ended. A client that is cut off does not learn
    /// that: see [`Self::remaining`].
    pub async fn ended(&self) {
        self.state.ended().await;
    }

    /// The [permanent error](Error::is_lasting) that has ended the renewals, or the refusal of a token whose
    /// file may still change.
    pub fn error(&self) -> Option<Error> {
        self.state.error()
    }

    /// Ends the lease, with its keys and locks.
    ///
    /// # Errors
    /// Refused with `lease_ended` if the lease had ended before the first call, so that its keys were gone
    /// early. If the cluster does not answer in time, the lease expires by itself.
    pub async fn revoke(&self) -> Result<()> {
        #[derive(Deserialize)]
        struct Revoked {
            ended: bool,
        }
        let is_first = !self.state.is_revoked.swap(true, Ordering::Relaxed);
        let was_over = self.state.has_ended();
        self.state.end();
        let fields = self.state.fields();
        let reply = self.client.urgent_command::<Revoked>(Locks::NAME, "revoke_lease", &fields).await?;
        // After a retry, an earlier attempt may have ended the lease.
        if is_first && !reply.ended && (was_over || reply.attempts == 1) {
            return Err(lease_ended(&self.state));
        }
        Ok(())
    }
}

/// What the client knows about a lease. It holds no [`Client`], so that a client can store it.
#[derive(Debug)]
pub(super) struct LeaseState {
    pub(super) id: u64,
    pub(super) ttl: Duration,
    renewed: Mutex<Renewed>,
    has_ended: watch::Sender<bool>,
    /// The program has called [`Lease::revoke`].
    is_revoked: AtomicBool,
    /// Held by the task that renews the lease.
    keeper: tokio::sync::Mutex<()>,
    next_request: AtomicU64,
}

#[derive(Debug)]
struct Renewed {
    at: Moment,
    lapses: u64,
    /// The permanent error or the refused token that has prevented renewals since.
    error: Option<Error>,
}

/// A reading of a lease's timer.
#[derive(Debug, Clone, Copy)]
pub(super) struct Timer {
    pub(super) remaining: Duration,
    /// How often a renewal has succeeded only after the timer had ended.
    pub(super) lapses: u64,
}

impl LeaseState {
    async fn create(client: &Client, ttl: Duration) -> Result<Arc<Self>> {
        #[derive(Deserialize)]
        struct Created {
            lease: u64,
            ttl_ms: u64,
        }
        let (at, create) = (Moment::now(), Command::CreateLease { ttl_ms: millis(ttl) });
        let created = client.service::<Locks>().call::<Created>(&create).await?;
        Ok(Arc::new(Self::new(created.lease, Duration::from_millis(created.ttl_ms), at)))
    }

    fn new(id: u64, ttl: Duration, at: Moment) -> Self {
        Self {
            id,
            ttl,
            renewed: Mutex::new(Renewed { at, lapses: 0, error: None }),
            has_ended: watch::Sender::new(false),
            is_revoked: AtomicBool::new(false),
            keeper: tokio::sync::Mutex::new(()),
            next_request: AtomicU64::new(0),
        }
    }

    fn fields(&self) -> Value {
        json!({"lease": self.id})
    }

    /// A request number for a new claim.
    pub(super) fn next_request(&self) -> u64 {
        self.next_request.fetch_add(1, Ordering::Relaxed)
    }

    /// How long a claim's long poll waits. Thousands of claims wait longer, to spare the servers.
    pub(super) fn poll_time(&self, client: &Client) -> Duration {
        self.ttl.max(POLL_SPACING * client.open_polls())
    }

    pub(super) fn timer(&self) -> Timer {
        let renewed = self.renewed.lock();
        Timer { remaining: self.remaining(&renewed), lapses: renewed.lapses }
    }

    fn remaining(&self, renewed: &Renewed) -> Duration {
        if self.has_ended() {
            return Duration::ZERO;
        }
        (self.ttl - self.ttl / DRIFT).saturating_sub(renewed.at.elapsed())
    }

    /// Records that a command has renewed the lease. Its first attempt came after `started`.
    pub(super) fn renewed(&self, started: Moment) {
        let mut renewed = self.renewed.lock();
        if self.remaining(&renewed).is_zero() {
            renewed.lapses += 1;
        }
        renewed.at = renewed.at.latest(started);
        renewed.error.take_if(|error| !error.is_lasting());
    }

    /// Records why a request for the lease has failed. A permanent error gives the lease up.
    pub(super) fn failed(&self, error: &Error) {
        if !self.has_ended() && (error.is_lasting() || error.awaits_token()) {
            self.renewed.lock().error = Some(error.clone());
        }
        if error.is_lasting() {
            self.end();
        }
    }

    pub(super) fn error(&self) -> Option<Error> {
        self.renewed.lock().error.clone()
    }

    /// Records that the lease has ended, or that the client has given it up.
    pub(super) fn end(&self) {
        self.has_ended.send_replace(true);
    }

    pub(super) fn has_ended(&self) -> bool {
        *self.has_ended.borrow()
    }

    async fn ended(&self) {
        // This fails only without a sender, and `self` has it.
        let _ = self.has_ended.subscribe().wait_for(|has_ended| *has_ended).await;
    }

    /// Renews the lease once. The short time limit leaves time for another server, if one hangs.
    pub(super) async fn renew(&self, client: &Client) -> Result<()> {
        let (started, client) = (Moment::now(), client.with_timeout(DEFAULT_TIMEOUT.min(self.ttl / 3)));
        urgent(&client, "renew_lease", &self.fields()).await.map(|()| self.renewed(started))
    }

    /// Renews the lease whenever a third of its TTL has passed, and returns when it has ended.
    /// Everybody who needs the lease runs this, and one of them at a time does the work.
    pub(super) async fn keep(&self, client: &Client) {
        tokio::select! {
            biased;
            () = self.ended() => {}
            () = self.renew_until_refused(client) => self.end(),
        }
    }

    async fn renew_until_refused(&self, client: &Client) {
        let _turn = self.keeper.lock().await;
        let _counted = Arc::clone(&client.inner.renewals.leases);
        loop {
            let (now, due_in) =
                (Moment::now(), (self.ttl / 3).saturating_sub(self.renewed.lock().at.elapsed()));
            if !due_in.is_zero() {
                sleep(due_in.min(LONGEST_SLEEP)).await;
                continue;
            }
            let combined = renewals::combine(client, self.id, self.ttl).await;
            if combined == Combined::Renewed {
                self.renewed(now);
            } else if combined == Combined::Unanswered && self.timer().remaining > self.ttl / 3 {
                debug!(lease = self.id, "combined renewal unanswered, retrying");
            } else if let Err(error) = self.renew(client).await {
                self.failed(&error);
                if is_final(client, &error) {
                    warn!(lease = self.id, %error, "lease ended");
                    return;
                }
                debug!(lease = self.id, %error, "lease renewal failed, retrying");
                pause(&error).await;
            }
        }
    }
}

/// The leases that the locks of a client share, by their TTL. Nobody renews one that no lock needs.
#[derive(Debug, Default)]
pub(crate) struct SharedLeases(tokio::sync::Mutex<BTreeMap<Duration, Arc<LeaseState>>>);

impl SharedLeases {
    /// Returns a lease whose timer has never ended, and creates one if there is none.
    pub(super) async fn get(&self, client: &Client, ttl: Duration) -> Result<Arc<LeaseState>> {
        let Ok(mut leases) = timeout_at(client.deadline(), self.0.lock()).await else {
            let cause = "no lease could be created before the deadline".to_owned();
            return Err(History::default().fail(false, cause));
        };
        let is_usable = |lease: &LeaseState| {
            let timer = lease.timer();
            timer.lapses == 0 && !timer.remaining.is_zero()
        };
        if let Some(lease) = leases.get(&ttl).filter(|lease| is_usable(lease)) {
            return Ok(Arc::clone(lease));
        }
        leases.retain(|_, lease| is_usable(lease));
        let lease = LeaseState::create(client, ttl).await.map_err(Error::before_sending)?;
        leases.insert(ttl, Arc::clone(&lease));
        Ok(lease)
    }
}

/// The permanent error that has ended a lease, or else the refusal that the cluster would give.
pub(super) fn lease_ended(lease: &LeaseState) -> Error {
    if let Some(error) = lease.error().filter(Error::is_lasting) {
        return error;
    }
    let detail = format!("lease {} has ended. Its locks and keys are gone; create a new lease", lease.id);
    refusal(LEASE_ENDED, detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn only_a_client_with_many_polls_lengthens_them() {
        let client = Client::builder().servers(["http://127.0.0.1:1"]).build().unwrap();
        let lease = LeaseState::new(1, Duration::from_secs(30), Moment::now());
        let mut polls = Vec::new();
        for (count, seconds) in [(1, 30), (3_000, 30), (5_000, 50)] {
            polls.resize(count, Arc::clone(&client.inner.polls));
            assert_eq!(lease.poll_time(&client), Duration::from_secs(seconds));
        }
    }
}

//! Gets a lock: makes a claim, waits for its turn, and takes it back.
//!
//! A repeated acquire finds the claim that an earlier one has made. So the client repeats it after any
//! failure, and a waiter keeps its place through an outage.
//!
//! A waiter agrees to collect its grant. So if it gives up and cannot say so, the lock passes on soon.

use std::sync::Arc;
use std::time::Duration;

use quorate_service::Service as _;
use quorate_services::locks::{Acquire, ClaimState, Command, Locks, MAX_WAIT_MS};
use serde::Deserialize;
use serde_json::json;
use tokio::time::Instant;

use super::clock::Moment;
use super::lease::{LEASE_ENDED, LeaseState, lease_ended};
use super::options::LockOptions;
use super::requests::{insist, millis, urgent};
use crate::waiting::{is_final, warn_and_pause};
use crate::{Client, Error, Result};

/// How long a caller who has set no wait waits for the client's very first answer.
const FIRST_ANSWER: Duration = Duration::from_secs(60);
/// How long a release may wait among the client's other commands, with which it can be combined.
const COMBINED_RELEASE: Duration = Duration::from_millis(500);

/// A lock that was granted.
#[derive(Debug)]
pub(super) struct Grant {
    pub(super) token: u64,
    pub(super) lease: Arc<LeaseState>,
    /// The lease's lapses before the grant. One more loses the lock.
    pub(super) lapses: u64,
}

/// What the cluster said about a claim that was taken back.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Withdrawn {
    Done,
    /// Its grant had ended before.
    WasLost,
}

/// What identifies a claim besides the lock, and what the cluster may know of it.
struct Claim {
    lease: Arc<LeaseState>,
    request: u64,
    was_made: bool,
    /// The number of acquires without an answer. They may still arrive.
    unanswered: u64,
}

impl Claim {
    /// Sends an acquire or an enqueue. Returns the token if the claim is held.
    async fn send(&mut self, client: &Client, command: &Command) -> Result<Option<u64>> {
        let started = Moment::now();
        self.unanswered += 1;
        let made = client.service::<Locks>().call::<ClaimReply>(command).await;
        if !made.as_ref().is_err_and(Error::is_unknown) {
            self.unanswered -= 1;
        }
        let token = made?.token;
        self.was_made = true;
        self.lease.renewed(started);
        Ok(token)
    }
}

#[derive(Deserialize)]
struct ClaimReply {
    token: Option<u64>,
}

/// A claim that the cluster has.
struct Claimed {
    lease: Arc<LeaseState>,
    request: u64,
    /// `None` while it waits.
    token: Option<u64>,
}

/// One caller's pursuit of a lock.
pub(super) struct Claimant {
    pub(super) client: Client,
    pub(super) name: String,
    options: LockOptions,
    began: Instant,
    claim: Option<Claim>,
}

impl Claimant {
    pub(super) fn new(client: Client, name: String, options: LockOptions) -> Self {
        Self { client, name, options, began: Instant::now(), claim: None }
    }

    /// Waits for the lock. Returns `None` when the wait is over. If this future is dropped or gives no
    /// grant, call [`Self::withdraw`].
    pub(super) async fn acquire(&mut self) -> Result<Option<Grant>> {
        loop {
            match self.attempt().await {
                Ok(None) if !self.wait_left().is_zero() => {}
                Ok(grant) => return Ok(grant),
                Err(error) if error.is_refusal("locked") => return Ok(None),
                // The lease is also gone for a client whose token file now names another principal.
                Err(error) if error.is_refusal(LEASE_ENDED) || error.is_refusal("not_owner") => {
                    if let Some(claim) = self.claim.take() {
                        claim.lease.end();
                    }
                    if self.options.lease.is_some() {
                        return Err(error);
                    }
                    if self.is_overdue() {
                        return Ok(None);
                    }
                }
                // Another caller with the same lease has cancelled a later request.
                Err(error) if error.is_refusal("cancelled") && !self.is_overdue() => self.claim = None,
                Err(error) => self.pause_after(error).await?,
            }
        }
    }

    async fn attempt(&mut self) -> Result<Option<Grant>> {
        let Claimed { lease, request, token } = self.make_claim().await?;
        let token = match token {
            Some(token) => Some(token),
            None => tokio::select! {
                biased;
                token = self.await_turn(&lease, request) => token?,
                () = lease.keep(&self.client) => return Err(lease_ended(&lease)),
            },
        };
        let Some(token) = token else { return Ok(None) };
        // After a pause or an outage, the grant is only good if the lease still lives.
        loop {
            let timer = lease.timer();
            if timer.remaining >= lease.ttl / 2 {
                return Ok(Some(Grant { token, lapses: timer.lapses, lease }));
            }
            if lease.has_ended() {
                return Err(lease_ended(&lease));
            }
            if let Err(error) = lease.renew(&self.client).await {
                self.pause_after(error).await?;
            }
        }
    }

    /// Makes the claim, or finds it again.
    async fn make_claim(&mut self) -> Result<Claimed> {
        let claim = match self.claim.take() {
            Some(claim) => claim,
            None => self.new_claim().await?,
        };
        let mut acquire = Acquire::new(&self.name);
        (acquire.lease, acquire.request) = (Some(claim.lease.id), claim.request);
        (acquire.permits, acquire.value) = (self.options.permits, self.options.value.clone());
        acquire.wait_ms = millis(self.wait_left()).min(MAX_WAIT_MS);
        let claim = self.claim.insert(claim);
        if claim.lease.has_ended() {
            return Err(lease_ended(&claim.lease));
        }

        let (lease, request) = (Arc::clone(&claim.lease), claim.request);
        let command = if acquire.wait_ms > 0 { Command::Enqueue(acquire) } else { Command::Acquire(acquire) };
        let token = claim.send(&self.client, &command).await?;
        Ok(Claimed { lease, request, token })
    }

    async fn new_claim(&self) -> Result<Claim> {
        let lease = match &self.options.lease {
            Some(lease) => Arc::clone(&lease.state),
            None => self.client.inner.leases.get(&self.client, self.options.ttl).await?,
        };
        Ok(Claim { request: lease.next_request(), lease, was_made: false, unanswered: 0 })
    }

    /// Returns the token, or `None` if the claim has ended or the wait is over.
    async fn await_turn(&self, lease: &LeaseState, request: u64) -> Result<Option<u64>> {
        #[derive(Deserialize)]
        struct Turn {
            state: ClaimState,
            token: Option<u64>,
        }
        let (id, number) = (lease.id.to_string(), request.to_string());
        // A lease read saves a round to the followers. An outdated answer would do no harm: a grant can
        // end right after any answer, and `ended` only repeats the acquire.
        let params = [("name", &*self.name), ("lease", &*id), ("request", &*number), ("read", "lease")];
        let mut has_failed = false;
        loop {
            // A long poll that is lost in an outage could outlast the offer that follows the outage.
            let longest = if has_failed { Duration::ZERO } else { lease.poll_time(&self.client) };
            let wait = self.wait_left().min(longest);
            let is_over = |turn: &Turn| turn.state != ClaimState::Waiting;
            let turn = self.client.long_poll_until(Locks::NAME, "claim", &params, wait, is_over).await;
            has_failed = turn.is_err();
            match turn {
                Ok(turn) if turn.state == ClaimState::Offered => return self.collect(lease, request).await,
                Ok(turn) if turn.state == ClaimState::Waiting && !self.wait_left().is_zero() => {}
                Ok(turn) => return Ok(turn.token),
                Err(error) => self.pause_after(error).await?,
            }
        }
    }

    /// Returns the token, or `None` if the offer has expired.
    async fn collect(&self, lease: &LeaseState, request: u64) -> Result<Option<u64>> {
        let (started, fields) =
            (Moment::now(), json!({"name": self.name, "lease": lease.id, "request": request}));
        let reply = self.client.urgent_command::<ClaimReply>(Locks::NAME, "collect", &fields).await?;
        lease.renewed(started);
        Ok(reply.token)
    }

    fn wait(&self) -> Duration {
        self.options.wait.unwrap_or(Duration::MAX)
    }

    fn wait_left(&self) -> Duration {
        self.wait().saturating_sub(self.began.elapsed())
    }

    /// Whether the wait is over, and so is the time for one more request.
    fn is_overdue(&self) -> bool {
        self.began.elapsed() > self.wait().saturating_add(self.client.timeout)
    }

    /// Returns the error, unless a retry can help and the caller still waits.
    async fn pause_after(&self, error: Error) -> Result<()> {
        // Without any answer so far, the addresses are probably wrong, and cron jobs would pile up.
        let is_unheard = self.options.wait.is_none()
            && !self.client.inner.transport.has_answered()
            && self.began.elapsed() >= FIRST_ANSWER;
        if is_final(&self.client, &error) || self.wait_left().is_zero() || is_unheard {
            return Err(error);
        }
        warn_and_pause(&self.name, &error).await;
        Ok(())
    }

    /// Releases the grant with this token, or takes back a claim without one. Reports the first failure,
    /// but continues until the cluster answers, because other locks may keep the lease alive.
    pub(super) async fn withdraw(self, token: Option<u64>, report: impl FnOnce(Result<Withdrawn>)) {
        #[derive(Deserialize)]
        struct Released {
            ended: bool,
        }
        let Some(claim) = self.claim.filter(|claim| claim.was_made || claim.unanswered > 0) else {
            return report(Ok(Withdrawn::Done));
        };
        // Unlike a cancel, a release does not refuse the acquires of other callers with this lease.
        let (command, fields) = match token.filter(|_| claim.unanswered == 0) {
            Some(token) => {
                let locks = self.client.with_timeout(self.client.timeout.min(COMBINED_RELEASE));
                let release = Command::Release { name: self.name.clone(), token };
                if let Ok(released) = locks.service::<Locks>().call::<Released>(&release).await {
                    return report(Ok(if released.ended { Withdrawn::Done } else { Withdrawn::WasLost }));
                }
                ("release", json!({"name": self.name, "token": token}))
            }
            None => ("cancel", json!({"name": self.name, "lease": claim.lease.id, "request": claim.request})),
        };
        let result = urgent(&self.client, command, &fields).await;
        let may_succeed_later = result.as_ref().is_err_and(|error| !is_final(&self.client, error));
        // This may repeat an attempt that has ended the grant, so its reply says nothing about a loss.
        report(result.map(|()| Withdrawn::Done));
        if may_succeed_later {
            insist(&self.client, command, &fields).await;
        }
    }
}

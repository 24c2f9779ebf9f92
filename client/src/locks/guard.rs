//! The guard of a lock, and the task that serves it.
//!
//! One task gets the lock, keeps it, and releases it. So a caller that is dropped at any point leaves
//! no claim behind, and one that is busy delays no renewal.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::time::sleep;
use tracing::warn;

use super::claim::{Claimant, Grant, Withdrawn};
use super::options::LockOptions;
use super::requests::{is_held, plain};
use crate::error::History;
use crate::{Client, Error, Result, refusal};

/// How often a guard reads its timer, because a sleep does not count a suspend.
const TIMER_CHECK: Duration = Duration::from_millis(250);
/// How long a lock is held before the client begins to watch for a forced release.
const WATCH_DELAY: Duration = Duration::from_secs(1);

/// A lock that this client holds. Dropping the guard releases the lock in the background.
///
/// A lock alone excludes nobody, because its holder can be paused until the lock has passed on. So write
/// through [`Self::client`], or let the resource check [`Self::token`].
#[derive(Debug)]
#[must_use = "the lock is released when this is dropped"]
pub struct LockGuard {
    name: String,
    fenced: Client,
    hold: Arc<Hold>,
    /// Dropping it makes the task release the lock.
    keep: oneshot::Sender<()>,
    released: oneshot::Receiver<Result<Withdrawn>>,
}

impl Client {
    /// Waits until this client holds the lock `name` exclusively, also through an outage. Dropping the
    /// future gives up the place in the queue. The lock is not reentrant. It needs a Tokio runtime.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::ReadLevel;
    ///
    /// let guard = client.lock("invoices").await?;
    /// let number = guard.client().counter("invoices");
    /// let last = number.get(ReadLevel::Linearizable).await?.value;
    /// // Refused with `fenced` if the lock was lost in between.
    /// number.set(last + 1).await?;
    /// guard.release().await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the cluster refuses the request, an error [lasts](Error::is_lasting), or the addresses belong to
    /// other programs.
    pub async fn lock(&self, name: &str) -> Result<LockGuard> {
        self.await_lock(name, &LockOptions::default()).await
    }

    /// Like [`Self::lock`], with options. Returns `None` if others hold the lock until the
    /// [wait](LockOptions::wait) is over.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::LockOptions;
    ///
    /// let one_of_three = LockOptions::default().permits(3).wait(std::time::Duration::ZERO);
    /// if let Some(guard) = client.lock_with("downloads", &one_of_three).await? {
    ///     println!("downloading with token {}", guard.token());
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Self::lock`], and if the cluster does not answer when the wait is over.
    pub async fn lock_with(&self, name: &str, options: &LockOptions) -> Result<Option<LockGuard>> {
        self.lock_or_give_up(name, options, std::future::pending()).await
    }

    /// Like [`Self::lock_with`], but also ends the wait when `give_up` completes. It then leaves the
    /// queue before it returns `None`, so a program that exits delays no other waiter.
    ///
    /// # Errors
    /// As [`Self::lock_with`].
    pub async fn lock_or_give_up(
        &self,
        name: &str,
        options: &LockOptions,
        give_up: impl Future<Output = ()>,
    ) -> Result<Option<LockGuard>> {
        let ((reply, mut guard), (wanted, given_up)) = (oneshot::channel(), oneshot::channel());
        let claimant = Claimant::new(plain(self), name.to_owned(), options.clone());
        tokio::spawn(serve(self.clone(), claimant, given_up, reply));
        let outcome = tokio::select! {
            biased;
            outcome = &mut guard => outcome,
            () = give_up => {
                drop(wanted);
                guard.await
            }
        };
        outcome.unwrap_or_else(|_| Err(task_ended()))
    }

    /// Waits for a lock without a limit.
    pub(super) async fn await_lock(&self, name: &str, options: &LockOptions) -> Result<LockGuard> {
        loop {
            if let Some(guard) = self.lock_with(name, options).await? {
                return Ok(guard);
            }
        }
    }
}

impl LockGuard {
    /// The name of the lock.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The fencing token. It is larger than those of all earlier grants.
    pub fn token(&self) -> u64 {
        self.hold.grant.token
    }

    /// A handle on the client whose commands are applied only while the lock is held. It also has the
    /// fences of the handle that took the lock.
    pub fn client(&self) -> &Client {
        &self.fenced
    }

    /// How long the lock stays held without another renewal, by the client's own timer. At the grant,
    /// this is at least half of the TTL. Once it is zero, it stays zero.
    pub fn remaining(&self) -> Duration {
        self.hold.remaining()
    }

    /// Whether the lock is lost: the timer has ended, or the client has learned of a forced release or of a
    /// permanent [error](Self::error).
    pub fn is_lost(&self) -> bool {
        self.remaining().is_zero()
    }

    /// Why the client cannot keep the lock: a [permanent error](Error::is_lasting), or the refusal of a token
    /// whose file may still change. `None` after an outage or a forced release.
    pub fn error(&self) -> Option<Error> {
        self.hold.grant.lease.error()
    }

    /// Waits until the lock is lost. This needs no answer from the cluster. The client then releases
    /// the lock, in case the cluster still keeps it.
    pub async fn lost(&self) {
        self.hold.expiring(Duration::ZERO).await;
    }

    /// Waits until at most `margin` [remains](Self::remaining), for work that takes time to stop. While
    /// renewals succeed, about two thirds of the TTL or more remain.
    pub async fn expiring(&self, margin: Duration) {
        self.hold.expiring(margin).await;
    }

    /// Releases the lock, and waits for the cluster's reply. Call it before the program exits: otherwise
    /// the next holder may have to wait for the TTL.
    ///
    /// # Errors
    /// Refused with `lock_lost` if the lock was lost before, so that another holder may have run meanwhile.
    /// Also fails if the cluster does not answer in time. The client then keeps trying in the background.
    pub async fn release(self) -> Result<()> {
        let name = self.name.clone();
        if self.finish().await? {
            return Ok(());
        }
        let detail = format!(
            "the lock {name:?} was lost before its release, so another holder may have run meanwhile. Check \
             the work that it protected"
        );
        Err(refusal("lock_lost", detail))
    }

    /// Like [`Self::release`], but returns false if the lock was lost before. The release's reply can
    /// show a forced release that [`Self::is_lost`] did not know of yet.
    ///
    /// # Errors
    /// If the cluster does not answer in time, and the lock is not known to be lost.
    pub async fn finish(self) -> Result<bool> {
        let was_lost = self.is_lost();
        drop(self.keep);
        let withdrawn = self.released.await.unwrap_or_else(|_| Err(task_ended()));
        Ok(!was_lost && withdrawn? == Withdrawn::Done)
    }
}

/// What a guard and its task share.
#[derive(Debug)]
struct Hold {
    grant: Grant,
    is_lost: watch::Sender<bool>,
}

impl Hold {
    fn remaining(&self) -> Duration {
        let timer = self.grant.lease.timer();
        if timer.lapses != self.grant.lapses || *self.is_lost.borrow() {
            return Duration::ZERO;
        }
        timer.remaining
    }

    async fn expiring(&self, margin: Duration) {
        let mut is_lost = self.is_lost.subscribe();
        while let Some(left) = self.remaining().checked_sub(margin).filter(|left| !left.is_zero()) {
            tokio::select! {
                () = sleep(left.min(TIMER_CHECK)) => {}
                _ = is_lost.changed() => {}
            }
        }
    }

    /// Renews the lease until the lock is lost.
    async fn keep(&self, client: &Client) {
        tokio::select! {
            biased;
            () = self.expiring(Duration::ZERO) => {}
            () = self.grant.lease.keep(client) => {}
            () = taken_away(client, &self.grant) => {}
        }
        self.is_lost.send_replace(true);
    }
}

/// The task of one call of [`Client::lock_with`].
async fn serve(
    client: Client,
    mut claimant: Claimant,
    given_up: oneshot::Receiver<()>,
    reply: oneshot::Sender<Result<Option<LockGuard>>>,
) {
    let outcome = tokio::select! {
        biased;
        _ = given_up => Ok(None),
        outcome = claimant.acquire() => outcome,
    };
    // If a reply cannot be sent, the caller is gone. A guard in it is dropped, which releases the lock.
    let grant = match outcome {
        Ok(Some(grant)) => grant,
        // The claim goes first, because the program may exit after the reply.
        Ok(None) => return claimant.withdraw(None, |_| drop(reply.send(Ok(None)))).await,
        Err(error) => {
            drop(reply.send(Err(error)));
            return claimant.withdraw(None, drop).await;
        }
    };
    let (token, name) = (grant.token, claimant.name.clone());
    let hold = Arc::new(Hold { grant, is_lost: watch::Sender::new(false) });
    let ((keep, dropped), (report, released)) = (oneshot::channel(), oneshot::channel());
    let fenced = client.fenced_by(client.fences().iter().copied().chain([token]));
    let guard = LockGuard { name, fenced, hold: Arc::clone(&hold), keep, released };
    drop(reply.send(Ok(Some(guard))));
    tokio::select! {
        biased;
        _ = dropped => {}
        () = hold.keep(&claimant.client) => warn!(lock = claimant.name, token, "lock lost"),
    }
    claimant.withdraw(Some(token), |result| drop(report.send(result))).await;
}

/// Returns when the cluster says that a grant has ended, or after a permanent error.
async fn taken_away(client: &Client, grant: &Grant) {
    loop {
        sleep(WATCH_DELAY).await;
        match is_held(client, grant.token, grant.lease.poll_time(client)).await {
            Ok(false) => return,
            // With a long TTL, the next renewal may be hours away.
            Err(error) if error.is_lasting() => return grant.lease.failed(&error),
            // Other failures say nothing about the grant. If they continue, the timer ends.
            Ok(true) | Err(_) => {}
        }
    }
}

fn task_ended() -> Error {
    let cause = "the task of the lock has ended, with its runtime or by a panic; its lease will expire";
    History::default().fail(true, cause.to_owned())
}

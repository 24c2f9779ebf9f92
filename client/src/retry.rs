//! Decides after each failed attempt of a request whether to retry it, on which server, and when.

use std::time::Duration;

use quorate_api::copies;
use quorate_api::problem::{Problem, code};
use reqwest::Url;
use tokio::time::{Instant, sleep, sleep_until};
use tracing::debug;

use super::error::{AttemptEnd, Error, History, NONE_TRUSTED, Refused};
use super::pin::Pin;
use super::problem::{Received, means_wrong_address, wrong_cluster};
use super::request::{Repeat, Request};
use super::servers::{self, Route, Servers};

/// The pause before the first retry on a server that was already tried. It doubles up to
/// [`BACKOFF_MAX`].
const BACKOFF_FIRST: Duration = Duration::from_millis(15);
const BACKOFF_MAX: Duration = Duration::from_millis(250);

/// The time limit for an attempt to wait, after a number of timeouts. It grows late, because a load
/// balancer may choose a hung server again.
pub(super) fn limit_of_wait(first: Duration, timeouts: u32) -> Duration {
    first.saturating_mul(1 << timeouts.saturating_sub(2).min(2))
}

/// Returns the latest time at which an attempt may begin. A request that cannot be retried must not
/// begin shortly before its deadline, because its outcome would probably be unknown.
fn last_start(request: &Request<'_>, deadline: Instant, attempt_timeout: Duration) -> Instant {
    let now = Instant::now();
    let last = match request.repeat {
        Repeat::Harmful => deadline - attempt_timeout.min(deadline.saturating_duration_since(now) / 2),
        Repeat::Read | Repeat::Harmless => deadline,
    };
    request.patience.map_or(last, |patience| last.min(now + patience))
}

/// The state of one request between its attempts.
pub(super) struct Retries<'a> {
    servers: &'a Servers,
    pin: &'a Pin,
    repeat: Repeat,
    is_urgent: bool,
    pub(super) route: Route,
    pub(super) history: History,
    pub(super) deadline: Instant,
    /// No attempt begins after this time.
    last_start: Instant,
    attempt_timeout: Duration,
    /// The number of attempts that were sent, and timed out.
    timeouts: u32,
    /// How long a server may wait for copies before it answers. Each attempt gets this time in addition.
    copies_wait: Duration,
    effort: Duration,
    /// The time limit of an attempt begins only then, if the request is a long poll.
    wait_until: Option<Instant>,
    maybe_applied: bool,
    /// The last report that the command has too few copies. It says more than any later failure.
    too_few_copies: Option<String>,
    backoff: Duration,
}

impl<'a> Retries<'a> {
    pub(super) fn new(
        (servers, pin): (&'a Servers, &'a Pin),
        request: &Request<'_>,
        deadline: Instant,
        route: Route,
        attempt_timeout: Duration,
    ) -> Self {
        Self {
            servers,
            pin,
            repeat: request.repeat,
            is_urgent: request.is_urgent,
            route,
            history: History::default(),
            deadline,
            last_start: last_start(request, deadline, attempt_timeout),
            attempt_timeout,
            timeouts: 0,
            copies_wait: request.copies.map_or(Duration::ZERO, |_| copies::MAX_WAIT),
            effort: request.effort,
            wait_until: request.wait_until,
            maybe_applied: false,
            too_few_copies: None,
            backoff: BACKOFF_FIRST,
        }
    }

    /// Handles a final refusal by a stranger: the address is not the HTTP address of a server.
    pub(super) async fn stranger(
        &mut self,
        server: &Url,
        status: u16,
        received: Box<Received>,
    ) -> Result<(), Error> {
        if !self.history.others_left(&self.route) {
            return Err(self.refused(server, status, received));
        }
        self.history.add_stranger(&servers::name(server), received.problem.detail);
        self.try_next(server).await
    }

    /// Handles an answer that is not HTTP.
    pub(super) async fn not_http(&mut self, server: &Url, cause: String) -> Result<(), Error> {
        let others_left = self.history.others_left(&self.route);
        self.history.add_not_http(&servers::name(server), &cause);
        self.may_be_applied()?;
        if !others_left {
            return Err(self.give_up("no server was found".to_owned()));
        }
        self.try_next(server).await
    }

    /// Handles a server whose certificate is not accepted, or that does not use TLS.
    pub(super) async fn distrusted(&mut self, server: &Url, cause: String) -> Result<(), Error> {
        let others_left = self.history.others_left(&self.route);
        self.history.add_distrusted(&servers::name(server), cause);
        if !others_left {
            return Err(self.give_up(NONE_TRUSTED.to_owned()));
        }
        self.try_next(server).await
    }

    /// Handles an answer by a server of another cluster. Other servers may belong to the right one.
    pub(super) async fn wrong_cluster(
        &mut self,
        server: &Url,
        cluster: &str,
        maybe_applied: bool,
    ) -> Result<(), Error> {
        self.history.add_foreign(&servers::name(server), cluster);
        if maybe_applied {
            self.may_be_applied()?;
        }
        if self.servers.all_foreign(&self.route) {
            let ours = self.pin.id().unwrap_or_default();
            if !self.maybe_applied {
                let problem = wrong_cluster(ours, cluster);
                return Err(Error::Refused(Box::new(Refused::by(&servers::name(server), 409, problem))));
            }
            let cause = format!(
                "an earlier attempt may have been applied, but the servers of cluster {ours} have since been \
                 replaced by those of cluster {cluster}"
            );
            return Err(self.give_up(cause));
        }
        self.route.next();
        if (self.history.attempts() as usize) < self.route.len() {
            return self.check_deadline();
        }
        self.pause(Duration::ZERO).await
    }

    /// The end of an attempt that begins `now`, and may need `extra` time to connect.
    pub(super) fn attempt_deadline(&self, now: Instant, extra: Duration) -> Instant {
        // A request that cannot be retried may wait until its deadline.
        if self.repeat == Repeat::Harmful {
            return self.deadline;
        }
        let end = match self.wait_until {
            Some(until) => until.max(now) + limit_of_wait(self.attempt_timeout, self.timeouts),
            // A load balancer may choose a dead server again, and a lease cannot wait for that.
            None if self.is_urgent => {
                now + self.attempt_timeout * 2u32.saturating_pow(self.timeouts.saturating_sub(1))
            }
            // More requests do not help a slow cluster, so each attempt gets more time.
            None => now + self.attempt_timeout * 2u32.saturating_pow(self.timeouts),
        };
        self.deadline.min(end + extra + self.copies_wait + self.effort)
    }

    /// The error after a final refusal.
    pub(super) fn refused(&mut self, server: &Url, status: u16, received: Box<Received>) -> Error {
        let refused = Refused::by(&servers::name(server), status, *received);
        // A refusal by the service is the stored reply to the command. Any other refusal only
        // applies to its own attempt.
        if !self.maybe_applied || refused.is_by_service() {
            return Error::Refused(Box::new(refused));
        }
        let cause = format!("an earlier attempt may have been applied; a later one failed: {refused}");
        self.history.add(&servers::name(server), refused.detail, Some(refused.code));
        self.give_up(cause)
    }

    /// The error if the session cannot tell whether the request was applied.
    pub(super) fn session_lost(&mut self, server: &Url, problem: Problem) -> Error {
        let cause = format!(
            "the session cannot tell whether the request was applied ({}): {}",
            problem.code, problem.detail
        );
        self.history.add(&servers::name(server), problem.detail, Some(problem.code.into_owned()));
        self.maybe_applied = true;
        self.give_up(cause)
    }

    /// Handles an error response after which a retry may succeed.
    pub(super) async fn problem(
        &mut self,
        server: &Url,
        problem: Box<Problem>,
        maybe_applied: bool,
        wait: Option<Duration>,
    ) -> Result<(), Error> {
        if !means_wrong_address(&problem.code) {
            self.servers.answered(server);
        }
        let lacks_copies = problem.code == code::TOO_FEW_COPIES;
        // The first sentence says what is wrong. The others advise, as the client's own error does.
        let detail = match lacks_copies || problem.code == code::NO_PRIMARY {
            true => problem.detail.split(". ").next().unwrap_or_default(),
            false => problem.detail.as_str(),
        };
        let cause = if lacks_copies {
            self.too_few_copies = Some(format!("{}: {}", problem.code, detail.trim_end_matches('.')));
            problem.code.to_string()
        } else {
            format!("{}: {detail}", problem.code)
        };
        // Another server would not do better, and may be the one that lacks the command. But it may
        // have room for a long poll.
        let stays = lacks_copies || (problem.code == code::OVERLOADED && self.wait_until.is_none());
        let name = servers::name(server);
        debug!(server = %name, %cause, maybe_applied, "attempt failed");
        self.history.add(&name, cause, Some(problem.code.into_owned()));
        if maybe_applied {
            self.may_be_applied()?;
        }
        let at_once = match &problem.primary {
            Some(primary) => self.route.follow(primary),
            None if stays => false,
            None => {
                self.route.next();
                false
            }
        };
        if at_once { Ok(()) } else { self.pause(wait.unwrap_or_default()).await }
    }

    /// Handles an attempt without an answer.
    pub(super) async fn broken(
        &mut self,
        server: &Url,
        cause: String,
        sent: bool,
        how: AttemptEnd,
    ) -> Result<(), Error> {
        let timed_out = how == AttemptEnd::NetworkTimeout;
        self.servers.avoid(server, timed_out);
        let name = servers::name(server);
        debug!(server = %name, %cause, sent, "attempt failed");
        self.history.add_broken(&name, cause, how, sent);
        if sent {
            self.may_be_applied()?;
        }
        self.timeouts += u32::from(timed_out && sent);
        self.leave().await
    }

    /// Moves to the next server after a useless answer.
    async fn try_next(&mut self, server: &Url) -> Result<(), Error> {
        self.servers.avoid(server, false);
        self.leave().await
    }

    async fn leave(&mut self) -> Result<(), Error> {
        self.route.leave();
        // There is no pause until every server has been tried once.
        if self.history.attempts() < self.route.len() as u32 {
            return self.check_deadline();
        }
        self.pause(Duration::ZERO).await
    }

    /// Records that the attempt may have been applied. Fails if a retry could apply the command a
    /// second time.
    fn may_be_applied(&mut self) -> Result<(), Error> {
        self.maybe_applied |= self.repeat != Repeat::Read;
        if self.repeat == Repeat::Harmful {
            let cause =
                "the reply was lost, and a request without a session cannot be retried safely".to_owned();
            return Err(self.give_up(cause));
        }
        Ok(())
    }

    async fn pause(&mut self, at_least: Duration) -> Result<(), Error> {
        let jitter = rand::random_range(0.5..1.0);
        let wait = self.backoff.mul_f64(jitter).max(at_least.mul_f64(0.75 + jitter / 2.0));
        self.backoff = (self.backoff * 2).min(BACKOFF_MAX);
        if Instant::now() + wait < self.last_start {
            sleep(wait).await;
        } else {
            // The caller's time limit applies, so the error is not returned early.
            sleep_until(self.last_start).await;
        }
        self.check_deadline()
    }

    fn check_deadline(&mut self) -> Result<(), Error> {
        if Instant::now() < self.last_start {
            return Ok(());
        }
        self.history.time_is_up();
        if self.last_start < self.deadline {
            return Err(self.give_up("no server accepted the request".to_owned()));
        }
        let mut cause = "no reply before the deadline".to_owned();
        if self.maybe_applied && !self.copies_wait.is_zero() {
            cause += &format!(" (a server waits {:?} before it reports missing copies)", self.copies_wait);
        }
        Err(self.give_up(cause))
    }

    pub(super) fn give_up(&mut self, cause: String) -> Error {
        let history = std::mem::take(&mut self.history);
        if let Some(report) = self.too_few_copies.take() {
            return history.fail_copies(report);
        }
        match self.repeat {
            Repeat::Read => history.fail_query(cause),
            Repeat::Harmless | Repeat::Harmful => history.fail(self.maybe_applied, cause),
        }
    }
}

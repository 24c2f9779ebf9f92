//! Long polls: queries that a server answers only when something has happened.
//!
//! A server that hangs looks like one that has no news. So a wait consists of short *slices*, each of
//! which the server must answer. Unlike a probe, that also works through a load balancer.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::service::{MAX_WAIT, WAIT_MS};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::request::{Path, Request};
use crate::{Client, Reply, Result, decode, waiting};

/// The length of a slice, if the client has few polls.
const SLICE: Duration = Duration::from_secs(1);
/// With many polls, a slice lasts up to this time for each. So they send about 100 requests a second.
const SPACING: Duration = Duration::from_millis(20);
/// An answer is final if it comes more than this before the end of its slice. Clocks differ a little.
const EARLY: Duration = Duration::from_millis(20);

impl Client {
    /// Sends a linearizable query that has the field `wait_ms`. Returns its final answer as soon as there
    /// is one, or else the current answer after `wait`, which is at most a minute. If a server fails
    /// or hangs, the client waits for the rest of the time at another one.
    ///
    /// The client's time limit begins after `wait`. A long poll has a connection of its own, and delays
    /// no other request.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quorate_client::Reply;
    /// use serde_json::Value;
    ///
    /// // Waits until the election has a leader.
    /// let (params, wait) = ([("name", "scheduler")], Duration::from_secs(10));
    /// let answer: Reply<Value> = client.long_poll("locks", "leader", &params, wait).await?;
    /// println!("{}", answer.data["leader"]);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn long_poll<T: DeserializeOwned>(
        &self,
        service: &str,
        query: &str,
        params: &[(&str, &str)],
        wait: Duration,
    ) -> Result<Reply<T>> {
        self.long_poll_until(service, query, params, wait, |_: &T| false).await
    }

    /// Like [`Self::long_poll`]. `is_final` saves a request if the answer comes at the end of a slice.
    pub(crate) async fn long_poll_until<T: DeserializeOwned>(
        &self,
        service: &str,
        query: &str,
        params: &[(&str, &str)],
        wait: Duration,
        is_final: impl Fn(&T) -> bool,
    ) -> Result<Reply<T>> {
        let params = params.iter().filter(|(key, _)| *key != WAIT_MS);
        let params = params.map(|(key, value)| (*key, (*value).to_owned())).collect();
        let mut request = Request::get(Path::service(service, query), params);
        let (until, _counted) = (Instant::now() + wait.min(MAX_WAIT), Arc::clone(&self.inner.polls));
        let mut round_trip = Duration::ZERO;
        loop {
            // Only a slice that is longer than a round trip can end early.
            let end = until.min(Instant::now() + slice(self.open_polls()) + 2 * round_trip);
            request.wait_until = Some(end);
            let answer = match self.call(&request, until + self.timeout).await {
                Err(error) if error.awaits_token() && Instant::now() < until => {
                    waiting::pause(&error).await;
                    continue;
                }
                answer => answer?,
            };
            let now = Instant::now();
            round_trip = (now + EARLY).saturating_duration_since(end.max(answer.asked));
            let reply: Reply<T> = decode(answer, false)?;
            if round_trip.is_zero() || end.max(now) >= until || is_final(&reply.data) {
                return Ok(reply);
            }
        }
    }

    /// The number of long polls that this client has open.
    pub(crate) fn open_polls(&self) -> u32 {
        u32::try_from(Arc::strong_count(&self.inner.polls) - 1).unwrap_or(u32::MAX)
    }
}

/// The length of the next slice. It is random, so that one of many polls always ends soon.
pub(crate) fn slice(polls: u32) -> Duration {
    SLICE + (SPACING * polls).saturating_sub(SLICE).mul_f64(rand::random_range(0.0..1.0))
}

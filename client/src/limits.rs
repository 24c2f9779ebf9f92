//! Rate limits.

use std::time::Duration;

use quorate_services::limits::{Command, Limits, Shortage, Take, Taken};
use serde::Deserialize as _;
use tokio::time::{Instant, sleep};

use super::waiting::{is_final, warn_and_pause};
use super::{Client, Error, Reply, Result};

/// How long a wait retries one command, which its session applies only once.
const LONGEST_TAKE: Duration = Duration::from_secs(60);
/// How often a long wait asks again, so that it notices a reset or a permanent error.
const LONGEST_SLEEP: Duration = Duration::from_secs(5);

impl Client {
    /// Takes tokens from the bucket of a rate limit.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quorate_services::limits::Take;
    ///
    /// let request = Take::new("api/ada", 100, Duration::from_secs(60)).burst(20);
    /// match client.take(&request).await {
    ///     Ok(taken) => println!("{} requests are left", taken.remaining),
    ///     Err(error) => match error.retry_after() {
    ///         Some(wait) => println!("retry in {wait:?}"),
    ///         None => return Err(error),
    ///     },
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// The refusal `rate_limited` if the bucket has too few tokens; otherwise as [`Client::command`].
    pub async fn take(&self, take: &Take) -> Result<Reply<Taken>> {
        self.service::<Limits>().call(&Command::Take(take.clone())).await
    }

    /// Like [`Client::take`], but waits for the tokens, also through an outage. Callers that wait form
    /// no queue. After an unknown outcome it takes again, which can waste tokens, but never exceeds the rate.
    ///
    /// # Errors
    /// The refusal `rate_limited` as soon as it is clear that the tokens will not come within `wait`.
    pub async fn take_within(&self, take: &Take, wait: Duration) -> Result<Reply<Taken>> {
        let begun = Instant::now();
        let left = || wait.saturating_sub(begun.elapsed());
        loop {
            let client = self.with_timeout(left().min(LONGEST_TAKE).max(self.timeout));
            let error = match client.take(take).await {
                Ok(taken) => return Ok(taken),
                Err(error) => error,
            };
            match error.retry_after() {
                Some(pause) if pause <= left() => sleep(pause.min(LONGEST_SLEEP)).await,
                None if !is_final(self, &error) && !left().is_zero() => {
                    warn_and_pause(&take.name, &error).await
                }
                _ => return Err(error),
            }
        }
    }

    /// Fills the bucket of a rate limit.
    pub async fn reset_limit(&self, name: &str) -> Result<()> {
        self.service::<Limits>().call::<Taken>(&Command::Reset { name: name.to_owned() }).await.map(drop)
    }
}

impl Error {
    /// After the refusal `rate_limited`: the time until the bucket has enough tokens.
    pub fn retry_after(&self) -> Option<Duration> {
        let refused = self.refused().filter(|_| self.is_refusal("rate_limited"))?;
        let shortage = Shortage::deserialize(refused.current.as_ref()?).ok()?;
        Some(Duration::from_millis(shortage.retry_after_ms))
    }
}

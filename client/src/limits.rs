//! Rate limits.

use std::time::Duration;

use quorate_services::limits::{Command, Limits, Shortage, Take, Taken};
use serde::Deserialize as _;
use tokio::time::{Instant, sleep};

use super::{Client, Error, Reply, Result};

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

    /// Like [`Client::take`], but waits for the tokens. Callers that wait form no queue.
    ///
    /// # Errors
    /// The refusal `rate_limited` as soon as it is clear that the tokens will not come within `wait`.
    pub async fn take_within(&self, take: &Take, wait: Duration) -> Result<Reply<Taken>> {
        let begun = Instant::now();
        loop {
            let result = self.take(take).await;
            match result.as_ref().err().and_then(Error::retry_after) {
                Some(pause) if pause <= wait.saturating_sub(begun.elapsed()) => sleep(pause).await,
                _ => return result,
            }
        }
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

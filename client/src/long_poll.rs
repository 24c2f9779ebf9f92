//! Long polls: queries that a server answers only when something has happened.

use std::time::Duration;

use quorate_api::service::{MAX_WAIT, WAIT_MS};
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use crate::request::{Path, Request};
use crate::{Client, Reply, Result, decode};

impl Client {
    /// Sends a linearizable query that has the field `wait_ms`. Returns its final answer as soon as there
    /// is one, or else the current answer after `wait`, which is at most a minute. If a server fails,
    /// the client waits for the rest of the time at another one. It notices a server that hangs only
    /// after `wait`.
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
        let params = params.iter().filter(|(key, _)| *key != WAIT_MS);
        let params = params.map(|(key, value)| (*key, (*value).to_owned())).collect();
        let until = Instant::now() + wait.min(MAX_WAIT);
        let request =
            Request { wait_until: Some(until), ..Request::get(Path::service(service, query), params) };
        decode(self.call(&request, until + self.timeout).await?, false)
    }
}

//! Atomic batches: commands of any services, of which the cluster applies all or none.

use quorate_api::batch::FailedCommand;
use serde::Deserialize as _;
use serde_json::Value;

use crate::commands::Commands;
use crate::{BatchCommand, Client, Error, Reply, Result, decode};

impl Client {
    /// Applies up to 1,024 commands of any services, in order and exactly once, or none of
    /// them. Returns their replies.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::BatchCommand;
    /// use serde_json::json;
    ///
    /// let seat = BatchCommand::new("keys", "minus", json!({"counter": "seats", "amount": 1, "min": 0}));
    /// let ticket = BatchCommand::new("jobs", "submit", json!({"queue": "tickets", "payload": "ada"}));
    /// let replies = client.atomic(&[seat, ticket]).await?;
    /// println!("job {} sends the ticket", replies[1]["id"]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If a command is refused, its refusal, and [`Error::failed_command`] names it. Otherwise as
    /// [`Client::command`].
    pub async fn atomic(&self, commands: &[BatchCommand]) -> Result<Reply<Vec<Value>>> {
        decode(self.send(&Commands::Atomic { commands, idempotency_key: None }).await?.answer, true)
    }
}

impl Error {
    /// The command that made an [atomic batch](Client::atomic) fail. `None` if the error concerns the
    /// whole batch, as a lost fence does.
    pub fn failed_command(&self) -> Option<FailedCommand> {
        FailedCommand::deserialize(&self.refused()?.problem).ok()
    }
}

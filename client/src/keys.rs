//! Counters and registers that expire, have bounds, and change together.

use quorate_services::keys::{Command, Key, Keys, Operation, Outcome, Query, Transacted, Transaction};

use super::{Client, ReadLevel, Reply, Result};

impl Client {
    /// Runs one operation on a counter or register.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use std::time::Duration;
    ///
    /// use quorate_services::keys::{Amount, Expiry, Key, Operation};
    ///
    /// let half_a_minute = Expiry::ttl(Duration::from_secs(30));
    /// client.change_key(Operation::set(Key::register("code/ada"), "4711", half_a_minute)).await?;
    /// match client.change_key(Operation::minus("seats", Amount::new(1).min(0))).await {
    ///     Err(error) if error.is_refusal("out_of_bounds") => println!("sold out"),
    ///     result => println!("{:?} seats are left", result?.value),
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn change_key(&self, operation: Operation) -> Result<Reply<Outcome>> {
        self.service::<Keys>().call(&Command::from(operation)).await
    }

    /// Runs a transaction. A condition that does not hold is no error: see [`Transacted::succeeded`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::keys::{Condition, Operation, Transaction};
    ///
    /// let transfer = Transaction::new()
    ///     .when(Condition::at_least("ada", 10))
    ///     .then(Operation::minus("ada", 10))
    ///     .then(Operation::add("bob", 10));
    /// if !client.transaction(&transfer).await?.succeeded {
    ///     println!("ada has too little");
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::command`]. If an operation is refused, so is the transaction.
    pub async fn transaction(&self, transaction: &Transaction) -> Result<Reply<Transacted>> {
        self.service::<Keys>().call(&Command::Transaction(transaction.clone())).await
    }

    /// Reads the value of a key, and when it expires.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn key(&self, key: &Key, level: ReadLevel) -> Result<Reply<Outcome>> {
        self.service::<Keys>().ask(&Query::Get(key.clone()), level).await
    }

    /// Like [`Client::key`], without the text of a register.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn ttl(&self, key: &Key, level: ReadLevel) -> Result<Reply<Outcome>> {
        self.service::<Keys>().ask(&Query::Ttl(key.clone()), level).await
    }
}

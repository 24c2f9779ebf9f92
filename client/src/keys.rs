//! Counters and registers that expire, have bounds, and change together.

use quorate_services::keys::{
    Command, Key, Keys, MAX_OPERATIONS, Operation, Outcome, Query, Transacted, Transaction,
};

use super::{Client, Error, ReadLevel, Reply, Result};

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

    /// Reads counters, in the order of `names`. An absent counter is 0. Up to 128 are one snapshot.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn get_counters(&self, names: &[impl AsRef<str>]) -> Result<Vec<i64>> {
        let keys: Vec<Key> = names.iter().map(|name| Key::counter(name.as_ref())).collect();
        let outcomes = self.get_keys(&keys).await?.into_iter();
        Ok(outcomes.map(|outcome| outcome.value.and_then(|value| value.as_number()).unwrap_or(0)).collect())
    }

    /// Reads registers, in the order of `names`. Up to 128, with 32 KiB in all, are one snapshot.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn get_registers(&self, names: &[impl AsRef<str>]) -> Result<Vec<Option<Vec<u8>>>> {
        let keys: Vec<Key> = names.iter().map(|name| Key::register(name.as_ref())).collect();
        let outcomes = self.get_keys(&keys).await?.into_iter();
        Ok(outcomes.map(|outcome| outcome.value?.as_bytes().map(<[u8]>::to_vec)).collect())
    }

    /// Reads keys in as few transactions as their sizes allow.
    async fn get_keys(&self, keys: &[Key]) -> Result<Vec<Outcome>> {
        let (client, mut outcomes) = (self.unfenced(), Vec::with_capacity(keys.len()));
        let mut chunks: Vec<&[Key]> = keys.chunks(MAX_OPERATIONS).rev().collect();
        while let Some(chunk) = chunks.pop() {
            if let [key] = chunk {
                outcomes.push(client.key(key, ReadLevel::Linearizable).await?.data);
                continue;
            }
            let gets = chunk.iter().cloned().map(Operation::get).fold(Transaction::new(), Transaction::then);
            match client.transaction(&gets).await {
                Err(error) if error.is_refusal("too_large") => {
                    chunks.extend(chunk.chunks(chunk.len().div_ceil(2)).rev());
                }
                // It changes nothing, so its outcome is never unknown.
                reply => outcomes.extend(reply.map_err(Error::before_sending)?.data.results),
            }
        }
        Ok(outcomes)
    }
}

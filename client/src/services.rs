//! Handles on counters and registers.

use quorate_services::{counter, register};
use serde::{Deserialize, Serialize};

use super::{Client, ReadLevel, Reply, Result};

/// A handle on one counter: a signed 64-bit number. A counter that does not exist has the value 0.
#[derive(Debug, Clone)]
pub struct Counter {
    client: Client,
    name: String,
}

/// The reply to a command on a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterReply {
    /// The value before the command.
    pub previous: i64,
    /// The value after the command.
    pub value: i64,
    /// The revision of the command.
    pub revision: u64,
}

/// The value of a counter.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterValue {
    /// The value; 0 if the counter does not exist.
    pub value: i64,
    /// The revision at which it was read.
    pub revision: u64,
}

/// A counter in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterRow {
    /// The counter's name.
    pub name: String,
    /// The counter's value.
    pub value: i64,
}

/// A page of counters, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CounterRows {
    /// The counters on this page.
    pub counters: Vec<CounterRow>,
    /// The name to pass as [`ListQuery::after`] for the next page, if there is one.
    #[serde(default)]
    pub next: Option<String>,
    /// The revision at which they were read.
    pub revision: u64,
}

impl Counter {
    /// Adds an amount, which may be negative. Refused with `overflow` if the result exceeds 64
    /// bits.
    pub async fn add(&self, amount: i64) -> Result<Reply<CounterReply>> {
        self.send(counter::Command::Add { name: self.name.clone(), amount }).await
    }

    /// Subtracts an amount, which may be negative. Refused with `overflow` if the result exceeds 64
    /// bits.
    pub async fn minus(&self, amount: i64) -> Result<Reply<CounterReply>> {
        self.send(counter::Command::Minus { name: self.name.clone(), amount }).await
    }

    /// Sets the value.
    pub async fn set(&self, value: i64) -> Result<Reply<CounterReply>> {
        self.send(counter::Command::Set { name: self.name.clone(), value }).await
    }

    /// Sets the value if the current value is `expect`. Otherwise, refused with `compare_failed`
    /// and the current value.
    pub async fn compare_and_set(&self, expect: i64, value: i64) -> Result<Reply<CounterReply>> {
        self.send(counter::Command::CompareAndSet { name: self.name.clone(), expect, value }).await
    }

    /// Deletes the counter.
    pub async fn delete(&self) -> Result<Reply<CounterReply>> {
        self.send(counter::Command::Delete { name: self.name.clone() }).await
    }

    /// Reads the value.
    pub async fn get(&self, level: ReadLevel) -> Result<Reply<CounterValue>> {
        self.client.query("counter", "get", &[("name", &self.name)], level).await
    }

    async fn send(&self, command: counter::Command) -> Result<Reply<CounterReply>> {
        self.client.service::<counter::Counter>().call(&command).await
    }
}

/// A handle on one register, which holds a text or nothing.
#[derive(Debug, Clone)]
pub struct Register {
    client: Client,
    name: String,
}

/// The reply to a command on a register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterReply {
    /// The text before the command, if the service returns it.
    #[serde(default)]
    pub previous: Option<String>,
    /// The text after the command. `None` after a delete, or if the text is binary or above 1 KiB.
    #[serde(default)]
    pub text: Option<String>,
    /// The length in bytes of the text after the command.
    #[serde(default)]
    pub length: Option<u64>,
    /// The revision of the command.
    pub revision: u64,
}

/// The text of a register.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterText {
    /// The text. `None` if the register does not exist.
    pub text: Option<String>,
    /// The revision at which it was read.
    pub revision: u64,
}

/// A register in a list.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRow {
    /// The register's name.
    pub name: String,
    /// The register's text.
    pub text: String,
}

/// A page of registers, sorted by name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RegisterRows {
    /// The registers on this page.
    pub registers: Vec<RegisterRow>,
    /// The name to pass as [`ListQuery::after`] for the next page, if there is one.
    #[serde(default)]
    pub next: Option<String>,
    /// The revision at which they were read.
    pub revision: u64,
}

impl Register {
    /// Sets the text.
    pub async fn set(&self, text: &str) -> Result<Reply<RegisterReply>> {
        self.send(register::Command::Set { name: self.name.clone(), text: text.to_owned() }).await
    }

    /// Appends to the text.
    pub async fn append(&self, text: &str) -> Result<Reply<RegisterReply>> {
        self.send(register::Command::Append { name: self.name.clone(), text: text.to_owned() }).await
    }

    /// Sets the text if the current text is `expect`. `None` stands for a register that does not
    /// exist. Otherwise, refused with `compare_failed` and the current text.
    pub async fn compare_and_set(&self, expect: Option<&str>, text: &str) -> Result<Reply<RegisterReply>> {
        let (expect, text) = (expect.map(str::to_owned), text.to_owned());
        self.send(register::Command::CompareAndSet { name: self.name.clone(), expect, text }).await
    }

    /// Deletes the register.
    pub async fn delete(&self) -> Result<Reply<RegisterReply>> {
        self.send(register::Command::Delete { name: self.name.clone() }).await
    }

    /// Reads the text. A binary value is refused with `binary`; [`Client::key`] reads it.
    pub async fn get(&self, level: ReadLevel) -> Result<Reply<RegisterText>> {
        self.client.query("register", "get", &[("name", &self.name)], level).await
    }

    async fn send(&self, command: register::Command) -> Result<Reply<RegisterReply>> {
        self.client.service::<register::Register>().call(&command).await
    }
}

/// Selects a page of counters or registers.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ListQuery {
    /// Only names that begin with this.
    pub prefix: String,
    /// Only names after this one.
    pub after: Option<String>,
    /// Maximum number of results, up to 1,000. `None`: the servers' default.
    pub limit: Option<u32>,
}

impl Client {
    /// Returns the OpenAPI 3.1 description of a server and its services. This also works without a
    /// primary.
    pub async fn openapi(&self) -> Result<Reply<serde_json::Value>> {
        self.get(quorate_api::paths::OPENAPI, Vec::new()).await
    }

    /// Returns a handle on the counter with this name.
    ///
    /// This loop doubles a counter, even if other clients change it at the same time:
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::ReadLevel;
    ///
    /// let hits = client.counter("hits");
    /// let doubled = loop {
    ///     let value = hits.get(ReadLevel::Linearizable).await?.value;
    ///     match hits.compare_and_set(value, value * 2).await {
    ///         Err(error) if error.is_refusal("compare_failed") => continue,
    ///         result => break result?.value,
    ///     }
    /// };
    /// # Ok(())
    /// # }
    /// ```
    pub fn counter(&self, name: impl Into<String>) -> Counter {
        Counter { client: self.clone(), name: name.into() }
    }

    /// Returns a handle on the register with this name.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::ReadLevel;
    ///
    /// let greeting = client.register("greeting");
    /// greeting.set("hello").await?;
    /// greeting.append(", world").await?;
    /// println!("{:?}", greeting.get(ReadLevel::Linearizable).await?.text);
    /// # Ok(())
    /// # }
    /// ```
    pub fn register(&self, name: impl Into<String>) -> Register {
        Register { client: self.clone(), name: name.into() }
    }

    /// Lists counters.
    pub async fn counters(&self, list: &ListQuery, level: ReadLevel) -> Result<Reply<CounterRows>> {
        self.list("counter", list, level).await
    }

    /// Lists registers. Those with binary values are only in the [`body`](Reply::body), as `binary`.
    pub async fn registers(&self, list: &ListQuery, level: ReadLevel) -> Result<Reply<RegisterRows>> {
        self.list("register", list, level).await
    }

    pub(crate) async fn list<T: serde::de::DeserializeOwned>(
        &self,
        service: &str,
        list: &ListQuery,
        level: ReadLevel,
    ) -> Result<Reply<T>> {
        let limit = list.limit.map(|limit| limit.to_string());
        let mut params = Vec::new();
        if !list.prefix.is_empty() {
            params.push(("prefix", list.prefix.as_str()));
        }
        params.extend(list.after.as_deref().map(|after| ("after", after)));
        params.extend(limit.as_deref().map(|limit| ("limit", limit)));
        self.query(service, "list", &params, level).await
    }
}

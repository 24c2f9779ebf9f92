//! Builds an atomic batch from typed calls.

use std::marker::PhantomData;

use quorate_service::Service;
use quorate_services::keys::{self, Keys, Operation, Outcome, Transacted, Transaction};
use quorate_services::limits::{self, Limits, Take, Taken};
use quorate_services::queues::{self, Enqueue, Queues};
use quorate_services::{counter, jobs, kv, register};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use crate::commands::Commands;
use crate::typed::named;
use crate::{BatchCommand, Client, CounterReply, NewJob, RegisterReply, Reply, Result, Submitted, decode};

/// Commands that the cluster applies together, or not at all. Its methods only record them, and
/// [`Client::execute`] sends them.
///
/// ```no_run
/// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
/// use quorate_client::{NewJob, Pipeline};
/// use quorate_services::keys::{Amount, Operation};
///
/// let mut order = Pipeline::new().idempotency_key("order-17");
/// order.change_key(Operation::minus("seats", Amount::new(1).min(0)));
/// let ticket = order.submit(&NewJob { queue: "tickets".into(), payload: "ada".into(), ..NewJob::default() });
/// let replies = client.execute(&order).await?;
/// println!("job {} sends the ticket", replies.get(&ticket)?.id);
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Default)]
pub struct Pipeline {
    pub(crate) commands: Vec<BatchCommand>,
    idempotency_key: Option<String>,
}

/// Stands for the reply to a command of a [`Pipeline`]. [`Executed::get`] returns that reply.
#[derive(Debug)]
pub struct Pending<T> {
    index: usize,
    reply: PhantomData<fn() -> T>,
}

/// The replies to the commands of a [`Pipeline`].
#[derive(Debug, Clone)]
pub struct Executed(Reply<Vec<Value>>);

impl Executed {
    /// Returns the reply to one command.
    ///
    /// # Errors
    /// If the reply does not have the type `T`, or `pending` is from another pipeline.
    pub fn get<T: DeserializeOwned>(&self, pending: &Pending<T>) -> Result<T> {
        T::deserialize(self.0.get(pending.index).unwrap_or(&Value::Null)).map_err(|error| {
            crate::unreadable_reply(&self.0.server, format!("unexpected reply: {error}"), true)
        })
    }
}

impl Client {
    /// Applies all commands of a pipeline or none, as [`Client::atomic`] does.
    ///
    /// # Errors
    /// As [`Client::atomic`]. Refused with `idempotency_key_reused` if other commands have used its key.
    pub async fn execute(&self, pipeline: &Pipeline) -> Result<Executed> {
        let Pipeline { commands, idempotency_key } = pipeline;
        let batch = Commands::Atomic { commands, idempotency_key: idempotency_key.as_deref() };
        decode(self.send(&batch).await?.answer, true).map(Executed)
    }
}

impl Pipeline {
    /// Creates an empty pipeline.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets a key of 1 to 256 printable ASCII characters. For 24 hours, the same commands with the same key
    /// get the first replies and change nothing, from any process with this access token.
    #[must_use]
    pub fn idempotency_key(self, key: impl Into<String>) -> Self {
        Self { idempotency_key: Some(key.into()), ..self }
    }

    /// Records a command of any service. `T` is the type of its reply, as for [`Typed::call`](crate::Typed::call).
    ///
    /// # Errors
    /// If the command cannot be written as JSON.
    pub fn call<S: Service, T>(&mut self, command: &S::Command) -> Result<Pending<T>> {
        let (name, fields) = named(command)?;
        Ok(self.push(BatchCommand::new(S::NAME, name, fields)))
    }

    /// A built-in command can always be written as JSON. Otherwise the cluster would refuse the batch.
    fn built_in<S: Service, T>(&mut self, command: &S::Command) -> Pending<T> {
        let (name, fields) = named(command).unwrap_or_default();
        self.push(BatchCommand::new(S::NAME, name, fields))
    }

    fn push<T>(&mut self, command: BatchCommand) -> Pending<T> {
        self.commands.push(command);
        Pending { index: self.commands.len() - 1, reply: PhantomData }
    }

    /// Like [`Client::kv`].
    pub fn kv(&mut self) -> PipelineKv<'_> {
        PipelineKv { pipeline: self }
    }

    /// Like [`Client::counter`].
    pub fn counter(&mut self, name: impl Into<String>) -> PipelineCounter<'_> {
        PipelineCounter { pipeline: self, name: name.into() }
    }

    /// Like [`Client::register`].
    pub fn register(&mut self, name: impl Into<String>) -> PipelineRegister<'_> {
        PipelineRegister { pipeline: self, name: name.into() }
    }

    /// Like [`Client::change_key`].
    pub fn change_key(&mut self, operation: Operation) -> Pending<Outcome> {
        self.built_in::<Keys, _>(&operation.into())
    }

    /// Like [`Client::transaction`].
    pub fn transaction(&mut self, transaction: &Transaction) -> Pending<Transacted> {
        self.built_in::<Keys, _>(&keys::Command::Transaction(transaction.clone()))
    }

    /// Like [`Client::take`].
    pub fn take(&mut self, take: &Take) -> Pending<Taken> {
        self.built_in::<Limits, _>(&limits::Command::Take(take.clone()))
    }

    /// Like [`Jobs::submit`](crate::Jobs::submit).
    pub fn submit(&mut self, job: &NewJob) -> Pending<Submitted> {
        self.built_in::<jobs::Jobs, _>(&job.command())
    }

    /// Like [`Jobs::enqueue`](crate::Jobs::enqueue). A taken unique key does not refuse the other commands.
    pub fn enqueue(&mut self, job: Enqueue) -> Pending<queues::Submitted> {
        self.built_in::<Queues, _>(&queues::Command::Enqueue(job))
    }
}

/// Records a command on a key, with the methods of [`Kv`](crate::Kv).
#[derive(Debug)]
pub struct PipelineKv<'a> {
    pipeline: &'a mut Pipeline,
}

/// The reply to a write of a key in a pipeline.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct KvWritten {
    /// False if a delete has found no key.
    pub changed: bool,
    /// The new revision of the key; 0 after a delete, and `None` before cluster version 7.
    pub mod_revision: Option<u64>,
}

/// The reply to a read of a key in a pipeline.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[non_exhaustive]
pub struct KvRead {
    /// The revision of the key's last write; 0 if it is absent, and `None` before cluster version 7.
    pub mod_revision: Option<u64>,
    /// The bytes, which are digits for a number. `None` if the key does not exist.
    pub value: Option<keys::Value>,
}

impl PipelineKv<'_> {
    /// Reads a value of up to 32 KiB, as the earlier commands have left it.
    pub fn get(self, key: &str) -> Pending<KvRead> {
        self.pipeline.built_in::<kv::Kv, _>(&kv::Command::Get(kv::Name::new(key)))
    }

    /// Replaces the value.
    pub fn set(self, key: &str, value: impl Into<keys::Value>) -> Pending<KvWritten> {
        self.set_with(kv::Set::new(key, value))
    }

    /// If the condition does not hold, the whole pipeline is refused with `compare_failed`.
    pub fn set_with(self, set: kv::Set) -> Pending<KvWritten> {
        self.pipeline.built_in::<kv::Kv, _>(&kv::Command::Set(set))
    }

    /// Removes the key, if it exists.
    pub fn delete(self, key: &str) -> Pending<KvWritten> {
        self.delete_with(kv::Delete::new(key))
    }

    /// Like [`Self::delete`], with a condition. If that does not hold, the pipeline is refused.
    pub fn delete_with(self, delete: kv::Delete) -> Pending<KvWritten> {
        self.pipeline.built_in::<kv::Kv, _>(&kv::Command::Delete(delete))
    }
}

/// Records a command on a counter, with the methods of [`Counter`](crate::Counter).
#[derive(Debug)]
pub struct PipelineCounter<'a> {
    pipeline: &'a mut Pipeline,
    name: String,
}

impl PipelineCounter<'_> {
    /// Adds an amount, which may be negative.
    #[expect(clippy::should_implement_trait, reason = "it has the name of `Counter::add`")]
    pub fn add(self, amount: i64) -> Pending<CounterReply> {
        self.record(|name| counter::Command::Add { name, amount })
    }

    /// Subtracts an amount, which may be negative.
    pub fn minus(self, amount: i64) -> Pending<CounterReply> {
        self.record(|name| counter::Command::Minus { name, amount })
    }

    /// Sets the value.
    pub fn set(self, value: i64) -> Pending<CounterReply> {
        self.record(|name| counter::Command::Set { name, value })
    }

    /// Sets the value. If the current value is not `expect`, the whole pipeline is refused.
    pub fn compare_and_set(self, expect: i64, value: i64) -> Pending<CounterReply> {
        self.record(|name| counter::Command::CompareAndSet { name, expect, value })
    }

    /// Deletes the counter.
    pub fn delete(self) -> Pending<CounterReply> {
        self.record(|name| counter::Command::Delete { name })
    }

    fn record(self, command: impl FnOnce(String) -> counter::Command) -> Pending<CounterReply> {
        self.pipeline.built_in::<counter::Counter, _>(&command(self.name))
    }
}

/// Records a command on a register, with the methods of [`Register`](crate::Register).
#[derive(Debug)]
pub struct PipelineRegister<'a> {
    pipeline: &'a mut Pipeline,
    name: String,
}

impl PipelineRegister<'_> {
    /// Sets the text.
    pub fn set(self, text: &str) -> Pending<RegisterReply> {
        self.record(|name| register::Command::Set { name, text: text.to_owned() })
    }

    /// Appends to the text.
    pub fn append(self, text: &str) -> Pending<RegisterReply> {
        self.record(|name| register::Command::Append { name, text: text.to_owned() })
    }

    /// Sets the text. If the current text is not `expect`, the whole pipeline is refused.
    pub fn compare_and_set(self, expect: Option<&str>, text: &str) -> Pending<RegisterReply> {
        let expect = expect.map(str::to_owned);
        self.record(|name| register::Command::CompareAndSet { name, expect, text: text.to_owned() })
    }

    /// Deletes the register.
    pub fn delete(self) -> Pending<RegisterReply> {
        self.record(|name| register::Command::Delete { name })
    }

    fn record(self, command: impl FnOnce(String) -> register::Command) -> Pending<RegisterReply> {
        self.pipeline.built_in::<register::Register, _>(&command(self.name))
    }
}

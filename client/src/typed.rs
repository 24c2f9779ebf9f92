//! Typed access to any service.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::time::Duration;

use quorate_service::Service;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;

use crate::{
    BatchCommand, BatchResult, Client, Event, Position, ReadLevel, Reply, Result, Watch, bad_request,
};

/// A handle on the service `S`, with its types for commands and queries.
pub struct Typed<S> {
    client: Client,
    service: PhantomData<fn() -> S>,
}

impl Client {
    /// Returns a handle on the service `S`. The services that come with Quorate also have handles
    /// of their own, such as [`Client::counter`].
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::{ReadLevel, Reply};
    /// use quorate_services::counter::{Command, Counter, Query};
    /// use serde_json::Value;
    ///
    /// let counters = client.service::<Counter>();
    /// let reply: Reply<Value> = counters.call(&Command::Add { name: "hits".to_owned(), amount: 5 }).await?;
    /// println!("{} on {}", reply.data["value"], reply.server);
    /// let get = Query::Get { name: "hits".to_owned() };
    /// let answer: Reply<Value> = counters.ask(&get, ReadLevel::Linearizable).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn service<S: Service>(&self) -> Typed<S> {
        Typed { client: self.clone(), service: PhantomData }
    }
}

impl<S: Service> Typed<S> {
    /// Sends a command, which is applied exactly once. `T` is the type of the reply. If the
    /// service's reply type is an enum, use a struct with the fields of the variant that belongs to
    /// the command.
    ///
    /// # Errors
    /// As [`Client::command`].
    pub async fn call<T: DeserializeOwned>(&self, command: &S::Command) -> Result<Reply<T>> {
        // Most commands have fields. Their text is passed on as it is, without a tree of values.
        let tagged = serde_json::to_string(command).unwrap_or_default();
        if let Ok(mut variants) = serde_json::from_str::<BTreeMap<&str, &RawValue>>(&tagged)
            && let Some((name, fields)) = variants.pop_first().filter(|_| variants.is_empty())
        {
            return self.client.command(S::NAME, name, fields).await;
        }
        let (name, fields) = named(command)?;
        self.client.command(S::NAME, &name, &fields).await
    }

    /// Sends many commands as one log entry.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::counter::{Command, Counter};
    ///
    /// let adds = ["hits", "visits"].map(|name| Command::Add { name: name.to_owned(), amount: 1 });
    /// for result in client.service::<Counter>().batch(&adds).await?.data {
    ///     match result {
    ///         Ok(reply) => println!("{}", reply["value"]),
    ///         Err(refused) => println!("refused: {refused}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::batch`].
    pub async fn batch(&self, commands: &[S::Command]) -> Result<Reply<Vec<BatchResult>>> {
        let commands = commands.iter().map(|command| self.batch_command(command));
        self.client.batch(&commands.collect::<Result<Vec<_>>>()?).await
    }

    /// Converts a command for [`Client::atomic`] or [`Task::on_complete`](crate::Task::on_complete),
    /// where it can stand beside those of other services.
    ///
    /// # Errors
    /// If the command cannot be written as JSON.
    pub fn batch_command(&self, command: &S::Command) -> Result<BatchCommand> {
        let (name, fields) = named(command)?;
        Ok(BatchCommand::new(S::NAME, name, fields))
    }

    /// Sends a query. `T` is the type of the answer, as for [`Typed::call`].
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn ask<T: DeserializeOwned>(&self, query: &S::Query, level: ReadLevel) -> Result<Reply<T>> {
        let (name, params) = parameters(query)?;
        let params: Vec<(&str, &str)> = params.iter().map(|(field, value)| (&**field, &**value)).collect();
        self.client.query(S::NAME, &name, &params, level).await
    }

    /// Sends a query that can wait, as [`Client::long_poll`] does. `wait` replaces its field `wait_ms`.
    ///
    /// # Errors
    /// As [`Client::query`].
    pub async fn long_poll<T: DeserializeOwned>(&self, query: &S::Query, wait: Duration) -> Result<Reply<T>> {
        let (name, params) = parameters(query)?;
        let params: Vec<(&str, &str)> = params.iter().map(|(field, value)| (&**field, &**value)).collect();
        self.client.long_poll(S::NAME, &name, &params, wait).await
    }

    /// Watches the service's events on these topics, or on all topics if there are none. The watch
    /// begins after the position `from`. With `None`, it begins at the first call of `next`. `E` is
    /// the type of the events' data.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::counter::Counter;
    ///
    /// #[derive(serde::Deserialize)]
    /// struct Changed {
    ///     value: i64,
    /// }
    ///
    /// let mut watch = client.service::<Counter>().watch::<Changed>(&["hits", "visits"], None);
    /// let event = watch.next().await?;
    /// println!("{} is now {}", event.topic, event.data.value);
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch<E: DeserializeOwned>(&self, topics: &[&str], from: Option<Position>) -> TypedWatch<E> {
        TypedWatch { watch: self.client.watch(S::NAME, topics, from), event: PhantomData }
    }

    /// Like [`Typed::watch`], for all topics that begin with `prefix`.
    pub fn watch_prefix<E: DeserializeOwned>(&self, prefix: &str, from: Option<Position>) -> TypedWatch<E> {
        TypedWatch { watch: self.client.watch_prefix(S::NAME, prefix, from), event: PhantomData }
    }
}

/// A [`Watch`] with typed events.
#[derive(Debug)]
pub struct TypedWatch<E> {
    watch: Watch,
    event: PhantomData<fn() -> E>,
}

impl<E: DeserializeOwned> TypedWatch<E> {
    /// Waits for the next event, like [`Watch::next`].
    ///
    /// # Errors
    /// As [`Watch::next`], and if the event's data does not match `E`. The next call continues
    /// after this event.
    pub async fn next(&mut self) -> Result<Event<E>> {
        let Event { position, topic, data } = self.watch.next().await?;
        let data = serde_json::from_value(data).map_err(|error| {
            bad_request(format!(
                "the data of event {position} ({topic}) does not match the expected type: {error}"
            ))
        })?;
        Ok(Event { position, topic, data })
    }
}

/// Returns the name of a query, and its fields as the parameters of a URL, without those that are null.
fn parameters(query: &impl Serialize) -> Result<(String, Vec<(String, String)>)> {
    let (name, fields) = named(query)?;
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let fields = fields.as_object().into_iter().flatten().filter(|(_, value)| !value.is_null());
    Ok((name, fields.map(|(field, value)| (field.clone(), text(value))).collect()))
}

/// Returns the name of a command or query, which is that of its enum variant, and its fields as
/// JSON.
pub(crate) fn named(request: &impl Serialize) -> Result<(String, Value)> {
    match serde_json::to_value(request) {
        Ok(Value::String(name)) => Ok((name, Value::Object(serde_json::Map::new()))),
        Ok(Value::Object(tagged)) if tagged.len() == 1 => tagged
            .into_iter()
            .next()
            .ok_or_else(|| bad_request("the command or query has no name".to_owned())),
        Ok(other) => Err(bad_request(format!("{other} has no name; commands and queries must be enums"))),
        Err(error) => Err(bad_request(format!("the fields cannot be written as JSON: {error}"))),
    }
}

#[cfg(test)]
mod tests {
    use quorate_services::counter::{Command, Counter, Query};
    use quorate_stub::{Stub, usual};
    use serde_json::json;

    use super::*;

    #[tokio::test]
    async fn commands_and_queries_are_sent_with_their_names() {
        let stub = Stub::start(usual).await;
        let client = Client::builder().servers([stub.url()]).build().unwrap();
        let counters = client.service::<Counter>();
        let add = Command::Add { name: "hits".to_owned(), amount: 5 };
        let reply: Reply<Value> = counters.call(&add).await.unwrap();
        assert_eq!(reply.data["value"], 5);
        let get = Query::Get { name: "hits".to_owned() };
        let answer: Reply<Value> = counters.ask(&get, ReadLevel::Linearizable).await.unwrap();
        assert_eq!(answer.data["value"], 5);
        assert_eq!(stub.seen("/v1/counter/add")[0].body, json!({"name": "hits", "amount": 5}));
        assert!(stub.seen("/v1/counter/get")[0].query.contains("name=hits"));
    }
}

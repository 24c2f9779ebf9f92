//! `quorate client watch`: prints events as they happen.

use std::pin::pin;

use clap::Args;
use quorate_client::{Client, Position};
use serde_json::{Value, json};

use crate::cli::connection::connect::Connection;
use crate::cli::services::members;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::cli::text::terminal::cell;
use crate::config;
use quorate_agent::process::signals;

#[derive(Debug, Args)]
pub(crate) struct WatchArgs {
    /// Print only events of this topic, such as the name of a counter or register [default: all
    /// topics]
    topic: Option<String>,
    /// Print only events of the topics that begin with this text
    #[arg(long, conflicts_with = "topic")]
    prefix: Option<String>,
    /// Service whose events to print, such as counter or register
    #[arg(long, default_value = "counter")]
    service: String,
    /// Begin after this position, REVISION or REVISION.N, such as 6.0. 0: begin with the oldest
    /// event [default: print only new events]
    #[arg(long, value_name = "POSITION")]
    from: Option<Position>,
    /// Print each server that joins or leaves, instead of the events of a service
    #[arg(long, conflicts_with_all = ["topic", "prefix", "service", "from"])]
    members: bool,
    /// Exit after this number of events [default: never]
    #[arg(long, value_name = "N", value_parser = config::whole(0..=u64::MAX))]
    count: Option<u64>,
}

impl WatchArgs {
    /// Checks the topic. `--counter NAME` is another way to give the topic of a counter.
    pub(crate) fn check(&self, counter: Option<&str>) -> Result<(), CliError> {
        match (counter, &self.topic) {
            (Some(_), _) if self.members => Err(CliError::usage("--counter has no effect with --members")),
            (Some(_), _) if self.prefix.is_some() => Err(CliError::usage(
                "--counter selects one counter, and --prefix several; give only one of them",
            )),
            (Some(_), _) if self.service != "counter" => Err(CliError::usage(format!(
                "--counter is only for --service counter; give the topic of {} without a flag",
                self.service
            ))),
            (Some(_), Some(_)) => {
                Err(CliError::usage("TOPIC and --counter have the same meaning; give only one of them"))
            }
            _ => Ok(()),
        }
    }
}

/// Prints events until there are `--count` of them, until the reader of stdout closes the pipe, or
/// until Ctrl-C.
pub(crate) async fn run(
    client: &Client,
    arguments: &WatchArgs,
    counter: Option<&str>,
    connection: &Connection,
) -> Result<Exit, CliError> {
    let mut ended = pin!(signals::ended());
    let mut left = arguments.count.unwrap_or(u64::MAX);
    if arguments.members {
        let printing = async {
            members::follow(members::begin(client).await?, left, connection.json, Output::is_wanted).await
        };
        tokio::select! {
            printed = printing => printed?,
            () = &mut ended => {}
        }
        return Ok(Exit::Done);
    }
    let topic = arguments.topic.as_deref().or(counter);
    let begin = |from| match &arguments.prefix {
        Some(prefix) => client.watch_prefix(&arguments.service, prefix, from),
        None => client.watch(&arguments.service, topic.as_slice(), from),
    };
    let mut watch = begin(arguments.from);
    let mut received = false;
    let from_oldest = arguments.from.is_some_and(|from| from.revision == 0);
    while left > 0 {
        let event = tokio::select! {
            event = watch.next() => event,
            () = &mut ended => return Ok(Exit::Done),
        };
        let event = match event {
            Ok(event) => event,
            Err(error) => {
                if from_oldest
                    && !received
                    && let Some(oldest) = error.refused().and_then(|refused| refused.oldest)
                {
                    Output::note(&format!("events up to {oldest} are no longer kept; beginning after them"));
                    watch = begin(Some(oldest));
                    continue;
                }
                connection.output().refusal(&error)?;
                // The position has no meaning in another cluster.
                if let Some(last) = watch.position().filter(|_| received && !error.is_wrong_cluster()) {
                    let cluster =
                        client.cluster_id().map_or_else(String::new, |id| format!(" --cluster {id}"));
                    Output::note(&format!("to continue after the last event, add --from {last}{cluster}"));
                }
                return Err(error.into());
            }
        };
        received = true;
        let line = if connection.json {
            json!(event).to_string()
        } else {
            let expired = if event.data["expired"] == true { "\texpired" } else { "" };
            format!("{}\t{}\t{}{expired}", event.position, cell(&event.topic), cell(&shown(&event.data)))
        };
        if !Output::is_wanted(&line)? {
            return Ok(Exit::Done);
        }
        left -= 1;
    }
    Ok(Exit::Done)
}

/// Returns the value in an event. Returns all its data if there is no value, or if it says `what` has
/// happened, as the events of locks do.
fn shown(data: &Value) -> String {
    match data.get("value").or_else(|| data.get("text")).filter(|_| data.get("what").is_none()) {
        Some(Value::String(text)) => text.clone(),
        Some(Value::Null) if data["binary"] == true => format!("({} bytes of binary data)", data["length"]),
        Some(Value::Null) if data["length"].is_u64() => format!("({} bytes of text)", data["length"]),
        Some(Value::Null) => String::new(),
        Some(value) => value.to_string(),
        None => data.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_text_does_not_look_like_a_delete() {
        assert_eq!(shown(&json!({"name": "a", "text": null, "length": 2000})), "(2000 bytes of text)");
        assert_eq!(shown(&json!({"name": "a", "text": null, "length": null})), "");
    }
}

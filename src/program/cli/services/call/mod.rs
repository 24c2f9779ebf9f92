//! `quorate call` and `quorate query`: the commands and queries of any service of a server.

mod catalog;
mod fields;
mod show;

use std::time::Duration;

use clap::Args;
use quorate_api::service::WAIT_MS;
use quorate_client::{Client, Error, ReadLevel, Reply};
use quorate_machine::Registry;
use serde::de::IgnoredAny;

use self::catalog::{Catalog, Kind, Operation};
use crate::cli::connection::common::{self, ReadName};
use crate::cli::connection::connect::{CONNECTION, ConnectFlags, close, runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::connection::fences;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::config::{self, Config};

const CALL_HELP: &str = r#"Examples:
  quorate call                                  # the server's services
  quorate call counter                          # the commands of one, with their fields
  quorate call counter add name=hits amount=5
  quorate call counter add '{"name": "hits", "amount": 5}'

Each value is parsed as the type of its field: name=007 is a string, and amount=5 is a number. Write
lists and objects as JSON. If a field accepts strings and other types, a value is a string unless it
is valid JSON: value=5 is a number, and value='"5"' is a string.

The command is applied exactly once, even if it has to be sent again."#;
const QUERY_HELP: &str = "\
Examples:
  quorate query                                 # the server's services
  quorate query counter                         # the queries of one, with their fields
  quorate query counter get name=hits
  quorate query jobs list state=dead --read stale";

#[derive(Debug, Args)]
#[command(after_help = CALL_HELP)]
pub(crate) struct CallArgs {
    /// Name of the service. Without it, list the services
    service: Option<String>,
    /// Name of the command. Without it, list the service's commands
    command: Option<String>,
    /// Fields of the command, as key=value pairs or one JSON object; `-` reads up to 1 MiB of JSON from stdin
    #[arg(value_name = "KEY=VALUE|JSON")]
    fields: Vec<String>,
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    /// Apply the command only while the lock or the job with this fencing token is held [default:
    /// QUORATE_FENCE, which `quorate lock run` sets]
    #[arg(long, value_name = "TOKEN", value_parser = fences::token, help_heading = CONNECTION)]
    fence: Option<u64>,
    /// Use the session with this name, which only one client may use at a time. `off`: use no
    /// session [default: a new session]
    #[arg(long, value_name = "NAME|off", help_heading = CONNECTION)]
    session: Option<String>,
}

#[derive(Debug, Args)]
#[command(after_help = QUERY_HELP, mut_arg("copies", |copies| copies.hide(true)))]
pub(crate) struct QueryArgs {
    /// Name of the service. Without it, list the services
    service: Option<String>,
    /// Name of the query. Without it, list the service's queries
    query: Option<String>,
    /// Fields of the query
    #[arg(value_name = "KEY=VALUE")]
    fields: Vec<String>,
    /// Consistency of the read [default: linearizable]
    #[arg(long, value_name = "LEVEL")]
    read: Option<ReadName>,
    /// Maximum age of the data in a stale read, such as 1s [default: no limit]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    max_age: Option<Duration>,
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
}

/// Runs `quorate call`. `own` stands in for the services of a server that cannot describe them.
pub(crate) fn call(arguments: CallArgs, config: &Config, own: &Registry) -> Result<Exit, CliError> {
    let CallArgs { service, command, fields, connect, delivery, fence, session } = arguments;
    let fields = fields::or_stdin(fields)?;
    let mut connection = connect.resolve(config)?;
    connection.fences.yield_to_flag();
    let client = connection.builder().session(common::session_mode(session, config)?).build()?;
    let client = delivery.resolve(config)?.apply(&client);
    let fence = config.pick("fence", fence, fences::token)?;
    let request = Request { kind: Kind::Command, service, name: command, own, output: connection.output() };
    request.run(&client, async |service, command| {
        let body = fields::body(command, &fields).map_err(|cause| misused(service, command, &cause))?;
        let fenced = fence.map_or_else(|| client.clone(), |token| client.fenced(token));
        Ok(fenced.command(service, &command.name, &body).await)
    })
}

/// Runs `quorate query`.
pub(crate) fn query(arguments: QueryArgs, config: &Config, own: &Registry) -> Result<Exit, CliError> {
    let QueryArgs { service, query, fields, read, max_age, connect, delivery } = arguments;
    delivery.check(false)?;
    let level = common::read_level(read, max_age, config)?;
    let connection = connect.resolve(config)?;
    let client = delivery.apply(&connection.builder().build()?);
    let request = Request { kind: Kind::Query, service, name: query, own, output: connection.output() };
    request.run(&client, async |service, query| {
        let params = fields::params(query, &fields).map_err(|cause| misused(service, query, &cause))?;
        let wait = params.iter().find(|(key, _)| *key == WAIT_MS).and_then(|(_, ms)| ms.parse().ok());
        Ok(match (wait.map(Duration::from_millis), level) {
            (None | Some(Duration::ZERO), _) => client.query(service, &query.name, &params, level).await,
            (Some(wait), ReadLevel::Linearizable) => {
                client.long_poll(service, &query.name, &params, wait).await
            }
            (Some(_), _) => return Err(CliError::usage("wait_ms requires --read linearizable")),
        })
    })
}

fn misused(service: &str, operation: &Operation, cause: &str) -> CliError {
    match operation.is_described {
        true => CliError::usage(format!("{cause}\n\n{service} {}", show::operation(operation))),
        false => CliError::usage(cause),
    }
}

/// What the cluster has made of a request.
type Sent = Result<Reply<IgnoredAny>, Error>;

/// What the two commands have in common.
struct Request<'a> {
    kind: Kind,
    service: Option<String>,
    name: Option<String>,
    own: &'a Registry,
    output: Output,
}

impl Request<'_> {
    /// Lists what exists, or lets `send` send the request, and prints the reply.
    fn run(
        &self,
        client: &Client,
        send: impl AsyncFnOnce(&str, &Operation) -> Result<Sent, CliError>,
    ) -> Result<Exit, CliError> {
        crate::cli::log_to_stderr("warn")?;
        runtime()?.block_on(async {
            let catalog = match client.openapi().await {
                Ok(document) => Some(Catalog::read(&document)),
                Err(error) if error.code() == Some(quorate_api::problem::code::NOT_FOUND) => None,
                Err(error) => return Err(self.failed(error)),
            };
            let (Some(service), Some(name)) = (&self.service, &self.name) else { return self.list(catalog) };
            let operation = match catalog {
                Some(catalog) => catalog.service(service)?.operation(self.kind, name)?.clone(),
                None => Catalog::of(self.own).guess(service, self.kind, name),
            };
            let sent = send(service, &operation).await?;
            close(client).await;
            let reply = sent.map_err(|error| self.failed(error))?;
            match self.output.reply(&Printed::new(show::reply(&reply.body), reply.body)) {
                // After exit code 1, a script might repeat the command.
                Err(error) if self.kind == Kind::Command => Err(CliError::unseen(&error)),
                printed => Ok(printed.map(|_| Exit::Done)?),
            }
        })
    }

    fn list(&self, catalog: Option<Catalog>) -> Result<Exit, CliError> {
        let catalog = catalog.ok_or_else(|| {
            CliError::failed(
                "this server is too old to describe its services. Upgrade it, or name the service and its \
                 command or query",
            )
        })?;
        self.output.reply(&match &self.service {
            None => show::services(&catalog),
            Some(service) => show::operations(catalog.service(service)?, self.kind),
        })?;
        Ok(Exit::Done)
    }

    fn failed(&self, error: Error) -> CliError {
        self.output.refusal(&error).map_or_else(CliError::from, |()| error.into())
    }
}

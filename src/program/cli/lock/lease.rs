//! `quorate lease`: creates, renews and revokes the leases to which keys belong.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_service::Millis;
use quorate_services::locks::{Command, Locks};
use serde::Deserialize;
use serde_json::json;

use super::hold;
use super::request::{print_change, send};
use crate::cli::connect::ConnectFlags;
use crate::cli::output::{CliError, Exit, Printed};
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Example:
  lease=$(quorate lease create --ttl 30s)
  quorate client register set 10.0.0.7:8080 --name services/web/a --lease $lease
  quorate lease renew $lease
  quorate lease revoke $lease

Renew a lease after each third of its TTL. In a secured cluster, only the access token that created a
lease can use it.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct LeaseArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a lease, and print its id
    #[command(after_help = "Example:\n  quorate lease create --ttl 30s")]
    Create {
        /// How long the lease lives after each renewal, 1s to 24h
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = hold::ttl)]
        ttl: Duration,
    },
    /// Let a lease live for its TTL from now on. Fails if it has ended
    #[command(after_help = "Example:\n  quorate lease renew $lease")]
    Renew(Lease),
    /// End a lease, with its keys and locks
    #[command(after_help = "Example:\n  quorate lease revoke $lease")]
    Revoke(Lease),
}

#[derive(Debug, Args)]
struct Lease {
    /// Id of the lease
    #[arg(value_parser = config::whole(1..=u64::MAX))]
    id: u64,
}

#[derive(Deserialize)]
struct Created {
    lease: u64,
}

pub(crate) fn run(arguments: LeaseArgs, config: &Config) -> Result<Exit, CliError> {
    let connection = arguments.connect.resolve(config)?;
    let printed = match arguments.action {
        Action::Create { ttl } => {
            let create = Command::CreateLease { ttl_ms: ttl.as_millis() as Millis };
            let reply =
                send(&connection, async |client| client.service::<Locks>().call::<Created>(&create).await)?;
            Printed::new(reply.lease.to_string(), reply.body)
        }
        Action::Renew(Lease { id }) => {
            send(&connection, async |client| client.locks().renew_lease(id).await)?;
            Printed::local("renewed".to_owned(), &json!({"lease": id}))
        }
        Action::Revoke(Lease { id }) => {
            let ended = send(&connection, async |client| client.locks().revoke_lease(id).await)?;
            let text = if ended { "revoked" } else { "the lease has already ended, or never existed" };
            Printed::local(text.to_owned(), &json!({"ended": ended}))
        }
    };
    print_change(&connection, &printed)?;
    Ok(Exit::Done)
}

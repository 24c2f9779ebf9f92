//! `quorate lease`: creates, renews, revokes and shows the leases to which keys and locks belong.

mod show;

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::api::problem::code;
use quorate_client::{Client, Error};
use quorate_service::Millis;
use quorate_services::locks::{Command, Locks};
use serde::Deserialize;
use serde_json::json;

use super::hold;
use super::request::{print_change, send};
use crate::cli::connection::connect::ConnectFlags;
use crate::cli::text::list::LimitFlag;
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Example:
  lease=$(quorate lease create --ttl 30s)
  quorate client register set 10.0.0.7:8080 --name services/web/a --lease $lease
  quorate lease renew $lease
  quorate lease revoke $lease

Renew a lease at intervals of a third of its TTL. In a secured cluster, only the access token that
created a lease can use it.";
const REVOKE_EXAMPLE: &str = "\
Example:
  quorate lease revoke $lease

The lease's locks are released immediately, even if their holders are still running. Revoking
another access token's lease requires the permission locks=admin, and is audited.";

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
        /// TTL: the lease expires this long after its last renewal, 1s to 24h
        #[arg(long, value_name = "TIME", default_value = "10s", value_parser = hold::ttl)]
        ttl: Duration,
    },
    /// Renew a lease for its full TTL. Fails if it has expired or was revoked
    #[command(after_help = "Example:\n  quorate lease renew $lease")]
    Renew(Lease),
    /// Revoke a lease, delete its keys, and release its locks
    #[command(after_help = REVOKE_EXAMPLE)]
    Revoke(Lease),
    /// List the leases, oldest first
    #[command(after_help = "Example:\n  quorate lease list")]
    List {
        /// List only leases after this one, for pagination
        #[arg(long, value_name = "ID", value_parser = config::whole(0..=u64::MAX))]
        after: Option<u64>,
        #[command(flatten)]
        limit: LimitFlag,
    },
    /// Show a lease with its locks and keys
    #[command(after_help = "Example:\n  quorate lease show $lease")]
    Show {
        #[command(flatten)]
        lease: Lease,
        /// Show only locks and keys with this prefix
        #[arg(long, default_value = "")]
        prefix: String,
    },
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
        Action::List { after, limit } => return show::list(&connection, after, limit),
        Action::Show { lease, prefix } => return show::one(&connection, lease.id, &prefix),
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
            let ended = send(&connection, async |client| revoke(client, id).await)?;
            let text = if ended { "revoked" } else { "the lease has already ended, or never existed" };
            Printed::local(text.to_owned(), &json!({"ended": ended}))
        }
    };
    print_change(&connection, &printed)?;
    Ok(Exit::Done)
}

/// Revokes a lease as its owner, or else as an administrator. Other callers get the refusal `not_owner`.
async fn revoke(client: &Client, id: u64) -> Result<bool, Error> {
    let locks = client.locks();
    match locks.revoke_lease(id).await {
        Err(refusal) if refusal.is_refusal("not_owner") => match locks.force_revoke(id).await {
            Err(error) if error.code() == Some(code::FORBIDDEN) => Err(refusal),
            forced => forced,
        },
        own => own,
    }
}

//! `quorate token`: creates, lists, updates, rotates and revokes tokens.
//!
//! This process makes the secrets, and sends only their hashes. So a secret is known to nobody but
//! the reader of stdout.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_api::tokens::{
    Hash, JoinToken as Listed, Rotation, TokenChange, TokenEffects, TokenUpdate, Tokens,
};
use quorate_client::Client;
use quorate_machine::access::{Grant, join_token_name};
use quorate_tls::{JoinToken, Secret};
use serde_json::{Value, json};

use crate::cli::connection::admin::{self, AdminFlags};
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::status::{table, trimmed, utc};
use crate::cli::text::terminal::cell;
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate token create ada --allow 'counter:hits/*=write' --allow '*=read' > ada.token
  quorate token create --server > join.token
  quorate token revoke ada";
const CREATE_EXAMPLE: &str = "\
Examples:
  quorate token create ada --allow 'counter:hits/*=write' --allow '*=read' > ada.token
  quorate token create --server --ttl 10m > join.token

The token is printed once, and the cluster only stores a hash of it.

PERMISSION: SERVICE=LEVEL, or SERVICE:PREFIX*=LEVEL for names that begin with PREFIX.
LEVEL: read, write (includes read) or admin (includes both).
The service `cluster` stands for the cluster itself: its metrics and its whole log (read), and its
members, settings and tokens (admin). The service * stands for everything.";
const UPDATE_EXAMPLE: &str = "\
Example:
  quorate token update ada --allow 'counter:hits/*=write' --allow 'jobs:mails*=write'

List all permissions that the token should have: they replace the old ones at once. The token keeps
its secret, sessions, schedules and idempotency keys.";
const ROTATE_EXAMPLE: &str = "\
Examples:
  quorate token rotate ada > ada.token
  quorate token rotate ada --grace 10m > ada.token

Running clients reread their token file when the old token is rejected.";

/// The default time until a token for servers expires.
pub(crate) const SERVER_TTL: Duration = Duration::from_hours(1);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    connect: AdminFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Create a token and print it
    #[command(after_help = CREATE_EXAMPLE)]
    Create(Create),
    /// List the access tokens and join tokens
    #[command(after_help = "Example:\n  quorate token list")]
    List,
    /// Replace the permissions of a token
    #[command(after_help = UPDATE_EXAMPLE)]
    Update {
        /// Name of the token
        name: String,
        /// Permission to grant, such as 'counter=write'. The flag can be repeated
        #[arg(long, value_name = "PERMISSION", required = true)]
        allow: Vec<Grant>,
    },
    /// Replace a token with a new one with the same name and permissions, and print it
    #[command(after_help = ROTATE_EXAMPLE)]
    Rotate {
        /// Name of the token
        name: String,
        /// How long the old token stays valid, at most 90d [default: revoke it immediately]
        #[arg(long, value_name = "TIME", value_parser = config::duration)]
        grace: Option<Duration>,
    },
    /// Revoke a token, its sessions, and the join tokens that it created
    #[command(after_help = "Examples:\n  quorate token revoke ada\n  quorate token revoke join:5f1c09a2b7e4")]
    Revoke {
        /// Name of the token, as `quorate token list` shows it, or the token itself
        name: String,
    },
}

#[derive(Debug, Args)]
struct Create {
    /// Name of the token; `quorate cluster log` shows it with each command
    #[arg(required_unless_present = "server", conflicts_with = "server")]
    name: Option<String>,
    /// Permission to grant, such as 'counter=write'. The flag can be repeated
    #[arg(long, value_name = "PERMISSION", required_unless_present = "server", conflicts_with = "server")]
    allow: Vec<Grant>,
    /// Create a join token, which lets servers join the cluster
    #[arg(long)]
    server: bool,
    /// Number of servers that can join with the token [default: 1]
    #[arg(long, value_name = "N", requires = "server", value_parser = config::whole(1_u32..=u32::MAX))]
    uses: Option<u32>,
    /// Time until the token expires [default: never; with --server 1h]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    ttl: Option<Duration>,
}

pub(crate) fn run(arguments: TokenArgs, config: &Config) -> Result<Exit, CliError> {
    let connection = arguments.connect.resolve(config)?;
    let client = connection.builder().build()?;
    crate::cli::log_to_stderr("warn")?;
    if matches!(arguments.action, Action::Create(_) | Action::Rotate { .. }) {
        Output::make_private()?;
    }
    let changes = !matches!(arguments.action, Action::List);
    let printed = match runtime()?.block_on(perform(&client, arguments.action)) {
        Ok(printed) => printed,
        Err(Failure::Client(error)) => {
            connection.output().refusal(&error)?;
            return Err(admin::explain(&connection, error));
        }
        Err(Failure::Other(error)) => return Err(error),
    };
    match connection.output().reply(&printed) {
        Ok(_) => Ok(Exit::Done),
        Err(error) if changes => Err(CliError::unseen(&error)),
        Err(error) => Err(error.into()),
    }
}

enum Failure {
    Client(quorate_client::Error),
    Other(CliError),
}

impl From<quorate_client::Error> for Failure {
    fn from(error: quorate_client::Error) -> Self {
        Self::Client(error)
    }
}

async fn perform(client: &Client, action: Action) -> Result<Printed, Failure> {
    match action {
        Action::Create(create) if create.server => {
            let (secret, hash) = new_secret()?;
            let ttl_ms = create.ttl.unwrap_or(SERVER_TTL).as_millis() as u64;
            let change = TokenChange::CreateServer { hash, uses: create.uses.unwrap_or(1), ttl_ms };
            let reply = client.change_token(&change).await?;
            let Some(Hash(authority)) = reply.authority else {
                let text = "the server sent no hash of the cluster's authority, so the token is useless";
                return Err(Failure::Other(CliError::failed(text)));
            };
            let mut body: Value = serde_json::from_str(&reply.body).unwrap_or_else(|_| json!({}));
            body["name"] = join_token_name(&hash.0).into();
            Ok(with_token(&JoinToken { authority, secret }.to_token(), &body.to_string()))
        }
        Action::Create(create) => {
            let (secret, hash) = new_secret()?;
            let change = TokenChange::Create {
                name: create.name.unwrap_or_default(),
                hash,
                allow: create.allow.iter().map(ToString::to_string).collect(),
                ttl_ms: create.ttl.map(|ttl| ttl.as_millis() as u64),
            };
            let reply = client.change_token(&change).await?;
            Ok(with_token(&secret.to_token(), &reply.body))
        }
        Action::Rotate { name, grace: Some(grace) } => {
            let (secret, hash) = new_secret()?;
            let reply = client.rotate_token(&Rotation::new(name, hash, grace)).await?;
            Ok(with_token(&secret.to_token(), &reply.body))
        }
        Action::Rotate { name, grace: None } => {
            let (secret, hash) = new_secret()?;
            let reply = client.change_token(&TokenChange::Rotate { name, hash }).await?;
            Ok(with_token(&secret.to_token(), &reply.body))
        }
        Action::Update { name, allow } => {
            let done = format!("{} is updated", shown(&name));
            let update = TokenUpdate::new(name, allow.iter().map(ToString::to_string).collect());
            Ok(with_effects(done, client.update_token(&update).await?.body))
        }
        Action::Revoke { name } => {
            let done = format!("{} is revoked", shown(&name));
            let is_join_token = name.starts_with("join:") || name.trim().parse::<JoinToken>().is_ok();
            let printed = with_effects(done, client.change_token(&TokenChange::Revoke { name }).await?.body);
            if !is_join_token {
                Output::note(
                    "its idempotency keys are forgotten, so a new token can apply a repeat again. `quorate token \
                     rotate` and `update` keep them",
                );
            }
            Ok(printed)
        }
        Action::List => {
            let reply = client.tokens().await?;
            let joins = client.join_tokens().await?.data.join_tokens;
            let mut body: Value = serde_json::from_str(&reply.body).unwrap_or_else(|_| json!({}));
            body["join_tokens"] = json!(joins);
            Ok(Printed::new(render(&reply, &joins), body.to_string()))
        }
    }
}

/// How a message names a token that was given by its name or its secret.
fn shown(name: &str) -> String {
    // The last part of a token is its secret, even without the prefix.
    let last = name.trim().rsplit('.').next().unwrap_or_default();
    cell(if format!("q1.{last}").parse::<Secret>().is_ok() { "the token" } else { name })
}

fn with_effects(done: String, body: String) -> Printed {
    note_effects(&body);
    Printed::new(done, body)
}

/// Warns of the schedules that a change stops, and of a restore that would undo it.
fn note_effects(body: &str) {
    let effects: TokenEffects = serde_json::from_str(body).unwrap_or_default();
    if let Some(note) = stopped_schedules(&effects.stopped_schedules) {
        Output::note(&note);
    }
    if effects.not_backed_up {
        Output::note(
            "warning: the backups may not have this change yet, so a restore could undo it. Check them with \
             `quorate doctor`, and run `quorate backup create DEST` with the location of the schedule",
        );
    }
}

/// Says how to resume these schedules, if there are any.
pub(crate) fn stopped_schedules(names: &[String]) -> Option<String> {
    (!names.is_empty()).then(|| {
        format!(
            "these schedules stop, because their token may no longer submit their jobs: {}. To resume one, run \
             `quorate jobs schedule resume NAME` with a token that may write to its queue",
            names.join(", ")
        )
    })
}

/// Makes a secret. Returns it with its hash.
fn new_secret() -> Result<(Secret, Hash), Failure> {
    let secret = Secret::new().map_err(|error| Failure::Other(CliError::failed(error)))?;
    let hash = Hash(secret.hash());
    Ok((secret, hash))
}

/// Prints the token alone, or with `--json` as a field of the response.
fn with_token(token: &str, body: &str) -> Printed {
    note_effects(body);
    let mut body: Value = serde_json::from_str(body).unwrap_or_else(|_| json!({}));
    body["token"] = token.into();
    Printed::new(token.to_owned(), body.to_string())
}

fn render(tokens: &Tokens, joins: &[Listed]) -> String {
    let mut rows = table(&["name", "created", "expires", "permissions"]);
    for token in &tokens.tokens {
        let expires = token.expires_ms.map_or_else(|| "never".to_owned(), utc);
        // The first token is older than the first logged time.
        let created = if token.created_ms == 0 { "-".to_owned() } else { utc(token.created_ms) };
        rows.add_row([cell(&token.name), created, expires, cell(&token.allow.join(" "))]);
    }
    for join in joins {
        let by = join.created_by.as_ref().map(|name| format!(", created by {name}")).unwrap_or_default();
        let permits = format!("join the cluster (uses left: {}{by})", join.uses);
        rows.add_row([cell(&join.name), "-".to_owned(), utc(join.expires_ms), cell(&permits)]);
    }
    trimmed(&rows)
}

#[cfg(test)]
mod tests {
    use quorate_api::tokens::Token;

    use super::*;

    #[test]
    fn the_first_token_was_not_created_in_1970() {
        let list =
            |created_ms| render(&Tokens { tokens: vec![Token { created_ms, ..Token::default() }] }, &[]);
        assert!(!list(0).contains("1970"));
        assert!(list(1_000_000_000_000).contains("2001-09-09"));
    }
}

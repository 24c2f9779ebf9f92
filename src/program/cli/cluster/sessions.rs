//! `quorate cluster sessions`: lists and closes the sessions of all clients.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_api::session::{CloseSessions, MAX_SESSIONS_PER_REQUEST, OpenSession, SessionPage};
use quorate_client::{Client, Error};
use quorate_machine::span;
use serde_json::json;

use crate::cli::connection::admin;
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::list::{LimitFlag, List, Page};
use crate::cli::text::output::{CliError, Output, Printed};
use crate::cli::text::status::utc;
use crate::cli::text::terminal::cell;
use crate::config;

/// The number of tokens that the summary names.
const LARGEST_OWNERS: usize = 5;

#[derive(Debug, Subcommand)]
pub(super) enum SessionsAction {
    /// List the open sessions, and the tokens that hold the most sessions
    #[command(after_help = "Example:\n  quorate cluster sessions list --owner web")]
    List(ListArgs),
    /// Close sessions, and print how many were closed
    #[command(after_help = "Examples:\n  quorate cluster sessions close 4821000000017\n  \
                      quorate cluster sessions close --owner web\n\n\
                      Their clients cannot learn the outcome of commands in flight.")]
    Close(CloseArgs),
}

#[derive(Debug, Args)]
pub(super) struct ListArgs {
    /// Show only the sessions of the token with this name [default: all]
    #[arg(long, value_name = "NAME")]
    owner: Option<String>,
    /// Show only sessions with a higher id
    #[arg(long, value_name = "ID", default_value_t = 0, value_parser = config::whole(0..=u64::MAX))]
    after: u64,
    #[command(flatten)]
    limit: LimitFlag,
}

#[derive(Debug, Args)]
pub(super) struct CloseArgs {
    /// Ids of the sessions, at most 1000
    #[arg(value_name = "ID", required_unless_present = "owner", value_parser = config::whole(1..=u64::MAX))]
    sessions: Vec<u64>,
    /// Close all sessions of the token with this name instead
    #[arg(long, value_name = "NAME", conflicts_with = "sessions")]
    owner: Option<String>,
}

impl ListArgs {
    pub(super) fn run(&self, connection: &Connection) -> Result<(), CliError> {
        let client = connection.builder().build()?;
        let mut note = String::new();
        let read = async |after, rows| {
            let page = client.sessions(self.owner.as_deref(), after, rows).await?;
            note = summary(&page);
            Ok(Page {
                rows: page.sessions.iter().map(cells).collect(),
                body: page.body,
                next: page.data.next,
            })
        };
        let list = List::new("sessions", &["session", "owner", "name", "last used", "ttl"], self.limit);
        let explain = |error| admin::explain(connection, error);
        runtime()?.block_on(list.print(connection.json, self.after, read, explain))?;
        Output::note(&note);
        Ok(())
    }
}

impl CloseArgs {
    pub(super) async fn perform(&self, client: &Client) -> Result<Printed, Error> {
        let request = match self.owner.clone() {
            Some(owner) => CloseSessions::CloseAll { owner },
            None => CloseSessions::Close { sessions: self.sessions.clone() },
        };
        let first = client.close_sessions(&request).await?.data;
        let (mut closed, mut left) = (first.closed, first.left);
        // The number of requests is fixed, because the token may go on opening sessions.
        for _ in 0..first.left.div_ceil(MAX_SESSIONS_PER_REQUEST as u64) {
            match client.close_sessions(&request).await {
                Ok(next) => (closed, left) = (closed + next.closed, next.left),
                // The token was revoked, and its last session has ended.
                Err(error) if error.is_refusal("token_unknown") => left = 0,
                Err(error) => return Err(error),
            }
        }
        let note =
            (left > 0).then(|| format!("the token has opened {left} more; `quorate token revoke` stops it"));
        Ok(Printed {
            note,
            ..Printed::new(closed.to_string(), json!({ "closed": closed, "left": left }).to_string())
        })
    }
}

fn cells(session: &OpenSession) -> Vec<String> {
    let [owner, name] = [&session.owner, &session.name].map(|text| cell(text.as_deref().unwrap_or("-")));
    let ttl = span::show(Duration::from_millis(session.ttl_ms));
    vec![session.session.to_string(), owner, name, utc(session.last_used_ms), ttl]
}

fn summary(page: &SessionPage) -> String {
    let owners = page.owners.iter().take(LARGEST_OWNERS);
    let owners = owners.map(|owner| format!("{} of {}", owner.sessions, cell(&owner.name)));
    let parts: Vec<String> = [format!("open sessions: {}", page.open)].into_iter().chain(owners).collect();
    parts.join(", ")
}

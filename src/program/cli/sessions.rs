//! `quorate cluster sessions`: lists and closes the sessions of all clients.

use std::time::Duration;

use clap::Subcommand;
use quorate_api::session::{CloseSessions, MAX_SESSIONS_PER_REQUEST, SessionPage};
use quorate_client::{Client, Error};
use quorate_machine::span;
use serde_json::json;

use super::output::Printed;
use super::status::{table, trimmed, utc};
use super::terminal::cell;
use crate::config;

/// The number of tokens that the summary names.
const LARGEST_OWNERS: usize = 5;

#[derive(Debug, Subcommand)]
pub(super) enum SessionsAction {
    /// List the open sessions, and the tokens that hold the most sessions
    #[command(after_help = "Example:\n  quorate cluster sessions list --owner web")]
    List {
        /// Show only the sessions of the token with this name [default: all]
        #[arg(long, value_name = "NAME")]
        owner: Option<String>,
        /// Show only sessions with a higher id
        #[arg(long, value_name = "ID", default_value_t = 0, value_parser = config::whole(0..=u64::MAX))]
        after: u64,
        /// Maximum number of sessions, 1 to 1000
        #[arg(long, value_name = "N", default_value_t = 100, value_parser = config::whole(1..=MAX_SESSIONS_PER_REQUEST as u32))]
        limit: u32,
    },
    /// Close sessions, and print how many were closed
    #[command(after_help = "Examples:\n  quorate cluster sessions close 4821000000017\n  \
                      quorate cluster sessions close --owner web\n\n\
                      Their clients cannot learn the outcome of commands in flight.")]
    Close {
        /// Ids of the sessions, at most 1000
        #[arg(value_name = "ID", required_unless_present = "owner", value_parser = config::whole(1..=u64::MAX))]
        sessions: Vec<u64>,
        /// Close all sessions of the token with this name instead
        #[arg(long, value_name = "NAME", conflicts_with = "sessions")]
        owner: Option<String>,
    },
}

impl SessionsAction {
    pub(super) async fn perform(&self, client: &Client) -> Result<Printed, Error> {
        match self {
            Self::List { owner, after, limit } => {
                let page = client.sessions(owner.as_deref(), *after, *limit).await?;
                Ok(Printed { note: Some(summary(&page)), ..Printed::new(render(&page), page.body) })
            }
            Self::Close { sessions, owner } => {
                let request = match owner.clone() {
                    Some(owner) => CloseSessions::CloseAll { owner },
                    None => CloseSessions::Close { sessions: sessions.clone() },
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
                let note = (left > 0)
                    .then(|| format!("the token has opened {left} more; `quorate token revoke` stops it"));
                Ok(Printed {
                    note,
                    ..Printed::new(closed.to_string(), json!({ "closed": closed, "left": left }).to_string())
                })
            }
        }
    }
}

fn render(page: &SessionPage) -> String {
    let mut rows = table(&["session", "owner", "name", "last used", "ttl"]);
    for session in &page.sessions {
        let [owner, name] = [&session.owner, &session.name].map(|text| cell(text.as_deref().unwrap_or("-")));
        let ttl = span::show(Duration::from_millis(session.ttl_ms));
        rows.add_row([session.session.to_string(), owner, name, utc(session.last_used_ms), ttl]);
    }
    trimmed(&rows)
}

fn summary(page: &SessionPage) -> String {
    let owners = page.owners.iter().take(LARGEST_OWNERS);
    let owners = owners.map(|owner| format!("{} of {}", owner.sessions, cell(&owner.name)));
    let parts: Vec<String> = [format!("open sessions: {}", page.open)].into_iter().chain(owners).collect();
    let more = page.next.map(|next| format!("; to continue the list, add --after {next}"));
    parts.join(", ") + &more.unwrap_or_default()
}

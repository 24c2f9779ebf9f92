//! `quorate cluster events`: prints what has happened to the cluster.

use quorate_api::events::ClusterEvent;
use quorate_client::{Client, ClusterEventReader, Error};
use tokio::time::{Instant, sleep};

use super::live::{self, IDLE_PAUSE, Live, QUIET, RETRY_PAUSE};
use crate::cli::text::output::{CliError, Printed};
use crate::cli::text::status::utc;
use crate::cli::text::terminal;

/// The default of `--limit` with `--follow`.
pub(super) const LIMIT: u32 = 100;
const COLUMNS: [&str; 4] = ["time", "server", "event", "cause"];

pub(super) async fn read(client: &Client, limit: Option<u32>) -> Result<Printed, Error> {
    let reply = client.cluster_events(limit).await?;
    let mut lines = Lines::default();
    Ok(Printed::new(lines.format(&reply.events), reply.body))
}

/// Prints the newest `limit` events, and then each new one.
pub(super) async fn follow(mut live: Live<'_>, limit: u32) -> Result<(), CliError> {
    let (mut reader, mut lines) = (ClusterEventReader::default(), Lines::default());
    let (mut limit, mut checked) = (Some(limit as usize), Instant::now());
    loop {
        let events = reader.read(&live.client).await;
        let Some(events) = live.check(events)? else {
            sleep(RETRY_PAUSE).await;
            continue;
        };
        let events = &events[limit.take().map_or(0, |limit| events.len().saturating_sub(limit))..];
        let json = |event| serde_json::to_string(event).unwrap_or_default() + "\n";
        let text =
            if live.connection.json { events.iter().map(json).collect() } else { lines.format(events) };
        live::print(text).await?;
        if checked.elapsed() > QUIET {
            live.leave_minority().await;
            checked = Instant::now();
        }
        sleep(IDLE_PAUSE).await;
    }
}

/// Formats events as a table that can continue.
#[derive(Default)]
struct Lines {
    /// The width of the column `server`; `None` before the header.
    width: Option<usize>,
}

impl Lines {
    fn format(&mut self, events: &[ClusterEvent]) -> String {
        let header = self.width.is_none().then_some(COLUMNS.map(str::to_owned));
        let widths = events.iter().map(|event| event.server.len());
        let width = widths.fold(self.width.unwrap_or(COLUMNS[1].len()), usize::max);
        self.width = Some(width);
        let rows = events.iter().map(|event| {
            [utc(event.time_ms), event.server.clone(), event.kind.as_str().to_owned(), event.cause.clone()]
        });
        let line = |[time, server, kind, cause]: [String; 4]| {
            terminal::line(&format!("{time:23}  {server:width$}  {kind:15}  {cause}")) + "\n"
        };
        header.into_iter().chain(rows).map(line).collect()
    }
}

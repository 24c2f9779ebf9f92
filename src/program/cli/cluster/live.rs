//! What `cluster status --watch`, `dev watch` and the commands with `--follow` share: they poll a cluster
//! through failovers and outages, until a signal arrives or nobody reads their output.

use std::io;
use std::time::Duration;

use quorate_agent::process::signals;
use quorate_api::cluster::DetailedStatus;
use quorate_client::{Client, ClientBuilder, Error, Reply};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use tokio::time::sleep;

use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::terminal::Size;

/// The pause after a request that failed in spite of the client's retries.
pub(super) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// The pause after an answer with nothing new.
pub(crate) const IDLE_PAUSE: Duration = Duration::from_millis(200);
/// How often to check that the server is not cut off from the others.
pub(super) const QUIET: Duration = Duration::from_secs(2);
/// How often to check whether stdout still has a reader.
const READER_INTERVAL: Duration = Duration::from_millis(200);

const HOME: &str = "\x1b[H";
const ERASE_LINE: &str = "\x1b[2K";
const ERASE_BELOW: &str = "\x1b[J";

/// A cluster that a command polls.
pub(super) struct Live<'a> {
    pub(super) connection: &'a Connection,
    pub(super) client: Client,
    builder: ClientBuilder,
    has_answered: bool,
    is_out: bool,
}

/// Connects, and gives `polling` to [`until_stopped`].
pub(super) fn run<'a>(
    connection: &'a Connection,
    polling: impl AsyncFnOnce(Live<'a>) -> Result<(), CliError>,
) -> Result<(), CliError> {
    let builder = connection.builder();
    let client = builder.clone().build()?;
    crate::cli::log_to_stderr("warn")?;
    let live = Live { connection, client, builder, has_answered: false, is_out: false };
    runtime()?.block_on(until_stopped(polling(live)))
}

/// Runs `polling` until it ends, until Ctrl-C, or until the reader of stdout closes the pipe.
pub(crate) async fn until_stopped(
    polling: impl Future<Output = Result<(), CliError>>,
) -> Result<(), CliError> {
    tokio::select! {
        () = signals::ended() => Ok(()),
        () = reader_gone() => Ok(()),
        ended = polling => ended,
    }
}

/// Waits until stdout has no reader. A write would show that too, but an idle cluster causes none.
async fn reader_gone() {
    let stdout = io::stdout();
    // Without requested events, `poll` reports only errors and hang-ups.
    let events = || poll(&mut [PollFd::new(&stdout, PollFlags::empty())], Some(&Timespec::default()));
    while !events().is_ok_and(|count| count > 0) {
        sleep(READER_INTERVAL).await;
    }
}

/// Writes to stdout on another thread, so that a reader that pauses does not delay Ctrl-C.
pub(crate) async fn print(text: String) -> Result<(), CliError> {
    let written = tokio::task::spawn_blocking(move || Output::raw(text.as_bytes()));
    Ok(written.await.map_err(CliError::failed)??)
}

impl Live<'_> {
    /// Returns the reply, or `None` during an outage. Reports its beginning and its end on stderr.
    pub(super) fn check<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, CliError> {
        match result {
            Ok(reply) => {
                if std::mem::take(&mut self.is_out) {
                    Output::note("the cluster answers again");
                }
                self.has_answered = true;
                Ok(Some(reply))
            }
            Err(error) if self.is_final(&error) => Err(super::report(self.connection, error)?),
            Err(error) => {
                if !std::mem::replace(&mut self.is_out, true) {
                    Output::note(&format!("waiting for the cluster: {error}"));
                }
                Ok(None)
            }
        }
    }

    /// Whether waiting does not help. If the first request finds no server, the addresses are
    /// probably wrong.
    fn is_final(&self, error: &Error) -> bool {
        if error.finds_no_server() {
            return !self.has_answered;
        }
        error.is_wrong_cluster() || error.refused().is_some_and(|refused| refused.status < 500)
    }

    /// Asks for the status, and then does [`Self::avoid_minority`].
    pub(super) async fn leave_minority(&mut self) {
        // If this fails, so will the caller's next request.
        if let Ok(status) = self.client.detailed_cluster().await {
            self.avoid_minority(&status);
        }
    }

    /// Sends later requests to another server if the one that sent this status sees no ready server.
    /// It may be cut off from a majority that continues without it.
    pub(super) fn avoid_minority(&mut self, status: &Reply<DetailedStatus>) {
        let members = || status.servers.iter().map(|member| &member.server);
        if members().any(|server| server.ready == Some(true)) {
            return;
        }
        let mut urls: Vec<String> = members().filter_map(|server| server.url.clone()).collect();
        if let Some(at) = urls.iter().position(|url| *url == status.server) {
            urls.rotate_left(at + 1);
        }
        urls.extend_from_slice(&self.connection.target.servers);
        let mut builder = self.builder.clone().servers(urls);
        if let Some(id) = self.client.cluster_id() {
            builder = builder.cluster(id);
        }
        // If a member advertises an unusable URL, the present client is the best one.
        if let Ok(client) = builder.build() {
            self.client = client;
        }
    }
}

/// Returns what replaces the screen's content by `text`, without scrolling. It changes no mode of the
/// terminal, so there is nothing to restore at the end.
pub(crate) fn frame(text: &str, size: Size) -> String {
    // The cursor needs the last row.
    let room = usize::from(size.rows).saturating_sub(1).max(2);
    let mut lines: Vec<String> = text.lines().map(str::to_owned).collect();
    if lines.len() > room {
        let hidden = lines.drain(room - 1..).count();
        lines.push(format!("… {hidden} more lines"));
    }
    let lines: String = lines.iter().map(|line| format!("{ERASE_LINE}{line}\n")).collect();
    format!("{HOME}{lines}{ERASE_BELOW}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_frame_never_scrolls() {
        let shown = |rows| frame("a\nb\nc\nd", Size { columns: 80, rows }).replace(ERASE_LINE, "");
        assert_eq!(shown(5), format!("{HOME}a\nb\nc\nd\n{ERASE_BELOW}"));
        assert_eq!(shown(4), format!("{HOME}a\nb\n… 2 more lines\n{ERASE_BELOW}"));
    }
}

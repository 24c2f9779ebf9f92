//! `quorate cluster status --watch`: shows the status every second.

use std::time::{Duration, SystemTime};

use tokio::time::sleep;

use super::live::{self, Live, frame};
use crate::cli::text::output::CliError;
use crate::cli::text::status;
use crate::cli::text::terminal;
use crate::config;

const INTERVAL: Duration = Duration::from_secs(1);

/// Redraws a terminal. To a pipe, it appends each status; with `--json`, as one line.
pub(super) async fn run(mut live: Live<'_>) -> Result<(), CliError> {
    loop {
        let result = live.client.detailed_cluster().await;
        let failure = result.as_ref().err().map(|error| terminal::line(&error.to_string()));
        let reply = live.check(result)?;
        let screen = terminal::size().filter(|_| !live.connection.json && !config::is_dumb_terminal());
        let (now, node) = (now(), live.connection.node.as_deref());
        let text = match (&reply, screen) {
            (Some(reply), Some(size)) => frame(&format!("{now}\n{}", status::render(reply, node)), size),
            (Some(reply), None) if live.connection.json => format!("{}\n", reply.body.trim_end()),
            (Some(reply), None) => format!("{now}\n{}\n\n", status::render(reply, node)),
            // The last status must not stay on the screen as if it were still true.
            (None, Some(size)) => {
                let text = format!("{now}\nwaiting for the cluster: {}", failure.unwrap_or_default());
                frame(&status::wrapped(&text, size.columns), size)
            }
            (None, None) => String::new(),
        };
        live::print(text).await?;
        if let Some(reply) = &reply {
            live.avoid_minority(reply);
        }
        sleep(INTERVAL).await;
    }
}

fn now() -> String {
    let since = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    format!("{} UTC", status::utc(since.as_millis() as u64))
}

//! `quorate cluster upgrade`: shows and finalizes a rolling upgrade.

use clap::Subcommand;
use quorate_api::version::ClusterVersion;
use quorate_client::{Client, Error};

use crate::cli::backups::backup::note_change_of_archive;
use crate::cli::text::output::Printed;
use crate::cli::text::status::{table, trimmed};
use crate::cli::text::terminal::{cell, whole};

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeAction {
    /// Show which version each server runs, and the remaining upgrade steps
    #[command(after_help = "Example:\n  quorate cluster upgrade status")]
    Status,
    /// Enable the new version's features. Afterwards, the old version no longer starts
    #[command(after_help = "Example:\n  quorate cluster upgrade finalize")]
    Finalize {
        /// Also turn the setting limit-by-memory off, if the data would exceed that limit
        #[arg(long)]
        no_memory_limit: bool,
    },
}

impl UpgradeAction {
    pub(super) async fn perform(&self, client: &Client) -> Result<Printed, Error> {
        let Self::Finalize { no_memory_limit } = self else {
            let reply = client.version().await?;
            return Ok(Printed::new(render(&reply), reply.body));
        };
        let before = client.cluster().await?.data.settings;
        let reply = match no_memory_limit {
            true => client.finalize_upgrade_without_memory_limit().await?,
            false => client.finalize_upgrade().await?,
        };
        // The upgrade is final, so a failure to describe it is no error.
        if let Ok(after) = client.cluster().await {
            note_change_of_archive(&before, &after.data.settings);
        }
        Ok(Printed::new(render(&reply), reply.body))
    }
}

fn render(status: &ClusterVersion) -> String {
    let mut rows = table(&["server", "program", "supports cluster version"]);
    for server in &status.servers {
        let supports = server.supports.map_or("-".to_owned(), |version| version.to_string());
        rows.add_row([cell(&server.name), cell(server.build.as_deref().unwrap_or("-")), supports]);
    }
    let next = match (status.pending.join(", "), status.obstacles.join("\n")) {
        (_, obstacles) if !obstacles.is_empty() => obstacles,
        (pending, _) if pending.is_empty() => "there is nothing left to finalize".to_owned(),
        (pending, _) => format!("to use {pending}, run `quorate cluster upgrade finalize`"),
    };
    format!("{}\nthe cluster version is {}\n{}", trimmed(&rows), status.version, whole(next))
}

//! `quorate cluster upgrade`: shows and finalizes a rolling upgrade.

use clap::Subcommand;
use quorate_api::cluster::MEMORY_FULL;
use quorate_api::version::ClusterVersion;
use quorate_client::{Client, Error};

use super::output::{Output, Printed};
use super::status::{table, trimmed};
use super::terminal::{cell, whole};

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
        let reply = match self {
            Self::Status => client.version().await?,
            Self::Finalize { no_memory_limit: true } => {
                client.finalize_upgrade_without_memory_limit().await?
            }
            Self::Finalize { no_memory_limit: false } => {
                let reply = client.finalize_upgrade().await?;
                warn_if_full(client).await;
                reply
            }
        };
        Ok(Printed::new(render(&reply), reply.body))
    }
}

/// A primary of release 0.5.0 finalizes even if the data exceeds the limit by the memory.
async fn warn_if_full(client: &Client) {
    if client.cluster().await.is_ok_and(|status| status.data.missing.iter().any(|it| it == MEMORY_FULL)) {
        Output::note(&format!(
            "warning: {MEMORY_FULL}, so the cluster refuses to add more. Add memory, or run `quorate cluster set \
             limit-by-memory off`"
        ));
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

//! The archive and the epochs on a real S3 server, a day of backups, and the speed of archives, exports and imports.

mod day;
mod epochs;
mod moments;
mod seaweed;
mod site;
mod speed;

use std::num::{NonZeroU32, NonZeroU64};

use clap::Subcommand;
use quorate_harness::cli::{self, Run};
use quorate_harness::{Cluster, ensure};
use serde_json::Value;

#[derive(Subcommand)]
pub(crate) enum Part {
    /// Tests restores to random moments after killed primaries and outages of SeaweedFS. Needs `weed`
    Moments {
        #[arg(default_value = "20")]
        count: NonZeroU32,
    },
    /// Tests on SeaweedFS that only a lost cluster is replaced, and that it then stops. Needs `weed`
    Epochs {
        #[arg(default_values = ["plain", "object-lock", "unconditional"])]
        stores: Vec<epochs::Store>,
    },
    /// Tests that nothing grows in the flushes, backups and pruning of a day; records in target/soak/day.md
    Day,
    /// Measures what the archive and the retention of events cost adds, and the speed of a replay
    Costs {
        #[arg(default_value = "7")]
        rounds: NonZeroU32,
    },
    /// Measures the import and the export of keys of 100 bytes, and tests the round trip
    Transfer {
        #[arg(default_value = "1000000")]
        keys: NonZeroU64,
    },
}

pub(crate) async fn run(part: Part) {
    match part {
        Part::Moments { count } => moments::run(count.get()).await,
        Part::Epochs { stores } => epochs::run(&stores).await,
        Part::Day => day::run().await,
        Part::Costs { rounds } => speed::costs(rounds.get()).await,
        Part::Transfer { keys } => speed::transfer(keys.get()).await,
    }
}

/// Runs `quorate` in the cluster's directory, with the servers' environment.
async fn quorate(cluster: &Cluster, line: &str) -> Run {
    let mut command = cluster.command(&Vec::from_iter(line.split_whitespace()));
    command.current_dir(cluster.dir()).envs(cluster.setup.env.clone());
    cli::run(command).await
}

/// Begins an archive, and waits until a backup has begun its span.
async fn begin_archive(cluster: &Cluster, to: &str) {
    quorate(cluster, &format!("backup schedule --every 1h --to {to} --continuous")).await.expect(0);
    until_archived(cluster, to).await;
}

/// Waits until all commands so far can be restored.
async fn until_archived(cluster: &Cluster, to: &str) {
    let status = cluster.own_status(&cluster.primary().await).await.expect("a status");
    let probe = async || {
        let list = quorate(cluster, &format!("backup list {to} --json")).await.ok()?;
        let backups: Vec<Value> = list.parse();
        let end = backups.last().and_then(|backup| backup["archive_until"]["revision"].as_u64());
        ensure(end.is_some() && end >= status.server.revision, list)
    };
    cluster.until("the archive has all commands", probe).await;
}

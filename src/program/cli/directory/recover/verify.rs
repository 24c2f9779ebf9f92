//! `quorate recover verify`: checks a cluster after a recovery or a restore.

use clap::Args;
use quorate_api::cluster::MemberStatus;
use quorate_api::status::Predecessor;
use tokio::time::{Duration, Instant, sleep};

use crate::cli::connection::admin::AdminFlags;
use crate::cli::text::output::{CliError, Printed};
use crate::cli::text::status::utc;
use crate::cli::text::terminal::whole;
use crate::config::Config;

const POLL: Duration = Duration::from_millis(100);

#[derive(Debug, Args)]
#[command(after_help = "Example:\n  quorate recover verify --servers 10.0.0.1:8001")]
pub(super) struct Flags {
    /// Fail unless the hash of the recovered state has this prefix [default: any state]
    #[arg(long, value_name = "HASH")]
    state_hash: Option<String>,
    #[command(flatten)]
    connect: AdminFlags,
}

fn is_unready_voter(member: &MemberStatus) -> bool {
    member.voter == Some(true) && member.ready != Some(true)
}

pub(super) async fn run(flags: Flags, config: &Config) -> Result<(), CliError> {
    let connection = flags.connect.resolve(config)?;
    let (client, deadline) = (connection.builder().build()?, Instant::now() + connection.timeout);
    // The server has usually just been started.
    let mut cluster = client.cluster().await?;
    while cluster.repaired != Some(true) || cluster.servers.iter().any(is_unready_voter) {
        if Instant::now() >= deadline {
            return Err(CliError::failed(
                "the cluster has no primary, or not all members are ready. `quorate doctor` shows why",
            ));
        }
        sleep(POLL).await;
        cluster = client.cluster().await?;
    }
    let status = client.status_of(&cluster.server).await?;
    let id = &status.cluster_id;
    let Some(Predecessor { cluster_id, revision, state_hash, time_ms }) = &status.predecessor else {
        return Err(CliError::failed(format!(
            "cluster {id} was neither recovered nor restored. Check --servers"
        )));
    };
    if let Some(wanted) = flags.state_hash.filter(|wanted| !state_hash.starts_with(wanted)) {
        return Err(CliError::failed(format!(
            "cluster {id} took over revision {revision} with the state hash {state_hash}, not {wanted}"
        )));
    }
    let old = cluster_id.as_ref().map_or("a snapshot file".to_owned(), |id| format!("cluster {id}"));
    let text = format!(
        "Cluster {id} has a primary, and all members are ready.\n\
         It continues {old} after revision {revision} of {} UTC.\n\
         The state hash at that revision was {state_hash}.",
        utc(*time_ms)
    );
    let note = (!cluster.missing.is_empty())
        .then(|| format!("not fully redundant yet: {}", cluster.missing.join("; ")));
    connection.output().reply(&Printed { note, ..Printed::new(whole(text), status.body) })?;
    Ok(())
}

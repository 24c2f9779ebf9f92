//! `quorate recover mend`: repairs the directories of stopped servers with each other's data.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_machine::Registry;
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::{self, DiskError, LogRepair};

use crate::cli::directory::handover::write_for_owner;
use crate::cli::text::output::{CliError, Output};
use crate::server::keep_private;

const EXAMPLE: &str = "\
Example:
  quorate recover mend /var/lib/quorate copy-of-S2 copy-of-S3

Stop the servers first, and run the command on each machine, as the server's user or as root. To mend
a log, a copy of another server's directory needs only identity.json and log/. No write is lost, and
the cluster keeps its id. The old log is kept in DIR/log-damaged.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct Flags {
    /// Data directories of the servers of one cluster
    #[arg(value_name = "DIR", required = true)]
    dirs: Vec<PathBuf>,
}

pub(super) async fn run(Flags { dirs }: Flags, registry: &Registry) -> Result<(), CliError> {
    keep_private();
    check_one_cluster(&dirs)?;
    let mut failures = Vec::new();
    for dir in &dirs {
        if is_log_only(dir) {
            Output::line(&format!("{}: it has no tables, so it serves only as a copy.", dir.display()))?;
            continue;
        }
        // Opening the tables writes files even if the mending fails, and the owner needs them too.
        let mending = async { Ok(node_disk::mend_log(dir, registry.clone(), &dirs)) };
        let outcome = match write_for_owner(dir, mending).await? {
            Ok(None) => "it is intact",
            Ok(Some(LogRepair::FromOwnFiles | LogRepair::FromCopies)) => "it is mended, without a loss",
            Ok(Some(LogRepair::Cut { .. } | LogRepair::Extended { .. })) => {
                unreachable!("only a recovery does that")
            }
            Err(DiskError::InUse(_)) => "its server runs, so it serves only as a copy",
            Err(error) => {
                failures.push(error.fence().map_or_else(|| error.to_string(), |fence| fence.cause.clone()));
                continue;
            }
        };
        Output::line(&format!("{}: {outcome}.", dir.display()))?;
    }
    if failures.is_empty() {
        return Ok(Output::line("Start the servers. Restart any that still wait to rejoin.")?);
    }
    Err(CliError::failed(format!(
        "not all directories can be mended:\n{}\n`quorate recover plan DIR…` shows the next step",
        failures.join("\n")
    )))
}

/// Whether `dir` is a copy of a server's log, and not of its whole directory.
pub(super) fn is_log_only(dir: &Path) -> bool {
    dir.join("log").is_dir() && dir.join("state").symlink_metadata().is_err()
}

pub(super) fn check_one_cluster(dirs: &[PathBuf]) -> Result<(), CliError> {
    let mut first = None;
    for dir in dirs {
        let shown = dir.display();
        let identity =
            Identity::read_corrected(dir).map_err(|error| CliError::failed(format!("{shown}: {error}")))?;
        let Some(Identity { cluster_id, .. }) = identity else {
            return Err(CliError::failed(format!("{shown} has no identity.json. Name data directories")));
        };
        let (first_dir, first_id) = first.get_or_insert((dir, cluster_id.clone()));
        if *first_id != cluster_id {
            return Err(CliError::failed(format!(
                "{} belongs to cluster {first_id}, but {shown} to cluster {cluster_id}. Name only servers of \
                 one cluster",
                first_dir.display()
            )));
        }
    }
    Ok(())
}

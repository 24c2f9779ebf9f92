//! `quorate recover`: regains control of a cluster with the files of one of its servers.

mod apply;
mod backups;
mod challenge;
mod mend;
mod plan;
mod remains;
mod replace;
mod survivor;
mod token;
mod verify;

use std::path::Path;

use clap::{Args, Subcommand};
use quorate_machine::Registry;

pub(crate) use self::backups::Comparison;
pub(crate) use self::challenge::Terms;
pub(crate) use self::replace::replace;
pub(crate) use self::survivor::Survivor;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit};
use crate::config::Config;

const EXAMPLE: &str = "\
Example:
  quorate recover plan /var/lib/quorate

If a majority of the servers is damaged or lost, start with `plan`. Each step prints the next one.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct RecoverArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Show what the remaining servers hold, which one to recover, and what may be lost
    Plan(plan::Flags),
    /// Repair the damaged logs and values of stopped servers with each other's data
    Mend(mend::Flags),
    /// Turn a stopped server into a new single-member cluster that keeps its data
    Apply(apply::Flags),
    /// Check that a recovered or restored cluster works, and show the state it started from
    Verify(verify::Flags),
    /// Create and print a token with all permissions, without needing an existing token
    AdminToken(token::Flags),
}

pub(crate) fn run(
    arguments: RecoverArgs,
    file: Option<&Path>,
    registry: &Registry,
) -> Result<Exit, CliError> {
    match arguments.action {
        Action::Plan(flags) => {
            runtime()?.block_on(plan::run(flags, &Config::load(file, "cluster")?, registry))?
        }
        Action::Mend(flags) => runtime()?.block_on(mend::run(flags, registry))?,
        Action::Apply(flags) => {
            runtime()?.block_on(apply::run(flags, &Config::load(file, "server")?, registry))?
        }
        Action::Verify(flags) => runtime()?.block_on(verify::run(flags, &Config::load(file, "cluster")?))?,
        Action::AdminToken(flags) => return token::run(flags, file),
    }
    Ok(Exit::Done)
}

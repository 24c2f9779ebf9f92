//! Adapts the hints in an error to the node on this machine. The client library and the servers, which
//! write these hints, do not know where the user runs the command.

use std::path::{Path, PathBuf};

use clap::ArgMatches;
use quorate_server::doctor::commands::{start_node, with_data};

use super::admin::local_node;
use super::output::CliError;
use crate::config::Config;
use crate::node::store::Store;

/// Returns the value of `--data`, whichever command has it.
pub(super) fn data_flag(matches: &ArgMatches) -> Option<PathBuf> {
    let inner = matches.subcommand().and_then(|(_, inner)| data_flag(inner));
    inner.or_else(|| matches.try_get_one("data").ok()?.cloned())
}

/// Returns the error's message. `data` and `file` are the values of `--data` and `--config`.
pub(super) fn message(error: &CliError, data: Option<&Path>, file: Option<&Path>) -> String {
    let by_default = || local_node(&Config::load(file, "cluster").ok()?).ok();
    let dir = data.map(Path::to_owned).or_else(|| error.no_server.then(by_default)?);
    let Some(dir) = dir.filter(|dir| Store::of(dir).exists()) else { return error.message.clone() };
    match error.message.split_once("; next: start the servers") {
        Some((failure, _)) => format!(
            "{failure}; next: start the nodes (on this machine: `{}`), or set other addresses with --servers",
            start_node(&dir)
        ),
        None => with_data(&error.message, &dir),
    }
}

//! Adapts the hints in an error to the node on this machine. The client library and the servers, which
//! write these hints, do not know where the user runs the command.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ArgMatches;
use quorate_server::doctor::commands::{start_node, with_data};
use quorate_storage::fs::{FileSystem as _, Os};
use quorate_text::shell;

use super::admin::local_node;
use super::output::CliError;
use crate::config::Config;
use crate::node::store::{Settings, Store};

/// With fewer free bytes, the disk is the likely reason why a server does not start.
const FULL_DISK: u64 = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);

/// Returns the value of `--data`, whichever command has it.
pub(super) fn data_flag(matches: &ArgMatches) -> Option<PathBuf> {
    let inner = matches.subcommand().and_then(|(_, inner)| data_flag(inner));
    inner.or_else(|| matches.try_get_one("data").ok()?.cloned())
}

/// Returns the error's message. `data` and `file` are the values of `--data` and `--config`.
pub(super) fn message(error: &CliError, data: Option<&Path>, file: Option<&Path>) -> String {
    let by_default = || local_node(&Config::load(file, "cluster").ok()?).ok();
    let dir = data.map(Path::to_owned).or_else(|| error.unanswered.then(by_default)?);
    let Some(dir) = dir.filter(|dir| Store::of(dir).exists()) else { return error.message.clone() };
    if error.unanswered
        && let Some((failure, _)) = error.message.split_once("; next: ")
        && let Some(remedy) = why_server_is_down(&dir)
    {
        return format!("{failure}; next: {remedy}");
    }
    match error.message.split_once("; next: start the servers") {
        Some((failure, _)) => format!(
            "{failure}; next: start the nodes (on this machine: `{}`), or set other addresses with --servers",
            start_node(&dir)
        ),
        None => with_data(&error.message, &dir),
    }
}

/// Says what to do if the server in `dir` is down, and starting its node would not help.
fn why_server_is_down(dir: &Path) -> Option<String> {
    let Settings { name, addresses, .. } = Store::of(dir).settings().ok()??;
    let listens = |port| TcpStream::connect_timeout(&addresses.local(port), CONNECT_TIMEOUT).is_ok();
    if Os.free_bytes(dir).is_ok_and(|free| free < FULL_DISK) {
        return Some(format!(
            "the disk is full on {name} (`df -h {}`). Free some space, but delete no file in the data directory",
            shell::path(dir)
        ));
    }
    (listens(addresses.ports.lfd) && !listens(addresses.ports.clients))
        .then(|| format!("the node on {name} runs, but its server is down. The node's log says why"))
}

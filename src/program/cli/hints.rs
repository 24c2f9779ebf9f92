//! Adapts the hints in an error to this program, and to the node on this machine. The client library and
//! the servers, which write these hints, know neither.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ArgMatches;
use quorate_server::doctor::Place;
use quorate_server::doctor::commands::with_data;
use quorate_storage::fs::{FileSystem as _, Os};

use super::admin::local_node;
use super::health;
use super::output::CliError;
use crate::config::Config;
use crate::node::store::{Settings, Store};

/// With fewer free bytes, the disk is the likely reason why a server does not start.
const FULL_DISK: u64 = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// How released servers refuse a service, request or header of a later release. These are texts, because
/// the codes have other causes too, and a job keeps only the text of its error.
const TOO_NEW: [&str; 3] = ["no service is called \"quorate-", ": unknown name `", "unknown header quorate-"];

/// Returns the value of `--data`, whichever command has it.
pub(super) fn data_flag(matches: &ArgMatches) -> Option<PathBuf> {
    let inner = matches.subcommand().and_then(|(_, inner)| data_flag(inner));
    inner.or_else(|| matches.try_get_one("data").ok()?.cloned())
}

/// Returns the error's message. `data` and `file` are the values of `--data` and `--config`.
pub(super) fn message(error: &CliError, data: Option<&Path>, file: Option<&Path>) -> String {
    if let Some(hint) = upgrade(&error.message) {
        return format!("{}{hint}", error.message);
    }
    let by_default = || local_node(&Config::load(file, "cluster").ok()?).ok();
    let dir = data.map(Path::to_owned).or_else(|| (error.unanswered || error.unjoined).then(by_default)?);
    let Some(dir) = dir.filter(|dir| Store::of(dir).exists()) else { return error.message.clone() };
    if let Some(reason) = error.unjoined.then(|| health::why_not_ready(&dir)).flatten() {
        return format!("{}. The node at {reason}", error.message);
    }
    let better = error.unanswered.then(|| why_server_is_down(&dir)).flatten().or_else(|| {
        error.advice?.is_to_start.then(|| {
            let start = start_command(&dir);
            format!("start the nodes (on this machine: `{start}`), or set other addresses with --servers")
        })
    });
    match error.advice.zip(better) {
        Some((advice, better)) => error.message.replacen(advice.text, &better, 1),
        None => with_data(&error.message, &dir),
    }
}

/// Returns the hint to append to an error that old servers may have caused.
pub(super) fn upgrade(error: &str) -> Option<&'static str> {
    let hint =
        "; if the servers are older than this program, upgrade them (see `quorate cluster upgrade status`)";
    TOO_NEW.iter().any(|text| error.contains(text)).then_some(hint)
}

/// Returns the command that starts the node in `dir`.
pub(super) fn start_command(dir: &Path) -> String {
    let settings = Store::of(dir).settings().ok().flatten();
    let own = settings.map(|own| (own.name, own.addresses.public(own.addresses.ports.peers)));
    let (name, peer) = own.unwrap_or_default();
    Place::new(&name, &peer, dir).start()
}

/// Says what to do if the server in `dir` is down, and starting its node would not help.
fn why_server_is_down(dir: &Path) -> Option<String> {
    let Settings { name, addresses, .. } = Store::of(dir).settings().ok()??;
    let listens = |port| TcpStream::connect_timeout(&addresses.local(port), CONNECT_TIMEOUT).is_ok();
    if Os.free_bytes(dir).is_ok_and(|free| free < FULL_DISK) {
        return Some(format!(
            "the disk is full on {name} (`{}`). Free some space, but delete no file in the data directory",
            Place::new(&name, &addresses.public(addresses.ports.peers), dir).free_space("")
        ));
    }
    (listens(addresses.ports.lfd) && !listens(addresses.ports.clients))
        .then(|| format!("the node on {name} runs, but its server is down. The node's log says why"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_by_old_servers_suggest_an_upgrade() {
        for (error, is_too_new) in [
            (r#"no service is called "quorate-queues"; there are: counter"#, true),
            ("quorate-locks: unknown name `lease_locks`, expected `held`", true),
            ("job 7 has no result; its state is dead: unknown header quorate-atomic", true),
            (r#"no service is called "conuter"; there are: counter"#, false),
        ] {
            let shown = message(&CliError::failed(error), None, None);
            assert!(shown.starts_with(error), "{shown}");
            assert_eq!(shown.contains("upgrade them"), is_too_new, "{shown}");
        }
    }
}

//! Adapts the hints in an error to this program, and to the node on this machine. The client library and
//! the servers, which write these hints, know neither.

use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ArgMatches;
use quorate_agent::detectors::over_tls;
use quorate_server::doctor::Place;
use quorate_server::doctor::commands::with_data;
use quorate_storage::fence::ADMIN_TOKEN;
use quorate_storage::fs::{FileSystem as _, Os};
use quorate_text::shell;

use super::health;
use crate::cli::connection::admin::local_node;
use crate::cli::directory::founding;
use crate::cli::text::output::CliError;
use crate::config::Config;
use crate::node::addresses::Addresses;
use crate::node::store::{Settings, Store};

/// With fewer free bytes, the disk is the likely reason why a server does not start.
const FULL_DISK: u64 = 8 << 20;
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// How released servers refuse a service, request or header of a later release. These are texts, because
/// the codes have other causes too, and a job keeps only the text of its error.
const TOO_NEW: [&str; 3] = ["no service is called \"quorate-", ": unknown name `", "unknown header quorate-"];

/// Returns the value of `--data`, whichever command has it.
pub(crate) fn data_flag(matches: &ArgMatches) -> Option<PathBuf> {
    let inner = matches.subcommand().and_then(|(_, inner)| data_flag(inner));
    inner.or_else(|| matches.try_get_one("data").ok()?.cloned())
}

/// Returns the error's message. `data` and `file` are the values of `--data` and `--config`.
pub(crate) fn message(error: &CliError, data: Option<&Path>, file: Option<&Path>) -> String {
    if let Some(hint) = upgrade(&error.message) {
        return format!("{}{hint}", error.message);
    }
    let by_default = || local_node(&Config::load(file, "cluster").ok()?).ok();
    let dir = data.map(Path::to_owned).or_else(|| (error.unanswered || error.unjoined).then(by_default)?);
    let Some(dir) = dir.filter(|dir| Store::of(dir).exists()) else { return error.message.clone() };
    if let Some(reason) = error.unjoined.then(|| health::why_not_ready(&dir)).flatten() {
        return format!("{}.\nThe node at {reason}", error.message);
    }
    let better = error.unanswered.then(|| why_server_is_dead(&dir)).flatten().or_else(|| {
        error.advice?.is_to_start.then(|| {
            how_to_reach(&dir).unwrap_or_else(|| {
                let start = start_command(&dir);
                format!("start the nodes (on this machine: `{start}`), or set other addresses with --servers")
            })
        })
    });
    match error.advice.zip(better) {
        Some((advice, better)) => error.message.replacen(advice.text, &better, 1),
        None => with_data(&error.message, &dir),
    }
}

/// Returns the hint to append to an error that old servers may have caused.
pub(crate) fn upgrade(error: &str) -> Option<&'static str> {
    let hint =
        "; if the servers are older than this program, upgrade them (see `quorate cluster upgrade status`)";
    TOO_NEW.iter().any(|text| error.contains(text)).then_some(hint)
}

/// Returns the command that starts the node in `dir`.
pub(crate) fn start_command(dir: &Path) -> String {
    let settings = Store::of(dir).settings().ok().flatten();
    let own = settings.map(|own| (own.name, own.addresses.public(own.addresses.ports.peers)));
    let (name, peer) = own.unwrap_or_default();
    Place::new(&name, &peer, dir).start()
}

/// Says how to use the server in `dir`, if it runs. The command has then looked at other addresses.
fn how_to_reach(dir: &Path) -> Option<String> {
    let Settings { addresses, secret_file, .. } = Store::of(dir).settings().ok()??;
    if !listens(&addresses, addresses.ports.clients) {
        return None;
    }
    let url = addresses.url(addresses.ports.clients);
    let secured = shell::quote(over_tls(&url));
    let step = match (secret_file, founding::login(&url, dir)) {
        (Some(file), _) => {
            format!("log in: `quorate login --secret-file {} --servers {secured}`", shell::path(file))
        }
        (None, Some(login)) if dir.join(ADMIN_TOKEN).exists() => format!("log in: `{login}`"),
        (None, Some(_)) => format!("log in with your token: `quorate login {secured}`"),
        (None, None) => format!("add `--servers {}`", shell::quote(url)),
    };
    Some(format!("a node runs on this machine. To use its cluster, {step}"))
}

fn listens(addresses: &Addresses, port: u16) -> bool {
    TcpStream::connect_timeout(&addresses.local(port), CONNECT_TIMEOUT).is_ok()
}

/// Says what to do if the server in `dir` is dead, and starting its node would not help.
fn why_server_is_dead(dir: &Path) -> Option<String> {
    let Settings { name, addresses, .. } = Store::of(dir).settings().ok()??;
    if Os.free_bytes(dir).is_ok_and(|free| free < FULL_DISK) {
        return Some(format!(
            "the disk is full on {name} (`{}`). Free some space, but delete no file in the data directory",
            Place::new(&name, &addresses.public(addresses.ports.peers), dir).free_space("")
        ));
    }
    (listens(&addresses, addresses.ports.lfd) && !listens(&addresses, addresses.ports.clients))
        .then(|| format!("the node on {name} runs, but its server is dead. The node's log says why"))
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

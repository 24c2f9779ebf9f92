//! `quorate health`: the health check of an image that has no other program.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_api::paths;
use quorate_ports::client::chain;
use quorate_tls::Introduction;
use quorate_tls::rustls::ClientConfig;
use reqwest::StatusCode;

use crate::cli::args::addresses::socket;
use crate::cli::connection::admin::{local_node, unreadable};
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit};
use crate::config::{self, Config};
use crate::node::addresses::{Ports, reachable};
use crate::node::store::Store;

const EXAMPLE: &str = "\
Example:
  quorate health --ready

The command checks the node in DIR, or else the address in QUORATE_LISTEN, or 127.0.0.1:8001. It
needs no token. A healthy server responds, but may have no primary or still be waiting for peers.

Exit codes: 0 healthy, 1 unhealthy.";
/// Default time limit for each of the two requests, with TLS and without.
const LIMIT: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct HealthArgs {
    /// Also require that the server can serve clients now
    #[arg(long)]
    ready: bool,
    /// Data directory of the node [default: as for `quorate node`]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// How long to wait for the answer [default: 2s]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    timeout: Option<Duration>,
}

pub(crate) fn run(
    HealthArgs { ready, data, timeout }: HealthArgs,
    config: &Config,
) -> Result<Exit, CliError> {
    let dir = data.map_or_else(|| local_node(config), Ok)?;
    let address = match Store::of(&dir).settings().map_err(|error| unreadable(&dir, &error))? {
        Some(settings) => settings.addresses.local(settings.addresses.ports.clients),
        None => config
            .pick("listen", None, socket)?
            .map_or(SocketAddr::from((Ipv4Addr::LOCALHOST, Ports::USUAL.clients)), reachable),
    };
    let path = if ready { paths::READY } else { paths::HEALTH };
    runtime()?.block_on(check(address, path, timeout.unwrap_or(LIMIT)))?;
    Ok(Exit::Done)
}

/// Returns the address and the answer of the node in `dir`, if it runs but is not ready.
pub(crate) fn why_not_ready(dir: &Path) -> Option<String> {
    let addresses = Store::of(dir).settings().ok()??.addresses;
    let address = addresses.local(addresses.ports.clients);
    let asking = async {
        check(address, paths::HEALTH, LIMIT).await.ok()?;
        check(address, paths::READY, LIMIT).await.err()
    };
    runtime().ok()?.block_on(asking).map(|error| error.message)
}

async fn check(address: SocketAddr, path: &str, limit: Duration) -> Result<(), CliError> {
    // The request stays on this machine and has no secret, so any cluster's certificate will do.
    let tls = Introduction::new().config().map_err(CliError::failed)?;
    let builder = quorate_resolver::http::builder().no_proxy().timeout(limit);
    let client =
        builder.tls_backend_preconfigured(ClientConfig::clone(&tls)).build().map_err(CliError::failed)?;
    let get = |scheme| client.get(format!("{scheme}://{address}{path}")).send();
    let answer = match get("https").await {
        Ok(answer) => answer,
        Err(error) => match get("http").await {
            // A secured port refuses plain requests, which says nothing about why the first one has failed.
            Ok(answer) if answer.status() != StatusCode::BAD_REQUEST => answer,
            _ => return Err(CliError::failed(chain(&error))),
        },
    };
    if answer.status().is_success() {
        return Ok(());
    }
    let status = answer.status();
    let detail = answer
        .json::<serde_json::Value>()
        .await
        .ok()
        .and_then(|body| Some(body["detail"].as_str()?.to_owned()));
    Err(CliError::failed(format!("{address} answers {status}: {}", detail.unwrap_or_default())))
}

//! `quorate node dashboard`: prints a login for the dashboard's diagnosis. It asks no server and writes
//! no file, so it works without a quorum and on a full disk.

use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use clap::Args;
use quorate_api::paths;
use quorate_tls::MAX_DIAGNOSIS_TTL;

use super::authority;
use crate::cli::connection::admin;
use crate::cli::text::output::{CliError, Output};
use crate::cli::text::status;
use crate::config::{self, Config};
use crate::node::store::Store;

const EXAMPLE: &str = "\
Example:
  sudo quorate node dashboard

Run it on any node, as root or as the owner of the data directory. It needs no quorum. All servers
accept the token, which gives read-only access to the cluster's health and events, but not its data.";

/// The flags of `quorate node dashboard`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct Flags {
    /// Data directory of this machine's node [default: as for `quorate node`]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Time until the token expires, at most 1h
    #[arg(long, value_name = "TIME", default_value = "15m", value_parser = config::duration)]
    ttl: Duration,
}

pub(crate) fn run(Flags { data, ttl }: Flags, file: Option<&Path>) -> Result<(), CliError> {
    if ttl > MAX_DIAGNOSIS_TTL {
        return Err(CliError::usage("--ttl is at most 1h, because this token cannot be revoked"));
    }
    let config = Config::load(file, "cluster")?;
    let dir = data.map_or_else(|| admin::local_node(&config), Ok)?;
    let settings = Store::of(&dir).settings().map_err(|error| admin::unreadable(&dir, &error))?;
    let addresses = settings.ok_or_else(|| admin::not_a_node(&dir))?.addresses;
    let page = format!("{}{}", addresses.public(addresses.ports.clients), paths::UI);
    let Some(keyring) = admin::keys(&dir)? else {
        Output::note(&format!("this cluster is not secured, so http://{page} needs no login"));
        return Ok(());
    };
    Output::make_private()?;
    let expires_ms = (UNIX_EPOCH.elapsed().map_err(CliError::failed)? + ttl).as_millis() as u64;
    Output::line(&keyring.diagnosis_token(expires_ms).to_token())?;
    Output::note(&format!(
        "Open https://{page}, and log in with this token. It shows the diagnosis until {} UTC.",
        status::utc(expires_ms)
    ));
    Output::note(&authority::for_browsers(&keyring));
    Ok(())
}

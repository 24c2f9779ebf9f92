//! `quorate recover admin-token`: regains access to a secured cluster with the keys of a server.

use std::path::{Path, PathBuf};

use clap::Args;
use quorate_api::problem::code;
use quorate_api::tokens::{Hash, TokenChange};
use quorate_client::Client;
use quorate_machine::access::Grant;
use quorate_resolver::{Resolver, host_of};
use quorate_tls::Secret;

use crate::cli::connection::connect::{runtime, servers_or_default};
use crate::cli::security::authority::open_keys;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};
use crate::node::known_servers;

const EXAMPLE: &str = "\
Example:
  quorate recover admin-token --data /var/lib/quorate --servers 10.0.0.1:8001 > new.token

Run it on the machine of a server, as a user who can read the data directory. A majority of the
servers must be running. All other tokens stay valid.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct Flags {
    /// Data directory of a server of the secured cluster
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// URLs of the servers; one that answers is enough [default: those of the node or your login, or
    /// 127.0.0.1:8001,…8002,…8003]
    #[arg(long, value_name = "URL,…", value_delimiter = ',')]
    servers: Vec<String>,
}

pub(super) fn run(Flags { data, servers }: Flags, file: Option<&Path>) -> Result<Exit, CliError> {
    let data = Config::load(file, "server")?.require("data", data, config::path)?;
    let config = Config::load(file, "cluster")?;
    let servers = match (config.pick_list("servers", servers)?, known_servers(&data)) {
        (named, Ok(Some(of_node))) if named.is_empty() => of_node,
        (named, _) => servers_or_default(named, &config)?,
    };
    let keyring = open_keys(&data)?;
    let tls = keyring.administrator_config().map_err(CliError::failed)?;
    Resolver::system().load(&data);
    Resolver::system().wait_for_any(&Vec::from_iter(servers.iter().map(|server| host_of(server))));
    let client = Client::builder().servers(servers).tls_config(tls).build()?;

    Output::make_private()?;
    let secret = Secret::new().map_err(CliError::failed)?;
    let name = format!("recovered-{:06x}", rand::random_range(0..1 << 24));
    let (hash, allow) = (Hash(secret.hash()), vec![Grant::everything().to_string()]);
    let create = TokenChange::Create { name: name.clone(), hash, allow, ttl_ms: None };
    runtime()?.block_on(client.change_token(&create)).map_err(|error| match error.code() {
        Some(code::UNAUTHENTICATED) => CliError::failed(format!(
            "the cluster refuses the keys in {}, because their server is not a member. Use the data \
             directory of another server",
            data.display()
        )),
        _ => error.into(),
    })?;
    Output::line(&secret.to_token()).map_err(|error| CliError::unseen(&error))?;
    Output::note(&format!(
        "created the token {name}, which permits everything. Log in with it, and revoke the lost token: \
         `quorate token list` shows all names"
    ));
    Ok(Exit::Done)
}

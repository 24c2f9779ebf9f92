//! `quorate node token`: creates a join token, and prints the command with which a machine joins.

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_api::tokens::{Hash, TokenChange};
use quorate_machine::access::join_token_name;
use quorate_text::shell;
use quorate_tls::{JoinToken, Secret};

use super::token::SERVER_TTL;
use crate::cli::connection::admin;
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Example:
  quorate node token --uses 2

Run it on any node, as root or as the owner of the data directory. A quorum of the servers must be
running. `quorate token list` shows the token, and `quorate token revoke` revokes it.";

/// The end of a peer address with the default port.
const DEFAULT_PEER_PORT: &str = ":9001";

/// The flags of `quorate node token`.
#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct Flags {
    /// Data directory of this machine's node [default: as for `quorate node`]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Number of nodes that can join with the token
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = config::whole(1_u32..=u32::MAX))]
    uses: u32,
    /// Time until the token expires [default: 1h]
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    ttl: Option<Duration>,
}

pub(crate) fn run(Flags { data, uses, ttl }: Flags, file: Option<&Path>) -> Result<Exit, CliError> {
    let config = Config::load(file, "cluster")?;
    let dir = data.map_or_else(|| admin::local_node(&config), Ok)?;
    let connection = admin::of_node(&dir, &config)?;
    Output::make_private()?;
    let (token, peers) = runtime()?.block_on(create(&connection, uses, ttl.unwrap_or(SERVER_TTL)))?;
    Output::line(&join_command(&token.to_token(), &peers)).map_err(|error| CliError::unseen(&error))?;
    Output::note(&format!(
        "run this command on the machine that joins. `quorate token revoke {}` ends the token",
        join_token_name(&token.secret.hash())
    ));
    Ok(Exit::Done)
}

/// Returns a new token, and the peer addresses of the members.
async fn create(
    connection: &Connection,
    uses: u32,
    ttl: Duration,
) -> Result<(JoinToken, Vec<String>), CliError> {
    let client = connection.builder().build()?;
    let peers = client.nodes().await?.data.nodes.into_iter().map(|node| node.peer).collect();
    let secret = Secret::new().map_err(CliError::failed)?;
    let change =
        TokenChange::CreateServer { hash: Hash(secret.hash()), uses, ttl_ms: ttl.as_millis() as u64 };
    let reply = client.change_token(&change).await.map_err(|error| admin::explain(connection, error))?;
    let missing = || CliError::failed("the server sent no hash of the cluster's CA, so the token is useless");
    let Hash(authority) = reply.authority.ok_or_else(missing)?;
    Ok((JoinToken { authority, secret }, peers))
}

/// Returns the command with which a machine joins through `peers`. `echo` is part of the shell, so the
/// list of processes does not show the token.
pub(crate) fn join_command(token: &str, peers: &[String]) -> String {
    // A program with services of its own has another name.
    command_of(std::env::args_os().next().unwrap_or_else(|| "quorate".into()), token, peers)
}

fn command_of(program: impl AsRef<OsStr>, token: &str, peers: &[String]) -> String {
    let peers: Vec<&str> =
        peers.iter().map(|peer| peer.strip_suffix(DEFAULT_PEER_PORT).unwrap_or(peer)).collect();
    let (token, join) = (shell::quote(token), shell::flag("--join", &peers.join(",")));
    format!("echo {token} | {} node {join} --token-file -", shell::quote(program))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_join_command_omits_only_the_default_port() {
        let peers = ["10.0.0.1:9001", "db:19001", "[::1]:9001"].map(str::to_owned);
        assert_eq!(
            command_of("quorate", "q1.a-b.c_d", &peers),
            "echo q1.a-b.c_d | quorate node --join '10.0.0.1,db:19001,[::1]' --token-file -"
        );
    }
}

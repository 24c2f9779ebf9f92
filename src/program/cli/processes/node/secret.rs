//! `quorate node secret` and `quorate node ca`: print a cluster's secret, or the public part of it.

use std::path::PathBuf;

use clap::Args;
use quorate_tls::ClusterSecret;

use crate::cli::connection::admin::{local_node, read_secret};
use crate::cli::security::authority::open_keys;
use crate::cli::text::output::{CliError, Output};
use crate::config::{self, Config};

const SECRET_EXAMPLE: &str = "\
Example:
  quorate node secret > cluster.secret

The secret contains the private key of the cluster's CA. Anyone who has it can join the cluster, and
read and change everything. Give it only to the nodes, and keep a copy somewhere else.";
const CA_EXAMPLE: &str = "\
Example:
  quorate node ca --secret-file cluster.secret > ca.pem";

#[derive(Debug, Args)]
#[command(after_help = SECRET_EXAMPLE)]
pub(super) struct SecretFlags {
    /// Print the existing secret from this server's data directory [default: print a new secret]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

#[derive(Debug, Args)]
#[command(after_help = CA_EXAMPLE)]
pub(super) struct CaFlags {
    /// File with the cluster's secret
    #[arg(long, value_name = "FILE", conflicts_with = "data")]
    secret_file: Option<PathBuf>,
    /// Data directory of a node [default without a secret: as for `quorate node`]
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
}

/// Only the flag selects a directory. A container has one in its environment before there is a cluster.
pub(super) fn print_secret(SecretFlags { data }: SecretFlags) -> Result<(), CliError> {
    Output::make_private()?;
    let secret = match data {
        Some(data) => ClusterSecret::of(&open_keys(&data)?),
        None => ClusterSecret::new().map_err(CliError::failed)?,
    };
    Ok(Output::line(&secret.to_text())?)
}

pub(super) fn print_ca(CaFlags { secret_file, data }: CaFlags, config: &Config) -> Result<(), CliError> {
    let pem = match (data, config.pick("secret-file", secret_file, config::path)?) {
        (Some(data), _) => open_keys(&data)?.authority_pem(),
        (None, Some(file)) => read_secret(&file)?.authority_pem(),
        (None, None) => open_keys(&local_node(config)?)?.authority_pem(),
    };
    Ok(Output::raw(pem.as_bytes())?)
}

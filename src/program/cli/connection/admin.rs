//! The connection of an administrator's command, which needs no login on a node.
//!
//! A user who can read `DIR/secrets`, or the cluster's secret, has the key of the cluster's CA. So the
//! command signs a short-lived certificate in memory. It writes nothing, and no server trusts its
//! source address.

use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_api::problem::code;
use quorate_client::internals::parse_server;
use quorate_client::{DEFAULT_SERVERS, DEFAULT_TIMEOUT, Error};
use quorate_resolver::Resolver;
use quorate_storage::identity::Identity;
use quorate_tls::rustls::ClientConfig;
use quorate_tls::rustls::time_provider::DefaultTimeProvider;
use quorate_tls::{ClusterSecret, KeyError, Keyring, Role};
use reqwest::Url;

use super::connect::{CONNECTION, ConnectFlags, Connection, runtime};
use crate::cli::text::output::CliError;
use crate::config::{self, Config, ConfigError};
use crate::dev::Trial;
use crate::node::addresses::machine_name;
use crate::node::{default_data, known_servers};

/// The flags for the connection, and for the node whose keys replace a login.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AdminFlags {
    #[command(flatten)]
    connect: ConnectFlags,
    /// Authenticate with the keys in this local node's data directory, instead of a login [default:
    /// that of `quorate node`, unless you are logged in, or set servers or a token]
    #[arg(long, global = true, value_name = "DIR", help_heading = CONNECTION)]
    data: Option<PathBuf>,
    /// Authenticate with the cluster secret in this file, instead of a login. Requires --servers
    #[arg(long, global = true, value_name = "FILE", help_heading = CONNECTION)]
    secret_file: Option<PathBuf>,
}

impl AdminFlags {
    /// As [`ConnectFlags::given`]. Commands that connect to no server have a `--data` of their own.
    pub(crate) fn given(&self) -> Option<&'static str> {
        self.connect.given().or(self.secret_file.as_ref().map(|_| "--secret-file"))
    }

    /// Completes the flags of a command that connects to no server this time. Looks for no node or login.
    pub(crate) fn resolve_offline(self, config: &Config) -> Result<Connection, CliError> {
        Ok(self.connect.at(Vec::from(DEFAULT_SERVERS.map(String::from)), config, DEFAULT_TIMEOUT)?)
    }

    pub(crate) fn resolve(self, config: &Config) -> Result<Connection, CliError> {
        self.resolve_with(config, DEFAULT_TIMEOUT)
    }

    /// Chooses the cluster. The first of these decides: `--secret-file` or `--data`, the settings and the
    /// login, the node on this machine, the default servers. `timeout` is the default for `--timeout`.
    pub(crate) fn resolve_with(self, config: &Config, timeout: Duration) -> Result<Connection, CliError> {
        if let Some(file) = &self.secret_file {
            if let Some(flag) = self.connect.credential().or(self.data.map(|_| "--data")) {
                return Err(CliError::usage(format!("--secret-file replaces {flag}; leave out one of them")));
            }
            return through_secret(file, self.connect, config, timeout);
        }
        if let Some(dir) = self.data {
            return through_directory(&dir, self.connect, config, timeout);
        }
        let connection = self.connect.clone().resolve_with(config, timeout)?;
        if !connection.target.is_anonymous() || !self.connect.servers(config)?.is_empty() {
            return Ok(connection);
        }
        // The setting may also name the directory of a separate server, which is no reason to fail.
        let dir = local_node(config)?;
        match known_servers(&dir) {
            Ok(Some(servers)) => {
                if let Some(trial) = Trial::running().next() {
                    let flag = format!("--data {}", quorate_text::shell::path(&dir));
                    return Err(trial.conflict("the node on this machine", &flag).into());
                }
                config.require_no_other_cluster("the node on this machine", &servers)?;
                with_keys(&dir, self.connect.at(servers, config, timeout)?)
            }
            Ok(None) => Ok(connection),
            // It may not be a node's directory, so the default servers may be meant.
            Err(error) if error.kind() == ErrorKind::PermissionDenied && answers(&connection) => {
                Ok(connection)
            }
            Err(error) => Err(unreadable(&dir, &error)),
        }
    }
}

/// Whether a server answers within the connection's time limit.
fn answers(connection: &Connection) -> bool {
    let ask = || runtime().ok()?.block_on(connection.builder().build().ok()?.applied_revision()).ok();
    // On a thread, because the caller may be inside a runtime.
    std::thread::scope(|scope| scope.spawn(ask).join()).is_ok_and(|answer| answer.is_some())
}

/// Returns the directory that `quorate node` uses without `--data`.
pub(crate) fn local_node(config: &Config) -> Result<PathBuf, ConfigError> {
    Ok(config.of_section("server").pick("data", None, config::path)?.unwrap_or_else(default_data))
}

/// Connects with the keys in `dir`: to the servers in the settings, or else to those that its node knows.
fn through_directory(
    dir: &Path,
    flags: ConnectFlags,
    config: &Config,
    timeout: Duration,
) -> Result<Connection, CliError> {
    if let Some(flag) = flags.credential() {
        return Err(CliError::usage(format!(
            "--data uses the keys of a node, so {flag} has no effect; leave out one of them"
        )));
    }
    let mut servers = flags.servers(config)?;
    if servers.is_empty() {
        servers = node_servers(dir)?;
    }
    with_keys(dir, flags.at(servers, config, timeout)?)
}

fn through_secret(
    file: &Path,
    flags: ConnectFlags,
    config: &Config,
    timeout: Duration,
) -> Result<Connection, CliError> {
    let servers = flags.servers(config)?.into_iter().map(|server| over_tls(&server).map(String::from));
    let servers = servers.collect::<Result<Vec<_>, _>>()?;
    if servers.is_empty() {
        return Err(CliError::usage("--secret-file needs --servers, such as https://db1:8001"));
    }
    let mut connection = flags.at(servers, config, timeout)?;
    connection.tls = Some(as_holder(&read_secret(file)?)?);
    Ok(connection)
}

pub(crate) fn over_tls(server: &str) -> Result<Url, CliError> {
    let mut url = parse_server(server).map_err(CliError::usage)?;
    // This cannot fail for a URL that `parse_server` accepts.
    let _ = url.set_scheme("https");
    Ok(url)
}

pub(crate) fn read_secret(file: &Path) -> Result<ClusterSecret, CliError> {
    ClusterSecret::read(file).map_err(|error| CliError::usage(format!("cannot read the secret in {error}")))
}

/// The TLS configuration of an administrator who has the cluster's secret.
pub(crate) fn as_holder(secret: &ClusterSecret) -> Result<Arc<ClientConfig>, CliError> {
    let keyring =
        secret.keyring(Role::Administrator, &machine_name(), Vec::new(), Arc::new(DefaultTimeProvider));
    keyring.and_then(|keyring| keyring.renewing_administrator_config()).map_err(CliError::failed)
}

/// Connects to the cluster of the node with the directory `dir`, whatever the settings and the login say.
pub(crate) fn of_node(dir: &Path, config: &Config) -> Result<Connection, CliError> {
    with_keys(dir, ConnectFlags::default().at(node_servers(dir)?, config, DEFAULT_TIMEOUT)?)
}

fn node_servers(dir: &Path) -> Result<Vec<String>, CliError> {
    known_servers(dir).map_err(|error| unreadable(dir, &error))?.ok_or_else(|| not_a_node(dir))
}

pub(crate) fn not_a_node(dir: &Path) -> CliError {
    CliError::usage(format!(
        "{} is not the data directory of a node. Set --data to the directory that `quorate node` uses",
        dir.display()
    ))
}

/// Adds an administrator's certificate, if the cluster is secured, and uses the node's last good addresses.
fn with_keys(dir: &Path, mut connection: Connection) -> Result<Connection, CliError> {
    Resolver::system().load(dir);
    // A peer may run with the disk of an earlier cluster, which has the same CA. The node says which one is meant.
    if let (None, Ok(Some(identity))) = (&connection.cluster, Identity::read(dir)) {
        connection.cluster = Some(identity.cluster_id);
    }
    let tls = keys(dir)?.map(|keyring| keyring.renewing_administrator_config());
    (connection.tls, connection.node) = (tls.transpose().map_err(CliError::failed)?, Some(dir.to_owned()));
    Ok(connection)
}

/// Reads the keys in `dir`; `None` if the cluster is not secured.
pub(crate) fn keys(dir: &Path) -> Result<Option<Keyring>, CliError> {
    let keyring = Keyring::open(dir).map_err(|error| match error {
        KeyError::Io { error, .. } => unreadable(dir, &error),
        other => CliError::failed(other),
    })?;
    if keyring.is_none() && !dir.join(quorate_storage::identity::FILE).exists() {
        let error = CliError::failed(format!(
            "{} has no keys, because no server with this directory has joined a cluster yet. Read the log of \
             the node, or run the command on another one",
            dir.display()
        ));
        return Err(CliError { unjoined: true, ..error });
    }
    Ok(keyring)
}

/// Converts the error of a request. With the keys of a node, a missing token is not the cause of a refusal.
pub(crate) fn explain(connection: &Connection, error: Error) -> CliError {
    if connection.tls.is_some() && connection.node.is_some() && error.code() == Some(code::UNAUTHENTICATED) {
        return CliError::failed(
            "the cluster refuses the keys of this node, because its server is not a member. Run the command on \
             another node",
        );
    }
    error.into()
}

pub(crate) fn unreadable(dir: &Path, error: &io::Error) -> CliError {
    let next = match error.kind() {
        ErrorKind::PermissionDenied => {
            "Only its owner and root can use a node without a login. Run the command with sudo, or log in with \
             `quorate login URL`. For a cluster that is not secured, set --servers"
        }
        _ => "Run the command on another node, or log in with `quorate login URL`",
    };
    CliError::failed(format!("cannot read the data directory {}: {error}. {next}", dir.display()))
}

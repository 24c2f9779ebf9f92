//! The flags for the connection to a cluster, which all client commands share.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_client::{Client, ClientBuilder, DEFAULT_SERVERS, DEFAULT_TIMEOUT};

use super::output::{CliError, Output};
use super::profile::Profile;
use crate::config::{self, Config, ConfigError};
use crate::runtime::Runtime;

/// The heading of these flags in the help.
pub(crate) const CONNECTION: &str = "Connection";

/// Maximum time to close the session at the end of a command.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);

/// The flags that say which cluster to use, and how to prove who the user is.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TargetFlags {
    /// URLs of the servers; one that answers is enough [default: http://127.0.0.1:8001,…8002,…8003]
    #[arg(long, global = true, value_name = "URL,…", value_delimiter = ',', help_heading = CONNECTION)]
    servers: Vec<String>,
    #[command(flatten)]
    access: AccessFlags,
}

/// The flags for a secured cluster.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AccessFlags {
    /// Certificate of the authority of a secured cluster (PEM). `quorate login` can save it
    #[arg(long, global = true, value_name = "FILE", help_heading = CONNECTION)]
    ca: Option<PathBuf>,
    /// File with your token for a secured cluster. `quorate login` can save it
    #[arg(long, global = true, value_name = "FILE", help_heading = CONNECTION)]
    token_file: Option<PathBuf>,
}

/// The cluster to use, and how to prove who the user is.
#[derive(Debug, Clone)]
pub(crate) struct Target {
    pub(crate) servers: Vec<String>,
    pub(crate) access: Access,
}

/// What a secured cluster requires.
#[derive(Clone, Default)]
pub(crate) struct Access {
    /// The certificate of the cluster's authority, in PEM.
    pub(crate) ca: Option<String>,
    pub(crate) token: Option<String>,
}

/// Never prints the token.
impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("ca", &self.ca).finish_non_exhaustive()
    }
}

impl AccessFlags {
    /// Reads the files that the settings name.
    pub(crate) fn resolve(self, config: &Config) -> Result<Access, ConfigError> {
        let read = |key, flag: Option<PathBuf>, what: &str| {
            let path = config.pick(key, flag, config::parsed::<PathBuf>)?;
            path.map(|path| read_file(key, &path, what)).transpose()
        };
        Ok(Access {
            ca: read("ca", self.ca, "a certificate")?,
            token: read("token-file", self.token_file, "a token")?,
        })
    }

    fn given(&self) -> Option<&'static str> {
        let flags = [("--ca", self.ca.is_some()), ("--token-file", self.token_file.is_some())];
        flags.into_iter().find_map(|(flag, given)| given.then_some(flag))
    }
}

/// Reads a file that must contain `what`.
fn read_file(key: &str, path: &Path, what: &str) -> Result<String, ConfigError> {
    let text = std::fs::read_to_string(path).map_err(|error| error.to_string());
    let text = text.and_then(|text| match text.trim() {
        "" => Err("it is empty".to_owned()),
        text => Ok(text.to_owned()),
    });
    text.map_err(|cause| ConfigError::Value {
        origin: format!("--{key}"),
        cause: format!("cannot read {what} from {}: {cause}", path.display()),
    })
}

impl TargetFlags {
    /// Completes the flags. Without any setting, uses the profile that `quorate login` saved, or
    /// the default servers.
    pub(crate) fn resolve(self, config: &Config) -> Result<Target, ConfigError> {
        let servers = config.pick_list("servers", self.servers)?;
        let access = self.access.resolve(config)?;
        if servers.is_empty()
            && access.ca.is_none()
            && access.token.is_none()
            && let Some(Profile { servers, token, ca }) = Profile::load()?
        {
            return Ok(Target { servers, access: Access { ca: Some(ca), token: Some(token) } });
        }
        Ok(Target { servers: if servers.is_empty() { default_servers() } else { servers }, access })
    }
}

/// Completes the flag `--servers` of a command that needs neither `--ca` nor a token.
pub(crate) fn servers_or_default(flag: Vec<String>, config: &Config) -> Result<Vec<String>, ConfigError> {
    let servers = config.pick_list("servers", flag)?;
    if !servers.is_empty() {
        return Ok(servers);
    }
    Ok(Profile::load()?.map_or_else(default_servers, |profile| profile.servers))
}

fn default_servers() -> Vec<String> {
    DEFAULT_SERVERS.iter().map(ToString::to_string).collect()
}

impl Target {
    /// Configures a client of this cluster.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let mut builder = Client::builder().servers(&self.servers);
        if let Some(ca) = &self.access.ca {
            builder = builder.ca_pem(ca);
        }
        if let Some(token) = &self.access.token {
            builder = builder.token(token);
        }
        builder
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConnectFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Time limit for a request, including its retries [default: 5s; for membership changes 35s]
    #[arg(long, global = true, value_name = "TIME", value_parser = config::timeout, help_heading = CONNECTION)]
    timeout: Option<Duration>,
    /// Use only the cluster with this id, which `quorate cluster status` shows [default: the first
    /// cluster that answers]
    #[arg(long = "cluster", global = true, value_name = "ID", help_heading = CONNECTION)]
    cluster_id: Option<String>,
    /// Print results as JSON
    #[arg(long, global = true)]
    json: bool,
}

/// The connection settings from flags, environment, file and defaults.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) target: Target,
    pub(crate) timeout: Duration,
    /// The id of the cluster to use. `None`: the first one that answers.
    cluster: Option<String>,
    pub(crate) json: bool,
}

impl ConnectFlags {
    /// Returns one of the flags that were given, if any. For a command that does not connect to a
    /// cluster.
    pub(crate) fn given(&self) -> Option<&'static str> {
        let flags = [
            ("--servers", !self.target.servers.is_empty()),
            ("--timeout", self.timeout.is_some()),
            ("--cluster", self.cluster_id.is_some()),
            ("--json", self.json),
        ];
        let given = flags.into_iter().find_map(|(flag, given)| given.then_some(flag));
        given.or_else(|| self.target.access.given())
    }

    pub(crate) fn resolve(self, config: &Config) -> Result<Connection, ConfigError> {
        self.resolve_with(config, DEFAULT_TIMEOUT)
    }

    /// As [`Self::resolve`], with another default for `--timeout`.
    pub(crate) fn resolve_with(self, config: &Config, timeout: Duration) -> Result<Connection, ConfigError> {
        Ok(Connection {
            target: self.target.resolve(config)?,
            timeout: config.pick("timeout", self.timeout, config::timeout)?.unwrap_or(timeout),
            cluster: self.cluster_id,
            json: self.json,
        })
    }
}

impl Connection {
    pub(crate) fn builder(&self) -> ClientBuilder {
        let builder = self.target.builder().timeout(self.timeout);
        match &self.cluster {
            Some(id) => builder.cluster(id),
            None => builder,
        }
    }

    pub(crate) fn output(&self) -> Output {
        Output::new(self.json)
    }
}

/// Creates a runtime that works only while the command waits for it.
pub(crate) fn runtime() -> Result<Runtime, CliError> {
    Runtime::on_this_thread().map_err(|error| cannot_start(&error))
}

/// Creates a runtime that continues to work in the background, for example while the command waits
/// for input.
pub(crate) fn background_runtime() -> Result<Runtime, CliError> {
    Runtime::in_background().map_err(|error| cannot_start(&error))
}

fn cannot_start(error: &std::io::Error) -> CliError {
    CliError::failed(format!("cannot start: {error}"))
}

/// Closes the session. Does not wait long and reports no errors, because a session expires by
/// itself. A session with a name stays open for the next command that uses it.
pub(crate) async fn close(client: &Client) {
    client.settle_duplicates().await;
    if client.session_name().is_some() {
        return;
    }
    let _ = client.with_timeout(CLOSE_TIMEOUT).close().await;
}

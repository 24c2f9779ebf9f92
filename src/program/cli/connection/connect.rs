//! The flags for the connection to a cluster, which all client commands share.

use std::ffi::OsString;
use std::path::{self, Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::internals::{CredentialSource, parse_server};
use quorate_client::{Client, ClientBuilder, DEFAULT_SERVERS, DEFAULT_TIMEOUT};
use quorate_resolver::Resolver;
use quorate_tls::rustls::ClientConfig;

use super::fences::Fences;
use super::profile::Profile;
use crate::cli::text::output::{CliError, Output};
use crate::config::{self, Config, ConfigError};
use crate::node::store::Store;
use quorate_agent::process::runtime::Runtime;

/// The heading of these flags in the help.
pub(crate) const CONNECTION: &str = "Connection";

/// Maximum time to close the session at the end of a command.
const CLOSE_TIMEOUT: Duration = Duration::from_millis(500);
/// A look-up that takes this long has probably waited for a dead name server.
const SLOW_LOOKUP: Duration = Duration::from_secs(1);
/// Then the default time limit grows by this much, because a request may need the name of another server.
const LOOKUP_ALLOWANCE: Duration = Duration::from_secs(10);

/// The flags that say which cluster to use, and how to prove who the user is.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct TargetFlags {
    /// URLs of servers, or of a GFD or manager; one that answers is enough [default: http://127.0.0.1:8001,…8002,…8003]
    #[arg(long, global = true, value_name = "URL,…", value_delimiter = ',', help_heading = CONNECTION)]
    servers: Vec<String>,
    #[command(flatten)]
    access: AccessFlags,
}

/// The flags for a secured cluster.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct AccessFlags {
    /// CA certificate (PEM) of a secured cluster, or of its proxy. `quorate login` can save it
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
    /// Where a client reads the token again if it is refused.
    token_source: Option<CredentialSource>,
    /// Where it reads the CA again if a certificate is refused.
    ca_source: Option<CredentialSource>,
}

/// Never prints the token.
impl std::fmt::Debug for Access {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Access").field("ca", &self.ca).finish_non_exhaustive()
    }
}

impl Access {
    /// Returns the saved login, unless the user has chosen another CA, or an address is plain HTTP.
    pub(crate) fn login(&self, is_plain: bool) -> Result<Option<Profile>, ConfigError> {
        if self.ca.is_some() || is_plain { Ok(None) } else { Profile::load() }
    }

    /// Adds the login's CA, and its token unless there is another one.
    pub(crate) fn with_login(self, login: &Profile) -> Self {
        let (ca, ca_source) = (Some(login.ca.clone()), Some(login.source(|later| later.ca)));
        if self.token.is_some() {
            return Self { ca, ca_source, ..self };
        }
        let token_source = Some(login.source(|later| later.token));
        Self { ca, ca_source, token: Some(login.token.clone()), token_source }
    }
}

impl AccessFlags {
    /// Reads the files that the settings name.
    pub(crate) fn resolve(self, config: &Config) -> Result<Access, ConfigError> {
        let ca = config.pick("ca", self.ca, config::path)?;
        let token = config.pick("token-file", self.token_file, config::path)?;
        Ok(Access {
            ca: ca.as_ref().map(|path| read_file("ca", path, "a certificate")).transpose()?,
            token: token.as_ref().map(|path| read_file("token-file", path, "a token")).transpose()?,
            token_source: token.and_then(CredentialSource::file),
            ca_source: ca.and_then(CredentialSource::file),
        })
    }

    fn given(&self) -> Option<&'static str> {
        let flags = [("--ca", self.ca.is_some()), ("--token-file", self.token_file.is_some())];
        flags.into_iter().find_map(|(flag, given)| given.then_some(flag))
    }
}

/// Reads a file that must contain `what`.
fn read_file(key: &str, path: &Path, what: &str) -> Result<String, ConfigError> {
    let text = quorate_text::read_tidy(path).map_err(|error| error.to_string());
    let text = text.and_then(|text| if text.is_empty() { Err("it is empty".to_owned()) } else { Ok(text) });
    text.map_err(|cause| ConfigError::Value {
        origin: format!("--{key}"),
        cause: format!("cannot read {what} from {}: {cause}", path.display()),
    })
}

impl TargetFlags {
    /// Completes the flags with the settings, and then with the saved login or the default servers.
    pub(crate) fn resolve(self, config: &Config) -> Result<Target, ConfigError> {
        let mut servers = config.pick_list("servers", self.servers)?;
        let access = self.access.resolve(config)?;
        // An address without a scheme is plain HTTP, unless the login lists it.
        if let Ok(Some(login)) = access.login(servers.iter().all(|server| server.contains("://"))) {
            for server in servers.iter_mut().filter(|server| !server.contains("://")) {
                let secured = format!("https://{server}");
                if login.lists(&secured) {
                    *server = secured;
                }
            }
        }
        let is_tls = |server: &String| parse_server(server).is_ok_and(|url| url.scheme() == "https");
        let login = access.login(!servers.iter().all(is_tls))?;
        if let Some(login) = &login
            && access.token.is_none()
        {
            login.require_no_other_token(config)?;
        }
        Ok(match login {
            Some(login) if servers.is_empty() => {
                login.require_no_trial()?;
                config.require_cluster_of_supervisor(&login.servers)?;
                config.require_no_other_cluster("your saved login", &login.servers)?;
                Target { access: access.with_login(&login), servers: login.servers }
            }
            Some(login) if servers.iter().all(|server| login.covers(server)) => {
                Target { access: access.with_login(&login), servers }
            }
            _ if servers.is_empty() => Target { servers: default_servers(), access },
            _ => Target { servers, access },
        })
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
    /// Whether there is neither a login, nor a CA or token in the settings.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.access.ca.is_none() && self.access.token.is_none()
    }

    /// Waits until one of the servers has an address. Returns the time to allow for further look-ups.
    pub(crate) fn wait_for_names(&self) -> Duration {
        let urls: Vec<_> = self.servers.iter().filter_map(|server| parse_server(server).ok()).collect();
        let hosts: Vec<&str> = urls.iter().filter_map(|url| url.host_str()).collect();
        let (resolver, began) = (Resolver::system(), Instant::now());
        resolver.wait_for_any(&hosts);
        let is_slow = began.elapsed() >= SLOW_LOOKUP || hosts.iter().any(|host| resolver.is_pending(host));
        let has_address = hosts.iter().any(|host| resolver.cached(host).is_ok());
        if is_slow && has_address { LOOKUP_ALLOWANCE } else { Duration::ZERO }
    }

    /// Configures a client of this cluster, without the inherited fences.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let mut builder = Client::builder().servers(&self.servers).inherit(Vec::new());
        if let Some(ca) = &self.access.ca {
            builder = builder.ca_from(ca.clone(), self.access.ca_source.clone());
        }
        if let Some(token) = &self.access.token {
            builder = builder.token_from(token.clone(), self.access.token_source.clone());
        }
        builder
    }
}

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ConnectFlags {
    #[command(flatten)]
    target: TargetFlags,
    /// Timeout for a request, including its retries [default: 5s; for membership changes 35s]
    #[arg(long, global = true, value_name = "TIME", value_parser = config::timeout, help_heading = CONNECTION)]
    timeout: Option<Duration>,
    /// Use only the cluster with this id, which `quorate cluster status` shows. Without it, servers
    /// of several clusters are refused
    #[arg(long = "cluster", global = true, value_name = "ID", help_heading = CONNECTION)]
    cluster_id: Option<String>,
    /// Contact only --servers, not the addresses they advertise; for use behind a proxy
    #[arg(long, global = true, help_heading = CONNECTION)]
    no_discover: bool,
    /// Print results as JSON
    #[arg(long, global = true)]
    json: bool,
}

/// The connection settings from flags, environment, file and defaults.
#[derive(Debug, Clone)]
pub(crate) struct Connection {
    pub(crate) target: Target,
    pub(crate) timeout: Duration,
    /// A limit that the user has set includes look-ups of names. The default does not.
    is_default_timeout: bool,
    discovers: bool,
    /// The id of the cluster to use. `None`: that of all the servers.
    pub(crate) cluster: Option<String>,
    /// The client certificate that replaces a CA and a token.
    pub(crate) tls: Option<Arc<ClientConfig>>,
    /// The data directory of the node that replaces a login.
    pub(crate) node: Option<PathBuf>,
    /// Every client of this connection sends them with its commands.
    pub(crate) fences: Fences,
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
            ("--no-discover", self.no_discover),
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
        let target = self.target.clone().resolve(config)?;
        self.connect_to(target, config, timeout)
    }

    /// Returns the variables that lead another process to `target`, even after the user has logged in to another
    /// cluster, or has started a trial. That process may use a client library, which reads no configuration file.
    pub(crate) fn variables(
        &self,
        config: &Config,
        target: &Target,
    ) -> Result<Vec<(&'static str, OsString)>, ConfigError> {
        let discovers = config.pick("discover", self.no_discover.then_some(false), config::truth)?;
        let AccessFlags { ca, token_file } = self.target.access.clone();
        // The process may change its directory.
        let absolute = |file: PathBuf| path::absolute(&file).unwrap_or(file).into_os_string();
        let servers = OsString::from(target.servers.join(","));
        let variables = [
            (config::SUPERVISOR_VARIABLE, self.servers(config)?.is_empty().then(|| servers.clone())),
            ("QUORATE_SERVERS", Some(servers)),
            ("QUORATE_DISCOVER", discovers.map(|discovers| discovers.to_string().into())),
            ("QUORATE_CA", config.pick("ca", ca, config::path)?.map(absolute)),
            ("QUORATE_TOKEN_FILE", config.pick("token-file", token_file, config::path)?.map(absolute)),
        ];
        Ok(variables.into_iter().filter_map(|(name, value)| Some((name, value?))).collect())
    }

    /// Returns `--ca` or `--token-file`, if one of them was given.
    pub(crate) fn credential(&self) -> Option<&'static str> {
        self.target.access.given()
    }

    /// Returns the servers that the flag or the settings name.
    pub(crate) fn servers(&self, config: &Config) -> Result<Vec<String>, ConfigError> {
        config.pick_list("servers", self.target.servers.clone())
    }

    /// As [`Self::resolve_with`], for these servers. Uses no CA, token or login.
    pub(crate) fn at(
        self,
        servers: Vec<String>,
        config: &Config,
        timeout: Duration,
    ) -> Result<Connection, ConfigError> {
        self.connect_to(Target { servers, access: Access::default() }, config, timeout)
    }

    fn connect_to(
        self,
        target: Target,
        config: &Config,
        timeout: Duration,
    ) -> Result<Connection, ConfigError> {
        let chosen = config.pick("timeout", self.timeout, config::timeout)?;
        Ok(Connection {
            target,
            tls: None,
            timeout: chosen.unwrap_or(timeout),
            is_default_timeout: chosen.is_none(),
            discovers: config
                .pick("discover", self.no_discover.then_some(false), config::truth)?
                .unwrap_or(true),
            node: None,
            cluster: self.cluster_id,
            fences: Fences::inherit(config)?,
            json: self.json,
        })
    }
}

impl Connection {
    /// The name of the node that replaces a login.
    pub(crate) fn node_name(&self) -> Option<String> {
        Some(Store::of(self.node.as_ref()?).settings().ok()??.name)
    }

    /// Configures the command's client.
    pub(crate) fn builder(&self) -> ClientBuilder {
        let allowance = if self.is_default_timeout { self.target.wait_for_names() } else { Duration::ZERO };
        let mut builder = self
            .target
            .builder()
            .discover(self.discovers)
            .timeout(self.timeout + allowance)
            .inherit(self.fences.for_client());
        if let Some(tls) = &self.tls {
            builder = builder.tls_config(Arc::clone(tls));
        }
        match &self.cluster {
            Some(id) => builder.cluster(id),
            None => builder,
        }
    }

    /// Returns the same settings for another address, `HOST:PORT`.
    pub(crate) fn moved_to(&self, address: &str) -> Result<Self, ConfigError> {
        let mut access = self.target.access.clone();
        let server = format!("{}://{address}", if access.ca.is_some() { "https" } else { "http" });
        if access.ca.is_some()
            && Profile::load()?
                .is_some_and(|login| Some(&login.ca) == access.ca.as_ref() && !login.covers(&server))
        {
            // The CA of a proxy may also vouch for strangers.
            access.token = None;
        }
        Ok(Self { target: Target { servers: vec![server], access }, ..self.clone() })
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

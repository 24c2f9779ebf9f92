//! The configuration of a client.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use super::access::{Access, Secret, Trust, keeps_secret};
use super::group::Duplicates;
use super::hooks::Hooks;
use super::inherited::InheritedFence;
use super::locks::SharedLeases;
use super::pin::{Pin, is_cluster_id};
use super::session::{SessionMode, Sessions};
use super::token::{CredentialSource, Token};
use super::transport::{Execute, Transport, connect_timeout};
use super::{Client, Inner, servers};

/// The default addresses: those of the servers that `quorate dev up` starts.
pub const DEFAULT_SERVERS: [&str; 3] =
    ["http://127.0.0.1:8001", "http://127.0.0.1:8002", "http://127.0.0.1:8003"];
/// The default time limit for a request, retries included.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The default time after which a session expires if its client sends nothing.
pub const DEFAULT_SESSION_TTL: Duration = Duration::from_secs(60);
/// The default time limit for the first attempt of a request.
const DEFAULT_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// Why a client could not be built.
#[derive(thiserror::Error)]
pub enum BuildError {
    /// The list of servers is empty.
    #[error("the list of servers is empty; set at least one address, such as {}", DEFAULT_SERVERS[0])]
    NoServers,
    /// An address is malformed.
    #[error("{0}")]
    Address(String),
    /// The cluster id is malformed.
    #[error("`{0}` is not a cluster id (32 hexadecimal digits); `quorate cluster status` shows it")]
    Cluster(String),
    /// The certificate of the authority cannot be used.
    #[error("cannot use the certificate of the cluster's authority: {0}")]
    Authority(String),
    /// The token is malformed. The message does not repeat it.
    #[error("the token is malformed: expected one line, as `quorate token create` printed it")]
    Token,
    /// The token would be sent to this address without encryption.
    #[error(
        "others could read the token on its way to {0}: use an address with https://, and the certificate of \
         the cluster's authority"
    )]
    Unencrypted(String),
    /// The inherited fences in the environment are malformed.
    #[error(
        "the environment variable QUORATE_FENCES or QUORATE_FENCE is malformed; leave both as `quorate lock run` \
         and `quorate jobs work` set them, or unset them"
    )]
    Fences,
    /// The HTTP client cannot be created.
    #[error("cannot create the HTTP client: {0}")]
    Http(#[from] reqwest::Error),
}

/// Prints the message, because Rust prints an error that `main` returns with `Debug`.
impl fmt::Debug for BuildError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Configures a [`Client`]. All options have defaults.
///
/// ```no_run
/// # fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
///
/// use quorate_client::{Client, SessionMode};
///
/// let client = Client::builder()
///     .servers(["http://10.0.0.1:8001", "http://10.0.0.2:8001"])
///     .timeout(Duration::from_secs(10))
///     .session(SessionMode::Named("billing".to_owned()))
///     .build()?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
#[must_use]
pub struct ClientBuilder {
    servers: Vec<String>,
    discovers: bool,
    timeout: Option<Duration>,
    attempt_timeout: Duration,
    session: SessionMode,
    session_ttl: Duration,
    hooks: Option<Arc<dyn Hooks>>,
    cluster: Option<String>,
    token: Option<Secret>,
    token_source: Option<CredentialSource>,
    trust: Option<Trust>,
    /// `None`: those of the environment.
    inherited: Option<Vec<InheritedFence>>,
}

impl Default for ClientBuilder {
    fn default() -> Self {
        Self {
            servers: DEFAULT_SERVERS.iter().map(ToString::to_string).collect(),
            discovers: true,
            timeout: None,
            attempt_timeout: DEFAULT_ATTEMPT_TIMEOUT,
            session: SessionMode::default(),
            session_ttl: DEFAULT_SESSION_TTL,
            hooks: None,
            cluster: None,
            token: None,
            token_source: None,
            trust: None,
            inherited: None,
        }
    }
}

impl ClientBuilder {
    /// The addresses of the servers, as `http://HOST:PORT`, `https://HOST:PORT` or `HOST:PORT`. One
    /// address that answers is enough: the client gets the others from the cluster. An address may
    /// also be that of a global fault detector or a manager, which lists the servers. The default is
    /// [`DEFAULT_SERVERS`].
    pub fn servers<I>(mut self, servers: I) -> Self
    where
        I: IntoIterator,
        I::Item: Into<String>,
    {
        self.servers = servers.into_iter().map(Into::into).collect();
        self
    }

    /// With `false`, the client contacts only the given [servers](Self::servers), and no address that it
    /// learns from them. Use it behind a proxy. The default is `true`.
    pub fn discover(self, discovers: bool) -> Self {
        Self { discovers, ..self }
    }

    /// The time limit for a request, retries included. The default is [`DEFAULT_TIMEOUT`], 5 s.
    /// Only the default excludes the first look-up of the servers' names, which may take up to 30 s.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// How long the first attempt waits for an answer before the client tries another server. The
    /// default is 1 s. The limit doubles after each attempt that timed out. With a lower value, a
    /// hanging server causes a shorter delay.
    pub fn attempt_timeout(mut self, timeout: Duration) -> Self {
        self.attempt_timeout = timeout.max(Duration::from_millis(1));
        self
    }

    /// The kind of the client's session. The default is [`SessionMode::Anonymous`].
    pub fn session(mut self, mode: SessionMode) -> Self {
        self.session = mode;
        self
    }

    /// The time after which the session expires if the client sends nothing. The default is
    /// [`DEFAULT_SESSION_TTL`], 60 s. Servers only accept values from 1 s to 24 h.
    pub fn session_ttl(mut self, ttl: Duration) -> Self {
        self.session_ttl = ttl.max(Duration::from_millis(1));
        self
    }

    /// Calls `hooks` for each command and each reply.
    pub fn hooks(mut self, hooks: impl Hooks + 'static) -> Self {
        self.hooks = Some(Arc::new(hooks));
        self
    }

    /// The id of the cluster to work with, as returned by [`Client::cluster_id`]. Set it if you
    /// have stored watch positions or fencing tokens, because they are not valid in another
    /// cluster. By default, the client refuses addresses that belong to several clusters.
    pub fn cluster(mut self, id: impl Into<String>) -> Self {
        self.cluster = Some(id.into());
        self
    }

    /// The token that identifies the client in a secured cluster, as `quorate token create` prints
    /// it. The client sends it only over TLS, or to this machine.
    pub fn token(self, token: impl Into<String>) -> Self {
        self.token_from(token.into(), None)
    }

    /// Reads the [token](Self::token) from a file. Whenever a server refuses the token, the client reads
    /// the file again, and repeats the request if it finds another one. So you can rotate the token
    /// while the program runs. Locks, watches and workers wait 10 s for the file to change.
    ///
    /// # Errors
    /// If the file cannot be read, or is empty.
    pub fn token_file(self, path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        Ok(self.token_from(read(path, "a token")?, CredentialSource::file(path.to_owned())))
    }

    /// Sets the token, and where to read it again. This method is not stable.
    #[doc(hidden)]
    pub fn token_from(self, token: String, token_source: Option<CredentialSource>) -> Self {
        Self { token: Some(Secret(token)), token_source, ..self }
    }

    /// Replaces the fences of the environment, outermost first. This method is not stable.
    #[doc(hidden)]
    pub fn inherit(self, inherited: Vec<InheritedFence>) -> Self {
        Self { inherited: Some(inherited), ..self }
    }

    /// The certificate of the authority of a secured cluster, in PEM. The client then uses TLS for
    /// all addresses, and accepts only servers of this cluster. For a proxy with its own certificate,
    /// pass the proxy's CA, alone or together with the cluster's.
    ///
    /// ```no_run
    /// # fn example() -> Result<(), Box<dyn std::error::Error>> {
    /// let client = quorate_client::Client::builder()
    ///     .servers(["https://10.0.0.1:8001"])
    ///     .ca_pem(std::fs::read_to_string("ca.pem")?)
    ///     .token_file("billing.token")?
    ///     .build()?;
    /// # Ok(())
    /// # }
    /// ```
    #[cfg(feature = "tls")]
    pub fn ca_pem(self, pem: impl Into<String>) -> Self {
        self.ca_from(pem.into(), None)
    }

    /// Reads the [CA certificate](Self::ca_pem) from a file, and again whenever the client refuses a
    /// server's certificate. So you can replace the CA while the program runs.
    ///
    /// # Errors
    /// If the file cannot be read, or is empty.
    #[cfg(feature = "tls")]
    pub fn ca_file(self, path: impl AsRef<Path>) -> io::Result<Self> {
        let path = path.as_ref();
        Ok(self.ca_from(read(path, "a certificate")?, CredentialSource::file(path.to_owned())))
    }

    /// Sets the CA certificate, and where to read it again. This method is not stable.
    #[cfg(feature = "tls")]
    #[doc(hidden)]
    pub fn ca_from(self, pem: String, source: Option<CredentialSource>) -> Self {
        Self { trust: Some(Trust::Authority(pem, source)), ..self }
    }

    /// Your own TLS configuration, instead of [`Self::ca_pem`]. You need it to present a client
    /// certificate.
    #[cfg(feature = "tls")]
    pub fn tls_config(mut self, config: Arc<quorate_tls::rustls::ClientConfig>) -> Self {
        self.trust = Some(Trust::Configured(config));
        self
    }

    /// Creates the client. It connects to a server with the first request.
    ///
    /// Under `quorate lock run`, `elect` or `jobs work`, the client inherits the fencing tokens of those locks
    /// and jobs from the environment, and sends them with its commands to the cluster that granted them.
    pub fn build(self) -> Result<Client, BuildError> {
        self.build_with(None)
    }

    /// Creates a client on a simulated network. `network` gets the time limit for a connection. This
    /// method is not stable.
    #[doc(hidden)]
    pub fn build_simulated(self, network: impl FnOnce(Duration) -> Execute) -> Result<Client, BuildError> {
        let execute = network(connect_timeout(self.attempt_timeout));
        self.build_with(Some(execute))
    }

    fn build_with(self, simulated: Option<Execute>) -> Result<Client, BuildError> {
        let mut urls = Vec::with_capacity(self.servers.len());
        for text in &self.servers {
            let mut url = servers::parse(text).map_err(BuildError::Address)?;
            if self.trust.is_some() {
                // This cannot fail for a URL that `parse` accepts.
                let _ = url.set_scheme("https");
            }
            if self.token.is_some() && !keeps_secret(&url) {
                return Err(BuildError::Unencrypted(servers::name(&url)));
            }
            if !urls.contains(&url) {
                urls.push(url);
            }
        }
        if urls.is_empty() {
            return Err(BuildError::NoServers);
        }
        if let Some(id) = self.cluster.as_ref().filter(|id| !is_cluster_id(id)) {
            return Err(BuildError::Cluster(id.clone()));
        }
        let token = self.token.map(|token| Token::new(&token.0, self.token_source).ok_or(BuildError::Token));
        let access =
            Access::new(token.transpose()?.map(Arc::new), self.trust).map_err(BuildError::Authority)?;
        let inherited = self.inherited.map_or_else(InheritedFence::of_process, Ok)?;
        let pin = Pin::to(self.cluster);
        let servers = servers::Servers::new(urls, self.discovers);
        Ok(Client {
            inner: Arc::new(Inner {
                transport: Transport::new(servers, self.attempt_timeout, self.hooks, pin, access, simulated)?,
                sessions: Sessions::new(self.session, self.session_ttl),
                duplicates: Duplicates::default(),
                leases: SharedLeases::default(),
                renewals: crate::locks::Renewals::default(),
                polls: Arc::default(),
                inherited,
                completed_job: std::sync::OnceLock::new(),
            }),
            timeout: self.timeout.unwrap_or(DEFAULT_TIMEOUT),
            is_default_timeout: self.timeout.is_none(),
            group: None,
            node: None,
            copies: None,
            fences: Vec::new(),
            is_urgent: false,
        })
    }
}

/// Reads a file that must contain `what`.
fn read(path: &Path, what: &str) -> io::Result<String> {
    let error = match quorate_text::read_tidy(path) {
        Ok(text) if text.is_empty() => io::Error::new(io::ErrorKind::InvalidData, "it is empty"),
        Ok(text) => return Ok(text),
        Err(error) => error,
    };
    Err(io::Error::new(error.kind(), format!("cannot read {what} from {}: {error}", path.display())))
}

//! The HTTP client with which servers, detectors and managers call each other.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use quorate_tls::rustls::ClientConfig;
use quorate_tls::{ALPN_HTTP1, Keyring, distrusting_config};
use reqwest::{Method, RequestBuilder};

/// The text of an error with its causes, which the text of a `reqwest` error alone does not contain.
/// If the last cause is an error of the system, such as `Connection refused`, the text is only that:
/// the layers above it repeat the address.
pub fn chain(error: &dyn std::error::Error) -> String {
    let causes = || std::iter::successors(error.source(), |cause| cause.source());
    match causes().last() {
        Some(cause) if cause.is::<io::Error>() => {
            let tls = cause.downcast_ref::<io::Error>().and_then(quorate_tls::cause);
            tls.unwrap_or_else(|| cause.to_string())
        }
        _ => causes().fold(error.to_string(), |text, cause| format!("{text}: {cause}")),
    }
}

/// How long an idle connection is kept. This is longer than any interval between heartbeats.
const IDLE_MAX: Duration = Duration::from_secs(60);

/// The keys of this host's server. They are set once the process has them, and never if the cluster
/// is not secured.
pub type Keys = Arc<OnceLock<Keyring>>;

/// An HTTP client for requests between our processes.
///
/// If this host's server has keys, the client uses TLS for all URLs, and presents the server's
/// certificate. So an address is valid whether or not the cluster is secured.
#[derive(Clone)]
pub struct Client {
    trust: Trust,
    plain: reqwest::Client,
    /// The client with the current certificate.
    secured: Arc<Mutex<Option<Secured>>>,
}

/// A client with TLS, and the configuration that it was made from.
type Secured = (Arc<ClientConfig>, reqwest::Client);

/// How a client decides whether to use TLS, and whom to trust.
#[derive(Clone)]
enum Trust {
    Keys(Keys),
    Always(Arc<ClientConfig>),
}

impl Client {
    /// Creates a client that uses `keys` from when they are set.
    ///
    /// # Errors
    /// If the HTTP client cannot be initialised.
    pub fn new(keys: Keys) -> reqwest::Result<Self> {
        Self::with(Trust::Keys(keys))
    }

    /// Creates a client that always uses TLS with this configuration.
    ///
    /// # Errors
    /// If the HTTP client cannot be initialised.
    pub fn over_tls(config: Arc<ClientConfig>) -> reqwest::Result<Self> {
        Self::with(Trust::Always(config))
    }

    fn with(trust: Trust) -> reqwest::Result<Self> {
        Ok(Self { trust, plain: with_config(&distrusting_config())?, secured: Arc::default() })
    }

    /// The configuration of TLS. `None`: the client does not use it.
    fn config(&self) -> Option<Arc<ClientConfig>> {
        match &self.trust {
            Trust::Keys(keys) => keys.get().map(Keyring::caller_config),
            Trust::Always(config) => Some(Arc::clone(config)),
        }
    }

    /// Begins a `GET` request.
    pub fn get(&self, url: impl AsRef<str>) -> RequestBuilder {
        self.request(Method::GET, url.as_ref())
    }

    /// Begins a `POST` request.
    pub fn post(&self, url: impl AsRef<str>) -> RequestBuilder {
        self.request(Method::POST, url.as_ref())
    }

    fn request(&self, method: Method, url: &str) -> RequestBuilder {
        let Some(config) = self.config() else { return self.plain.request(method, url) };
        // If there is an error, the plain client fails, because it trusts no server.
        let client = self.secured(&config).unwrap_or_else(|_| self.plain.clone());
        match url.strip_prefix("http://") {
            Some(address) => client.request(method, format!("https://{address}")),
            None => client.request(method, url),
        }
    }

    /// Returns the client with this configuration. Each renewal of the certificate makes a new one.
    fn secured(&self, config: &Arc<ClientConfig>) -> reqwest::Result<reqwest::Client> {
        let mut secured = self.secured.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((current, client)) = &*secured
            && Arc::ptr_eq(current, config)
        {
            return Ok(client.clone());
        }
        let client = with_config(config)?;
        *secured = Some((Arc::clone(config), client.clone()));
        Ok(client)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("is_secured", &self.config().is_some()).finish_non_exhaustive()
    }
}

fn with_config(config: &ClientConfig) -> reqwest::Result<reqwest::Client> {
    let mut config = config.clone();
    // The requests are few, so HTTP/2 has no advantage.
    config.alpn_protocols = vec![ALPN_HTTP1.to_vec()];
    reqwest::Client::builder()
        .no_proxy()
        // The client would present this server's certificate at the other address.
        .redirect(reqwest::redirect::Policy::none())
        .pool_idle_timeout(IDLE_MAX)
        .tcp_nodelay(true)
        .tls_backend_preconfigured(config)
        .build()
}

//! The HTTP client with which servers, detectors and managers call each other.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use futures_util::future::BoxFuture;
use quorate_tls::rustls::ClientConfig;
use quorate_tls::{ALPN_HTTP1, Keyring, distrusting_config};
use reqwest::{Method, Request, RequestBuilder, Response};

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

/// Replaces [`reqwest::Client::execute`] on a simulated network.
pub type Execute = Arc<dyn Fn(Request) -> BoxFuture<'static, reqwest::Result<Response>> + Send + Sync>;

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
    simulated: Option<Execute>,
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
        let plain = configured(&distrusting_config()).build()?;
        Ok(Self { trust, plain, secured: Arc::default(), simulated: None })
    }

    /// Creates a client without TLS, whose requests [`Self::send`] passes to `execute`.
    ///
    /// # Errors
    /// If the HTTP client cannot be initialised.
    pub fn simulated(execute: Execute) -> reqwest::Result<Self> {
        // A request that bypasses `send` fails because of its `http://`, and opens no socket.
        let plain = configured(&distrusting_config()).https_only(true).build()?;
        Ok(Self {
            trust: Trust::Keys(Keys::default()),
            plain,
            secured: Arc::default(),
            simulated: Some(execute),
        })
    }

    /// Whether this client is on a simulated network.
    pub(crate) fn is_simulated(&self) -> bool {
        self.simulated.is_some()
    }

    /// Sends a request of this client. Unlike [`RequestBuilder::send`], this also works on a
    /// simulated network.
    pub fn send(&self, request: RequestBuilder) -> impl Future<Output = reqwest::Result<Response>> + use<> {
        let simulated = self.simulated.clone();
        async move {
            match simulated {
                None => request.send().await,
                Some(execute) => execute(request.build()?).await,
            }
        }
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
        let client = configured(config).build()?;
        *secured = Some((Arc::clone(config), client.clone()));
        Ok(client)
    }
}

impl fmt::Debug for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Client").field("is_secured", &self.config().is_some()).finish_non_exhaustive()
    }
}

fn configured(config: &ClientConfig) -> reqwest::ClientBuilder {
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
}

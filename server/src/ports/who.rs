//! Identifies the process at an address. Each process sends its kind in the headers of its
//! `GET /healthz` response. So if a process has a wrong address for another one, its error message
//! can name what listens there instead.

use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use std::{fmt, io};

use axum::http::HeaderMap;
use axum::http::header::CONTENT_TYPE;
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use quorate_api::headers;
use quorate_control::detect::view::{Replica, Standing};
use quorate_tls::rustls::ClientConfig;
use quorate_tls::{ALPN_HTTP1, Keyring, distrusting_config};
use reqwest::{Method, RequestBuilder, Url};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::ErrorResponse;

/// The kind of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Server,
    Lfd,
    Gfd,
    Rm,
    Front,
}

impl Kind {
    const ALL: [Self; 5] = [Self::Server, Self::Lfd, Self::Gfd, Self::Rm, Self::Front];

    fn word(self) -> &'static str {
        match self {
            Self::Server => "server",
            Self::Lfd => "lfd",
            Self::Gfd => "gfd",
            Self::Rm => "rm",
            Self::Front => "exchange-front",
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Server => "a server",
            Self::Lfd => "a local fault detector",
            Self::Gfd => "a global fault detector",
            Self::Rm => "a replication manager",
            Self::Front => "a front end of the exchange",
        })
    }
}

/// Adds the header that names the kind of the sending process.
pub fn signed(request: RequestBuilder, kind: Kind) -> RequestBuilder {
    request.header(headers::PROCESS, kind.word())
}

/// Protects a `GET` that has an effect: refuses it unless one of our processes sent it.
///
/// A web page can make a browser send a plain `GET` to any address, and over HTTP the browser may
/// add no header that reveals the page. A page can only add this header after a preflight, which
/// the port refuses.
///
/// # Errors
/// 400 `bad_request` if the header that [`signed`] adds is missing or unknown.
pub fn check_signed(headers: &HeaderMap) -> Result<(), ErrorResponse> {
    let kind = headers.get(headers::PROCESS).and_then(|kind| kind.to_str().ok());
    if Kind::ALL.iter().any(|known| Some(known.word()) == kind) {
        return Ok(());
    }
    let header = headers::PROCESS;
    let text = format!(
        "only detectors and managers send this request, with the header {header}: nothing was done. To send \
         it yourself, add the header, for example `{header}: gfd`"
    );
    Err(ErrorResponse::bad_request(text))
}

/// The response to `GET /healthz` of a process other than a server. Its headers name the process.
pub fn alive(kind: Kind, name: Option<&str>) -> Response {
    let name = name.map(|name| (headers::NAME, name.to_owned()));
    (AppendHeaders([(headers::PROCESS, kind.word())]), AppendHeaders(name), "ok\n").into_response()
}

/// What a server reports about its process when it answers a heartbeat. A restarted detector uses
/// it to adopt the running server, and the view uses it to distinguish replicas with the same name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServerSays {
    pub name: String,
    pub pid: u32,
    /// The number of its launch; 0 if no detector launched it.
    pub incarnation: u64,
    /// The replica that it holds. `None` while the server starts, and from older builds.
    pub replica: Option<Replica>,
}

impl ServerSays {
    /// The response to `GET /healthz`.
    pub fn alive(self) -> Response {
        let who = [
            (headers::PROCESS, Kind::Server.word().to_owned()),
            (headers::NAME, self.name),
            (headers::PID, self.pid.to_string()),
            (headers::INCARNATION, self.incarnation.to_string()),
        ];
        let replica = self.replica.map(|replica| {
            AppendHeaders([
                (headers::NODE, replica.node_id.to_string()),
                (headers::CLUSTER, replica.cluster_id),
                (headers::STANDING, replica.standing.as_str().to_owned()),
            ])
        });
        match replica {
            Some(replica) => (AppendHeaders(who), replica, "ok\n").into_response(),
            None => (AppendHeaders(who), "ok\n").into_response(),
        }
    }

    /// Reads the headers of a response. Returns `None` if it does not come from a server.
    pub fn read(headers: &HeaderMap) -> Option<Self> {
        let text = |header: &str| headers.get(header)?.to_str().ok();
        let replica = || {
            Some(Replica {
                node_id: text(headers::NODE)?.parse().ok()?,
                cluster_id: text(headers::CLUSTER)?.to_owned(),
                standing: Standing::parse(text(headers::STANDING)?)?,
            })
        };
        Some(Self {
            name: text(headers::NAME)?.to_owned(),
            pid: text(headers::PID)?.parse().ok()?,
            incarnation: text(headers::INCARNATION)?.parse().ok()?,
            replica: replica(),
        })
    }
}

/// The process that has answered.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Who {
    /// `None` if the headers do not name it: then it is an older build, or not part of Quorate.
    kind: Option<Kind>,
    name: Option<String>,
    /// A description, if the process is certainly not part of Quorate.
    foreign: Option<&'static str>,
}

const NOT_OURS: &str = "a program that is not part of Quorate";
const NO_HTTP: &str = "a program that does not speak HTTP";

impl Who {
    /// Reads the headers of a response to `GET /healthz`.
    pub fn read(headers: &HeaderMap) -> Self {
        let text = |header: &str| headers.get(header)?.to_str().ok();
        let by_word = |word: &str| Kind::ALL.into_iter().find(|kind| kind.word() == word);
        // Older servers send their name, but not their kind.
        let old_server = || ServerSays::read(headers).map(|_| Kind::Server);
        let kind = text(headers::PROCESS).and_then(by_word).or_else(old_server);
        Self { kind, name: text(headers::NAME).map(str::to_owned), foreign: None }
    }

    /// Returns a message if this is certainly not a process of the `wanted` kind.
    pub fn mistaken(&self, at: &Url, wanted: Kind) -> Option<String> {
        let address = at.as_str().split_once("://").map_or(at.as_str(), |(_, address)| address);
        let address = address.trim_end_matches('/');
        let mistaken = self.foreign.is_some() || self.kind.is_some_and(|kind| kind != wanted);
        mistaken.then(|| format!("{self} listens at {address}, not {wanted}"))
    }
}

impl fmt::Display for Who {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.kind {
            Some(kind) => write!(f, "{kind}")?,
            None => f.write_str(self.foreign.unwrap_or(NOT_OURS))?,
        }
        match (&self.name, self.kind) {
            (Some(name), Some(_)) => write!(f, " ({name})"),
            _ => Ok(()),
        }
    }
}

/// Asks the process at `url` what it is. Returns `None` if it does not answer within `limit`.
async fn who(client: &Client, url: &Url, limit: Duration) -> Option<Who> {
    let mut answer = match client.get(url.join("healthz").ok()?).timeout(limit).send().await {
        Ok(answer) => answer,
        Err(error) if error.is_timeout() => return None,
        Err(_) => {
            let speaks = timeout(limit, speaks_http(url)).await.ok()?.ok()?;
            return (!speaks).then_some(Who { kind: None, name: None, foreign: Some(NO_HTTP) });
        }
    };
    let mut who = Who::read(answer.headers());
    if who.kind.is_none() && !may_be_ours(&mut answer).await {
        who.foreign = Some(NOT_OURS);
    }
    Some(who)
}

/// Whether a response without a kind may come from a process of Quorate. It may if it comes from
///
/// - an older build, which only sends `ok`,
/// - a port that refuses the request,
/// - a proxy, whose errors do not reveal which process is behind it.
async fn may_be_ours(answer: &mut reqwest::Response) -> bool {
    let refused = answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == headers::PROBLEM_JSON);
    refused
        || answer.status().is_server_error()
        || answer.chunk().await.is_ok_and(|body| body.as_deref() == Some(b"ok\n"))
}

/// Whether the program at `url` answers a request with HTTP.
async fn speaks_http(url: &Url) -> io::Result<bool> {
    let host = url.host_str().unwrap_or_default().trim_matches(['[', ']']);
    let mut stream = TcpStream::connect((host, url.port_or_known_default().unwrap_or_default())).await?;
    stream.write_all(b"GET /healthz HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").await?;
    let mut begin = [0; 5];
    stream.read_exact(&mut begin).await?;
    Ok(begin == *b"HTTP/")
}

/// Returns a message that names the process at `url`, if it is certainly not of the `wanted` kind.
pub async fn mistaken(client: &Client, url: &Url, wanted: Kind, limit: Duration) -> Option<String> {
    who(client, url, limit).await?.mistaken(url, wanted)
}

/// Explains a failed request to a process of the `wanted` kind: returns a message that names the
/// process at `url` if it is of another kind, else `error`.
pub async fn why(client: &Client, url: &Url, wanted: Kind, limit: Duration, error: String) -> String {
    mistaken(client, url, wanted, limit).await.unwrap_or(error)
}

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

#[cfg(test)]
mod tests {
    use super::*;

    fn url() -> Url {
        Url::parse("http://127.0.0.1:8001").unwrap()
    }

    #[test]
    fn the_headers_of_a_server_identify_it() {
        let replica = Some(Replica { node_id: 4, cluster_id: "c0".to_owned(), standing: Standing::Removed });
        for replica in [None, replica] {
            let says = ServerSays { name: "S1".to_owned(), pid: 7, incarnation: 9, replica };
            let answer = says.clone().alive();
            assert_eq!(ServerSays::read(answer.headers()), Some(says));
            let who = Who::read(answer.headers());
            assert_eq!(who.mistaken(&url(), Kind::Server), None);
            let text = who.mistaken(&url(), Kind::Gfd).unwrap();
            assert_eq!(text, "a server (S1) listens at 127.0.0.1:8001, not a global fault detector");
        }
    }

    #[test]
    fn the_headers_of_every_process_identify_its_kind() {
        for kind in Kind::ALL {
            assert_eq!(Who::read(alive(kind, None).headers()).kind, Some(kind));
        }
        let named = Who::read(alive(Kind::Lfd, Some("LFD1")).headers());
        assert_eq!(named.to_string(), "a local fault detector (LFD1)");
        // A process that does not name its kind may be an older build.
        assert_eq!(Who::read(&HeaderMap::new()).mistaken(&url(), Kind::Gfd), None);
    }
}

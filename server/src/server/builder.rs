//! The configuration of a server.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use quorate_backup::Credentials;
use quorate_cluster::node::{LOG_KEEP, Timing};
use quorate_machine::{ErasedService, Registry};
use quorate_ports::Caller;
use quorate_ports::origin::Allowed;
use quorate_ports::threads::{self, Threads};
use quorate_ports::transcript::Transcript;
use quorate_service::Service as _;
use quorate_services::kv::Kv;
use quorate_services::{keys, keyspace, redis};
use quorate_storage::fs::FileSystem;
use quorate_storage::identity;
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::{ClusterSecret, HttpCertificate, JoinToken, Keyring, Secret};

use super::error::ServerError;
use super::host::Host;
#[cfg(doc)]
use crate::Bound;
use crate::built_in::with_kv;
use crate::dev::DevControl;
use crate::hooks::Hooks;
use crate::http::starting::open_keyring;
use crate::metrics::SLOW_REQUEST;
use crate::restore_check::RestoreCheck;

/// The server refuses writes when the disk has fewer free bytes than this.
/// [`Builder::disk_reserve`] overrides the value.
pub const DISK_RESERVE: u64 = 256 << 20;
/// The largest value of [`Builder::threads`].
pub const MAX_THREADS: usize = threads::MAX;

/// One server of a cluster. [`Server::builder`] configures one.
pub struct Server;

impl Server {
    /// Configures a server called `name`, with its data in the directory `data`. The name must be
    /// unique in the cluster, and a server keeps it for good.
    pub fn builder(name: impl Into<String>, data: impl Into<PathBuf>) -> Builder {
        Builder {
            name: name.into(),
            data: data.into(),
            registry: Registry::new(),
            hooks: None,
            routes: Router::new(),
            listen: "127.0.0.1:0".to_owned(),
            peer_listen: "127.0.0.1:0".to_owned(),
            text_listen: None,
            text_caller: Caller::Anonymous,
            redis_listen: None,
            sentinel_listen: None,
            redis_scripts: true,
            advertise: None,
            peer_advertise: None,
            join: Vec::new(),
            token: None,
            secret: None,
            is_managed: false,
            restore_check: RestoreCheck::default(),
            cluster_name: None,
            secured: false,
            insecure: false,
            http_certificate: None,
            metrics_open: false,
            slow_request: SLOW_REQUEST,
            rejoin: false,
            witness: false,
            timing: Timing::default(),
            disk_reserve: DISK_RESERVE,
            log_keep: LOG_KEEP,
            detector: None,
            credentials: Credentials::default(),
            incarnation: 0,
            transcript: Transcript::default(),
            allowed: Allowed::default(),
            dev: None,
            threads: None,
            second_runtime: None,
            host: Host::default(),
        }
    }
}

/// The configuration of a server. [`Server::builder`] creates it, and [`Builder::bind`] uses it.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    pub(super) name: String,
    pub(super) data: PathBuf,
    pub(super) registry: Registry,
    pub(super) hooks: Option<Arc<dyn Hooks>>,
    pub(super) routes: Router,
    pub(super) listen: String,
    pub(super) peer_listen: String,
    pub(super) text_listen: Option<String>,
    pub(super) text_caller: Caller,
    pub(super) redis_listen: Option<String>,
    pub(super) sentinel_listen: Option<String>,
    pub(super) redis_scripts: bool,
    pub(super) advertise: Option<String>,
    pub(super) peer_advertise: Option<String>,
    pub(super) join: Vec<String>,
    pub(super) token: Option<JoinToken>,
    pub(super) secret: Option<ClusterSecret>,
    pub(super) is_managed: bool,
    pub(super) restore_check: RestoreCheck,
    pub(super) cluster_name: Option<String>,
    pub(super) secured: bool,
    pub(super) insecure: bool,
    pub(super) http_certificate: Option<HttpCertificate>,
    pub(super) metrics_open: bool,
    pub(super) slow_request: Duration,
    pub(super) rejoin: bool,
    pub(super) witness: bool,
    pub(super) timing: Timing,
    pub(super) disk_reserve: u64,
    pub(super) log_keep: u64,
    pub(super) detector: Option<String>,
    pub(super) credentials: Credentials,
    pub(super) incarnation: u64,
    pub(super) transcript: Transcript,
    pub(super) allowed: Allowed,
    pub(super) dev: Option<Arc<dyn DevControl>>,
    pub(super) threads: Option<usize>,
    pub(super) second_runtime: Option<tokio::runtime::Handle>,
    pub(super) host: Host,
}

impl Builder {
    /// Adds a service. All servers of a cluster must have the same services, added in the same
    /// order.
    ///
    /// # Panics
    /// As [`Registry::with`].
    pub fn service(mut self, service: impl ErasedService + 'static) -> Self {
        // It may have come with the service `keys`.
        if service.name() != Kv::NAME || self.registry.get(Kv::NAME).is_none() {
            self.registry = with_kv(self.registry.with(service));
        }
        self
    }

    /// Replaces all services that were added so far.
    pub fn services(mut self, registry: Registry) -> Self {
        self.registry = with_kv(registry);
        self
    }

    /// Calls `hooks` before and after each command that clients send to this server.
    pub fn hooks(mut self, hooks: Arc<dyn Hooks>) -> Self {
        self.hooks = Some(hooks);
        self
    }

    /// Adds *local calls*: your own HTTP routes, which are not replicated. The route `/load` is served
    /// at `/local/load`, after the server's checks of origins, tokens and body sizes. In a secured
    /// cluster, `GET` and `HEAD` need the permission `local=read`, and other methods `local=write`.
    ///
    /// ```
    /// use quorate_server::axum::routing::get;
    /// use quorate_server::axum::{Extension, Router};
    /// use quorate_server::{LocalCall, Server};
    ///
    /// async fn hello(Extension(call): Extension<LocalCall>) -> String {
    ///     format!("hello from {}", call.server)
    /// }
    ///
    /// let builder = Server::builder("S1", "data/S1").routes(Router::new().route("/hello", get(hello)));
    /// ```
    ///
    /// # Panics
    /// As [`Router::merge`], if a route or a fallback was already added.
    pub fn routes(mut self, routes: Router) -> Self {
        self.routes = self.routes.merge(routes);
        self
    }

    /// Serves clients at this `HOST:PORT`. With port 0, the default, the system chooses a free
    /// port: [`Bound::url`] returns it.
    pub fn listen(mut self, address: impl ToString) -> Self {
        self.listen = address.to_string();
        self
    }

    /// Serves the other servers at this `HOST:PORT`. With port 0, the default, the system chooses a
    /// free port: [`Bound::peer`] returns it.
    pub fn peer_listen(mut self, address: impl ToString) -> Self {
        self.peer_listen = address.to_string();
        self
    }

    /// Also serves the text port, at this `HOST:PORT`.
    pub fn text_listen(mut self, address: impl ToString) -> Self {
        self.text_listen = Some(address.to_string());
        self
    }

    /// The token for which all clients of the text port act, in a cluster with an authority. Without
    /// it, such a cluster refuses all commands on the text port.
    pub fn text_token(mut self, token: &Secret) -> Self {
        self.text_caller = Caller::Token(token.hash());
        self
    }

    /// Also serves the Redis port, at this `HOST:PORT`, and adds those of its services that are missing:
    /// [`redis::Redis`], [`keys::Keys`] and [`keyspace::Store`]. Call it on all servers of the cluster,
    /// after you have added the other services.
    pub fn redis(mut self, address: impl ToString) -> Self {
        for service in Registry::new().with(redis::Redis).with(keys::Keys).with(keyspace::Store).iter() {
            if self.registry.get(service.name()).is_none() {
                self.registry = with_kv(self.registry.with_shared(Arc::clone(service)));
            }
        }
        self.redis_listen(address)
    }

    /// Like [`Self::redis`], but adds no service. All servers of the cluster need those three, even
    /// those without the port.
    pub fn redis_listen(mut self, address: impl ToString) -> Self {
        self.redis_listen = Some(address.to_string());
        self
    }

    /// Also answers as a Redis Sentinel, at this `HOST:PORT`. Clients ask there for the primary's Redis
    /// port. This server needs no Redis port itself.
    pub fn sentinel_listen(mut self, address: impl ToString) -> Self {
        self.sentinel_listen = Some(address.to_string());
        self
    }

    /// Whether the server runs the Lua scripts of Redis clients; by default it does. That needs the cargo
    /// feature `scripts`. Scripts run on the primary, even if it has no Redis port.
    pub fn redis_scripts(mut self, is_on: bool) -> Self {
        self.redis_scripts = is_on;
        self
    }

    /// The URL at which clients reach the server, if it differs from the address that it listens
    /// on.
    pub fn advertise(mut self, url: impl Into<String>) -> Self {
        self.advertise = Some(url.into());
        self
    }

    /// The `HOST:PORT` at which the other servers reach this one, if it differs from the address
    /// that it listens on.
    pub fn peer_advertise(mut self, address: impl Into<String>) -> Self {
        self.peer_advertise = Some(address.into());
        self
    }

    /// The peer addresses of servers in the cluster. A server with an empty data directory joins
    /// their cluster. Any other server also looks there for members whose addresses have changed.
    pub fn join(mut self, peers: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.join = peers.into_iter().map(Into::into).collect();
        self
    }

    /// The token with which a server with an empty data directory joins a secured cluster.
    pub fn join_token(mut self, token: JoinToken) -> Self {
        self.token = Some(token);
        self
    }

    /// Whether [`Bound::init_cluster`] creates a secured cluster: all connections use TLS, and
    /// callers need a token. The first one is then in the file `admin.token` in the data directory.
    pub fn secured(mut self, secured: bool) -> Self {
        self.secured = secured;
        self
    }

    /// Whether other machines may connect although the cluster is not secured. Anybody who can connect
    /// can then read and change all data.
    pub fn insecure(mut self, insecure: bool) -> Self {
        self.insecure = insecure;
        self
    }

    /// Your own certificate for the HTTP port of a secured cluster. The server reads its files again
    /// every five seconds. Quorate's own clients still get the certificate of the cluster.
    pub fn http_certificate(mut self, certificate: HttpCertificate) -> Self {
        self.http_certificate = Some(certificate);
        self
    }

    /// Whether `/metrics` answers without a token in a secured cluster.
    pub fn metrics_open(mut self, open: bool) -> Self {
        self.metrics_open = open;
        self
    }

    /// The server logs requests that take at least this long, with the time of each stage;
    /// [`SLOW_REQUEST`] by default. With [`Duration::MAX`], it logs none.
    pub fn slow_request(mut self, threshold: Duration) -> Self {
        self.slow_request = threshold;
        self
    }

    /// If this replica has lost log entries that it had acknowledged, sets its data aside and joins
    /// as a new replica.
    pub fn rejoin(mut self, rejoin: bool) -> Self {
        self.rejoin = rejoin;
        self
    }

    /// Makes the server a witness. It replicates everything, serves no clients, and votes only when
    /// two data servers are left.
    pub fn witness(mut self, witness: bool) -> Self {
        self.witness = witness;
        self
    }

    /// The heartbeat interval and the election timeouts. They must be the same on all servers.
    pub fn timing(mut self, timing: Timing) -> Self {
        self.timing = timing;
        self
    }

    /// The server refuses writes while the disk has fewer free bytes than this; [`DISK_RESERVE`] by
    /// default.
    pub fn disk_reserve(mut self, bytes: u64) -> Self {
        self.disk_reserve = bytes;
        self
    }

    /// The number of flushed entries that the log keeps, for servers that were away; [`LOG_KEEP`]
    /// by default.
    pub fn log_keep(mut self, entries: u64) -> Self {
        self.log_keep = entries;
        self
    }

    /// The URL of the global fault detector. The cluster's status then includes the detector's
    /// view.
    pub fn detector(mut self, url: impl Into<String>) -> Self {
        self.detector = Some(url.into());
        self
    }

    /// The settings with which this server writes backups to S3.
    pub fn backup_credentials(mut self, credentials: Credentials) -> Self {
        self.credentials = credentials;
        self
    }

    /// Lets the clients' connections use up to `count` threads under load; `count` is clamped to
    /// 1 – [`MAX_THREADS`]. The runtime that starts the server counts as one, and should be a
    /// current-thread runtime. The server starts the others, and those for TLS handshakes, when it
    /// needs them. They end with the server, and so do tasks that hooks and routes have spawned there.
    ///
    /// By default, everything runs in the runtime that starts the server.
    pub fn threads(mut self, count: usize) -> Self {
        self.threads = Some(count);
        self
    }

    /// A second runtime, which runs TLS handshakes, and serves half of the clients' connections when
    /// many are busy. It helps if the server's own runtime has only one thread. [`Self::threads`]
    /// overrides it.
    pub fn second_runtime(mut self, runtime: tokio::runtime::Handle) -> Self {
        self.second_runtime = Some(runtime);
        self
    }

    /// The number of this launch by a local fault detector.
    #[doc(hidden)]
    pub fn incarnation(mut self, incarnation: u64) -> Self {
        self.incarnation = incarnation;
        self
    }

    /// Whether the server prints a transcript on stdout.
    #[doc(hidden)]
    pub fn transcript(mut self, transcript: Transcript) -> Self {
        self.transcript = transcript;
        self
    }

    /// The web origins and the host names that the HTTP port accepts. In a secured cluster, the
    /// server's certificate contains these host names.
    #[doc(hidden)]
    pub fn allowed(mut self, allowed: Allowed) -> Self {
        self.allowed = allowed;
        self
    }

    /// Lets administrators kill, pause and start the processes of this server's `quorate dev` cluster.
    #[doc(hidden)]
    pub fn dev(mut self, control: Arc<dyn DevControl>) -> Self {
        self.dev = Some(control);
        self
    }

    /// Creates the threads for one server.
    pub(super) fn new_threads(&self) -> Threads {
        let second = || self.second_runtime.clone().map(Threads::second);
        self.threads.map(Threads::own).or_else(second).unwrap_or_default()
    }

    /// The file system of the data directory.
    pub(super) fn fs(&self) -> &dyn FileSystem {
        &*self.host.medium.fs
    }

    /// Whether the server has keys, or gets some when it creates or joins its cluster.
    pub(super) fn is_secured(&self) -> Result<bool, ServerError> {
        let is_new = !self.fs().exists(&self.data.join(identity::FILE)).unwrap_or(false);
        Ok(is_new && (self.secured || self.token.is_some() || self.secret.is_some())
            || self.keyring()?.is_some())
    }

    /// The URL for clients, if the server listens on `address`. In a secured cluster, it always
    /// begins with `https://`.
    fn url(&self, address: &str) -> Result<String, ServerError> {
        let url = self.advertise.clone().unwrap_or_else(|| format!("http://{address}"));
        Ok(if self.is_secured()? { url.replacen("http://", "https://", 1) } else { url })
    }

    /// The name and the addresses of a server that listens at `address` and `peer_address`.
    pub(super) fn info(&self, address: &str, peer_address: &str) -> Result<NodeInfo, ServerError> {
        let peer = self.peer_advertise.as_deref().unwrap_or(peer_address).to_owned();
        Ok(NodeInfo { name: self.name.clone(), url: self.url(address)?, peer, witness: self.witness })
    }

    /// Reads the server's keys from its data directory. `None` if its cluster is not secured.
    pub(super) fn keyring(&self) -> Result<Option<Keyring>, ServerError> {
        open_keyring(&self.host.medium, &self.data)
            .map_err(|error| ServerError::Keys { dir: self.data.clone(), error })
    }
}

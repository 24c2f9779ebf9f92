//! The life of a server: it binds its addresses, creates or joins a cluster, serves, and shuts
//! down.

use std::fmt;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::join_all;
use quorate_api::status::OwnStatus;
use quorate_backup::Credentials;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::failure::Failure;
use quorate_cluster::founding::{remove_keys, secure};
use quorate_cluster::node::{LOG_KEEP, Node, NodeOptions, StartError, Timing, subject_of};
use quorate_cluster::open_files::Budget;
use quorate_cluster::transport::TcpDial;
use quorate_cluster::transport::tls::Handshakes;
use quorate_machine::delta::{Command, SYSTEM_SERVICE};
use quorate_machine::{ErasedService, FIRST_NODE_ID, Registry, Succession, SystemCommand, id_base};
use quorate_service::{Service as _, codec};
use quorate_services::redis::Redis;
use quorate_storage::identity::{self, Identity};
use quorate_storage::log::LogOptions;
use quorate_storage::medium::Medium;
use quorate_storage::node_disk::{self, DiskError, Founding};
use quorate_storage::offline::Successor;
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::{FORMAT_VERSION, task};
use quorate_tls::{HttpCertificate, JoinToken, KeyError, Keyring, Secret};
use reqwest::Url;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use crate::backups::Backups;
use crate::hooks::{Hooked, Hooks};
use crate::http::view::ViewSource;
use crate::http::{self, HttpOptions};
use crate::pipeline::Pipeline;
use crate::redis::{self, RedisPort};
use crate::status::own_status;
use crate::text_port::TextPort;
use quorate_ports::Caller;
use quorate_ports::bind_hint;
use quorate_ports::client::{Client, Keys};
use quorate_ports::origin::Allowed;
use quorate_ports::transcript::Transcript;

/// The server refuses writes when the disk has fewer free bytes than this.
/// [`Builder::disk_reserve`] overrides the value.
pub const DISK_RESERVE: u64 = 256 << 20;
/// A primary that shuts down waits this long for another server to take over the leadership.
const HAND_OVER: Duration = Duration::from_secs(2);

/// Why a server did not start, or stopped.
#[derive(thiserror::Error)]
pub enum ServerError {
    /// The server cannot listen on one of its addresses.
    #[error("cannot listen on {address}: {error}. {hint}", hint = bind_hint(.error))]
    Listen {
        /// The address, as it was configured.
        address: String,
        /// The system's error.
        error: io::Error,
    },
    /// Other machines could connect to this address, but the cluster is not secured.
    #[error(
        "other machines can connect to {0}, but the cluster is not secured. Create a secured one \
         (`Builder::secured`), or join one (`Builder::join_token`). In a network that you trust, call \
         `Builder::insecure`"
    )]
    Exposed(String),
    /// Other machines could connect to the text port at this address.
    #[error(
        "other machines can connect to {0}, but the text port has no encryption and asks for no token. Use a \
         loopback address, such as 127.0.0.1"
    )]
    TextPortExposed(String),
    /// The server has a certificate for its HTTP port, but the cluster is not secured.
    #[error(
        "a certificate for the HTTP port needs a secured cluster. Leave out --http-cert and --http-key, or \
         create the cluster with `quorate cluster init --tls`"
    )]
    CertificateWithoutTls,
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The data directory cannot be created or read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The keys in the data directory cannot be created or used.
    #[error("cannot use the keys in {}: {error}", dir.display())]
    Keys {
        /// The data directory.
        dir: PathBuf,
        /// The reason.
        error: KeyError,
    },
    /// The server failed while it was running, for example because its state cannot be read.
    #[error("this server stopped because of a failure: {0}")]
    Failed(Failure),
    /// The shutdown took longer than its limit. No acknowledged command is lost: the next start
    /// replays the log.
    #[error("the server did not shut down within {limit:?}: it was still waiting for {waited_for}")]
    Hangs {
        /// The limit.
        limit: Duration,
        /// What the server was waiting for when the limit ended.
        waited_for: &'static str,
    },
    /// The server has a Redis port, but lacks the service that carries out its commands.
    #[error("the Redis port needs the service `redis`: add quorate_services::redis::Redis to all servers")]
    NoRedisService,
    /// The URL of the global fault detector is invalid, or there can be no HTTP client for it.
    #[error("cannot use the global fault detector at {url}: {cause}")]
    Detector {
        /// The URL, as it was configured.
        url: String,
        /// The reason.
        cause: String,
    },
}

/// Prints the message, because Rust prints an error that `main` returns with `Debug`.
impl fmt::Debug for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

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
            listen: "127.0.0.1:0".to_owned(),
            peer_listen: "127.0.0.1:0".to_owned(),
            text_listen: None,
            text_caller: Caller::Anonymous,
            redis_listen: None,
            advertise: None,
            peer_advertise: None,
            join: Vec::new(),
            token: None,
            secured: false,
            insecure: false,
            http_certificate: None,
            metrics_open: false,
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
            second_runtime: None,
        }
    }
}

/// The configuration of a server. [`Server::builder`] creates it, and [`Builder::bind`] uses it.
#[derive(Clone)]
#[must_use]
pub struct Builder {
    name: String,
    data: PathBuf,
    registry: Registry,
    hooks: Option<Arc<dyn Hooks>>,
    listen: String,
    peer_listen: String,
    text_listen: Option<String>,
    text_caller: Caller,
    redis_listen: Option<String>,
    advertise: Option<String>,
    peer_advertise: Option<String>,
    join: Vec<String>,
    token: Option<JoinToken>,
    secured: bool,
    insecure: bool,
    http_certificate: Option<HttpCertificate>,
    metrics_open: bool,
    rejoin: bool,
    witness: bool,
    timing: Timing,
    disk_reserve: u64,
    log_keep: u64,
    detector: Option<String>,
    credentials: Credentials,
    incarnation: u64,
    transcript: Transcript,
    allowed: Allowed,
    second_runtime: Option<tokio::runtime::Handle>,
}

impl Builder {
    /// Adds a service. All servers of a cluster must have the same services, added in the same
    /// order.
    ///
    /// # Panics
    /// As [`Registry::with`].
    pub fn service(mut self, service: impl ErasedService + 'static) -> Self {
        self.registry = self.registry.with(service);
        self
    }

    /// Replaces all services that were added so far.
    pub fn services(mut self, registry: Registry) -> Self {
        self.registry = registry;
        self
    }

    /// Calls `hooks` before and after each command that clients send to this server.
    pub fn hooks(mut self, hooks: Arc<dyn Hooks>) -> Self {
        self.hooks = Some(hooks);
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

    /// Also serves the Redis port, at this `HOST:PORT`. All servers of the cluster need the service
    /// `quorate_services::redis::Redis`, even those without the port.
    pub fn redis_listen(mut self, address: impl ToString) -> Self {
        self.redis_listen = Some(address.to_string());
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

    /// A second runtime, which serves some of the clients' connections when there are many. It
    /// helps if the server's own runtime has only one thread.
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

    /// Binds the server's addresses. They are known from then on.
    ///
    /// # Errors
    /// [`ServerError::Listen`] if the server cannot listen on an address. Other errors name
    /// settings that do not fit together, such as [`ServerError::Exposed`].
    pub async fn bind(self) -> Result<Bound, ServerError> {
        let (listener, address) = listen(&self.listen).await?;
        let (peer_listener, peer_address) = listen(&self.peer_listen).await?;
        let text_listener = match &self.text_listen {
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let redis_listener = match &self.redis_listen {
            Some(_) if self.registry.get(Redis::NAME).is_none() => return Err(ServerError::NoRedisService),
            Some(address) => Some(listen(address).await?),
            None => None,
        };
        let url = self.url(&address)?;
        let peer = self.peer_advertise.clone().unwrap_or(peer_address);
        let info = NodeInfo { name: self.name.clone(), url, peer, witness: self.witness };
        let bound =
            Bound { options: self, info, listener, address, peer_listener, text_listener, redis_listener };
        bound.check_security()?;
        Ok(bound)
    }

    /// Whether the server has keys, or gets some when it creates or joins its cluster.
    fn is_secured(&self) -> Result<bool, ServerError> {
        let is_new = !self.data.join(identity::FILE).exists();
        Ok(is_new && (self.secured || self.token.is_some()) || keyring(&self.data)?.is_some())
    }

    /// The URL for clients, if the server listens on `address`. In a secured cluster, it always
    /// begins with `https://`.
    fn url(&self, address: &str) -> Result<String, ServerError> {
        let url = self.advertise.clone().unwrap_or_else(|| format!("http://{address}"));
        Ok(if self.is_secured()? { url.replacen("http://", "https://", 1) } else { url })
    }

    /// Creates a new cluster with this server as its only member, without starting the server. Its
    /// addresses must be fixed ones, without port 0. [`Bound::init_cluster`] does the same for a
    /// server that starts now.
    ///
    /// # Errors
    /// As [`Bound::init_cluster`].
    pub async fn init_cluster(&self) -> Result<(), ServerError> {
        init_cluster(&self.data, &self.registry, self.fixed_info()?, self.secured).await
    }

    /// Like [`Self::init_cluster`], but the new cluster begins with the data in a snapshot file. It is
    /// also secured if the old one was. Returns its id. Blocks its thread while it builds the tables.
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the data directory is not empty, the snapshot is damaged, or this
    /// program lacks one of its services.
    pub async fn restore_cluster(
        &self,
        snapshot: &Path,
        succession: Succession,
    ) -> Result<String, ServerError> {
        node_disk::check_new(&self.data)?;
        let successor =
            Successor::load(&self.data, self.registry.clone(), snapshot, succession, SystemClock.wall())?;
        let secured = self.secured || successor.was_secured;
        let info = self.clone().secured(secured).fixed_info()?;
        let (identity, founding) = found(&self.data, &self.registry, successor.node_id, info, secured)?;
        successor.complete(&identity, founding).await?;
        Ok(identity.cluster_id)
    }

    /// The name and the addresses of a server that is not bound yet.
    fn fixed_info(&self) -> Result<NodeInfo, ServerError> {
        let peer = self.peer_advertise.clone().unwrap_or_else(|| self.peer_listen.clone());
        Ok(NodeInfo { name: self.name.clone(), url: self.url(&self.listen)?, peer, witness: false })
    }
}

/// Reads the keys of the server in the directory `data`. `None` if its cluster is not secured.
fn keyring(data: &Path) -> Result<Option<Keyring>, ServerError> {
    Keyring::open(data).map_err(|error| ServerError::Keys { dir: data.to_owned(), error })
}

async fn init_cluster(
    data: &Path,
    registry: &Registry,
    info: NodeInfo,
    secured: bool,
) -> Result<(), ServerError> {
    node_disk::check_new(data)?;
    let (identity, mut founding) = found(data, registry, FIRST_NODE_ID, info, secured)?;
    let init = SystemCommand::Init { base: id_base(rand::random()), versions: registry.versions().clone() };
    founding.commands.insert(0, Command::sessionless(SYSTEM_SERVICE, codec::encode(&init)));
    Ok(node_disk::create(data, &identity, Some(founding)).await?)
}

/// Chooses the id of a new cluster, and writes its keys if it is secured.
fn found(
    data: &Path,
    registry: &Registry,
    node_id: u64,
    info: NodeInfo,
    secured: bool,
) -> Result<(Identity, Founding), ServerError> {
    let identity = Identity {
        cluster_id: format!("{:032x}", rand::random::<u128>()),
        node_id,
        name: info.name.clone(),
        format_version: FORMAT_VERSION,
        seeds: Vec::new(),
        services: registry.names(),
    };
    let commands = match secured {
        true => secure(data, &identity, &info, &SystemClock),
        false => remove_keys(data).map(|()| Vec::new()),
    };
    let commands = commands.map_err(|error| ServerError::Keys { dir: data.to_owned(), error })?;
    Ok((identity, Founding { info, commands }))
}

/// Listens on `address`. Returns the listener with its actual address.
async fn listen(address: &str) -> Result<(TcpListener, String), ServerError> {
    let bound = async {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        Ok((listener, address.to_string()))
    };
    bound.await.map_err(|error| ServerError::Listen { address: address.to_owned(), error })
}

/// Returns the address of `listener` if other machines can connect to it.
fn exposed(listener: &TcpListener) -> Option<String> {
    listener
        .local_addr()
        .ok()
        .filter(|address| !address.ip().is_loopback())
        .map(|address| address.to_string())
}

/// A server whose addresses are bound, but which does not serve yet.
pub struct Bound {
    options: Builder,
    info: NodeInfo,
    listener: TcpListener,
    address: String,
    peer_listener: TcpListener,
    text_listener: Option<(TcpListener, String)>,
    redis_listener: Option<(TcpListener, String)>,
}

impl Bound {
    /// The URL at which clients will reach the server.
    pub fn url(&self) -> &str {
        &self.info.url
    }

    /// The `HOST:PORT` at which the other servers will reach this one. They pass it to
    /// [`Builder::join`].
    pub fn peer(&self) -> &str {
        &self.info.peer
    }

    /// Whether the data directory is empty or missing. Such a server needs [`Bound::init_cluster`]
    /// or [`Builder::join`].
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the directory cannot be read, or contains files that are not a
    /// server's.
    pub fn is_new(&self) -> Result<bool, ServerError> {
        Ok(!node_disk::inhabited(&self.options.data)?)
    }

    /// Creates a new cluster with this server as its only member. Other servers can then join it.
    ///
    /// # Errors
    /// [`ServerError::Disk`] if the data directory is not empty. It is then left unchanged.
    pub async fn init_cluster(&self) -> Result<(), ServerError> {
        let Builder { data, registry, secured, .. } = &self.options;
        init_cluster(data, registry, self.info.clone(), *secured).await
    }

    fn check_security(&self) -> Result<(), ServerError> {
        if let Some(address) = self.text_listener.as_ref().and_then(|(listener, _)| exposed(listener)) {
            return Err(ServerError::TextPortExposed(address));
        }
        if self.options.http_certificate.is_some() && !self.options.is_secured()? {
            return Err(ServerError::CertificateWithoutTls);
        }
        match self.insecure_address()? {
            Some(address) if !self.options.insecure => Err(ServerError::Exposed(address)),
            _ => Ok(()),
        }
    }

    /// Returns an address at which other machines can connect, if the cluster is not secured.
    fn insecure_address(&self) -> Result<Option<String>, ServerError> {
        if self.options.is_secured()? {
            return Ok(None);
        }
        let redis = self.redis_listener.as_ref().map(|(listener, _)| listener);
        Ok([&self.listener, &self.peer_listener].into_iter().chain(redis).find_map(exposed))
    }

    /// Starts the server. This returns when the server has read its state from disk, or has joined
    /// its cluster. `/healthz` already answers during that time. Afterwards the server may still
    /// have to catch up: see [`Handle::is_ready`].
    ///
    /// # Errors
    /// [`ServerError::Disk`], [`ServerError::Start`] or [`ServerError::Detector`], with what to do.
    pub async fn start(self) -> Result<Handle, ServerError> {
        let insecure_address = self.insecure_address()?;
        if let Some(address) = &insecure_address {
            tracing::warn!(
                %address,
                "this cluster is not secured: anybody who can connect to this address can read and change all data"
            );
        }
        let insecure = insecure_address.is_some();
        let Self { options, info, listener, address, peer_listener, text_listener, redis_listener } = self;
        let doing = match node_disk::inhabited(&options.data)? {
            true if options.rejoin => {
                "is replaying its log, or is rejoining the cluster because it lost log entries"
            }
            true => "is replaying its log",
            false => "is joining its cluster",
        };
        let is_secured = keyring(&options.data)?.is_some();
        let (keys, aliases) = (Keys::default(), options.allowed.hosts());
        let view = options.detector.as_deref().map(|url| view_source(url, &keys)).transpose()?;
        let http_options = HttpOptions {
            name: info.name.clone(),
            incarnation: options.incarnation,
            transcript: options.transcript,
            view,
            allowed: options.allowed.with_advertised([&*info.url, &*info.peer]),
            quarters: http::QUARTERS - redis_listener.as_ref().map_or(0, |_| redis::QUARTERS),
            second_runtime: options.second_runtime.clone(),
            certificate: options.http_certificate,
            metrics_open: options.metrics_open,
            insecure,
        };
        let (url, peer, own) = (info.url.clone(), info.peer.clone(), info.clone());
        let starting = Node::start(NodeOptions {
            dir: options.data.clone(),
            info,
            join: options.join,
            token: options.token,
            rejoin: options.rejoin,
            registry: options.registry,
            peer_listener,
            dial: Arc::new(TcpDial),
            handshakes: options.second_runtime.clone().map(Handshakes::on).unwrap_or_default(),
            clock: Arc::new(SystemClock),
            timing: options.timing,
            disk_reserve: options.disk_reserve,
            medium: Medium::default(),
            log: LogOptions::default(),
            log_keep: options.log_keep,
        });
        let node = tokio::select! {
            node = starting => node?,
            never = http::starting::answer(&listener, doing, &options.data, &http_options) => match never {},
            never = redis::refuse(redis_listener.as_ref().map(|(listener, _)| listener), is_secured) => {
                match never {}
            }
        };
        let keyring = node.keyring().cloned();
        if let Some(keyring) = keyring.clone() {
            certify(&node, &own, keyring.clone(), aliases).await;
            // Nobody else sets them.
            let _ = keys.set(keyring);
        }
        if let Some(shortage) = Budget::of_process().shortage() {
            tracing::warn!("{shortage}");
        }
        tracing::info!(name = node.name(), listen = address, "server started");
        let stop = watch::Sender::new(false);
        let pipeline = Pipeline::new(node.clone(), Hooked(options.hooks));
        let (followed, transcript) = (node.clone(), options.transcript);
        task::spawn_restarting("transcript", move || transcript.follow(followed.clone()));
        let (confirming, stopped) = (pipeline.clone(), stop.subscribe());
        task::spawn_restarting("confirmation", move || confirm(confirming.clone(), stopped.clone()));
        if let Some((listener, address)) = text_listener {
            tracing::info!(listen = address, "text port started");
            let serving = TextPort::new(pipeline.clone(), options.text_caller, transcript)
                .serve(listener, stop.subscribe());
            let served = node.clone();
            task::spawn_vital("text port", serving, move |cause| served.fail(cause));
        }
        let redis_port = redis_listener.map(|(listener, address)| {
            tracing::info!(listen = address, "redis port started");
            let port = RedisPort::new(pipeline.clone(), redis::limits());
            let serving = port.serve(listener, keyring.clone(), options.second_runtime, stop.subscribe());
            let served = node.clone();
            task::spawn_vital("redis port", serving, move |cause| served.fail(cause))
        });
        let backups = Backups::start(pipeline.clone(), options.credentials, stop.subscribe());
        let serving = http::serve(listener, pipeline, backups, keyring, http_options, stop.subscribe());
        let served = node.clone();
        let serving = async move {
            if let Err(error) = serving.await {
                served.fail(format!("the HTTP port failed: {error}"));
            }
        };
        let served = node.clone();
        let http_port = task::spawn_vital("HTTP port", serving, move |cause| served.fail(cause));
        let ports = redis_port.into_iter().chain([http_port]).collect();
        let incarnation = options.incarnation;
        Ok(Handle { running: Some(Running { node, incarnation, insecure, stop, ports }), url, peer })
    }
}

/// Puts `aliases` into the server's certificate before the ports present it.
async fn certify(node: &Node, info: &NodeInfo, keyring: Keyring, aliases: Vec<String>) {
    keyring.set_aliases(aliases);
    let hosts = subject_of(node.cluster_id().to_owned(), node.node_id(), info).hosts;
    // If this fails, the node's own renewal tries again in a second, and logs the error.
    let _ = node.state().blocking().run(move || keyring.renew(&hosts)).await;
}

/// Keeps the confirmation of the server's state recent until `stop` becomes true.
async fn confirm(pipeline: Pipeline, mut stop: watch::Receiver<bool>) {
    tokio::select! {
        _ = stop.wait_for(|stop| *stop) => {}
        never = pipeline.keep_recent() => match never {},
    }
}

/// Returns the source of the view: the global fault detector at `url`. `keys` are set later.
fn view_source(url: &str, keys: &Keys) -> Result<ViewSource, ServerError> {
    let unusable = |cause: String| ServerError::Detector { url: url.to_owned(), cause };
    let parsed = Url::parse(url).map_err(|error| unusable(error.to_string()))?;
    let client = Client::new(Arc::clone(keys)).map_err(|error| unusable(error.to_string()))?;
    Ok(ViewSource::new(client, parsed))
}

struct Running {
    node: Node,
    /// The number of this launch by a local fault detector.
    incarnation: u64,
    /// Whether other machines can connect although the cluster is not secured.
    insecure: bool,
    stop: watch::Sender<bool>,
    /// The tasks that finish the requests in progress after a stop.
    ports: Vec<JoinHandle<()>>,
}

/// A running server. [`Handle::shutdown`] stops it in order. If the handle is dropped instead, the
/// server stops at once, as in a crash.
pub struct Handle {
    /// `None` after a shutdown.
    running: Option<Running>,
    url: String,
    peer: String,
}

impl Handle {
    /// The URL at which clients reach the server.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// The `HOST:PORT` at which the other servers reach this one.
    pub fn peer(&self) -> &str {
        &self.peer
    }

    /// Whether the server has caught up and knows a primary, as `/readyz` reports.
    pub fn is_ready(&self) -> bool {
        self.running.as_ref().is_some_and(|running| running.node.ready())
    }

    /// Returns the server's status, as `GET /v1/status` does: for example its role, the primary's
    /// name, and why it is not ready.
    ///
    /// # Errors
    /// [`ServerError::Failed`] if the server cannot read its state.
    pub fn status(&self) -> Result<OwnStatus, ServerError> {
        let Some(running) = &self.running else {
            return Err(ServerError::Failed(Failure::of("the server was shut down")));
        };
        own_status(&running.node, running.incarnation, running.insecure)
            .map_err(|error| ServerError::Failed(Failure::of(error)))
    }

    /// Waits until the server fails, and returns the cause. Then call [`Handle::shutdown`].
    pub async fn failed(&self) -> Failure {
        match &self.running {
            Some(running) => running.node.failed().await,
            None => std::future::pending().await,
        }
    }

    /// Shuts the server down: it accepts no new requests, transfers the leadership, finishes the
    /// requests in progress, and flushes its state. A server that has failed skips the steps that
    /// are no longer possible.
    ///
    /// # Errors
    /// [`ServerError::Hangs`] if the shutdown takes longer than `limit`.
    pub async fn shutdown(mut self, limit: Duration) -> Result<(), ServerError> {
        let Some(Running { node, stop, ports, .. }) = self.running.take() else { return Ok(()) };
        let waited_for = watch::Sender::new("another server to take over the leadership");
        let stopping = async {
            if node.failed().now_or_never().is_none() {
                node.drain();
                tracing::info!("shutting down");
                node.hand_over(HAND_OVER).await;
            }
            stop.send_replace(true);
            waited_for.send_replace("the requests in progress");
            // A panic in one of these tasks has been logged, and has stopped the node.
            join_all(ports).await;
            waited_for.send_replace("its disk, to flush the state and close the log");
            node.shutdown().await;
        };
        let stopped = timeout(limit, stopping).await;
        stopped.map_err(|_| ServerError::Hangs { limit, waited_for: *waited_for.borrow() })
    }
}

#[cfg(test)]
impl Handle {
    /// The node, for tests that change its state directly.
    pub(crate) fn node(&self) -> &Node {
        &self.running.as_ref().expect("the server runs").node
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(Running { node, stop, .. }) = self.running.take() {
            tracing::warn!(name = node.name(), "server dropped without a shutdown, stopping it at once");
            stop.send_replace(true);
            if let Ok(runtime) = tokio::runtime::Handle::try_current() {
                runtime.spawn(async move { node.abandon().await });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_services::counter::Counter;
    use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::TcpStream;

    use super::*;

    #[tokio::test]
    async fn a_handle_reports_the_status_and_what_delays_a_shutdown() {
        let dir = tempfile::tempdir().unwrap();
        let bound = Server::builder("S1", dir.path().join("S1")).bind().await.unwrap();
        bound.init_cluster().await.unwrap();
        let server = bound.start().await.unwrap();
        let status = server.status().unwrap().server;
        assert_eq!((&*status.name, status.url.as_deref()), ("S1", Some(server.url())));
        let address = server.url().trim_start_matches("http://");
        let mut client = TcpStream::connect(address).await.unwrap();
        let head = format!(
            "POST /v1/batch HTTP/1.1\r\nHost: {address}\r\nContent-Length: 2\r\nExpect: 100-continue\r\n\r\n"
        );
        client.write_all(head.as_bytes()).await.unwrap();
        // The server asks for the body, which the client never sends.
        client.read_exact(&mut [0; 12]).await.unwrap();
        let error = server.shutdown(Duration::from_millis(100)).await.unwrap_err();
        assert!(error.to_string().contains("waiting for the requests in progress"), "{error}");
    }

    #[tokio::test]
    async fn redis_commands_are_refused_until_all_members_have_their_service() {
        let dir = tempfile::tempdir().unwrap();
        let builder = |name: &str| Server::builder(name, dir.path().join(name)).service(Counter);
        let first = builder("S1").bind().await.unwrap();
        first.init_cluster().await.unwrap();
        let first = first.start().await.unwrap();
        let lacks = builder("S2").redis_listen("127.0.0.1:0").bind().await;
        assert!(matches!(lacks, Err(ServerError::NoRedisService)));
        let second = builder("S2").service(Redis).redis_listen("127.0.0.1:0").join([first.peer().to_owned()]);
        let second = second.bind().await.unwrap();
        let address = second.redis_listener.as_ref().unwrap().1.clone();
        let second = second.start().await.unwrap();
        while !second.is_ready() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let mut client = BufReader::new(TcpStream::connect(address).await.unwrap());
        client.write_all(b"INCR n\r\nEXISTS n\r\n").await.unwrap();
        let (mut refused, mut exists) = (String::new(), String::new());
        client.read_line(&mut refused).await.unwrap();
        client.read_line(&mut exists).await.unwrap();
        assert!(refused.starts_with("-LOADING the service \"redis\" cannot be used yet"), "{refused}");
        assert!(refused.contains("S1 runs a program that lacks this service"), "{refused}");
        assert_eq!(exists, ":0\r\n");
        second.shutdown(Duration::from_secs(20)).await.unwrap();
        first.shutdown(Duration::from_secs(20)).await.unwrap();
    }
}

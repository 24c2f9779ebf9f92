//! Starts the node, and then the ports and the background tasks that use it.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use futures_util::future::BoxFuture;
use quorate_api::paths;
use quorate_cluster::node::{Node, NodeOptions};
use quorate_cluster::open_files::Budget;
use quorate_cluster::subject::subject_of;
use quorate_cluster::transport::tls::Handshakes;
use quorate_ports::client::{Client, Keys};
use quorate_ports::socket::Listener;
use quorate_ports::threads::Threads;
use quorate_storage::raft_types::NodeInfo;
use quorate_storage::{node_disk, task};
use quorate_tls::Keyring;
use reqwest::Url;
use tokio::sync::watch;

use super::LOG_TARGET;
use super::bound::Bound;
use super::builder::Builder;
use super::error::ServerError;
use super::handle::{Handle, Running};
use super::hosts_cache::HostsCache;
use crate::backups::{Backups, check_not_replaced};
use crate::hooks::Hooked;
use crate::http::view::ViewSource;
use crate::http::{self, Dashboard, HttpOptions};
use crate::pipeline::Pipeline;
use crate::redis::{self, RedisPort};
use crate::scripts::Scripts;
use crate::text_port::TextPort;
use crate::{cluster_name, schedules};

/// What a starting server says while it cannot use its directory. It names no file, because it cannot check
/// the caller's token.
const AWAITS_REJOIN: &str = "has damaged or lost files, and waits for a majority to let it rejoin (if most \
                             servers wait like this, stop them and run `quorate recover plan DIR…`)";

impl Bound {
    /// Starts the server. This returns when the server has read its state from disk, or has joined
    /// its cluster. `/healthz` already answers during that time. Afterwards the server may still
    /// have to catch up: see [`Handle::is_ready`].
    ///
    /// # Errors
    /// [`ServerError::Disk`], [`ServerError::Start`] or [`ServerError::Detector`], with what to do.
    pub async fn start(self) -> Result<Handle, ServerError> {
        self.start_boxed().await
    }

    /// The future is boxed so that this crate compiles the server, instead of each program that embeds it.
    #[inline(never)]
    fn start_boxed(self) -> BoxFuture<'static, Result<Handle, ServerError>> {
        Box::pin(self.start_node_and_ports())
    }

    async fn start_node_and_ports(self) -> Result<Handle, ServerError> {
        let insecure_address = self.insecure_address()?;
        if let Some(address) = &insecure_address {
            tracing::warn!(
                target: LOG_TARGET,
                %address,
                "this cluster is not secured: anybody who can connect to this address can read and change all data"
            );
        }
        let insecure = insecure_address.is_some();
        let Self { options, info, listener, address, peer_listener, text_listener, redis_listeners } = self;
        let doing = match node_disk::inhabited_on(options.fs(), &options.data)? {
            true => "is replaying its log",
            false => "is joining its cluster",
        };
        let is_secured = options.keyring()?.is_some();
        let (keys, aliases) = (Keys::default(), options.allowed.hosts());
        let text = text_listener.as_ref().map(|(_, address)| address.clone());
        let threads = options.new_threads();
        let http_options = options.http_options(&info, &keys, insecure, text, threads.clone())?;
        let handshakes = if options.is_secured()? { threads.handshakes().cloned() } else { None };
        let handshakes = handshakes.map(Handshakes::on).unwrap_or_default();
        let resolver = options.host.dial.resolver().inspect(|resolver| resolver.load(&options.data));
        let (url, peer, own) = (info.url.clone(), info.peer.clone(), info.clone());
        let node_options = options.node_options(info, peer_listener, handshakes);
        let awaits_rejoin = Arc::clone(&node_options.awaits_rejoin);
        let doing = || if awaits_rejoin.load(Ordering::Relaxed) { AWAITS_REJOIN } else { doing }.to_owned();
        let checking = check_not_replaced(options.fs(), &options.data, &options.credentials);
        let starting = async move {
            checking.await?;
            Node::start(node_options).await.map_err(ServerError::from)
        };
        let node = tokio::select! {
            node = starting => node?,
            never = http::starting::answer(&listener, doing, &options.host.medium, &options.data, None, &http_options) => match never {},
            never = redis::refuse(&redis_listeners, is_secured) => match never {},
        };
        // At once, because it adds a check to the readiness for which the peers already ask.
        let pipeline = Pipeline::new(node.clone(), Hooked(options.hooks));
        node.publish_ports(redis_listeners.ports());
        let keyring = node.keyring().cloned();
        if let Some(keyring) = keyring.clone() {
            certify(&node, &own, keyring.clone(), aliases).await;
            // Nobody else sets them.
            let _ = keys.set(keyring);
        }
        if let Some(shortage) = Budget::of_process().shortage() {
            tracing::warn!(target: LOG_TARGET, "{shortage}");
        }
        tracing::info!(target: LOG_TARGET, name = node.name(), listen = address, "server started");
        tracing::info!(target: LOG_TARGET, url = paths::url(&url, paths::UI), "dashboard available");
        let stop = watch::Sender::new(false);
        pipeline.metrics().requests.log_from(options.slow_request);
        let backups =
            Backups::start(pipeline.clone(), options.credentials, options.restore_check, stop.subscribe());
        backups.first_poll().await;
        let (followed, transcript) = (node.clone(), options.transcript);
        task::spawn_restarting("transcript", move || transcript.follow(followed.clone()));
        let (confirming, stopped) = (pipeline.clone(), stop.subscribe());
        task::spawn_restarting("confirmation", move || confirm(confirming.clone(), stopped.clone()));
        if let Some(resolver) = resolver {
            let cache = HostsCache {
                resolver,
                node: node.clone(),
                configured: options.join.iter().chain(&options.detector).cloned().collect(),
                medium: options.host.medium.clone(),
                dir: options.data.clone(),
            };
            let stopped = stop.subscribe();
            task::spawn_restarting("hosts cache", move || cache.clone().run(stopped.clone()));
        }
        if let Some((listener, address)) = text_listener {
            tracing::info!(target: LOG_TARGET, listen = address, "text port started");
            let serving = TextPort::new(pipeline.clone(), options.text_caller, transcript)
                .serve(listener, stop.subscribe());
            let served = node.clone();
            task::spawn_vital("text port", serving, move |cause| served.fail(cause));
        }
        let scripts = Scripts::start(pipeline.clone(), options.redis_scripts);
        for (name, address) in [("redis", node.ports().redis), ("sentinel", node.ports().sentinel)] {
            if let Some(address) = address {
                tracing::info!(target: LOG_TARGET, listen = address.to_string(), "{name} port started");
            }
        }
        let redis_port = (!redis_listeners.is_empty()).then(|| {
            let client = options.host.http.clone().or_else(|| Client::new(Arc::clone(&keys)).ok());
            let port =
                RedisPort::new(pipeline.clone(), redis::limits(), redis_listeners, client, scripts.clone());
            let serving = port.serve(keyring.clone(), threads.clone(), stop.subscribe());
            let served = node.clone();
            task::spawn_vital("redis port", serving, move |cause| served.fail(cause))
        });
        tokio::spawn(pipeline.clone().await_finalize(stop.subscribe()));
        schedules::start(&pipeline, stop.subscribe());
        if let Some(name) = options.cluster_name {
            tokio::spawn(cluster_name::propose(node.clone(), name, stop.subscribe()));
        }
        let serving =
            http::serve(listener, pipeline, Arc::clone(&backups), keyring, http_options, stop.subscribe());
        let served = node.clone();
        let serving = async move {
            if let Err(error) = serving.await {
                served.fail(format!("the HTTP port failed: {error}"));
            }
        };
        let served = node.clone();
        let http_port = task::spawn_vital("HTTP port", serving, move |cause| served.fail(cause));
        let ports = redis_port.into_iter().chain([http_port]).collect();
        let (pid, incarnation) = (options.host.pid, options.incarnation);
        let running = Running { node, backups, pid, incarnation, insecure, stop, ports, scripts, threads };
        Ok(Handle::new(running, url, peer))
    }
}

impl Builder {
    pub(super) fn node_options(
        &self,
        info: NodeInfo,
        peer_listener: Listener,
        handshakes: Handshakes,
    ) -> NodeOptions {
        NodeOptions {
            dir: self.data.clone(),
            info,
            join: self.join.clone(),
            token: self.token.clone(),
            secret: self.secret.clone(),
            rejoin: self.rejoin,
            awaits_rejoin: Arc::default(),
            registry: self.registry.clone(),
            peer_listener: Box::new(peer_listener),
            dial: Arc::clone(&self.host.dial),
            handshakes,
            clock: Arc::clone(&self.host.clock),
            timing: self.timing,
            disk_reserve: self.disk_reserve,
            medium: self.host.medium.clone(),
            log: self.host.log.clone(),
            log_keep: self.log_keep,
        }
    }

    /// `keys` are set when the node has started. `text` is the address of the text port.
    pub(super) fn http_options(
        &self,
        info: &NodeInfo,
        keys: &Keys,
        insecure: bool,
        text: Option<String>,
        threads: Threads,
    ) -> Result<HttpOptions, ServerError> {
        let client = self.host.http.clone().or_else(|| Client::new(Arc::clone(keys)).ok());
        let dashboard = Dashboard::new(client, self.dev.clone());
        let allowed = self.allowed.clone().with_advertised([&*info.url, &*info.peer]);
        let speaks_redis = self.redis_listen.is_some() || self.sentinel_listen.is_some();
        Ok(HttpOptions {
            name: info.name.clone(),
            pid: self.host.pid,
            incarnation: self.incarnation,
            transcript: self.transcript,
            view: self.detector.as_deref().map(|url| self.view_source(url, keys)).transpose()?,
            allowed: allowed.with_dashboard(dashboard.origins.clone()),
            dashboard,
            quarters: http::QUARTERS - if speaks_redis { redis::QUARTERS } else { 0 },
            threads,
            certificate: self.http_certificate.clone(),
            metrics_open: self.metrics_open,
            insecure,
            text,
            routes: self.routes.clone(),
            is_managed: self.is_managed,
            restore_check: self.restore_check.clone(),
        })
    }

    /// Returns the source of the view: the global fault detector at `url`. `keys` are set later.
    fn view_source(&self, url: &str, keys: &Keys) -> Result<ViewSource, ServerError> {
        let unusable = |cause: String| ServerError::Detector { url: url.to_owned(), cause };
        let parsed = Url::parse(url).map_err(|error| unusable(error.to_string()))?;
        let client = self.host.http.clone().map_or_else(|| Client::new(Arc::clone(keys)), Ok);
        Ok(ViewSource::new(client.map_err(|error| unusable(error.to_string()))?, parsed))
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

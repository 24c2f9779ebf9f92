//! The flags of `quorate server`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use quorate_server::{DISK_RESERVE, LOG_KEEP, MAX_THREADS, RestoreCheck, SLOW_REQUEST, ServerError, Timing};
use quorate_storage::ram;

use crate::cli::args::addresses::{self, Exposure};
use crate::cli::args::allow::AllowFlags;
use crate::cli::args::log_flags::LogFlags;
use crate::cli::directory::identity::{ADDRESSES, IDENTITY, IdentityFlags};
use crate::config::{self, Config, ConfigError};
use crate::server::{args, cores};

// Headings in the help.
const DISK: &str = "Disk";
const SECURED: &str = "Secured clusters";
const TIMING: &str = "Timing";

/// The flags of `quorate server`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ServerFlags {
    #[command(flatten)]
    identity: IdentityFlags,
    /// Peer addresses of other servers in the cluster. A server with an empty DIR joins their cluster.
    /// A server with data uses them to find members that have moved [default: none]
    #[arg(long, value_name = "HOST:PORT,…", value_delimiter = ',', help_heading = ADDRESSES)]
    join: Vec<String>,
    /// File with the join token, which a server with an empty DIR needs to join a secured cluster.
    /// `quorate token create --server` prints one [default: none]
    #[arg(long, value_name = "FILE", help_heading = ADDRESSES)]
    token_file: Option<PathBuf>,
    /// If the server lost log entries that it may have acknowledged, join as a new replica, and
    /// move the old one to DIR/set-aside. Otherwise, the flag has no effect
    #[arg(long, help_heading = IDENTITY)]
    rejoin: bool,
    /// Role of the server: `data`, or `witness`, which replicates all data and can vote, but serves
    /// no clients [default: data]
    #[arg(long, value_name = "ROLE", value_parser = role, help_heading = IDENTITY)]
    role: Option<args::Role>,
    /// Reject writes while free disk space is below this, such as 1GB, plus the space needed for a
    /// flush and a snapshot [default: 256MiB]
    #[arg(long, value_name = "BYTES", value_parser = config::bytes, help_heading = DISK)]
    disk_reserve: Option<u64>,
    /// Number of log entries to keep after a flush. A server that needs older ones gets a snapshot
    /// [default: 10000]
    #[arg(long, value_name = "N", value_parser = config::whole(0..=u64::MAX), help_heading = DISK)]
    log_keep: Option<u64>,
    /// A follower waits at least 3 times this long for a heartbeat, and at least 450ms. The wait adapts, so
    /// set this only if a round trip plus a sync takes over 1s. At least 1.5 times --heartbeat [default: 150ms]
    #[arg(long, value_name = "TIME", value_parser = config::duration, help_heading = TIMING)]
    election_timeout: Option<Duration>,
    /// Interval of the primary's heartbeats, at least 1ms. Must be the same on all servers
    /// [default: 100ms]
    #[arg(long, value_name = "TIME", value_parser = config::duration, help_heading = TIMING)]
    heartbeat: Option<Duration>,
    #[command(flatten)]
    pub(crate) log: LogFlags,
    /// Log requests that take at least this long, with the time of each stage; `off` disables this
    /// [default: 500ms]
    #[arg(long, value_name = "TIME", value_parser = duration_or_off)]
    slow_request: Option<Duration>,
    /// Number of threads for Raft and client connections, 1 to 256. All but the first start only under
    /// load [default: the number of cores]
    #[arg(long, value_name = "N", value_parser = config::whole(1..=MAX_THREADS))]
    threads: Option<usize>,
    /// Memory that the server may use, such as 2GiB. It sizes the caches, and limits the data [default: the limit
    /// of its cgroup, or the machine's memory]
    #[arg(long, value_name = "SIZE", value_parser = memory)]
    memory: Option<u64>,
    /// Print heartbeats, requests with the state before and after, checkpoints and roles on stdout
    #[arg(long)]
    transcript: bool,
    /// Loopback address for the line-based text protocol, for example with `nc`: <client, server,
    /// number, command, request> [default: none]
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket, help_heading = ADDRESSES)]
    text_listen: Option<SocketAddr>,
    /// File with the token that all --text-listen clients act as. Required in a secured cluster
    /// [default: none]
    #[arg(long, value_name = "FILE", help_heading = ADDRESSES)]
    text_token_file: Option<PathBuf>,
    /// Address for Redis clients [default: none]
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket, help_heading = ADDRESSES)]
    redis_listen: Option<SocketAddr>,
    /// Address for Redis Sentinel clients, which get the primary's --redis-listen [default: none]
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket, help_heading = ADDRESSES)]
    sentinel_listen: Option<SocketAddr>,
    /// Whether Redis clients can run Lua scripts. Scripts run on the primary, so give all servers the same
    /// value [default: on]
    #[arg(long, value_name = "on|off", value_parser = switch, help_heading = ADDRESSES)]
    redis_scripts: Option<bool>,
    /// Address of the global fault detector, such as 127.0.0.1:8101. `quorate cluster status` shows
    /// its view [default: the local detector's --gfd, or none]
    #[arg(long, value_name = "HOST:PORT", help_heading = ADDRESSES)]
    gfd: Option<String>,
    /// Your own certificate for the HTTP port (PEM), for browsers and other HTTP clients. Requires
    /// --http-key. Reloaded when the files change [default: the cluster's certificate]
    #[arg(long, value_name = "FILE", help_heading = SECURED)]
    http_cert: Option<PathBuf>,
    /// Private key of --http-cert (PEM) [default: none]
    #[arg(long, value_name = "FILE", help_heading = SECURED)]
    http_key: Option<PathBuf>,
    /// Serve /metrics without a token
    #[arg(long, help_heading = SECURED)]
    metrics_open: bool,
    #[command(flatten)]
    allow: AllowFlags,
    /// Number of this launch, which the local fault detector assigns
    #[arg(long, value_name = "N", value_parser = config::whole(0..=u64::MAX), hide = true)]
    incarnation: Option<u64>,
    /// The --peers of the node that launches this server
    #[arg(long, value_delimiter = ',', hide = true)]
    peers: Vec<String>,
    /// The --secret-file of the node that launches this server
    #[arg(long, hide = true)]
    secret_file: Option<PathBuf>,
    /// The --restore-from of the node that launches this server
    #[arg(long, hide = true)]
    restore_from: Option<String>,
}

fn role(text: &str) -> Result<args::Role, String> {
    match text {
        "data" => Ok(args::Role::Data),
        "witness" => Ok(args::Role::Witness),
        _ => Err(format!("`{text}` is not valid; expected data or witness")),
    }
}

pub(crate) fn memory(text: &str) -> Result<u64, String> {
    match config::bytes(text)? {
        ..ram::MIN_LIMIT => {
            Err(format!("`{text}` is too little; expected at least {}MiB", ram::MIN_LIMIT >> 20))
        }
        bytes => Ok(bytes),
    }
}

fn switch(text: &str) -> Result<bool, String> {
    match text {
        "on" => Ok(true),
        "off" => Ok(false),
        _ => Err(format!("`{text}` is not valid; expected on or off")),
    }
}

fn duration_or_off(text: &str) -> Result<Duration, String> {
    match text {
        "off" => Ok(Duration::MAX),
        _ => config::duration(text).map_err(|error| format!("{error}, nor `off`")),
    }
}

impl ServerFlags {
    pub(crate) fn restore_check(&self) -> RestoreCheck {
        RestoreCheck {
            peers: self.peers.clone(),
            secret_file: self.secret_file.clone(),
            restore_from: self.restore_from.clone(),
            ..RestoreCheck::default()
        }
    }

    pub(crate) fn slow_request(&self, config: &Config) -> Result<Duration, ConfigError> {
        Ok(config.pick("slow-request", self.slow_request, duration_or_off)?.unwrap_or(SLOW_REQUEST))
    }

    pub(crate) fn threads(&self, config: &Config) -> Result<usize, ConfigError> {
        Ok(config.pick("threads", self.threads, config::whole(1..=MAX_THREADS))?.unwrap_or_else(cores))
    }

    pub(crate) fn memory(&self, config: &Config) -> Result<Option<u64>, ConfigError> {
        config.pick("memory", self.memory, memory)
    }

    pub(crate) fn sentinel_listen(&self, config: &Config) -> Result<Option<SocketAddr>, ConfigError> {
        config.pick("sentinel-listen", self.sentinel_listen, addresses::socket)
    }

    pub(crate) fn redis_scripts(&self, config: &Config) -> Result<bool, ConfigError> {
        Ok(config.pick("redis-scripts", self.redis_scripts, switch)?.unwrap_or(true))
    }

    pub(crate) fn resolve(self, config: &Config) -> Result<args::ServerArgs, ConfigError> {
        // A detector must notice a wrong value before it launches the server.
        self.redis_scripts(config)?;
        self.slow_request(config)?;
        self.threads(config)?;
        self.memory(config)?;
        self.log.format(config)?;
        let sentinel = self.sentinel_listen(config)?;
        let insecure = self.identity.insecure(config)?;
        let identity = self.identity.resolve(config, false)?;
        let join = config.pick_list("join", self.join)?;
        join.iter().try_for_each(|address| addresses::host_and_port("--join", address))?;
        let heartbeat = config.pick("heartbeat", self.heartbeat, config::duration)?;
        let election_timeout = config.pick("election-timeout", self.election_timeout, config::duration)?;
        check_timing(heartbeat, election_timeout)?;
        let http_cert = config.pick("http-cert", self.http_cert, config::path)?;
        let http_key = config.pick("http-key", self.http_key, config::path)?;
        if http_cert.is_some() != http_key.is_some() {
            return addresses::wrong("--http-cert and --http-key", "give both files, or neither".to_owned());
        }
        let args = args::ServerArgs {
            name: identity.name,
            data: identity.data,
            listen: identity.listen,
            peer_listen: identity.peer_listen,
            role: config.pick("role", self.role, role)?.unwrap_or_default(),
            join,
            token_file: config.pick_own("token-file", self.token_file, config::path)?,
            insecure,
            http_certificate: http_cert.zip(http_key),
            metrics_open: config
                .pick("metrics-open", self.metrics_open.then_some(true), config::truth)?
                .unwrap_or_default(),
            rejoin: self.rejoin,
            advertise: identity.advertise,
            peer_advertise: identity.peer_advertise,
            disk_reserve: config
                .pick("disk-reserve", self.disk_reserve, config::bytes)?
                .unwrap_or(DISK_RESERVE),
            log_keep: config
                .pick("log-keep", self.log_keep, config::whole(0..=u64::MAX))?
                .unwrap_or(LOG_KEEP),
            election_timeout,
            heartbeat,
            log_level: self.log.level(config)?,
            gfd: config
                .pick("gfd", self.gfd, config::parsed::<String>)?
                .map(|gfd| addresses::url_of("--gfd", &gfd))
                .transpose()?,
            incarnation: self.incarnation.unwrap_or_default(),
            transcript: config.transcript(self.transcript)?,
            text_listen: config.pick("text-listen", self.text_listen, addresses::socket)?,
            text_token_file: config.pick("text-token-file", self.text_token_file, config::path)?,
            redis_listen: config.pick("redis-listen", self.redis_listen, addresses::socket)?,
            allowed: self.allow.resolve(config)?,
        };
        check_exposed(&args, sentinel)?;
        Ok(args)
    }
}

/// Checks that other machines can connect only if the cluster is secured, or if the operator accepts
/// the risk.
fn check_exposed(args: &args::ServerArgs, sentinel: Option<SocketAddr>) -> Result<(), ConfigError> {
    if let Some(address) = args.text_listen.filter(|address| !address.ip().is_loopback()) {
        return addresses::wrong(
            "--text-listen",
            ServerError::TextPortExposed(address.to_string()).to_string(),
        );
    }
    let Some((flag, address)) = args.exposed(sentinel) else { return Ok(()) };
    let exposure = match args.insecure || args.is_secured() {
        true => Exposure::Allowed,
        false => Exposure::Refused(
            "Create a secured cluster (`quorate cluster init`), or join one with --token-file",
        ),
    };
    addresses::check_exposed(flag, address, exposure)
}

/// Checks that the election timeout fits the heartbeat interval. If heartbeats were too rare, the
/// server would disturb its cluster with constant elections.
fn check_timing(heartbeat: Option<Duration>, election_timeout: Option<Duration>) -> Result<(), ConfigError> {
    let default = Timing::default();
    let (heartbeat, election) =
        (heartbeat.unwrap_or(default.heartbeat), election_timeout.unwrap_or(default.election.0));
    // An election begins at least three election timeouts after the last heartbeat.
    if heartbeat >= Duration::from_millis(1) && election * 2 >= heartbeat * 3 {
        return Ok(());
    }
    Err(ConfigError::Value {
        origin: "--heartbeat and --election-timeout".to_owned(),
        cause: format!(
            "a heartbeat every {heartbeat:?} does not fit an election timeout of {election:?}; --heartbeat \
             must be at least 1ms, and --election-timeout at least 1.5 heartbeats"
        ),
    })
}

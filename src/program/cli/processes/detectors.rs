//! The flags of `quorate lfd` and `quorate gfd`.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser};
use quorate_agent::detectors::gfd::GfdArgs;
use quorate_agent::detectors::lfd::LfdArgs;
use quorate_policy::detect::supervisor::Restart;
use quorate_ports::origin::Allowed;
use quorate_ports::outlet::LogFormat;
use quorate_ports::transcript::Transcript;

use super::server_args::ServerFlags;
use crate::cli::args::addresses::{self, Exposure};
use crate::cli::args::allow::AllowFlags;
use crate::cli::args::flags::expand_paths;
use crate::cli::args::log_flags::LogFlags;
use crate::cli::text::output::CliError;
use crate::config::{self, Config, ConfigError};
use crate::node::addresses::reachable;
use crate::server::args::{ServerArgs, is_secured};

const HEARTBEAT: Duration = Duration::from_millis(250);
const TIMEOUT: Duration = Duration::from_secs(1);

/// The flags that both detectors have.
#[derive(Debug, Clone, Default, Args)]
struct DetectorFlags {
    /// Address to listen on, such as 127.0.0.1:8101 for the GFD or 127.0.0.1:8201 for LFD1
    /// (required)
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket)]
    listen: Option<SocketAddr>,
    /// Interval between heartbeats, at least 10ms [default: 250ms]
    #[arg(long, value_name = "TIME", value_parser = config::timeout)]
    heartbeat: Option<Duration>,
    /// Time without an answer after which a process is presumed dead, at least two heartbeats [default: 1s]
    #[arg(long, value_name = "TIME", value_parser = config::timeout)]
    timeout: Option<Duration>,
    /// Print each heartbeat on stdout; an LFD also prints deaths, launches and its members
    #[arg(long)]
    transcript: bool,
    #[command(flatten)]
    log: LogFlags,
    #[command(flatten)]
    allow: AllowFlags,
}

/// The settings that both detectors have.
pub(crate) struct Common {
    pub(crate) listen: SocketAddr,
    pub(crate) heartbeat: Duration,
    pub(crate) timeout: Duration,
    pub(crate) transcript: Transcript,
    log_level: String,
    pub(crate) allowed: Allowed,
}

impl Common {
    /// Returns the settings of a node's detectors, which have no flags of their own.
    pub(crate) fn of_node(listen: SocketAddr, config: &Config) -> Result<Self, ConfigError> {
        DetectorFlags { listen: Some(listen), ..DetectorFlags::default() }.resolve(config)
    }
}

impl DetectorFlags {
    fn resolve(self, config: &Config) -> Result<Common, ConfigError> {
        let heartbeat =
            config.pick("detector-heartbeat", self.heartbeat, config::timeout)?.unwrap_or(HEARTBEAT);
        let timeout = config.pick("detector-timeout", self.timeout, config::timeout)?.unwrap_or(TIMEOUT);
        if heartbeat < Duration::from_millis(10) || timeout < heartbeat * 2 {
            return Err(ConfigError::Value {
                origin: "--heartbeat and --timeout".to_owned(),
                cause: format!(
                    "a heartbeat every {heartbeat:?} does not fit a timeout of {timeout:?}; --heartbeat must \
                     be at least 10ms, and --timeout at least two heartbeats"
                ),
            });
        }
        Ok(Common {
            listen: config.require("listen", self.listen, addresses::socket)?,
            heartbeat,
            timeout,
            transcript: config.transcript(self.transcript)?,
            log_level: self.log.level(config)?,
            allowed: self.allow.resolve(config)?,
        })
    }
}

/// The flags of `quorate gfd`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct GfdFlags {
    #[command(flatten)]
    detector: DetectorFlags,
    #[command(flatten)]
    identity: HostFlags,
}

/// The flag of processes that have no data directory of their own.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct HostFlags {
    /// Data directory of the server or witness on this host. In a secured cluster, this process
    /// uses its certificate [default: none]
    #[arg(long, value_name = "DIR")]
    identity: Option<PathBuf>,
    /// Accept connections from other machines even if the cluster is not secured
    #[arg(long)]
    insecure: bool,
}

impl HostFlags {
    /// Returns the directory for a process that listens on `listen`.
    pub(crate) fn resolve(self, config: &Config, listen: SocketAddr) -> Result<Option<PathBuf>, ConfigError> {
        let identity = config.pick("identity", self.identity, config::path)?;
        let insecure = config.pick("insecure", self.insecure.then_some(true), config::truth)?;
        let may_have_keys = identity.as_deref().is_some_and(|dir| is_secured(dir) != Some(false));
        let exposure = match may_have_keys || insecure == Some(true) {
            true => Exposure::Allowed,
            false => Exposure::Refused("In a secured cluster, add --identity DIR"),
        };
        addresses::check_exposed("--listen", listen, exposure)?;
        Ok(identity)
    }
}

impl GfdFlags {
    /// Returns the detector's arguments and its log level.
    pub(crate) fn resolve(self, file: Option<&Path>) -> Result<(GfdArgs, String), ConfigError> {
        let config = &self.detector.log.load(file, "gfd")?;
        let Common { listen, heartbeat, timeout, transcript, log_level, allowed } =
            self.detector.resolve(config)?;
        let identity = self.identity.resolve(config, listen)?;
        Ok((GfdArgs { listen, heartbeat, timeout, transcript, allowed, identity }, log_level))
    }
}

/// The flags of `quorate lfd`.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct LfdFlags {
    /// Name of the detector, such as LFD1 (required)
    #[arg(long)]
    name: Option<String>,
    #[command(flatten)]
    detector: DetectorFlags,
    /// URL at which others reach this detector [default: http:// and --listen]
    #[arg(long, value_name = "URL")]
    advertise: Option<String>,
    /// Address of the global fault detector, such as 127.0.0.1:8101 (required)
    #[arg(long, value_name = "HOST:PORT")]
    gfd: Option<String>,
    /// When to restart the server after it exits. `always`: immediately; `on-command`: when the manager
    /// requests it; `never`: only on POST /v1/launch [default: on-command]
    #[arg(long, value_name = "WHEN", value_parser = restart)]
    restart: Option<Restart>,
    /// Only monitor the server, and leave starting and stopping it to a service manager such as systemd
    #[arg(long, conflicts_with = "restart")]
    adopt_only: bool,
    /// Command line of the server: `server` and its flags
    #[arg(last = true, required = true, value_name = "server …")]
    command: Vec<OsString>,
}

fn restart(text: &str) -> Result<Restart, String> {
    Restart::parse(text)
        .ok_or_else(|| format!("`{text}` is not valid; expected {}", Restart::NAMES.join(", ")))
}

/// Parses the server's command line after `--`, for its name, directory and address.
#[derive(Debug, Parser)]
#[command(name = "server", no_binary_name = false)]
struct Launched {
    #[command(flatten)]
    flags: ServerFlags,
}

/// Returns what a server with this command line and this configuration would do.
pub(crate) fn launched(command: &[OsString], config: &Config) -> Result<ServerArgs, CliError> {
    Ok(server_flags(command)?.resolve(config)?)
}

fn server_flags(command: &[OsString]) -> Result<ServerFlags, CliError> {
    let launched = expand_paths(Launched::command())
        .try_get_matches_from(command)
        .and_then(|matches| Launched::from_arg_matches(&matches))
        .map_err(|error| CliError::usage(format!("in the command after --: {error}")))?;
    Ok(launched.flags)
}

impl LfdFlags {
    /// Returns the detector's arguments and its log level.
    pub(crate) fn resolve(self, file: Option<&Path>) -> Result<(LfdArgs, String), CliError> {
        let config = &self.detector.log.load(file, "lfd")?;
        let server = &config.of_section("server");
        if self.command.first().is_none_or(|first| first != "server") {
            let text = "the command after -- must begin with `server`, for example: \
                        quorate lfd … -- server --name S1 --data d1 --listen … --peer-listen …";
            return Err(CliError::usage(text));
        }
        let launched = launched(&self.command, server)?;
        if launched.listen.port() == 0 {
            return Err(CliError::usage(
                "in the command after --: --listen needs a fixed port; \
                 with port 0, it would change with each launch",
            ));
        }
        let Common { listen, heartbeat, timeout, transcript, log_level, allowed } =
            self.detector.resolve(config)?;
        let exposure = match launched.insecure || launched.is_secured() {
            true => Exposure::Allowed,
            false => Exposure::Refused("Create a secured cluster, or join one with --token-file"),
        };
        addresses::check_exposed("--listen", listen, exposure)?;
        let gfd: String = config.require("gfd", self.gfd, config::parsed)?;
        let mut command = self.command;
        // The server writes to the detector's stderr.
        if LogFormat::current() == LogFormat::Json && server_flags(&command)?.log.format(server)?.is_none() {
            command.push("--log-format=json".into());
        }
        if launched.gfd.is_none() {
            command.extend(["--gfd".into(), OsString::from(&gfd)]);
        }
        command.extend(file.into_iter().flat_map(|file| ["--config".into(), file.into()]));
        let adopt_only = config.pick("adopt-only", self.adopt_only.then_some(true), config::truth)?;
        let adopt_only = adopt_only.unwrap_or(false);
        let restart = config.pick("restart", self.restart, restart)?.unwrap_or(Restart::OnCommand);
        let args = LfdArgs {
            name: config.require("name", self.name, config::parsed)?,
            listen,
            url: config.pick("advertise", self.advertise, config::parsed)?,
            gfd: addresses::url_of("--gfd", &gfd)?,
            heartbeat,
            timeout,
            restart: if adopt_only { Restart::Never } else { restart },
            adopt_only,
            transcript,
            allowed,
            server: launched.name,
            server_url: launched.advertise.unwrap_or(format!("http://{}", launched.listen)),
            heartbeat_url: addresses::url_of("--listen", &reachable(launched.listen).to_string())?,
            data: launched.data,
            joins_secured: launched.token_file.is_some(),
            command,
        };
        Ok((args, log_level))
    }
}

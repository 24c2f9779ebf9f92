//! `quorate rm`: runs a replication manager, or shows what one plans.

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_api::manager::ManagerStatus;
use quorate_api::paths;
use quorate_ports::client::{Client, Keys, chain};
use quorate_ports::identity::Kind;
use quorate_ports::probe::why;
use quorate_resolver::Resolver;
use quorate_tls::{Keyring, client_config, is_cluster_authority};
use reqwest::Url;
use reqwest::header::CONTENT_TYPE;

use super::detectors::HostFlags;
use crate::cli::args::addresses;
use crate::cli::args::allow::AllowFlags;
use crate::cli::args::log_flags::LogFlags;
use crate::cli::connection::admin;
use crate::cli::connection::connect::{Access, AccessFlags, runtime};
use crate::cli::role_log;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::{self, Config};
use crate::node::store::Store;
use quorate_agent::detectors::refused;
use quorate_agent::manager::RmArgs;

const DEFAULT_RM: &str = "127.0.0.1:8102";
const ASK_TIMEOUT: Duration = Duration::from_secs(5);

/// The flags of `quorate rm`.
#[derive(Debug, Clone, Default, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct RmFlags {
    #[command(subcommand)]
    action: Option<RmAction>,
    /// Address to listen on, such as 127.0.0.1:8102 (required)
    #[arg(long, value_name = "IP:PORT", value_parser = addresses::socket)]
    listen: Option<SocketAddr>,
    /// Address of the global fault detector, such as 127.0.0.1:8101 (required)
    #[arg(long, value_name = "HOST:PORT")]
    gfd: Option<String>,
    /// Set the cluster's mode. active: all servers serve clients; passive: only the primary does
    /// [default: no change]
    #[arg(long, value_name = "MODE", value_parser = ["active", "passive"])]
    mode: Option<String>,
    /// Change nothing. `quorate rm explain` shows what the manager would do
    #[arg(long)]
    dry_run: bool,
    /// Print the manager's changes on stdout. It always prints the live and ready servers
    #[arg(long)]
    transcript: bool,
    #[command(flatten)]
    log: LogFlags,
    #[command(flatten)]
    allow: AllowFlags,
    #[command(flatten)]
    identity: HostFlags,
}

impl RmFlags {
    /// Returns whether the command runs a manager.
    pub(crate) fn is_role(&self) -> bool {
        self.action.is_none()
    }
}

#[derive(Debug, Clone, Subcommand)]
enum RmAction {
    /// Show what a manager does next and why, and what it waits for
    #[command(after_help = "Example:\n  quorate rm explain --rm 127.0.0.1:8102")]
    Explain {
        /// Address of the manager [default: that of the node on this machine, or 127.0.0.1:8102]
        #[arg(long, value_name = "HOST:PORT")]
        rm: Option<String>,
        /// Authenticate with the keys in this local node's data directory, instead of a login [default:
        /// that of `quorate node`, unless you set --rm]
        #[arg(long, value_name = "DIR", conflicts_with_all = ["ca", "token_file"])]
        data: Option<PathBuf>,
        #[command(flatten)]
        access: AccessFlags,
        /// Print results as JSON
        #[arg(long)]
        json: bool,
    },
}

pub(crate) fn run(flags: RmFlags, file: Option<&Path>) -> Result<Exit, CliError> {
    if let Some(RmAction::Explain { rm, data, access, json }) = flags.action {
        let config = &Config::load(file, "rm")?;
        let rm: Option<String> = config.pick("rm", rm, config::parsed)?;
        let access = access.resolve(config)?;
        let node = match data {
            Some(dir) => Some(LocalNode::open(&dir)?),
            // The directory may not be a node's, or not be readable.
            None if rm.is_none() && access.ca.is_none() => LocalNode::open(&admin::local_node(config)?).ok(),
            None => None,
        };
        if let Some(LocalNode { manager, client, start }) = node {
            let rm = addresses::url_of("--rm", &rm.unwrap_or(manager))?;
            return explain(&rm, request(&client, &rm, None), &start, json);
        }
        let rm = rm.unwrap_or_else(|| DEFAULT_RM.to_owned());
        let login = access.login(rm.starts_with("http://"))?.filter(|login| is_cluster_authority(&login.ca));
        let logged_in = login.map(|login| access.clone().with_login(&login));
        let rm = addresses::url_of("--rm", &rm)?;
        return explain(&rm, ask_with_login(&rm, logged_in, &access), "quorate rm", json);
    }
    let config = &flags.log.load(file, "rm")?;
    let gfd: String = config.require("gfd", flags.gfd, config::parsed)?;
    let listen = config.require("listen", flags.listen, addresses::socket)?;
    let arguments = RmArgs {
        listen,
        gfd: addresses::url_of("--gfd", &gfd)?,
        mode: flags.mode,
        dry_run: flags.dry_run,
        transcript: config.transcript(flags.transcript)?,
        allowed: flags.allow.resolve(config)?,
        identity: flags.identity.resolve(config, listen)?,
    };
    arguments.identity.iter().for_each(|dir| Resolver::system().load(dir));
    role_log(&flags.log.level(config)?)?;
    quorate_agent::detectors::run(quorate_agent::manager::run(arguments)).map_err(CliError::failed)?;
    Ok(Exit::Done)
}

/// The manager of the node on this machine.
struct LocalNode {
    /// Its address.
    manager: String,
    /// Presents an administrator's certificate, if the cluster is secured.
    client: Client,
    /// The command that starts the node.
    start: String,
}

impl LocalNode {
    fn open(dir: &Path) -> Result<Self, CliError> {
        let failed = |cause: &dyn Display| CliError::failed(format!("cannot use {}: {cause}", dir.display()));
        let settings = Store::of(dir).settings().map_err(|error| failed(&error))?;
        let addresses = settings.ok_or_else(|| failed(&"it is not the data directory of a node"))?.addresses;
        let client = match Keyring::open(dir).map_err(|error| failed(&error))? {
            Some(keyring) => {
                Client::over_tls(keyring.administrator_config().map_err(|error| failed(&error))?)
            }
            None => Client::new(Keys::default()),
        };
        let manager = addresses.local(addresses.ports.rm).to_string();
        Ok(Self {
            manager,
            start: super::hints::start_command(dir),
            client: client.map_err(|error| failed(&error))?,
        })
    }
}

async fn ask_with_login(rm: &Url, logged_in: Option<Access>, access: &Access) -> Result<Vec<u8>, String> {
    let Some(logged_in) = logged_in else { return ask(rm, access).await };
    match ask(rm, &logged_in).await {
        // The login does not name the managers, so this may be one of a cluster that is not secured.
        Err(error) => ask(rm, access).await.map_err(|_| error),
        answer => answer,
    }
}

fn explain(
    rm: &Url,
    asked: impl Future<Output = Result<Vec<u8>, String>>,
    start: &str,
    json: bool,
) -> Result<Exit, CliError> {
    Resolver::system().wait_for_any(rm.domain().as_slice());
    let body = runtime()?.block_on(asked).map_err(|error| {
        CliError::failed(format!(
            "cannot query the replication manager at {}: {error}. If none runs there, start one with \
             `{start}`, or give its address with --rm",
            rm.authority()
        ))
    })?;
    if json {
        Output::raw(&body)?;
        return Ok(Exit::Done);
    }
    let status: ManagerStatus = serde_json::from_slice(&body).map_err(|error| {
        CliError::failed(format!("invalid answer from the replication manager at {rm}: {error}"))
    })?;
    Output::raw(lines(&status).join("\n").as_bytes())?;
    Output::raw(b"\n")?;
    Ok(Exit::Done)
}

async fn ask(rm: &Url, access: &Access) -> Result<Vec<u8>, String> {
    let client = match &access.ca {
        Some(ca) => Client::over_tls(client_config(ca).map_err(|error| error.to_string())?),
        None => Client::new(Keys::default()),
    };
    // Without the authority's certificate, others could read the token.
    let token = access.token.as_deref().filter(|_| access.ca.is_some());
    request(&client.map_err(|error| chain(&error))?, rm, token).await
}

async fn request(client: &Client, rm: &Url, token: Option<&str>) -> Result<Vec<u8>, String> {
    let mut request = client.get(paths::url(rm, paths::manager::STATUS)).timeout(ASK_TIMEOUT);
    if let Some(token) = token {
        request = request.bearer_auth(token);
    }
    let answer = request.send().await;
    let error = match answer {
        Ok(answer) if answer.status().is_success() && is_json(&answer) => {
            return answer.bytes().await.map(Into::into).map_err(|error| chain(&error));
        }
        Ok(answer) => refused(answer).await,
        Err(error) => chain(&error),
    };
    Err(why(client, rm, Kind::Rm, ASK_TIMEOUT, error).await)
}

fn is_json(answer: &reqwest::Response) -> bool {
    answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "application/json")
}

/// Formats the output of `quorate rm explain`.
fn lines(status: &ManagerStatus) -> Vec<String> {
    let or_none = |text: Option<String>| text.unwrap_or_else(|| "none".to_owned());
    let states = status.view.iter().map(|(name, state)| format!("{name} {}", state.as_str()));
    let view = status.view_revision.map_or_else(
        || "not available: the global fault detector does not answer".to_owned(),
        |revision| format!("{revision}: {}", states.collect::<Vec<_>>().join(", ")),
    );
    let mut lines = vec![
        format!(
            "sees: primary {}, membership {}",
            or_none(status.primary.clone()),
            or_none(status.membership.clone())
        ),
        format!("view {view}"),
    ];
    if status.dry_run {
        lines.push("dry run: the manager changes nothing".to_owned());
    }
    lines.extend(status.doing.iter().map(|doing| format!("doing: {doing}")));
    lines.extend(status.launch.iter().map(|name| format!("launches: {name}")));
    lines.extend(status.next.iter().map(|next| format!("next: {}, because {}", next.change, next.why)));
    lines.extend(status.waits.iter().map(|wait| format!("waits: {wait}")));
    lines.extend(status.missing.iter().map(|missing| format!("missing: {missing}")));
    lines.extend(status.notes.iter().map(|note| format!("note: {note}")));
    lines.extend(status.last.iter().map(|last| format!("last: {last}")));
    if status.settled {
        lines.push("settled: nothing to do".to_owned());
    }
    lines
}

//! `quorate node`: one process for each machine. It joins the cluster if it must, and then runs the
//! detectors and the manager, with the server as their child.

mod copies;
mod flags;
mod init;
mod join;
mod parts;
mod peers;
mod recovery;
mod rotation;
mod secret;
mod waiting;

use std::fs::File;
use std::io;
use std::path::Path;

use clap::{Args, Subcommand};
use quorate_agent::node::{NodeError, Stage};
use quorate_agent::process::signals::Signals;
use quorate_machine::Registry;
use quorate_resolver::Resolver;
use quorate_storage::fence::{self, Fence};
use quorate_storage::{identity, node_disk};
use quorate_text::shell;
use tokio::sync::watch;

use self::flags::RunFlags;
use self::parts::Parts;
use crate::cli::connection::admin::read_secret;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::Config;
use crate::node::owner::switch_to_owner;
use crate::node::roaming;
use crate::node::store::{Settings, Store};
use crate::node::systemd;
use crate::server::ServerError;

const EXAMPLE: &str = "\
Examples:
  quorate node secret > cluster.secret   once, anywhere; copy the file to all machines
  quorate node --secret-file cluster.secret --peers db1,db2,db3    on each machine, at every start

Or with join tokens:
  quorate node init --host 10.0.0.1      once, on the first machine; prints the join command
  quorate node                           on the first machine, and at every later start
  quorate node --host 10.0.0.2 --join 10.0.0.1 --token-file join.token

A node runs a server, plus the fault detectors and the manager that repair the cluster. It stores
its flags in DIR, so later starts need only --data. It bootstraps a cluster only if all --peers are
empty.

The settings of `quorate server` in the environment and in the --config file apply to the node's
server, except the addresses of its HTTP and peer ports.

Exit codes: 0 stopped; 1 failed; 2 invalid flags, or DIR holds no node, a removed node or a copy of
one; 7 DIR was deleted or unmounted.";

/// The arguments of `quorate node`.
#[derive(Debug, Args)]
// Users paste the printed join command, and append their own flags.
#[command(after_help = EXAMPLE, args_conflicts_with_subcommands = true, args_override_self = true)]
pub(crate) struct NodeArgs {
    #[command(subcommand)]
    action: Option<Action>,
    #[command(flatten)]
    flags: RunFlags,
}

impl NodeArgs {
    /// Returns whether the command runs a node.
    pub(crate) fn is_role(&self) -> bool {
        self.action.is_none()
    }
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Print a new secret for --secret-file, or that of an existing cluster
    Secret(secret::SecretFlags),
    /// Print the cluster's CA certificate, which clients need
    Ca(secret::CaFlags),
    /// Bootstrap a secured cluster on the first machine, and print the join command
    Init(init::InitFlags),
    /// Create a join token, and print the join command for another machine
    Token(crate::cli::security::join_token::Flags),
    /// Print a short-lived login for the dashboard's diagnostics. Needs no quorum
    Dashboard(crate::cli::security::dashboard::Flags),
}

pub(crate) fn run(arguments: NodeArgs, file: Option<&Path>, registry: &Registry) -> Result<Exit, CliError> {
    match arguments.action {
        Some(Action::Secret(flags)) => secret::print_secret(flags)?,
        Some(Action::Ca(flags)) => secret::print_ca(flags, &Config::load(file, "server")?)?,
        Some(Action::Init(flags)) => init::run(flags, &Config::load(file, "server")?, registry)?,
        Some(Action::Token(flags)) => return crate::cli::security::join_token::run(flags, file),
        Some(Action::Dashboard(flags)) => crate::cli::security::dashboard::run(flags, file)?,
        None => start(arguments.flags, file, registry)?,
    }
    Ok(Exit::Done)
}

fn start(flags: RunFlags, file: Option<&Path>, registry: &Registry) -> Result<(), CliError> {
    let config = flags.log.load(file, "server")?;
    let data = flags.machine.data(&config)?;
    // Before the switch, because only root may be able to read the file.
    let token = join::read_token(flags.token_file(&config)?.as_deref());
    let secret = flags.peers.secret_file(&config)?.as_deref().map(read_secret);
    switch_to_owner(&data).map_err(CliError::failed)?;
    crate::server::keep_private();
    Resolver::system().load(&data);

    // The server names any damage of this file when it starts.
    if let Ok(Some(Fence { removed: true, cause, .. })) = Fence::read(&data) {
        return Err(explain(NodeError::Removed(cause), &data));
    }
    let recover = flags.peers.recover(&config)?;
    recovery::finish_interrupted(&data)?;
    let (store, has_joined) = (Store::of(&data), has_joined(&data)?);
    // A server that has joined needs a token only to rejoin, so the file may be long gone.
    let token = if has_joined { token.unwrap_or_default() } else { token? };
    let mut settings = flags.settings(&config, &data, has_joined)?;
    let secret = secret.or_else(|| settings.secret_file.as_deref().map(read_secret));
    let is_secured = crate::server::args::is_secured(&data).unwrap_or(token.is_some() || secret.is_some());
    parts::check_exposed(&settings, is_secured, has_joined)?;
    let parts = |settings: &Settings| Parts::new(settings, &data, is_secured, &flags.log, file);
    crate::cli::role_log(&parts(&settings)?.server.log_level)?;

    let at = flags.peers.at(&config, &settings)?;
    if has_joined && at.is_some() && settings.clone_from.is_none() {
        let hint = "remove it; a value that no restore has used yet would apply after the loss of all disks";
        tracing::warn!(hint, "--at has no effect now, because this node has data");
    }
    let confirmed = flags.peers.confirmed_move(&config, settings.addresses.ports.peers)?;
    if has_joined {
        copies::check(&settings, &data, secret.as_ref().and_then(|read| read.as_ref().ok()), &confirmed)?;
    }
    let secret = match secret {
        Some(Err(error)) if has_joined => {
            peers::check_secret(Err(error), &data);
            None
        }
        secret => secret.transpose()?,
    };
    let token = match token {
        Some(token) if has_joined => join::check_same_cluster(token, &data, &settings.join)?,
        token => token,
    };
    let _lock = lock(&data)?;
    let ports = settings.addresses.ports;
    // The server of a node that was killed still has its ports.
    let needed = if has_joined { vec![ports.lfd, ports.gfd, ports.rm] } else { ports.all() };
    if !has_joined || roaming::lost(&settings).is_none() {
        settings.addresses.check_free(&needed).map_err(CliError::failed)?;
    }
    if has_joined {
        if let Some(secret) = secret {
            rotation::catch_up(&secret, &data, &settings.join)?;
            peers::check_secret(Ok(secret), &data);
        }
        match store.save(&settings) {
            Err(error) if error.kind() == io::ErrorKind::StorageFull && !flags.no_start => {
                tracing::warn!(%error, "cannot store the node's flags, repeat them at the next start");
            }
            saved => saved.map_err(unusable(&data))?,
        }
        token.map(|token| store.save_token(&token.to_token())).transpose().map_err(unusable(&data))?;
        if let Some(request) = recover.filter(|request| request.names(&data))
            && !recovery::run(request, &settings, parts(&settings)?.server, registry)?
        {
            return Ok(());
        }
    } else if let Some(secret) = secret.clone().filter(|_| settings.founds) {
        if flags.no_start {
            return Err(CliError::usage(
                "--no-start does not work with --peers, because the other nodes need this one running. Give the \
                 service QUORATE_SECRET_FILE and QUORATE_PEERS instead",
            ));
        }
        if !peers::bootstrap(&settings, at, || Ok(parts(&settings)?.server), secret, registry)? {
            return Ok(());
        }
    } else {
        let may_rename = !flags.machine.is_named(&config);
        let joining = join::Joining { data: &data, token, secret, registry, may_rename };
        if !joining.join(&mut settings, |settings| Ok(parts(settings)?.server))? {
            return Ok(());
        }
    }
    if flags.no_start {
        Output::note(&format!("the node {} is set up. {}", settings.name, how_to_start(&data)));
        return Ok(());
    }
    supervise(settings, &data, |settings| Ok(parts(settings)?.node))
}

/// Returns whether the directory has a replica, which may be fenced.
fn has_joined(data: &Path) -> Result<bool, CliError> {
    // This looks at the files only. Another node may be creating them.
    if Store::of(data).exists() {
        return Ok([identity::FILE, fence::FILE].iter().any(|file| data.join(file).exists()));
    }
    node_disk::inhabited(data).map_err(CliError::failed)
}

/// Locks the directory for this node.
fn lock(data: &Path) -> Result<File, CliError> {
    Store::of(data).lock().map_err(unusable(data))?.ok_or_else(|| {
        CliError::failed(format!(
            "another node already runs in {}. Stop it first. For a second node on this machine, add --data \
             with another directory, and --port 8011",
            data.display()
        ))
    })
}

fn unusable(data: &Path) -> impl Fn(io::Error) -> CliError {
    move |error| {
        CliError::failed(format!(
            "cannot use {}: {error}. Check its disk and its permissions, or name another directory with --data",
            data.display()
        ))
    }
}

/// The name of this program as the user typed it. A program with its own services has another one.
fn program() -> String {
    std::env::args_os().next().map_or_else(|| "quorate".to_owned(), shell::quote)
}

fn how_to_start(data: &Path) -> String {
    match data == crate::node::default_data() {
        true => format!("To start it, run `{} node`, or `systemctl enable --now quorate-node`", program()),
        false => format!("To start it, run `{} node --data {}`", program(), shell::path(data)),
    }
}

/// Runs the node until a signal stops it, or its server cannot run. Restarts it at each new address.
fn supervise(
    mut settings: Settings,
    data: &Path,
    arguments: impl Fn(&Settings) -> Result<quorate_agent::node::NodeArgs, CliError>,
) -> Result<(), CliError> {
    // They outlive the runtimes, so no signal is lost during a move.
    let signals = runtime()?.block_on(async { Signals::listen() });
    let mut signals =
        signals.map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
    loop {
        // The end of the runtime closes all ports and connections of the old address.
        let has_moved = runtime()?.block_on(async {
            tokio::select! {
                biased;
                () = signals.stop() => return Ok(false),
                followed = roaming::follow(&mut settings, data) => followed.map_err(unusable(data))?,
                never = waiting::feed_watchdog() => match never {},
            }
            let node = arguments(&settings)?;
            tokio::select! {
                biased;
                ended = run_parts(node) => match ended {
                    // A part could not listen on the old address.
                    Err(NodeError::ServerFailed(_) | NodeError::Detector(_))
                        if roaming::lost(&settings).is_some() => Ok(true),
                    ended => ended.map(|()| false).map_err(|error| explain(error, data)),
                },
                () = roaming::until_changed(&settings, data) => Ok(true),
            }
        })?;
        if !has_moved {
            return Ok(());
        }
    }
}

async fn run_parts(node: quorate_agent::node::NodeArgs) -> Result<(), NodeError> {
    let (stage, stages) = watch::channel(Stage::Starting);
    tokio::select! {
        ended = quorate_agent::node::run(node, stage) => ended,
        never = systemd::notify(stages) => match never {},
    }
}

fn explain(error: NodeError, data: &Path) -> CliError {
    match error {
        NodeError::DirectoryLost => CliError::new(
            Exit::DirectoryLost,
            format!(
                "{} was deleted, replaced or unmounted. If its disk is missing, mount it and start the node \
                 again. If the data is lost, a node with --peers joins at its next start. For any other, run \
                 `quorate node token` on another node, and run the join command that it prints here",
                data.display()
            ),
        ),
        // systemd does not restart the node after this exit code.
        NodeError::Removed(cause) => {
            CliError::usage(ServerError::Removed { cause, data: data.display().to_string() }.to_string())
        }
        error => CliError::failed(error),
    }
}

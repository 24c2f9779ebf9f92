//! `quorate node --secret-file … --peers …`: the same command for every machine and every start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use clap::Args;
use quorate_agent::node::Stage;
use quorate_agent::process::signals::Signals;
use quorate_cluster::node::Backups;
use quorate_machine::Registry;
use quorate_tls::{ClusterSecret, Keyring};
use tokio::sync::watch;

use super::restore::Destination;
use super::{notify_systemd, unusable};
use crate::cli::connect::runtime;
use crate::cli::output::CliError;
use crate::cli::source;
use crate::config::{self, Config};
use crate::node::addresses;
use crate::node::store::{Settings, Store};
use crate::server::args::ServerArgs;

/// All peers vote, and this is the highest `target-size`.
const MAX_PEERS: usize = 9;
/// Interval at which a waiting node shows systemd that it lives, and reads its secret again.
const PULSE: Duration = Duration::from_secs(1);

#[derive(Debug, Args)]
pub(super) struct PeerFlags {
    /// File with the cluster's secret, which `quorate node secret` prints. It replaces a join token
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Hosts of all nodes, at most 9, with their peer port if it differs from this node's. An empty node
    /// joins their cluster. If all are empty, they found one
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    peers: Vec<String>,
    /// If all --peers are empty, they restore the cluster from the backups and the archive here
    #[arg(long, value_name = "DEST")]
    restore_from: Option<String>,
    /// Repeat --peers here to confirm that the whole cluster has moved there, and that DIR is no copy
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    confirm_move: Vec<String>,
}

impl PeerFlags {
    pub(super) fn secret_file(&self, config: &Config) -> Result<Option<PathBuf>, CliError> {
        let file = config.pick("secret-file", self.secret_file.clone(), config::path)?;
        file.map(|file| std::path::absolute(file).map_err(CliError::usage)).transpose()
    }

    /// Returns `--peers`. `joins` says whether there is a `--join`.
    pub(super) fn list(&self, config: &Config, joins: bool) -> Result<Vec<String>, CliError> {
        let peers = config.pick_list("peers", self.peers.clone())?;
        if joins && !peers.is_empty() {
            return Err(CliError::usage(
                "--peers replaces --join: leave out one of them, also in the settings",
            ));
        }
        Ok(peers)
    }

    pub(super) fn confirmed_move(&self, config: &Config, default_port: u16) -> Result<Vec<String>, CliError> {
        parse("--confirm-move", &config.pick_list("confirm-move", self.confirm_move.clone())?, default_port)
    }

    pub(super) fn restore_from(&self, config: &Config, has_peers: bool) -> Result<Option<String>, CliError> {
        let Some(text) = config.pick("restore-from", self.restore_from.clone(), config::parsed)? else {
            return Ok(None);
        };
        if !has_peers {
            return Err(CliError::usage("--restore-from needs --peers"));
        }
        // A wrong URL must fail now, not on the day of the loss.
        source::location(&text)
            .map_err(|error| CliError::usage(format!("--restore-from: {}", error.message)))?;
        source::absolute(&text).map(Some)
    }
}

/// Returns the `HOST:PORT` of each peer, sorted.
pub(super) fn parse(flag: &str, peers: &[String], default_port: u16) -> Result<Vec<String>, CliError> {
    let wrong = |cause: String| CliError::usage(format!("{flag}: {cause}"));
    let mut parsed = BTreeSet::new();
    for peer in peers {
        if !parsed.insert(addresses::peer(quorate_text::trim(peer), default_port).map_err(wrong)?) {
            return Err(wrong(format!("{peer} is listed twice")));
        }
    }
    if parsed.len() > MAX_PEERS {
        return Err(wrong(format!("there are {} peers, but at most {MAX_PEERS} can vote", parsed.len())));
    }
    Ok(parsed.into_iter().collect())
}

/// Warns if a member could not join again with its secret. It needs none to run.
pub(super) fn check_secret(secret: Result<ClusterSecret, CliError>, data: &Path) {
    let cause = match (secret, Keyring::open(data)) {
        (Err(error), _) => error.message,
        (Ok(secret), Ok(Some(keyring))) if !secret.is_current(&keyring) => {
            "it has another CA than the cluster".to_owned()
        }
        (Ok(_), Ok(None)) => "the cluster is not secured".to_owned(),
        _ => return,
    };
    let hint = "`quorate node secret --data DIR` prints the right one";
    tracing::warn!(
        cause,
        hint,
        "--secret-file would not let this node join again after the loss of its data"
    );
}

/// Gives an empty node a replica. Returns false if a signal has stopped it first.
pub(super) fn bootstrap(
    settings: &Settings,
    server: impl Fn() -> Result<ServerArgs, CliError>,
    mut secret: ClusterSecret,
    registry: &Registry,
) -> Result<bool, CliError> {
    let data = server()?.data;
    let store = Store::of(&data);
    store.save(settings).map_err(unusable(&data))?;
    let destination = settings.restore_from.as_ref().map(|from| Destination::new(from, &store, registry));
    let backups =
        destination.transpose().map_err(unusable(&data))?.map(|it| Arc::new(it) as Arc<dyn Backups>);
    tracing::info!(
        name = settings.name,
        peers = settings.join.join(","),
        "this node has no data, asking its peers"
    );
    // A service manager must not end the wait, or hold back the start of the other machines.
    let (stage, stages) = watch::channel(Stage::Started);
    let pulse = async {
        loop {
            stage.send_replace(Stage::Started);
            tokio::time::sleep(PULSE).await;
        }
    };
    let bootstrapping = async {
        loop {
            let (used, replaced) =
                (secret.clone(), Box::pin(reread(settings.secret_file.as_deref(), &mut secret)));
            if crate::server::bootstrap(server()?, used, backups.clone(), registry, replaced).await? {
                return Ok(true);
            }
            tracing::info!("the secret was replaced, asking the peers again");
        }
    };
    runtime()?.block_on(async {
        let mut signals = Signals::listen()
            .map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
        tokio::select! {
            biased;
            () = signals.stop() => Ok(false),
            done = bootstrapping => done,
            (never, _) = futures_util::future::join(notify_systemd(stages), pulse) => match never {},
        }
    })
}

/// Returns when it has replaced `secret` by another one from `file`.
async fn reread(file: Option<&Path>, secret: &mut ClusterSecret) {
    loop {
        tokio::time::sleep(PULSE).await;
        // The file may be half written.
        if let Some(other) = file.and_then(|file| ClusterSecret::read(file).ok()).filter(|it| it != secret) {
            return *secret = other;
        }
    }
}

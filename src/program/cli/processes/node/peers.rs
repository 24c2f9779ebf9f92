//! `quorate node --secret-file … --peers …`: the same command for every machine and every start.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::Args;
use quorate_cluster::node::Backups;
use quorate_machine::Registry;
use quorate_policy::epochs::Confirmation;
use quorate_server::restore::{Moment, PeerBackups};
use quorate_tls::{ClusterSecret, Keyring};

use super::waiting::{PULSE, until_stopped, use_for_temporary_files};
use super::{recovery, unusable};
use crate::cli::backups::source;
use crate::cli::text::output::CliError;
use crate::config::{self, Config};
use crate::node::addresses;
use crate::node::store::{Settings, Store};
use crate::server::args::ServerArgs;

/// All peers vote, and this is the highest `target-size`.
const MAX_PEERS: usize = 9;

#[derive(Debug, Args)]
pub(super) struct PeerFlags {
    /// File with the cluster's secret, which `quorate node secret` prints. It replaces a join token
    #[arg(long, value_name = "FILE")]
    secret_file: Option<PathBuf>,
    /// Hosts of all nodes, at most 9, with their peer port if it differs from this node's. An empty
    /// node joins their cluster. If all are empty, they bootstrap one
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    peers: Vec<String>,
    /// If all --peers are empty, restore the cluster from this backup location and its archive.
    /// The node stores it; `none` removes it
    #[arg(long, value_name = "DEST")]
    restore_from: Option<String>,
    /// ask: after a total loss, the peers wait for --replaces. auto: they replace a cluster that does
    /// not answer in its backup location. The node stores it [default: ask]
    #[arg(long, value_name = "MODE", value_parser = asks)]
    restore_mode: Option<bool>,
    /// Declare this cluster lost, as a waiting node prints it. Each value works only once
    #[arg(long, value_name = "ID:EPOCH")]
    replaces: Option<Confirmation>,
    /// If all --peers are empty, create a separate cluster from this backup location, without its
    /// tokens or backup schedule. The clone needs its own secret, and only reads DEST
    #[arg(long, value_name = "DEST")]
    clone_from: Option<String>,
    /// Clone or restore as of this revision, or this time with a time zone. For a restore, each value
    /// works only once
    #[arg(long, value_name = "T", value_parser = Moment::fixed)]
    at: Option<Moment>,
    /// Repeat --peers here to confirm that the whole cluster has moved, and that DIR is not a copy
    #[arg(long, value_name = "HOST[:PORT],…", value_delimiter = ',')]
    confirm_move: Vec<String>,
    /// If all other voters of the cluster ID are empty, continue with the data of NAME at REVISION.
    /// This can lose acknowledged writes. `quorate doctor` prints the value, and so does a replaced
    /// node. Append :ignore-backups if the backups are lost too
    #[arg(long, value_name = "ID:NAME:REVISION")]
    recover: Option<recovery::Request>,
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

    pub(super) fn recover(&self, config: &Config) -> Result<Option<recovery::Request>, CliError> {
        Ok(config.pick("recover", self.recover.clone(), config::parsed)?)
    }

    pub(super) fn restore_from(&self, config: &Config, has_peers: bool) -> Result<Choice, CliError> {
        location(config, "restore-from", self.restore_from.clone(), has_peers)
    }

    pub(super) fn asks(&self, config: &Config) -> Result<Option<bool>, CliError> {
        Ok(config.pick("restore-mode", self.restore_mode, asks)?)
    }

    pub(super) fn replaces(&self, config: &Config) -> Result<Option<Confirmation>, CliError> {
        Ok(config.pick("replaces", self.replaces.clone(), config::parsed)?)
    }

    /// Whether these flags would bootstrap an empty cluster, although the stored ones would restore.
    pub(super) fn omits_restore(&self, config: &Config, stored: Option<&Settings>) -> Result<bool, CliError> {
        Ok(stored.is_some_and(|stored| stored.restore_from.is_some())
            && !self.list(config, false)?.is_empty()
            && self.restore_from(config, true)?.is_none())
    }

    pub(super) fn clone_source(&self, config: &Config, has_peers: bool) -> Result<Choice, CliError> {
        location(config, "clone-from", self.clone_from.clone(), has_peers)
    }

    pub(super) fn at(&self, config: &Config, settings: &Settings) -> Result<Option<Moment>, CliError> {
        let at = config.pick("at", self.at, Moment::fixed)?;
        if at.is_some() && settings.restore_from.is_none() && settings.clone_from.is_none() {
            return Err(CliError::usage("--at needs --restore-from or --clone-from"));
        }
        Ok(at)
    }
}

fn asks(mode: &str) -> Result<bool, String> {
    match mode {
        "ask" => Ok(true),
        "auto" => Ok(false),
        _ => Err("expected ask or auto".to_owned()),
    }
}

/// `None` keeps the stored location, and `Some(None)` removes it.
type Choice = Option<Option<String>>;

fn location(
    config: &Config,
    key: &'static str,
    given: Option<String>,
    has_peers: bool,
) -> Result<Choice, CliError> {
    let Some(text) = config.pick(key, given, config::parsed)? else { return Ok(None) };
    // Not the empty string, which a script passes by mistake. A directory of that name stays a location.
    if text == "none" && !Path::new(&text).is_dir() {
        return Ok(Some(None));
    }
    if !has_peers {
        return Err(CliError::usage(format!("--{key} needs --peers")));
    }
    // A wrong URL must fail now, not on the day of the loss.
    source::location(&text).map_err(|error| CliError::usage(format!("--{key}: {}", error.message)))?;
    source::absolute(&text).map(|location| Some(Some(location)))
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
    at: Option<Moment>,
    server: impl Fn() -> Result<ServerArgs, CliError>,
    mut secret: ClusterSecret,
    registry: &Registry,
) -> Result<bool, CliError> {
    let data = server()?.data;
    let store = Store::of(&data);
    store.save(settings).map_err(unusable(&data))?;
    let open = |text: &Option<String>| text.as_deref().map(source::location).transpose();
    let backups: Option<Arc<dyn Backups>> = match (open(&settings.restore_from)?, open(&settings.clone_from)?)
    {
        (None, None) => None,
        (restore_from, clone_from) => {
            use_for_temporary_files(&store.restore_dir()).map_err(unusable(&data))?;
            let backups = PeerBackups::new(restore_from, clone_from, at, registry.clone());
            Some(Arc::new(backups.challenging(settings.consent(), config::backup_credentials())))
        }
    };
    tracing::info!(
        name = settings.name,
        peers = settings.join.join(","),
        "this node has no data, asking its peers"
    );
    let bootstrapping = async {
        loop {
            let (used, replaced) =
                (secret.clone(), Box::pin(reread(settings.secret_file.as_deref(), &mut secret)));
            if crate::server::bootstrap(server()?, used, backups.clone(), registry, replaced).await? {
                return Ok(());
            }
            tracing::info!("the secret was replaced, asking the peers again");
        }
    };
    Ok(until_stopped(bootstrapping)?.is_some())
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

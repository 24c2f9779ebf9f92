//! `quorate cluster init` and `restore`: write the data directory of a new cluster's first server.

use std::fs::Metadata;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use clap::Args;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Command};
use quorate_machine::{Registry, Settings, Succession};
use quorate_server::restore::{Moment, moment};
use quorate_service::codec;
use quorate_storage::fence::{ADMIN_TOKEN, AUTHORITY};
use quorate_storage::identity::new_cluster_id;
use quorate_storage::node_disk;
use quorate_text::shell;
use quorate_tls::{JoinToken, Secret};

use super::handover::write_for_owner;
use super::identity::IdentityFlags;
use crate::cli::backups::source::{state_at, without_ended_tokens};
use crate::cli::connection::connect::runtime;
use crate::cli::security::authority::open_keys;
use crate::cli::security::token::{SERVER_TTL, stopped_schedules};
use crate::cli::text::output::{CliError, Output};
use crate::config::{Config, ConfigError};
use crate::server::ServerError;
use crate::server::args::{InitArgs, is_secured};
use quorate_agent::detectors::over_tls;

const RESTORE_EXAMPLE: &str = "\
Example:
  quorate cluster restore s3://backups/quorate --name S1 --data d1 \\
      --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001

The new cluster has a new id, no sessions and no backup schedule. If the old one was secured, the
new one is too, with a new CA. Then start the servers as you would after `quorate cluster init`.";

/// The flags of `quorate cluster init`.
#[derive(Debug, Args)]
pub(crate) struct InitFlags {
    #[command(flatten)]
    identity: IdentityFlags,
    /// Secure the cluster: all connections use TLS, and clients need a token. The first token is in
    /// DIR/admin.token [default: only if other machines can connect, and without --insecure]
    #[arg(long, conflicts_with = "insecure")]
    tls: bool,
}

impl InitFlags {
    fn resolve(self, config: &Config) -> Result<InitArgs, ConfigError> {
        let insecure = self.identity.insecure(config)?;
        let args = self.identity.resolve(config, true)?;
        let is_local = args.listen.ip().is_loopback() && args.peer_listen.ip().is_loopback();
        Ok(InitArgs { secured: self.tls || !(is_local || insecure), ..args })
    }
}

/// The flags of `quorate cluster restore`.
#[derive(Debug, Args)]
#[command(after_help = format!("{RESTORE_EXAMPLE}\n\n{}", moment::HELP))]
pub(crate) struct RestoreFlags {
    /// A backup, a backup location (its newest backup plus the archived log), or a snapshot file
    #[arg(value_name = "SRC")]
    source: String,
    /// Restore to this point in time, using the preceding backup and the archived log
    #[arg(long, value_name = "T")]
    at: Option<Moment>,
    /// Keep the access tokens, except those that later backups or the archive show as revoked or restricted
    #[arg(long)]
    keep_security: bool,
    #[command(flatten)]
    init: InitFlags,
}

pub(crate) fn init(flags: InitFlags, config: &Config, registry: &Registry) -> Result<(), CliError> {
    let arguments = flags.resolve(config)?;
    crate::cli::log_to_stderr("info")?;
    let server = crate::server::first_server(arguments.clone(), registry)?;
    let founded = async { server.init_cluster().await.map_err(|error| ServerError::from(error).into()) };
    runtime()?.block_on(write_for_owner(&arguments.data, founded))?;
    Output::note(&created(&arguments));
    Ok(())
}

/// Creates a secured cluster, and returns a join token that admits the target number of servers.
pub(crate) fn found_with_token(arguments: &InitArgs, registry: &Registry) -> Result<String, CliError> {
    let secret = Secret::new().map_err(CliError::failed)?;
    let create = AccessCommand::CreateServerToken {
        hash: secret.hash(),
        uses: Settings::default().target_size() as u32,
        // The first entry has the logged time 0, so the TTL counts from the Unix epoch.
        ttl_ms: SystemClock.wall() + SERVER_TTL.as_millis() as u64,
    };
    let commands = vec![Command::sessionless(ACCESS_SERVICE, codec::encode(&create))];
    let server = crate::server::first_server(InitArgs { secured: true, ..arguments.clone() }, registry)?;
    let founded = async {
        server.init_cluster_with(commands).await.map_err(ServerError::from)?;
        Ok(open_keys(&arguments.data)?.fingerprint())
    };
    let authority = runtime()?.block_on(write_for_owner(&arguments.data, founded))?;
    Ok(JoinToken { authority, secret }.to_token().to_string())
}

pub(crate) fn restore(flags: RestoreFlags, config: &Config, registry: &Registry) -> Result<(), CliError> {
    let arguments = flags.init.resolve(config)?;
    crate::cli::log_to_stderr("warn")?;
    node_disk::check_new(&arguments.data).map_err(CliError::failed)?;
    let (server, runtime) = (crate::server::first_server(arguments.clone(), registry)?, runtime()?);
    let mut source = runtime.block_on(state_at(&flags.source, flags.at, registry))?;
    source.check_services(registry)?;
    if flags.keep_security {
        source = runtime.block_on(without_ended_tokens(&flags.source, source, registry))?;
    }
    let manifest = &source.backup.manifest;
    let predecessor = Some(manifest.cluster_id.clone()).filter(|id| !id.is_empty());
    let succession = Succession { predecessor, keep_tokens: flags.keep_security, keep_schedule: false };
    let restored = async {
        let restored = server.restore_as(&new_cluster_id(), &source.snapshot, succession, None).await;
        restored.map_err(CliError::failed)
    };
    let old = runtime.block_on(write_for_owner(&arguments.data, restored))?;
    Output::note(&format!("restored {source}"));
    Output::note(&created(&arguments));
    if rustix::process::geteuid().is_root() && arguments.data.metadata().is_ok_and(is_only_for_root) {
        let dir = shell::path(&arguments.data);
        Output::note(&format!(
            "only root can open the files. For a server of another user: `chown -R USER: {dir}`"
        ));
    }
    if old.was_secured {
        note_lost_rights(&old.stopped_schedules, flags.keep_security);
    }
    Output::note("the new cluster writes no backups until you run `quorate backup schedule`");
    Ok(())
}

/// Says what has ended with the tokens.
fn note_lost_rights(schedules: &[String], keeps_tokens: bool) {
    if let Some(note) = stopped_schedules(schedules) {
        Output::note(&note);
    }
    if !keeps_tokens {
        Output::note(
            "the old access tokens no longer work, and their idempotency keys are forgotten. \
             `--keep-security` keeps both",
        );
    }
}

fn is_only_for_root(dir: Metadata) -> bool {
    dir.uid() == 0 && dir.mode() & 0o070 == 0
}

/// Says how to use the new cluster.
fn created(arguments: &InitArgs) -> String {
    let InitArgs { name, data, advertise, listen, .. } = arguments;
    let url = advertise.clone().unwrap_or_else(|| format!("http://{listen}"));
    let login = login(&url, data)
        .map(|login| format!(". The cluster is secured. When the server runs, log in: `{login}`"));
    format!(
        "created a cluster with the server {name} in {}; to start it, run `quorate server` with the same \
         flags, or `quorate node --host HOST --data {}`{}",
        data.display(),
        shell::path(data),
        login.unwrap_or_default()
    )
}

/// The command with which the first administrator logs in; `None` if the cluster is not secured.
pub(crate) fn login(url: &str, data: &Path) -> Option<String> {
    let url = shell::quote(over_tls(url));
    let [ca, token] = [AUTHORITY, ADMIN_TOKEN].map(|file| shell::path(data.join(file)));
    is_secured(data)?.then(|| format!("quorate login {url} --ca {ca} --token-file {token}"))
}

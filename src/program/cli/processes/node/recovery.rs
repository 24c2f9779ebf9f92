//! `quorate node --recover`: the survivor of a lost majority becomes the first member of a new cluster.
//!
//! Invariant: the setting changes only the replica that it names, and only while all other voters answer that
//! they are empty. It cannot match once that replica has continued, under a new id or beyond the revision.
//!
//! On replaced disks, the number in the setting is that of the successor's epoch, and a later epoch voids it. The
//! other voters of such a cluster never start again, so they need not be empty.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::thread;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_client::internals::is_cluster_id;
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_cluster::node::{Holding, majority_time};
use quorate_machine::Registry;
use quorate_policy::epochs::{Confirmation, Locations};
use quorate_server::restore::stored_locations;
use quorate_storage::fs::Os;
use quorate_storage::identity::{Identity, valid_name};
use quorate_storage::offline::{Exchange, Inspection};
use quorate_tls::{ClusterSecret, Keyring};
use tokio::sync::oneshot;

use super::unusable;
use super::waiting::{PULSE, until_stopped, use_for_temporary_files};
use crate::cli::connection::connect::runtime;
use crate::cli::directory::recover::{Comparison, Survivor, Terms, replace};
use crate::cli::security::authority::open_keys;
use crate::cli::text::output::CliError;
use crate::node::store::{Settings, Store};
use crate::server::args::ServerArgs;

/// How long the survivor waits for the other voters. They may be restarting with the same setting.
const ANSWER_LIMIT: Duration = Duration::from_secs(60);

/// The peers' answers can be 4 s old.
const MAX_CLOCK_OFFSET_MS: u64 = 5_000;

/// The optional end of the value, for backups that are lost too.
const IGNORE_BACKUPS: &str = ":ignore-backups";

/// The value of `--recover`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Request {
    cluster_id: String,
    survivor: String,
    /// The survivor's revision when a person decided to recover, or the epoch of its successor.
    revision: u64,
    ignores_backups: bool,
}

impl FromStr for Request {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const EXPECTED: &str = "expected ID:NAME:REVISION, as `quorate doctor` prints it";
        let shortened = text.strip_suffix(IGNORE_BACKUPS);
        match Vec::from_iter(shortened.unwrap_or(text).split(':'))[..] {
            [id, name, revision] if is_cluster_id(id) && valid_name(name) => Ok(Self {
                cluster_id: id.to_ascii_lowercase(),
                survivor: name.to_owned(),
                revision: revision.parse().map_err(|_| EXPECTED)?,
                ignores_backups: shortened.is_some(),
            }),
            _ => Err(EXPECTED),
        }
    }
}

impl Request {
    /// Whether it names the replica in `data`.
    pub(super) fn names(&self, data: &Path) -> bool {
        // The server names any damage of this file when it starts.
        let identity = Identity::read(data).ok().flatten();
        identity.is_some_and(|own| own.cluster_id == self.cluster_id && own.name == self.survivor)
    }
}

/// Moves the remaining files of a recovery that was decided before a crash.
pub(super) fn finish_interrupted(data: &Path) -> Result<(), CliError> {
    let exchange = Exchange::new(data);
    if exchange.is_committed().map_err(unusable(data))? {
        exchange.finish().map_err(unusable(data))?;
    }
    Ok(())
}

/// Recovers the replica, or logs why it stays as it is. Returns false if a signal has come first.
pub(super) fn run(
    request: Request,
    settings: &Settings,
    server: ServerArgs,
    registry: &Registry,
) -> Result<bool, CliError> {
    let data = server.data.clone();
    let recovery =
        Recovery { request, settings: settings.clone(), data: data.clone(), registry: registry.clone() };
    // It has its own thread, because it blocks, and the node must answer probes meanwhile.
    let recovering = async {
        let (done, result) = oneshot::channel();
        thread::Builder::new().name("recovery".to_owned()).spawn(move || {
            let _ = done.send(runtime().and_then(|runtime| runtime.block_on(recovery.run())));
        })?;
        result.await.map_err(CliError::failed)?
    };
    let answering = crate::server::answer_while(server, "is recovering its cluster", registry, recovering);
    match until_stopped(async { answering.await? }) {
        Ok(recovered) => Ok(recovered.is_some()),
        Err(error) => {
            let hint = "the node starts as usual; restart it to try again";
            tracing::warn!(cause = error.message, hint, "--recover refused");
            finish_interrupted(&data).map(|()| true)
        }
    }
}

struct Recovery {
    request: Request,
    settings: Settings,
    data: PathBuf,
    registry: Registry,
}

impl Recovery {
    async fn run(self) -> Result<(), CliError> {
        let Self { request, settings, data, registry } = &self;
        let replaced_by = stored_locations(&Os, data, &request.cluster_id).filter(Locations::is_replaced);
        if settings.witness || !settings.founds && replaced_by.is_none() {
            return Err(CliError::failed("it needs a data server with --peers; use `quorate recover apply`"));
        }
        let secret = Keyring::open(data).map_err(CliError::failed)?.map(|keys| ClusterSecret::of(&keys));
        let mut terms = Terms { consent: settings.consent(), ignores_backups: request.ignores_backups };
        let (found, survivor) = match replaced_by {
            Some(Locations { epoch, .. }) => {
                terms.consent.confirmation =
                    Some(Confirmation { cluster: epoch.owner, number: request.revision });
                self.inspect().await?
            }
            None => self.check_lost_majority().await?,
        };
        let replaced = replace(data, found, &survivor, secret, registry, &terms).await?;
        tracing::warn!(
            cluster = replaced.cluster_id,
            lost_cluster = survivor.cluster_id,
            revision = survivor.revision,
            old_files = %replaced.kept_in.display(),
            hint = "restart the clients, and check `quorate token list`",
            "cluster recovered, writes after this revision are lost"
        );
        Ok(())
    }

    async fn inspect(&self) -> Result<(Inspection, Survivor), CliError> {
        let data = &self.data;
        use_for_temporary_files(&Store::of(data).restore_dir()).map_err(unusable(data))?;
        let found = Inspection::of(data, self.registry.clone()).await.map_err(CliError::failed)?;
        let survivor = Survivor::stopped(data, &found)?;
        Ok((found, survivor))
    }

    /// Checks that this server has the last data of its cluster.
    async fn check_lost_majority(&self) -> Result<(Inspection, Survivor), CliError> {
        let Self { request, settings, data, .. } = self;
        let secret = ClusterSecret::of(&open_keys(data)?);
        let mut others = BTreeSet::from_iter(settings.join.iter().cloned());
        // Before the inspection, which copies the whole directory.
        self.check_peers(&secret, &others, &BTreeSet::new()).await?;

        let (found, survivor) = self.inspect().await?;
        if found.committed.revision > request.revision {
            return Err(CliError::failed(format!(
                "the cluster has continued after revision {}. If it is lost again, ask `quorate doctor` for a new value",
                request.revision
            )));
        }
        if survivor.has_quorum(|id| id == survivor.node_id && survivor.defect.is_none()) {
            return Err(CliError::failed("this server is a majority by itself"));
        }
        let membership = found.membership.membership();
        let mut voters = BTreeSet::new();
        for (id, info) in membership.nodes().filter(|(_, info)| info.name != survivor.name) {
            others.insert(info.peer.clone());
            if membership.voter_ids().any(|voter| voter == *id) {
                voters.insert(info.peer.clone());
            }
        }
        self.check_peers(&secret, &others, &voters).await?;
        if !request.ignores_backups {
            self.check_backups(&survivor).await?;
        }
        Ok((found, survivor))
    }

    /// Succeeds when none of the `peers` answers with data, and all `voters` among them answer without.
    async fn check_peers(
        &self,
        secret: &ClusterSecret,
        peers: &BTreeSet<String>,
        voters: &BTreeSet<String>,
    ) -> Result<(), CliError> {
        let Settings { name, addresses, .. } = &self.settings;
        let own = addresses.public(addresses.ports.peers);
        let peers = Vec::from_iter(peers.iter().filter(|peer| **peer != own || voters.contains(*peer)));
        let begun = Instant::now();
        loop {
            let answers = join_all(peers.iter().map(|peer| Holding::ask(peer, secret, name))).await;
            let mut silent = Vec::new();
            let mut walls = Vec::new();
            for (peer, answer) in peers.iter().zip(answers) {
                match answer {
                    Holding::Replica => return Err(CliError::failed(format!("{peer} still has its data"))),
                    Holding::Unknown(cause) if voters.contains(*peer) => silent.push(cause),
                    Holding::Unknown(_) => {}
                    Holding::Nothing { wall_ms } => walls.extend(wall_ms),
                }
            }
            if silent.is_empty() {
                return check_clock(walls);
            }
            if begun.elapsed() >= ANSWER_LIMIT {
                let silent = silent.join("; ");
                return Err(CliError::failed(format!(
                    "all other voters must run without data, but {silent}"
                )));
            }
            tokio::time::sleep(PULSE).await;
        }
    }

    async fn check_backups(&self, survivor: &Survivor) -> Result<(), CliError> {
        let scheduled = survivor.scheduled_to();
        for location in BTreeSet::from_iter(scheduled.iter().chain(&self.settings.restore_from)) {
            let unreadable = |cause: &str| {
                CliError::failed(format!(
                    "the backups may have later writes, but cannot be read: {}. To recover without them, \
                     append {IGNORE_BACKUPS} to the value",
                    cause.trim_end_matches('.')
                ))
            };
            let comparison =
                Comparison::of(survivor, location).await.map_err(|error| unreadable(&error.message))?;
            // A schedule begins with a backup, so this may be an empty mount point.
            if matches!(comparison, Comparison::NoBackup) && scheduled.as_ref() == Some(location) {
                return Err(unreadable(&comparison.describe(location)));
            }
            if matches!(comparison, Comparison::Further { .. } | Comparison::Replaced { .. }) {
                return Err(CliError::failed(format!(
                    "{} To restore, start this node with an empty directory too, and all with --restore-from",
                    comparison.describe(location)
                )));
            }
        }
        Ok(())
    }
}

/// As the only voter of the new cluster, the survivor decides which TTLs have ended. `walls` are the peers' clocks.
fn check_clock(mut walls: Vec<u64>) -> Result<(), CliError> {
    let own = SystemClock.wall();
    walls.push(own);
    let offset = majority_time(&walls).map_or(0, |time| time.abs_diff(own));
    if offset > MAX_CLOCK_OFFSET_MS {
        return Err(CliError::failed(format!(
            "this machine's clock differs by {} s from its peers', so keys would expire at the wrong time. Correct \
             the clocks",
            offset / 1000
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_needs_a_whole_id_a_name_and_a_revision() {
        let id = "0f".repeat(16);
        let request = Request {
            cluster_id: id.clone(),
            survivor: "db-1".to_owned(),
            revision: 7,
            ignores_backups: false,
        };
        assert_eq!(format!("{id}:db-1:7").parse(), Ok(request));
        for text in ["", "db-1", "0f0f:db-1:7", "ID", "ID:db-1", "ID::7", "ID:a b:7", "ID:a:-1", "ID:a:7:"] {
            assert!(text.replace("ID", &id).parse::<Request>().is_err(), "{text}");
        }
    }
}

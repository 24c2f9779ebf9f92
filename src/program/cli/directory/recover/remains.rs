//! The directories that `quorate recover plan` was given, and the logs among them that can help a recovery.
//!
//! A recovery needs one server's tables, but its entries can come from any log. That matters if the most recent
//! log has no usable tables beside it, or if each log has lost other entries.

use std::io;
use std::path::{Path, PathBuf};

use quorate_machine::Registry;
use quorate_storage::identity::Identity;
use quorate_storage::node_disk::DiskError;
use quorate_storage::offline::Inspection;

use super::mend::is_log_only;
use super::survivor::Survivor;
use crate::cli::text::output::{CliError, Output};

/// The directories whose logs a recovery of the best server alone would ignore.
#[derive(Default)]
pub(super) struct Remains(Vec<Log>);

struct Log {
    dir: PathBuf,
    identity: Identity,
    tables: Tables,
}

/// What the directory has beside its log.
#[derive(PartialEq)]
enum Tables {
    /// The tables work, but the log has lost entries.
    Usable,
    Damaged,
    /// Somebody has copied only the log, or the tables are lost.
    Absent,
}

impl Remains {
    /// Examines `dir`, which is one of `all`. Returns its server, if that has usable tables.
    pub(super) async fn inspect(
        &mut self,
        dir: &Path,
        all: &[PathBuf],
        registry: &Registry,
    ) -> Result<Option<Survivor>, CliError> {
        match Inspection::of_remains(dir, registry.clone(), &others(all, dir)).await {
            Ok(found) => {
                let server = Survivor::stopped(dir, &found)?;
                if server.is_cut {
                    self.add(dir, Tables::Usable);
                }
                return Ok(Some(server));
            }
            Err(DiskError::Unusable(_)) if is_log_only(dir) => self.add(dir, Tables::Absent),
            Err(DiskError::Unusable(cause)) => {
                Output::note(&format!("skipped: {cause}"));
                self.add(dir, Tables::Damaged);
            }
            Err(DiskError::Io { path, error }) if error.kind() == io::ErrorKind::NotFound => {
                Output::note(&format!("skipped: {} does not exist", path.display()));
            }
            // This directory may be the best one.
            Err(error) => return Err(CliError::failed(error)),
        }
        Ok(None)
    }

    fn add(&mut self, dir: &Path, tables: Tables) {
        match Identity::read_corrected(dir) {
            Ok(Some(identity)) if dir.join("log").is_dir() => {
                self.0.push(Log { dir: dir.to_owned(), identity, tables });
            }
            _ => Output::note(&format!("{} has no log of a known cluster", dir.display())),
        }
    }

    /// The directories of this cluster whose logs a recovery should read. If all `servers` are whole, the best one
    /// needs none.
    pub(super) fn copies(&self, cluster_id: &str, servers: &[Survivor]) -> Vec<PathBuf> {
        let logs = self.0.iter().filter(|log| log.identity.cluster_id == cluster_id);
        let mut copies = Vec::from_iter(logs.map(|log| log.dir.clone()));
        if !copies.is_empty() {
            // A whole log may fill a gap in another one.
            let whole = servers.iter().filter(|server| !server.is_cut);
            copies.extend(whole.filter_map(|server| server.dir.as_ref().map(PathBuf::from)));
        }
        copies
    }

    /// The names of the servers of which only a log was given.
    pub(super) fn log_only_names(&self) -> Vec<&str> {
        let logs = self.0.iter().filter(|log| log.tables == Tables::Absent);
        logs.map(|log| &*log.identity.name).collect()
    }

    /// The number of logs without usable tables.
    pub(super) fn without_tables(&self) -> usize {
        self.0.iter().filter(|log| log.tables != Tables::Usable).count()
    }
}

/// Describes each stopped server as a recovery with these `copies` would leave it.
pub(super) async fn extend(
    servers: &mut [Survivor],
    copies: &[PathBuf],
    registry: &Registry,
) -> Result<(), CliError> {
    for server in servers {
        let Some(dir) = server.dir.clone().map(PathBuf::from) else { continue };
        let copies = others(copies, &dir);
        if !copies.is_empty() {
            let found = Inspection::for_recovery(&dir, registry.clone(), &copies).await;
            *server = Survivor::stopped(&dir, &found.map_err(CliError::failed)?)?;
        }
    }
    Ok(())
}

fn others(all: &[PathBuf], own: &Path) -> Vec<PathBuf> {
    all.iter().filter(|dir| *dir != own).cloned().collect()
}

//! Checks the data directories of stopped servers.

use std::collections::BTreeMap;
use std::path::PathBuf;

use quorate_api::doctor::Finding;
use quorate_machine::Registry;
use quorate_machine::panics::Panic;
use quorate_policy::hashes::{disagreement, first_difference};
use quorate_server::doctor::finding::{self, Kind};
use quorate_storage::node_disk::DiskError;
use quorate_storage::offline::Inspection;

use crate::cli::text::output::{CliError, Output};
use crate::node::store::Store;

pub(super) async fn findings(dirs: &[PathBuf], registry: &Registry) -> Result<Vec<Finding>, CliError> {
    let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
    let (mut damaged, mut fenced, mut copies) = (Vec::new(), Vec::new(), Vec::new());
    let (mut nodes, mut states) = (BTreeMap::new(), Vec::new());
    let mut panics = Vec::new();
    for (dir, name) in dirs.iter().zip(names.iter().map(String::as_str)) {
        let found = match Inspection::of(dir, registry.clone()).await {
            Ok(found) => found,
            Err(DiskError::Unusable(cause)) => {
                damaged.push(cause);
                continue;
            }
            Err(error) => {
                panics.push((name, error.panic().ok_or_else(|| CliError::failed(&error))?.clone()));
                continue;
            }
        };
        let Inspection { identity, committed, .. } = &found;
        let (server, revision) = (&identity.name, found.last.revision);
        if found.repair.is_some() {
            damaged.push(format!(
                "{name}: the log is damaged; {server} repairs it at its next start, without a loss"
            ));
        } else {
            Output::note(&format!(
                "{name}: the log and the tables of {server} are intact up to revision {revision}"
            ));
        }
        fenced.extend(found.fence.as_ref().map(|fence| format!("{name}: {}", fence.cause)));
        if let Some(other) = nodes.insert((identity.cluster_id.clone(), identity.node_id), name) {
            copies.push(format!("{other} and {name} are both node {}", identity.node_id));
        }
        // A checkpoint has the hash before its own revision. Logs may differ after the committed entries.
        let checkpoints =
            found.checkpoints.iter().map(|checkpoint| (checkpoint.revision - 1, checkpoint.hash));
        let hashes = checkpoints
            .filter(|(revision, _)| *revision < committed.revision)
            .chain([(committed.revision, committed.hash)]);
        states.extend(hashes.map(|(revision, hash)| (revision, name, format!("{hash:032x}"))));
    }
    let clusters =
        disagreement(nodes.iter().map(|((cluster, _), name)| (*name, format!("cluster {cluster}"))));
    let has_nodes = dirs.iter().any(|dir| Store::of(dir).exists());
    let either = |for_servers: Kind, for_nodes| if has_nodes { for_nodes } else { for_servers };
    let findings = [
        panicked(&panics),
        either(finding::DAMAGED, finding::DAMAGED_NODE).given(damaged),
        either(finding::FENCED, finding::FENCED_NODE).given(fenced),
        finding::HASHES_DIFFER.given(first_difference(states).filter(|_| clusters.is_none())),
        either(finding::MIXED_IDENTITIES, finding::MIXED_NODES).given(clusters.into_iter().chain(copies)),
    ];
    Ok(findings.into_iter().flatten().collect())
}

/// The finding for the directories whose logs make a service panic.
fn panicked(panics: &[(&str, Panic)]) -> Option<Finding> {
    let evidence = panics.iter().map(|(dir, panic)| format!("{dir}: {panic}"));
    let mut found = finding::SERVICE_PANICKED.given(evidence)?;
    let (_, first) = panics.first()?;
    // Not in `commands`, which are for a shell.
    found.fix += &format!("\n{}", first.script);
    Some(found)
}

//! Compares the members' programs with the cluster's versions, and finalizes an upgrade.

use std::collections::BTreeSet;
use std::fmt::Display;

use quorate_api::problem::code;
use quorate_api::version::{ClusterVersion, ServerVersion};
use quorate_cluster::node::ReadLevel;
use quorate_machine::versions::Versions;
use quorate_machine::{BACKUP_CONTINUOUS, LIMIT_BY_MEMORY, SystemCommand};
use quorate_ports::ErrorResponse;

use crate::pipeline::{Pipeline, ROLL_BACK, deadline};

/// Asks all members for their programs.
pub(crate) async fn status(pipeline: &Pipeline) -> Result<ClusterVersion, ErrorResponse> {
    let builds = pipeline.node().builds().await;
    let finalized = pipeline.read_state(|reader| Ok(reader.versions().clone()))?;
    let beyond = |versions: &Versions| {
        let supported = builds.iter().filter_map(|(_, build)| build.as_ref().ok());
        Vec::from_iter(supported.flat_map(|build| build.supports.beyond(versions)).collect::<BTreeSet<_>>())
    };
    // Otherwise, upgrading the last servers of an old cluster would end its service.
    let remedy = if finalized.are_served() { "upgrade it" } else { ROLL_BACK };
    let obstacles = builds.iter().filter_map(|(info, build)| match build {
        Err(cause) => Some(format!("{} does not answer ({cause}): start it or remove it", info.name)),
        Ok(build) => {
            let lacks = beyond(&build.supports).join(", ");
            (!lacks.is_empty()).then(|| format!("the program of {} lacks {lacks}: {remedy}", info.name))
        }
    });
    let servers = builds.iter().map(|(info, build)| ServerVersion {
        name: info.name.clone(),
        build: build.as_ref().ok().map(|build| build.release.clone()),
        supports: build.as_ref().ok().map(|build| build.supports.cluster),
    });
    Ok(ClusterVersion {
        version: finalized.cluster,
        servers: servers.collect(),
        pending: beyond(&finalized),
        obstacles: obstacles.collect(),
    })
}

/// Raises the cluster's versions to those of this program, if all members run it.
pub(crate) async fn finalize(
    pipeline: &Pipeline,
    no_memory_limit: bool,
) -> Result<ClusterVersion, ErrorResponse> {
    let node = pipeline.node();
    // Otherwise, this server might not know all members.
    node.read_point(ReadLevel::Linearizable, deadline()).await?;
    let status = status(pipeline).await?;
    // Refuse even if nothing seems to be pending: a silent member may run a newer program.
    if !status.obstacles.is_empty() {
        return Err(not_yet(status.obstacles.join("; ")));
    }
    if status.pending.is_empty() {
        if no_memory_limit {
            node.set(LIMIT_BY_MEMORY, "off", deadline()).await?;
        }
        return Ok(status);
    }
    let versions = node.build().supports;
    let version = versions.cluster;
    let set = |name: &str, value: &str| SystemCommand::Set { name: name.to_owned(), value: value.to_owned() };
    // In one entry, so that no write meets the limit in between.
    let mut commands = vec![SystemCommand::Finalize(versions)];
    if no_memory_limit {
        commands.push(set(LIMIT_BY_MEMORY, "off"));
    }
    let settings = pipeline.read_state(|reader| reader.settings())?;
    if settings.backup_schedule().is_some() && !settings.values.contains_key(BACKUP_CONTINUOUS) {
        commands.push(set(BACKUP_CONTINUOUS, "on"));
    }
    node.run_system_together(&commands, deadline()).await?;
    tracing::info!(version, added = status.pending.join(", "), "upgrade finalized");
    // So that the caller's next request shows the new version. The upgrade is final either way.
    let _ = node.read_point(ReadLevel::Linearizable, deadline()).await;
    Ok(ClusterVersion { version, pending: Vec::new(), ..status })
}

fn not_yet(cause: impl Display) -> ErrorResponse {
    ErrorResponse::new(409, code::REFUSED, format!("the upgrade cannot be finalized yet: {cause}"))
}

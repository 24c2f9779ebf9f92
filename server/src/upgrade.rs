//! Compares the members' programs with the cluster's versions, and finalizes an upgrade.

use std::collections::BTreeSet;

use quorate_api::problem::code;
use quorate_api::version::{ClusterVersion, ServerVersion};
use quorate_cluster::node::ReadLevel;
use quorate_machine::SystemCommand;
use quorate_machine::versions::Versions;
use quorate_ports::ErrorResponse;

use crate::pipeline::{Pipeline, deadline};

/// Asks all members for their programs.
pub(crate) async fn status(pipeline: &Pipeline) -> Result<ClusterVersion, ErrorResponse> {
    let builds = pipeline.node().builds().await;
    let finalized = pipeline.look(|reader| Ok(reader.versions().clone()))?;
    let beyond = |versions: &Versions| {
        let supported = builds.iter().filter_map(|(_, build)| build.as_ref().ok());
        Vec::from_iter(supported.flat_map(|build| build.supports.beyond(versions)).collect::<BTreeSet<_>>())
    };
    let obstacles = builds.iter().filter_map(|(info, build)| match build {
        Err(cause) => Some(format!("{} does not answer ({cause}): start it or remove it", info.name)),
        Ok(build) => {
            let lacks = beyond(&build.supports).join(", ");
            (!lacks.is_empty()).then(|| format!("the program of {} lacks {lacks}: upgrade it", info.name))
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
pub(crate) async fn finalize(pipeline: &Pipeline) -> Result<ClusterVersion, ErrorResponse> {
    let node = pipeline.node();
    // Otherwise, this server might not know all members.
    node.read_point(ReadLevel::Linearizable, deadline()).await?;
    let status = status(pipeline).await?;
    // Refuse even if nothing seems to be pending: a silent member may run a newer program.
    if !status.obstacles.is_empty() {
        let text = format!("the upgrade cannot be finalized yet: {}", status.obstacles.join("; "));
        return Err(ErrorResponse::new(409, code::REFUSED, text));
    }
    if status.pending.is_empty() {
        return Ok(status);
    }
    let versions = node.build().supports;
    let version = versions.cluster;
    node.run_system(&SystemCommand::Finalize(versions), deadline()).await?;
    tracing::info!(version, added = status.pending.join(", "), "upgrade finalized");
    // So that the caller's next request shows the new version. The upgrade is final either way.
    let _ = node.read_point(ReadLevel::Linearizable, deadline()).await;
    Ok(ClusterVersion { version, pending: Vec::new(), ..status })
}

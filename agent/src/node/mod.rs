//! A node: the local fault detector with its server as a child, a global fault detector and a manager,
//! in one process. The parts are those of the separate processes, with these differences:
//!
//! - The global detector watches all members of the cluster, whether or not they report to it.
//! - The manager acts only while its own server is the primary.
//! - The local detector relaunches its server without waiting for a manager.

pub mod members;

use std::convert::Infallible;
use std::path::PathBuf;

use quorate_api::nodes::Detectors;
use quorate_storage::identity::Identity;
use tokio::sync::{oneshot, watch};

use self::members::Members;
use crate::detectors::gfd::{self, GfdArgs};
pub use crate::detectors::lfd::in_node::{NodeError, Stage};
use crate::detectors::lfd::{self, LfdArgs};
use crate::detectors::{DetectorError, keys, listen, terminated};
use crate::host::{Host, Os};
use crate::manager::{self, RmArgs};

/// The arguments of a node's parts. Its server must have joined the cluster already.
#[derive(Debug, Clone)]
pub struct NodeArgs {
    /// The local fault detector, with the server's command line.
    pub lfd: LfdArgs,
    /// The global fault detector.
    pub gfd: GfdArgs,
    /// The manager.
    pub rm: RmArgs,
    /// The URLs that the node publishes for the other nodes.
    pub detectors: Detectors,
    /// The file with the local copy of the members' addresses.
    pub members_file: PathBuf,
}

/// Runs a node until SIGTERM, SIGINT or SIGQUIT, and then stops its server. Sets `stage` in each
/// heartbeat interval.
///
/// # Errors
/// [`NodeError`].
pub async fn run(args: NodeArgs, stage: watch::Sender<Stage>) -> Result<(), NodeError> {
    run_on(&Os, args, stage).await
}

/// Like [`run`], on `host`.
///
/// # Errors
/// [`NodeError`].
pub async fn run_on(host: &impl Host, args: NodeArgs, stage: watch::Sender<Stage>) -> Result<(), NodeError> {
    let NodeArgs { lfd, gfd, rm, detectors, members_file } = args;
    // Everything that can fail comes before the server's launch.
    let listeners =
        (listen(host, lfd.listen).await?, listen(host, gfd.listen).await?, listen(host, rm.listen).await?);
    let medium = host.medium();
    let keyring = keys::open(&medium, &lfd.data)?;
    let client = keys::client(host, &keys::known(keyring.as_ref()))?;
    let signalled = terminated(host)?;

    let name = lfd.server.clone();
    let (relaunch, may_relaunch) = watch::channel(true);
    let (members, listed) = watch::channel(Vec::new());
    let own_url = lfd.heartbeat_url.to_string();
    let following = Members { name: name.clone(), own_url, detectors, file: members_file, client }
        .follow(&medium, members);
    let identity = Identity::read_on(&*medium.fs, &lfd.data).ok().flatten();
    let cluster_id = identity.map(|identity| identity.cluster_id);
    let gfd_in_node = gfd::InNode { name: name.clone(), members: listed };
    let rm_in_node = manager::InNode { name, cluster_id, relaunch };
    let (stop, stopped) = oneshot::channel::<Infallible>();
    let watching = async {
        // The local detector stops the server when this is dropped.
        let _stop = stop;
        tokio::select! {
            failed = gfd::serve(host, gfd, listeners.1, keyring.clone(), Some(gfd_in_node)) => Err(failed),
            failed = manager::serve(host, rm, listeners.2, keyring.clone(), Some(rm_in_node)) => Err(failed),
            never = following => match never {},
            never = keys::follow(keyring.clone()) => match never {},
            () = signalled => Ok::<(), DetectorError>(()),
        }
    };
    let stopped = async {
        let Err(_dropped) = stopped.await;
    };
    let in_node = lfd::in_node::InNode::new(may_relaunch, stage);
    let mut supervising = std::pin::pin!(lfd::serve(host, lfd, listeners.0, stopped, Some(in_node)));
    let watched = tokio::select! {
        ended = &mut supervising => return ended?.map_or(Ok(()), Err),
        watched = watching => watched,
    };
    supervising.await?;
    Ok(watched?)
}

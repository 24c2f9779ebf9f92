//! Tests of the places that a member offers to empty first voters.

use super::{info, start};
use crate::message::bootstrap::{InitialCluster, InitialMember, Nonce};
use crate::node::directory::bootstrap_files::BootstrapFiles;
use crate::node::membership::first_voters::offer;

#[tokio::test]
async fn a_place_is_offered_to_its_nonce_until_the_voters_change() {
    let node = start().await;
    let mut initial = InitialCluster {
        cluster_id: node.cluster_id().to_owned(),
        members: vec![InitialMember { nonce: Nonce(2), info: info("S2", "s2:1") }],
        origin: None,
        time: node.wall(),
        commands: Vec::new(),
        fork: None,
        first_node_id: None,
        replaced: None,
    };
    let state = node.state();
    let files = BootstrapFiles::of(&**state.fs(), state.dir());
    let other = files.nonce().unwrap();
    files.store(&initial).unwrap();
    assert!(offer(&node.parts.core, state, Nonce(2)).await.is_none(), "S1 has replaced S2");
    initial.members[0].info = info("S1", "s1:1");
    files.store(&initial).unwrap();
    assert!(offer(&node.parts.core, state, Nonce(2)).await.is_some());
    assert!(offer(&node.parts.core, state, other).await.is_none());
    initial.members.push(InitialMember { nonce: Nonce(3), info: info("S3", "s3:1") });
    files.store(&initial).unwrap();
    assert!(offer(&node.parts.core, state, Nonce(2)).await.is_none());
    node.abandon().await;
}

//! Tests of the state that openraft applies entries to.

use std::path::Path;

use bytes::Bytes;
use quorate_machine::Registry;
use quorate_machine::SystemCommand;
use quorate_machine::delta::{Command, SYSTEM_SERVICE, encode_entry};
use quorate_service::codec;

use crate::identity::Identity;
use crate::log::LogOptions;
use crate::raft_types::{Deltas, Entry, NodeInfo, Payload, log_id};
use crate::{FORMAT_VERSION, node_disk};

/// Creates the directory of the first server of a cluster, without services.
pub(super) async fn create(dir: &Path) {
    let identity = Identity {
        cluster_id: "0".repeat(32),
        node_id: 1,
        name: "S1".to_owned(),
        format_version: FORMAT_VERSION,
        seeds: Vec::new(),
        services: Vec::new(),
    };
    node_disk::create(dir, &identity, Some(NodeInfo::default().into())).await.unwrap();
}

/// An entry that fails halfway leaves a half-changed state. If that state were flushed, a restart
/// would apply the entry to it again.
#[tokio::test]
async fn a_half_applied_entry_is_neither_read_nor_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().join("data");
    create(&dir).await;
    let disk = node_disk::open(&dir, Registry::new(), &LogOptions::default()).unwrap();
    let before = disk.state.last_flush();
    for Entry { log_id, payload } in disk.log.read(0, 1).unwrap() {
        disk.state.apply(log_id, &payload).await.unwrap();
    }
    let tick = Command::sessionless(SYSTEM_SERVICE, codec::encode(&SystemCommand::Tick));
    let two = encode_entry(1, &[tick.clone(), tick]);
    let damaged = Bytes::copy_from_slice(&two[..two.len() - 1]);
    let error = disk.state.apply(log_id(1, 1), &Payload::Normal(Deltas(damaged))).await.unwrap_err();
    assert!(error.to_string().contains("cannot be read"), "{error}");
    let unusable = |error: std::io::Error| assert!(error.to_string().contains("unusable"), "{error}");
    unusable(disk.state.flush().await.unwrap_err());
    unusable(disk.state.read(|machine| machine.revision()).unwrap_err());
    unusable(disk.state.read_hashed(|_, hash| hash).unwrap_err());
    unusable(disk.state.apply(log_id(1, 1), &Payload::Normal(Deltas(two))).await.unwrap_err());
    assert_eq!(disk.state.last_flush(), before);
}

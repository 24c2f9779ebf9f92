//! A cluster whose members advertise the addresses of relays.

use std::collections::BTreeMap;

use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, Setup};

/// Returns the cluster, and the relay of each member by its name.
pub(super) async fn launch(setup: Setup) -> (Cluster, BTreeMap<String, Relay>) {
    let (mut cluster, mut members) = (Cluster::new(setup).await, BTreeMap::new());
    for name in cluster.names() {
        let relay = Relay::start(&cluster.server(&name).listen, Mode::Connections).await;
        cluster.server_mut(&name).advertise = Some(relay.url());
        members.insert(name, relay);
    }
    cluster.launch().await;
    (cluster, members)
}

pub(super) async fn switch(members: &mut BTreeMap<String, Relay>, mode: Mode) {
    for relay in members.values_mut() {
        relay.switch(mode).await;
    }
}

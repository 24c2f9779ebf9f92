//! Three simulated servers that run scripts. S1 leads.

use quorate_cluster::node::Node;
use quorate_services::counter::Counter;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::redis::Redis;
use quorate_services::register::Register;
use quorate_storage::simulated::SimDisk;
use quorate_storage::task::Blocking;

use crate::Handle;
use crate::hooks::Hooked;
use crate::pipeline::Pipeline;
use crate::scripts::Scripts;
pub(super) use crate::tests::simulated::SYNC;
use crate::tests::simulated::{self, Simulated};

pub(super) struct Member {
    handle: Handle,
    pub(super) disk: SimDisk,
    pub(super) scripts: Scripts,
}

impl Member {
    pub(super) fn node(&self) -> &Node {
        self.handle.node()
    }
}

/// Starts the servers. `blocking` says whether scripts run on threads.
pub(super) async fn start(blocking: Blocking) -> [Member; 3] {
    let servers = simulated::start(blocking, |builder| {
        let builder = builder.service(Counter).service(Register).service(Redis).service(Keys).service(Store);
        // The test starts the scripts itself, to get their handle.
        builder.redis_scripts(false)
    });
    servers.await.map(|Simulated { handle, disk, .. }| {
        let scripts = Scripts::start(Pipeline::new(handle.node().clone(), Hooked::default()), true);
        Member { handle, disk, scripts }
    })
}

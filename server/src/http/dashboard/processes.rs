//! The version and the memory of each server's process.

use futures_util::future::join_all;
use quorate_api::nodes::Node;
use quorate_api::overview::{Memory, ServerProcess};
use quorate_api::paths;
use quorate_storage::ram::Ram;

use super::{POLL_LIMIT, ask};
use crate::http::{Answer, App, to_json};

/// `GET /v1/cluster/memory`
pub(in crate::http) async fn memory() -> Answer {
    to_json(&own_memory())
}

fn own_memory() -> Memory {
    let mut memory = Memory::default();
    (memory.memory_bytes, memory.memory_limit_bytes) = Ram::read().map(|ram| (ram.used, ram.limit)).unzip();
    memory
}

/// Asks all members. What one does not tell in time is absent.
pub(super) async fn processes(app: &App, members: &[Node]) -> Vec<ServerProcess> {
    let memories = join_all(members.iter().map(|member| memory_of(app, member)));
    let (builds, memories) = tokio::join!(app.node.builds(), memories);
    let describe = |(member, memory): (&Node, Memory)| {
        let mut own = builds.iter().filter(|(info, _)| info.name == member.name);
        let mut process = ServerProcess::default();
        (process.name, process.memory) = (member.name.clone(), memory);
        process.version = own.find_map(|(_, build)| Some(build.as_ref().ok()?.release.clone()));
        process
    };
    members.iter().zip(memories).map(describe).collect()
}

async fn memory_of(app: &App, member: &Node) -> Memory {
    if member.node_id == app.node.node_id() {
        return own_memory();
    }
    let url = paths::url(&member.url, paths::cluster::MEMORY);
    ask(app, app.node.patience(POLL_LIMIT), |client| client.get(url)).await.unwrap_or_default()
}

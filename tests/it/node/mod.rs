//! `quorate node`. The scenario `nodes` runs the book's commands on separate machines.

mod admin;
mod copies;
mod diagnosis;
mod failover;
mod lineage;
mod migration;
pub(crate) mod peers;
mod recovery;
mod repair;
mod rotation;
mod start;
mod stopping;

use std::sync::Arc;

use quorate_api::cluster::{DetailedStatus, MemberStatus};
use quorate_api::manager::ManagerStatus;
use quorate_api::view::Viewed;
use quorate_harness::{Server, ensure, http, until};
use quorate_tls::{ALPN_HTTP1, Keyring};
use reqwest::Client;

pub(crate) const ALL: [&str; 3] = ["S1", "S2", "S3"];

fn member<'a>(status: &'a DetailedStatus, name: &str) -> Option<&'a MemberStatus> {
    status.servers.iter().find(|member| member.server.name == name)
}

fn viewed<'a>(status: &'a DetailedStatus, name: &str) -> Option<&'a Viewed> {
    status.view.as_ref()?.members.iter().find(|member| member.name == name)
}

/// A client with the node's certificate. Unlike a token, it works while no server runs.
pub(crate) fn caller(node: &Server) -> Client {
    let keyring = Keyring::open(&node.data).expect("readable keys").expect("keys");
    let mut config = Arc::unwrap_or_clone(keyring.caller_config());
    config.alpn_protocols = vec![ALPN_HTTP1.to_vec()];
    http::configured(&config).build().expect("a client")
}

pub(crate) async fn until_settled(node: &Server) -> DetailedStatus {
    node.until_status("three voters are settled", |it| {
        it.settled == Some(true) && it.membership.voters.len() == 3
    })
    .await
}

/// Waits until the cluster misses `name`, and the node's manager has nothing left to do.
pub(crate) async fn until_awaits(node: &Server, name: &str) -> DetailedStatus {
    node.until_status("the server is absent", |status| status.absent.iter().any(|it| it.name == name)).await;
    until("the manager has finished", async || {
        let manager: ManagerStatus = node.admin("rm explain --json").await.ok()?.parse();
        ensure(manager.repaired && !manager.settled, manager)
    })
    .await;
    node.until_status("the cluster is repaired", |status| status.repaired == Some(true)).await
}

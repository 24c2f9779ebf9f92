//! Runs three servers in one program: creates a cluster, adds two servers, calls a route of its own on
//! each, and stops one of them.
//!
//! Run it with `cargo run --example embedded`.

use std::error::Error;
use std::time::Duration;

use quorate_client::{Client, LocalRequest, MembershipChange};
use quorate_server::axum::routing::get;
use quorate_server::axum::{Extension, Router};
use quorate_server::{Handle, LocalCall, Server};
use quorate_services::counter::Counter;

const LIMIT: Duration = Duration::from_secs(30);

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let dir = tempfile::tempdir()?;
    let routes = Router::new().route("/role", get(role));
    let builder =
        |name: &str| Server::builder(name, dir.path().join(name)).service(Counter).routes(routes.clone());

    let first = builder("S1").bind().await?;
    first.init_cluster().await?;
    let first = first.start().await?;
    let client = Client::builder().servers([first.url()]).build()?;
    let mut servers = vec![first];
    for name in ["S2", "S3"] {
        let server = builder(name).join([servers[0].peer()]).bind().await?.start().await?;
        // It has joined as a learner, which does not vote.
        promote(&client, name, &server).await?;
        servers.push(server);
    }

    let client = Client::builder().servers(servers.iter().map(Handle::url)).build()?;
    let counter = client.counter("visits");
    println!("with three servers: {}", counter.add(1).await?.value);
    for reply in client.call_local_all(&LocalRequest::new("GET", "/role")).await?.into_values() {
        println!("{}", reply?.text());
    }
    servers.remove(0).shutdown(LIMIT).await?;
    println!("with two: {}", counter.add(1).await?.value);

    client.close().await?;
    for server in servers {
        server.shutdown(LIMIT).await?;
    }
    Ok(())
}

/// A local call. It is not replicated, so each server gives its own answer.
async fn role(Extension(call): Extension<LocalCall>) -> String {
    format!("{} is {}", call.server, if call.is_primary { "the primary" } else { "a follower" })
}

/// Waits until the learner has caught up, then makes it a voter.
async fn promote(client: &Client, name: &str, server: &Handle) -> Result<(), Box<dyn Error>> {
    while !server.is_ready() {
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    client.change_membership(MembershipChange::Promote, name, None).await?;
    Ok(())
}

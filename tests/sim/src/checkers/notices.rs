//! The notice of a death never deposes a living primary:
//!
//! - A detector sends it only when no process leads in its term.
//! - A server that is already in a later term ignores it.
//!
//! The network here also loses, delays and repeats notices.

use std::sync::Arc;
use std::time::Duration;

use quorate_api::deaths::{DeathNotice, Succession};
use quorate_api::paths;
use quorate_cluster::node::Node;
use quorate_ports::client::Execute;
use reqwest::{Request, Response};
use tokio::time::sleep;

use crate::cluster::Cluster;
use crate::world::{self, Broken};

const RULE: &str = "a notice never deposes a living primary";
/// Long enough for several elections, in milliseconds.
const MAX_DELAY_MS: u64 = 4_000;

/// Wraps a detector's HTTP client.
pub(crate) fn checked(cluster: &'static Cluster, execute: Execute) -> Execute {
    Arc::new(move |request| {
        let body = request.body().and_then(reqwest::Body::as_bytes);
        let (paths::cluster::DEATHS, Some(body)) = (request.url().path(), body) else {
            return execute(request);
        };
        let notice: DeathNotice = serde_json::from_slice(body).expect("the detector sends a valid notice");
        let leads = |node: &Node| node.leading_term() == Some(notice.term);
        if let Some(alive) = cluster.machines.iter().find(|machine| machine.inspect(leads) == Some(true)) {
            world::fail(Broken::new(RULE, format!("{} still leads in term {}", alive.name(), notice.term)));
        }
        // One notice in four is lost, and one in three has late copies.
        let prompt = rand::random_ratio(3, 4).then_some(0);
        let late =
            (0..if rand::random_ratio(1, 3) { 2 } else { 0 }).map(|_| rand::random_range(0..MAX_DELAY_MS));
        for delay in prompt.into_iter().chain(late) {
            let (execute, copy) = (Arc::clone(&execute), request.try_clone().expect("the body is in memory"));
            tokio::spawn(async move {
                sleep(Duration::from_millis(delay)).await;
                deliver(cluster, &execute, copy, notice).await;
            });
        }
        Box::pin(async { Ok(Response::from(hyper::Response::new(""))) })
    })
}

async fn deliver(cluster: &Cluster, execute: &Execute, request: Request, notice: DeathNotice) {
    let receiver = cluster
        .machines
        .iter()
        .find(|machine| request.url().as_str().starts_with(&machine.url().to_lowercase()));
    let term = receiver.and_then(|machine| machine.inspect(|node| Some(node.status().ok()?.term))?);
    let Ok(answer) = execute(request).await else { return };
    if term > Some(notice.term) && answer.json().await.is_ok_and(|Succession { stands, .. }| stands) {
        let detail = format!("a server in term {term:?} stands after a notice for term {}", notice.term);
        world::fail(Broken::new(RULE, detail));
    }
}

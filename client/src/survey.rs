//! Checks that the configured addresses belong to one cluster.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::paths;
use tokio::time::Instant;

use super::request::Request;
use super::transport::Attempt;
use super::{Client, servers};

/// Asks each server once, all at the same time and for at most `limit`. If they belong to different
/// clusters, describes each one that answered. `client` must be new, and is of no use afterwards,
/// because it stays with the cluster that happened to answer first.
pub async fn mixed_clusters(client: Client, limit: Duration) -> Option<String> {
    let (transport, until) = (&client.inner.transport, Instant::now() + limit);
    let (route, request) = (transport.servers.route(), Request::get(paths::HEALTH, Vec::new()));
    let attempts = join_all(route.urls().iter().map(|url| transport.attempt(&request, url, until))).await;
    let first = transport.cluster_id()?;
    let is_mixed = attempts
        .iter()
        .any(|attempt| matches!(attempt, Attempt::WrongCluster { .. } | Attempt::Distrusted(_)));
    let described = route.urls().iter().zip(&attempts).filter_map(|(url, attempt)| {
        let url = servers::name(url);
        match attempt {
            Attempt::Reply(_) => Some(format!("{url} belongs to cluster {first}")),
            Attempt::WrongCluster { cluster, .. } => Some(format!("{url} belongs to cluster {cluster}")),
            Attempt::Distrusted(cause) => Some(format!("{url} is not trusted ({cause})")),
            _ => None,
        }
    });
    is_mixed.then(|| described.collect::<Vec<_>>().join("; "))
}

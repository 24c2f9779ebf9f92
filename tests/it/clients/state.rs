//! Reads the state of a cluster with plain HTTP, so neither a client under test nor a proxy takes part.

use futures_util::future::select_ok;
use quorate_harness::Cluster;

/// Reads a counter from the server that answers first, because one may hang.
pub(super) async fn read(cluster: &Cluster, name: &str) -> i64 {
    let ask = |url: String| {
        Box::pin(async move { cluster.http.json(&format!("{url}/v1/counter/get?name={name}")).await })
    };
    let answer = async || select_ok(cluster.urls().into_iter().map(ask)).await.map(|(answer, _)| answer);
    cluster.until(&format!("the counter of {name} is read"), answer).await["value"]
        .as_i64()
        .expect("a number")
}

/// Waits until each of these counters is at least `value`.
pub(super) async fn until_counted(cluster: &Cluster, names: &[String], value: i64) {
    for name in names {
        let counted = async || match read(cluster, name).await {
            now if now >= value => Ok(()),
            now => Err(format!("it is {now}")),
        };
        cluster.until(&format!("the counter of {name} is {value}"), counted).await;
    }
}

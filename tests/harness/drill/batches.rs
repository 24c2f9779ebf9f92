//! Sends batches over HTTP without a client library, so that each answer is seen.

use std::ops::Range;
use std::time::Duration;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use quorate_harness::http::{self, Keys};
use quorate_harness::within;
use tokio::time::{Instant, sleep};

use crate::site::Site;

pub(crate) const BATCH: u64 = 1_000;
/// The batches in flight, unless they are sent at a fixed rate.
pub(crate) const CLIENTS: usize = 6;
/// A client gives up after this time.
const PATIENCE: Duration = Duration::from_secs(5);

/// Names in no order, so that each flush changes nearly all pages.
pub(crate) fn name(n: u64) -> String {
    format!("{:016x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

pub(crate) fn add(n: u64) -> String {
    format!(r#"{{"counter":{{"add":{{"name":"{}","amount":1}}}}}}"#, name(n))
}

pub(crate) fn delete(service: &str, n: u64) -> String {
    format!(r#"{{"{service}":{{"delete":{{"name":"{}"}}}}}}"#, name(n))
}

/// Writes JSON directly. In an unoptimised build, serde would take the servers' CPU time.
pub(crate) fn batch(numbers: Range<u64>, command: impl Fn(u64) -> String) -> String {
    format!("[{}]", Vec::from_iter(numbers.map(command)).join(","))
}

pub(crate) fn client(site: &Site) -> reqwest::Client {
    http::trusting(&Keys::read(site.cluster.dir()).ca).timeout(PATIENCE).build().expect("a client")
}

/// Chooses a healthy machine by chance. It uses the address, because DNS may be down.
pub(crate) fn request(site: &Site, client: &reqwest::Client, body: String) -> reqwest::RequestBuilder {
    let (cluster, healthy) = (&site.cluster, site.healthy());
    let name = rand::seq::IndexedRandom::choose(&healthy[..], &mut rand::rng()).map_or("S1", String::as_str);
    let (host, port) = (cluster.net().host(cluster.machine(name)), cluster.server(name).listen.number);
    let token = &cluster.keys.as_ref().expect("a secured cluster").token;
    client.post(format!("https://{host}:{port}/v1/batch")).bearer_auth(token).body(body)
}

/// Returns the status and the body; the status is 0 without an answer.
pub(crate) async fn send(request: reqwest::RequestBuilder) -> (u16, String) {
    let Ok(response) = request.send().await else { return (0, String::new()) };
    let status = response.status().as_u16();
    response.text().await.map_or_else(|_| (0, String::new()), |body| (status, body))
}

/// Repeats a batch until it has a result. Returns whether the cluster had room for all of it, or else the
/// last answer.
pub(crate) async fn insist(site: &Site, client: &reqwest::Client, body: &str) -> Result<bool, String> {
    let attempt = async || match send(request(site, client, body.to_owned())).await {
        (200, replies) => Ok(!replies.contains("state_full")),
        (507, _) => Ok(false),
        other => Err(format!("{other:?}")),
    };
    within(quorate_harness::PATIENCE, attempt).await
}

/// Runs a command for each number. Returns whether the cluster had room for all. A batch for which it has
/// none is repeated until `persistence` has passed.
pub(crate) async fn send_all(
    site: &Site,
    numbers: Range<u64>,
    command: impl Fn(u64) -> String,
    persistence: Duration,
) -> Result<bool, String> {
    let client = client(site);
    let send = async |first| {
        let (body, end) = (batch(first..first + BATCH, &command), Instant::now() + persistence);
        loop {
            let has_room = insist(site, &client, &body).await?;
            if has_room || Instant::now() >= end {
                return Ok(has_room);
            }
            sleep(Duration::from_secs(1)).await;
        }
    };
    let batches = stream::iter(numbers.step_by(BATCH as usize));
    batches.map(send).buffer_unordered(CLIENTS).try_all(async |has_room| has_room).await
}

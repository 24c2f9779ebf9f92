//! The load of `--one-client`: all requests go through one Rust client, as in a program that has
//! many in flight.

use std::sync::Arc;
use std::time::Duration;

use quorate_client::Client;
use tokio::time::{Instant, sleep};

use super::Op;
use super::load::{Plan, Shared};
use super::pace::Pace;
use super::request::Keys;

/// The pause after a failed request.
const PAUSE: Duration = Duration::from_millis(10);

/// Creates the client, and opens its session.
pub(super) async fn prepare(shared: &Shared, plan: &Plan) -> Result<Client, String> {
    let client =
        shared.client().await.session_ttl(plan.session_ttl).build().map_err(|error| error.to_string())?;
    shared.created().client = Some(client.clone());
    let first = client.with_timeout(plan.patience).counter(Keys::new(plan.keys, 0).name()).add(0).await;
    first.map_err(|error| format!("cannot start: {error}"))?;
    Ok(client)
}

/// Adds 1 to random counters, or reads them, one after the other, until `end`. Counts the replies
/// that arrive after `start`.
pub(super) async fn run(
    client: Client,
    shared: Arc<Shared>,
    plan: Plan,
    mut pace: Pace,
    start: Instant,
    end: Instant,
) {
    let mut keys = Keys::new(plan.keys, rand::random());
    while let Some(due) = pace.due(end).await {
        let counter = client.counter(keys.name());
        let reply = match plan.op {
            Op::Get => counter.get(plan.read.into()).await.map(drop),
            _ => counter.add(1).await.map(drop),
        };
        let now = Instant::now();
        if now < end {
            pace.advance();
        }
        match reply {
            Ok(()) if now >= start && now < end => shared.count(now - due, 1),
            Ok(()) => {}
            Err(error) => {
                shared.count_error(error.to_string());
                sleep(PAUSE).await;
            }
        }
    }
    pace.overdue(end).for_each(|waited| shared.count(waited, 0));
}

//! Long polls: holds a query while its service says that the answer is not final.
//!
//! The query runs again after each event on the topic that it names. It then reads only this
//! server's state, which is at least as new as at the first time, so it needs no further round with
//! the primary. No answer depends on seeing an event: the hub also wakes a poll if it has missed some.
//!
//! A poll counts as a watch, so it has the same limit and shares, and ends for the same reasons.

use std::time::Duration;

use quorate_api::service::MAX_WAIT;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_machine::EventFilter;
use quorate_service::Millis;
use tokio::time::{Instant, timeout_at};

use super::{Json, Query};
use crate::http::watch::{self, Subscription};

/// Returns the first answer that is final, or the current one after `wait_ms`.
pub(super) async fn hold(
    query: &Query<'_>,
    mut point: ReadPoint,
    (mut topic, wait_ms): (String, Millis),
    is_http2: bool,
) -> Json {
    let Query { app, caller, level, .. } = *query;
    let until = Instant::now() + MAX_WAIT.min(Duration::from_millis(wait_ms));
    let _permit = watch::permit(app, caller)?;
    let _parked = is_http2.then(|| app.slots.park());
    let mut subscription = subscribe(query, &topic);
    while Instant::now() < until {
        // Also right after subscribing: the event may have come just before.
        let (answer, wait) = query.answer(point).await?;
        let Some((wanted, _)) = wait else { return answer };
        if wanted != topic {
            subscription = subscribe(query, &wanted);
            topic = wanted;
            continue;
        }
        match timeout_at(until, watch::next_event(app, caller, &subscription)).await {
            Ok(woken) => woken?,
            Err(_) => break,
        }
        if matches!(level, ReadLevel::Stale { .. }) {
            // The answer states its age.
            point = app.pipeline.read_point(caller, level).await?;
        }
    }
    // A server that is cut off must not claim that nothing has happened.
    let point = app.pipeline.read_point(caller, level).await?;
    query.answer(point).await?.0
}

fn subscribe(query: &Query<'_>, topic: &str) -> Subscription {
    let (service, topics) = (Some(query.service.to_owned()), vec![topic.to_owned()]);
    query.app.hub.open_poll(&EventFilter { service, topics, ..EventFilter::default() })
}

//! Lists the events of the cluster.

use axum::extract::State;
use axum::http::Uri;
use quorate_api::events::{ClusterEvent, ClusterEvents, EventsQuery};
use quorate_cluster::message::events::{Cursor, Event, EventPage};
use quorate_ports::{ErrorResponse, input};

use super::{Answer, Shared, to_json};

/// `GET /v1/cluster/events`. It reads only this server's memory, so it needs no majority.
pub(super) async fn list(State(app): Shared, uri: Uri) -> Answer {
    let EventsQuery { after, limit, .. } = input::params(&uri)?;
    let unreadable = || ErrorResponse::bad_request("`after` must be the `cursor` of an earlier answer");
    let after = after.map(|text| Cursor::parse(&text).ok_or_else(unreadable)).transpose()?;
    let EventPage { mut events, cursor } = app.node.events(after)?;
    events.sort_unstable();
    let limit = limit.and_then(|limit| usize::try_from(limit).ok()).unwrap_or(usize::MAX);
    let newest = events.split_off(events.len().saturating_sub(limit));
    let shown = |Event { time, id, kind, server, cause }| {
        ClusterEvent::new(id.to_string(), time, kind.into(), server, cause)
    };
    let mut answer = ClusterEvents::default();
    (answer.events, answer.cursor) = (newest.into_iter().map(shown).collect(), cursor.to_string());
    to_json(&answer)
}

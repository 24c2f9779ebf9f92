//! Notices early that a request waits at a server that is not the primary any more.
//!
//! A second copy of the request would add load just when the cluster is slow. So the client asks a
//! second server who leads, which answers as soon as a primary has confirmed that. All waiting
//! requests share the question.

use quorate_api::paths;
use quorate_api::status::{CONFIRM, OwnStatus};
use reqwest::Url;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use super::{Attempt, Transport};
use crate::request::{Path, Repeat, Request};
use crate::servers::Route;

/// The client asks after this part of an attempt's time limit. An election takes longer.
const PATIENCE: u32 = 4;

/// The latest question.
#[derive(Debug, Default)]
pub(super) struct ReplacementCheck(Mutex<Option<Sighting>>);

#[derive(Debug)]
struct Sighting {
    asked: Instant,
    /// `None` if the question failed or was cancelled.
    primary: Option<Url>,
}

/// Whether a request may leave an attempt that is still running.
pub(super) fn may_leave(request: &Request<'_>, route: &Route) -> bool {
    let is_brief = request.ticket.is_some() || matches!(request.path, Path::Service(..));
    is_brief && request.repeat != Repeat::Harmful && request.wait_until.is_none() && route.len() > 1
}

impl Transport {
    /// Ends if a primary works at another address of `route` than that of the attempt since `began`.
    pub(super) async fn until_replaced(&self, route: &Route, began: Instant) -> Attempt {
        sleep_until(began + self.attempt_timeout / PATIENCE).await;
        // Boxed, so that it takes no memory in requests that succeed.
        match Box::pin(self.primary_since(route, began)).await {
            Some(primary) if primary != *route.current() && route.urls().contains(&primary) => {
                self.servers.prefer(&primary);
                self.timed_out(route.current())
            }
            _ => std::future::pending().await,
        }
    }

    async fn primary_since(&self, route: &Route, began: Instant) -> Option<Url> {
        let mut latest = self.replacement.0.lock().await;
        if let Some(sighting) = latest.as_ref().filter(|sighting| sighting.asked > began) {
            return sighting.primary.clone();
        }
        let sighting = latest.insert(Sighting { asked: Instant::now(), primary: None });
        let other = route.urls().iter().find(|url| *url != route.current())?;
        let request = Request::get(paths::STATUS, vec![(CONFIRM, "true".to_owned())]);
        let Attempt::Reply(body) = self.attempt(&request, other, began + self.attempt_timeout).await else {
            return None;
        };
        let status: OwnStatus = serde_json::from_slice(&body).ok()?;
        sighting.primary = Some(self.servers.address_of(status.primary.as_ref()?)?.0);
        sighting.primary.clone()
    }
}

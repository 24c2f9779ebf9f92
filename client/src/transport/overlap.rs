//! Lets the attempts of a command or a renewal overlap.
//!
//! A request must soon leave a hung server, so its attempts are short. On a slow cluster, each of them
//! would end just before its reply. So an attempt stays open after its time limit, and its reply still counts.

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, select_all};
use reqwest::Url;
use tokio::time::{Instant, timeout_at};

use super::{Attempt, Transport};
use crate::request::Request;

/// The attempts of one request that have no result yet.
#[derive(Default)]
pub(super) struct OpenAttempts<'a> {
    /// The newest is the last.
    running: Vec<BoxFuture<'a, (Url, Attempt)>>,
    /// The server of the result that was returned last.
    pub(super) answered_by: Option<Url>,
}

impl OpenAttempts<'_> {
    /// Waits for the result of the newest attempt, or for the reply to an earlier one.
    async fn next(&mut self) -> Attempt {
        loop {
            let ((server, attempt), index, _) = select_all(&mut self.running).await;
            drop(self.running.remove(index));
            if index == self.running.len() || matches!(attempt, Attempt::Reply(_)) {
                self.answered_by = Some(server);
                return attempt;
            }
        }
    }
}

impl Transport {
    /// Like [`Self::attempt`], but after `until`, the attempt stays `open` until the request's `deadline`.
    pub(super) async fn attempt_beside<'a>(
        &'a self,
        open: &mut OpenAttempts<'a>,
        request: &'a Request<'_>,
        server: &Url,
        until: Instant,
        deadline: Instant,
    ) -> Attempt {
        let (http2, url) = (self.http2.client(self, server), server.clone());
        let attempt = async move {
            let attempt = self.attempt(request, &url, deadline).await;
            (url, attempt)
        };
        open.running.push(attempt.boxed());
        timeout_at(until, open.next()).await.unwrap_or_else(|_| {
            if let Some(client) = &http2 {
                self.http2.broken(server, client);
            }
            self.timed_out(server)
        })
    }
}

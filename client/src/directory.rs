//! Finds the servers through a *directory*: a global fault detector (GFD) or a manager among the
//! configured addresses.
//!
//! The client notices a directory when that refuses a request. From then on, requests go only to the
//! servers that it lists, and the task that follows the membership refreshes the list. The token and
//! the cluster's id follow the same rules at a directory, and at the listed addresses, as anywhere.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::manager::Hello;
use quorate_api::paths;
use quorate_api::problem::{Problem, code};
use quorate_api::view::{Health, Standing, View, Viewed};
use reqwest::Url;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::problem::ErrorAction;
use super::request::Request;
use super::servers::{self, Directory, Route};
use super::transport::{Attempt, Transport};

/// The time limit for asking a directory. In a secured cluster, it first asks a server about the
/// token, and waits a second for one that hangs.
const ASK_LIMIT: Duration = Duration::from_secs(2);

impl Transport {
    /// Checks whether `attempt` has failed because the route's current address is a directory. If so,
    /// this replaces the route and returns `None`. Otherwise it returns the result of the attempt.
    pub(super) async fn unless_directory(
        &self,
        attempt: Attempt,
        route: &mut Route,
        deadline: Instant,
    ) -> Option<Attempt> {
        let Attempt::Error(_, ErrorAction::Final(received)) = &attempt else { return Some(attempt) };
        let url = route.current();
        let is_candidate = match &*received.problem.code {
            code::NOT_A_SERVER => true,
            // A directory checks the permission and the size of a request before its path.
            code::FORBIDDEN | code::TOO_LARGE => !self.servers.is_member(url),
            _ => false,
        };
        if !is_candidate || route.is_pinned() || !self.servers.is_given(url) || !self.servers.discovers() {
            return Some(attempt);
        }
        match self.consult(url, deadline.min(Instant::now() + ASK_LIMIT)).await {
            Ok(true) => {}
            Ok(false) => return Some(attempt),
            Err(detail) => {
                let problem =
                    Box::new(Problem { code: code::NOT_READY.into(), detail, ..Problem::default() });
                let retry = ErrorAction::Retry { problem, maybe_applied: false, wait: None };
                return Some(Attempt::Error(503, retry));
            }
        }
        let next = self.servers.route();
        if next.urls().contains(url) {
            // A directory lists this one as a server.
            return Some(attempt);
        }
        *route = next;
        self.follow_members();
        None
    }

    /// Refreshes the lists of all known directories. One that does not answer keeps its last list.
    pub(super) async fn consult_all(&self) {
        let (directories, until) = (self.servers.directories(), Instant::now() + ASK_LIMIT);
        join_all(directories.iter().map(|directory| self.consult(&directory.url, until))).await;
    }

    /// Returns the view of the first known GFD that has one.
    pub(super) async fn view(&self) -> Option<View> {
        for gfd in self.servers.directories().iter().filter(|directory| directory.is_gfd) {
            let view = self.fetch::<View>(&gfd.url, paths::gfd::VIEW, Instant::now() + ASK_LIMIT).await;
            // The view of a GFD that has just started is empty.
            if let Some(view) = view.ok().flatten().filter(|view| !view.members.is_empty()) {
                return Some(view);
            }
        }
        None
    }

    /// Whether a server in a view belongs to the client's cluster, as far as the GFD knows.
    pub(super) fn is_ours(&self, server: &Viewed) -> bool {
        server.replica.as_ref().is_none_or(|replica| {
            replica.standing != Standing::Removed
                && self.cluster_id().is_none_or(|id| id == replica.cluster_id)
        })
    }

    /// Records the servers that the process at `url` lists. Returns whether it is a directory.
    async fn consult(&self, url: &Url, until: Instant) -> Result<bool, String> {
        // Each address has a key. The likeliest servers sort first.
        let (is_gfd, mut listed): (bool, Vec<(bool, String)>) =
            if let Some(view) = self.fetch::<View>(url, paths::gfd::VIEW, until).await? {
                let ours = view.members.into_iter().filter(|server| self.is_ours(server));
                (true, ours.map(|server| (server.state != Health::Alive, server.url)).collect())
            } else if let Some(hello) = self.fetch::<Hello>(url, paths::manager::HELLO, until).await? {
                (false, hello.servers.into_iter().map(|server| (!server.ready, server.url)).collect())
            } else {
                return Ok(false);
            };
        listed.sort_by_key(|(is_down, _)| *is_down);
        let mut listed: Vec<Url> = listed.iter().filter_map(|(_, text)| servers::parse(text).ok()).collect();
        if listed.is_empty() {
            let what = if is_gfd { "global fault detector" } else { "manager" };
            return Err(format!("this {what} knows no server of the cluster"));
        }
        if url.scheme() == "https" {
            for server in &mut listed {
                // This cannot fail for a URL that `parse` accepts.
                let _ = server.set_scheme("https");
            }
        }
        self.servers.note_directory(Directory { url: url.clone(), is_gfd, listed });
        Ok(true)
    }

    /// Sends `GET path` once. Returns `None` if the process has no such document.
    async fn fetch<T: DeserializeOwned>(
        &self,
        url: &Url,
        path: &'static str,
        until: Instant,
    ) -> Result<Option<T>, String> {
        let cause = match self.attempt(&Request::get(path, Vec::new()), url, until).await {
            Attempt::Reply(body) => return Ok(serde_json::from_slice(&body).ok()),
            Attempt::Error(_, ErrorAction::Final(_) | ErrorAction::SessionLost(_)) => return Ok(None),
            Attempt::Error(_, ErrorAction::Retry { problem, .. }) => problem.detail,
            Attempt::WrongCluster { cluster, .. } => format!("it belongs to cluster {cluster}"),
            Attempt::Broken { cause, .. } | Attempt::NotHttp(cause) | Attempt::Distrusted(cause) => cause,
        };
        Err(format!("cannot get the list of servers: {cause}"))
    }
}

//! Keeps a node's list of the members and their detectors up to date, and publishes its own addresses.
//!
//! The list comes from the replicated state. A copy in a file lets the node watch the others while its
//! own server is down. An outdated list is harmless: the manager changes the membership only for a
//! member that the primary cannot reach either.

use std::convert::Infallible;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_api::nodes::{Detectors, Node, Nodes, Publish};
use quorate_api::paths;
use quorate_cluster::key_files::KeysOn;
use quorate_ports::client::Client;
use quorate_storage::fs::FileSystem;
use quorate_storage::medium::Medium;
use quorate_tls::KeyFiles as _;
use reqwest::StatusCode;
use tokio::sync::watch;

use crate::detectors::recurring::RecurringProblem;
use crate::detectors::{aligned_interval, detail};
use crate::slow::{ANSWER_LIMIT, first_answer};

/// Interval between two updates.
const INTERVAL: Duration = Duration::from_millis(500);
/// The next server is asked after this time.
const HEAD_START: Duration = Duration::from_secs(2);

/// Reads the local copy. It is only a cache, so a file that is missing or damaged counts as empty.
pub fn read(fs: &dyn FileSystem, file: &Path) -> Vec<Node> {
    let text = fs.read_text(file).unwrap_or_default();
    serde_json::from_str(&text).unwrap_or_default()
}

fn write(files: &KeysOn, file: &Path, members: &[Node]) -> io::Result<()> {
    files
        .write_private(file, (serde_json::to_string_pretty(members)? + "\n").as_bytes())
        .map_err(io::Error::other)
}

pub(super) struct Members {
    /// The name of this node's server.
    pub(super) name: String,
    /// The URL at which this machine reaches that server.
    pub(super) own_url: String,
    pub(super) detectors: Detectors,
    pub(super) file: PathBuf,
    pub(super) client: Client,
}

impl Members {
    /// Sends the list to `listed` after each attempt to update it, even if it is the same.
    pub(super) async fn follow(self, medium: &Medium, listed: watch::Sender<Vec<Node>>) -> Infallible {
        let mut stored = read(&*medium.fs, &self.file);
        listed.send_replace(stored.clone());
        let (mut unpublished, mut unwritten) = (RecurringProblem::default(), RecurringProblem::default());
        let mut updates = aligned_interval(INTERVAL);
        loop {
            updates.tick().await;
            let known = listed.borrow().clone();
            let members = match self.ask_any(&known).await {
                Some((members, url)) if url == self.own_url => {
                    self.publish(&members, &mut unpublished).await;
                    members
                }
                Some((members, _)) => members,
                None => known,
            };
            listed.send_replace(members.clone());
            if members != stored {
                let (files, file, copy) =
                    (KeysOn(Arc::clone(&medium.fs)), self.file.clone(), members.clone());
                match medium.blocking.run(move || write(&files, &file, &copy)).await.flatten() {
                    Ok(()) => stored = members,
                    Err(error) if unwritten.found(&error.to_string(), Instant::now()) => {
                        tracing::warn!(%error, "cannot store the addresses of the members, retrying");
                    }
                    Err(_) => {}
                }
            }
        }
    }

    /// Returns `None` if the server does not answer, or knows no membership yet.
    async fn ask(&self, url: &str) -> Option<Vec<Node>> {
        let answer = self.client.send(self.client.get(endpoint(url)).timeout(ANSWER_LIMIT)).await.ok()?;
        let Nodes { nodes, .. } = answer.error_for_status().ok()?.json().await.ok()?;
        (!nodes.is_empty()).then_some(nodes)
    }

    /// Returns the first list that arrives, and the URL of its server. The own server is asked first.
    async fn ask_any<'a>(&'a self, known: &'a [Node]) -> Option<(Vec<Node>, &'a str)> {
        let others = known.iter().filter(|member| member.name != self.name).map(|member| &*member.url);
        let ask = |url: &'a str| async move { Some((self.ask(url).await?, url)) };
        first_answer(Vec::from_iter([&*self.own_url].into_iter().chain(others).map(ask)), HEAD_START).await
    }

    /// Publishes this node's addresses if its server is a member, and the list has other ones.
    async fn publish(&self, members: &[Node], problem: &mut RecurringProblem) {
        let own = members.iter().find(|member| member.name == self.name);
        if own.is_none_or(|own| own.detectors.as_ref() == Some(&self.detectors)) {
            return;
        }
        let body = Publish::new(self.name.clone(), self.detectors.clone());
        let request = self.client.post(endpoint(&self.own_url)).json(&body).timeout(ANSWER_LIMIT);
        // Without an answer, or without a primary, the next update tries again.
        let Ok(answer) = self.client.send(request).await else {
            return;
        };
        if answer.status() == StatusCode::CONFLICT {
            let why = detail(answer).await;
            if problem.found(&why, Instant::now()) {
                tracing::warn!(why, "cannot publish the addresses of this node's detectors, retrying");
            }
        }
    }
}

fn endpoint(server: &str) -> String {
    paths::url(server, paths::cluster::NODES)
}

//! A watch on the servers that are alive.
//!
//! It polls the view if the client has the address of a global fault detector (GFD), because the view
//! needs no running server. Otherwise it polls the cluster's status. A restart between two polls
//! shows in the server's launch number or uptime.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;

use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::status::ServerState;
use quorate_api::view::Health;
use serde::Serialize;
use tokio::time::{Instant, sleep_until};

use super::{Client, Result};

/// The pause between two polls.
const INTERVAL: Duration = Duration::from_millis(250);

/// Whether a server has joined or left.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum MemberChange {
    /// The server is new, or runs again.
    Joined,
    /// The server has died, does not answer, or was removed from the cluster.
    Left,
}

impl fmt::Display for MemberChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Joined => "joined",
            Self::Left => "left",
        })
    }
}

/// An event of a [`MemberWatch`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct MemberEvent {
    /// The server's name, as [`Client::node`] takes it.
    pub name: String,
    /// What has happened to the server.
    pub change: MemberChange,
    /// The URL that the server advertises to clients.
    pub url: String,
}

/// A server that is alive. Each source knows only some of the numbers.
#[derive(Debug, Clone, Default)]
struct Life {
    url: String,
    incarnation: Option<u64>,
    node_id: Option<u64>,
    uptime_secs: Option<u64>,
}

impl Life {
    /// Whether the server has not restarted since `before`.
    fn continues(&self, before: &Self) -> bool {
        let same =
            |now: Option<u64>, before: Option<u64>| now.zip(before).is_none_or(|(now, before)| now == before);
        same(self.incarnation, before.incarnation)
            && same(self.node_id, before.node_id)
            && self.uptime_secs.zip(before.uptime_secs).is_none_or(|(now, before)| now >= before)
    }
}

/// The servers that are alive, by name.
type Alive = BTreeMap<String, Life>;

/// A watch on the servers that join and leave. It only makes progress in [`MemberWatch::next`].
#[derive(Debug)]
pub struct MemberWatch {
    client: Client,
    alive: Alive,
    events: VecDeque<MemberEvent>,
    due: Instant,
}

impl Client {
    /// Watches which servers join and leave from now on. A server that restarts leaves and joins.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// let mut watch = client.watch_members().await?;
    /// println!("alive: {:?}", watch.members());
    /// let event = watch.next().await?;
    /// println!("{} {}", event.name, event.change);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn watch_members(&self) -> Result<MemberWatch> {
        let mut watch = MemberWatch {
            client: self.clone(),
            alive: Alive::new(),
            events: VecDeque::new(),
            due: Instant::now(),
        };
        // This request also shows whether a configured address is that of a GFD.
        let status = self.cluster().await;
        watch.alive = match watch.in_view().await {
            Some(alive) => alive,
            None => watch.in_status(&status?.data),
        };
        Ok(watch)
    }
}

impl MemberWatch {
    /// The sorted names of the servers that were alive at the last poll.
    pub fn members(&self) -> Vec<&str> {
        self.alive.keys().map(String::as_str).collect()
    }

    /// Waits until a server joins or leaves, without a time limit. Cancelling this loses no event.
    ///
    /// # Errors
    /// As [`Client::cluster`]. The next call continues, and returns the changes since the last event.
    pub async fn next(&mut self) -> Result<MemberEvent> {
        loop {
            if let Some(event) = self.events.pop_front() {
                return Ok(event);
            }
            sleep_until(self.due).await;
            self.due = Instant::now() + INTERVAL;
            let now = match self.in_view().await {
                Some(alive) => alive,
                None => match self.client.cluster().await {
                    Err(error) if error.awaits_token() => continue,
                    status => self.in_status(&status?.data),
                },
            };
            self.events = changes(&self.alive, &now);
            self.alive = now;
        }
    }

    async fn in_view(&self) -> Option<Alive> {
        let transport = &self.client.inner.transport;
        let view = transport.view().await?;
        // A suspect server stays as it is. So does an absent one, because a restarted GFD has not heard
        // of all servers yet.
        let mut alive = self.alive.clone();
        for server in view.members {
            if server.state == Health::Dead || !transport.is_ours(&server) {
                alive.remove(&server.name);
            } else if server.state == Health::Alive {
                let life = Life { url: server.url, incarnation: Some(server.incarnation), ..Life::default() };
                alive.insert(server.name, life);
            }
        }
        Some(alive)
    }

    fn in_status(&self, status: &ClusterStatus) -> Alive {
        let entry = |member: &MemberStatus| {
            let life = if member.state == Some(ServerState::Away) {
                // A server that the primary hears has only answered late.
                self.alive.get(&member.name).filter(|_| member.heard == Some(true))?.clone()
            } else {
                let (node_id, uptime_secs) = (member.node_id, member.uptime_secs);
                Life { url: member.url.clone().unwrap_or_default(), incarnation: None, node_id, uptime_secs }
            };
            Some((member.name.clone(), life))
        };
        status.servers.iter().filter_map(entry).collect()
    }
}

/// The events that lead from `before` to `now`.
fn changes(before: &Alive, now: &Alive) -> VecDeque<MemberEvent> {
    let stayed =
        |name: &str| now.get(name).zip(before.get(name)).is_some_and(|(now, before)| now.continues(before));
    let mut events = VecDeque::new();
    for (servers, change) in [(before, MemberChange::Left), (now, MemberChange::Joined)] {
        let changed = servers.iter().filter(|(name, _)| !stayed(name));
        events.extend(changed.map(|(name, life)| MemberEvent {
            name: name.clone(),
            change,
            url: life.url.clone(),
        }));
    }
    events
}

//! Answers as a Redis Sentinel, so that clients find the primary by themselves
//! (docs/book/src/guides/redis-failover.md).
//!
//! Each server with a Redis port is a sentinel, and knows one master under any name. A server names a
//! master only after the primary has confirmed that it leads.
//!
//! | module | job |
//! |---|---|
//! | `members` | learns the addresses of the other servers' Redis ports |
//! | `names` | the names under which the master is listed |
//! | `subscriptions` | the channels on which a connection gets events |

mod members;
mod names;
mod subscriptions;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_ports::client::Client;
use quorate_redis::Reply;
use tokio::sync::broadcast;
use tokio::time::Instant;

use self::members::{Health, Member, Members};
use self::names::Names;
pub(super) use self::subscriptions::Subscriptions;
use crate::pipeline::Pipeline;

/// How long a question waits for an election. Then the client should ask another server.
const PATIENCE: Duration = Duration::from_secs(2);
/// How often the other servers are asked while the primary stays the same.
const SURVEY_PERIOD: Duration = Duration::from_secs(1);
/// How often this server checks whether the primary has changed.
const LOOK_PERIOD: Duration = Duration::from_millis(100);
/// Maximum number of announcements that wait for a subscriber. It misses older ones.
const BACKLOG: usize = 4;

const NO_MASTER: &str = "MASTERDOWN this server knows no primary that serves clients: ask another server";

/// Messages that belong together, each with its channel.
type Announcement = Arc<[(&'static str, String)]>;

pub(super) struct Sentinel {
    pipeline: Pipeline,
    members: Members,
    names: Names,
    announcements: broadcast::Sender<Announcement>,
}

impl Sentinel {
    /// `address` is that of this server's Redis port. `client` asks the other servers for theirs.
    pub(super) fn new(pipeline: Pipeline, address: SocketAddr, client: Option<Client>) -> Self {
        let members = Members::new(pipeline.node().clone(), address, client);
        Self { pipeline, members, names: Names::default(), announcements: broadcast::Sender::new(BACKLOG) }
    }

    fn node(&self) -> &Node {
        self.pipeline.node()
    }

    /// Answers `SENTINEL`, followed by `words`.
    pub(super) async fn answer(&self, words: &[&[u8]]) -> Reply {
        let command = words.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        // A sentinel that knows no master answers so that clients try the next one.
        match (&*command, words) {
            (b"MASTERS", [_]) => {
                let Some((master, members)) = self.confirmed().await else { return Reply::Array(Vec::new()) };
                let describe = |name: &String| self.describe_master(name.as_bytes(), &master, &members);
                Reply::Array(self.names().iter().map(describe).collect())
            }
            (b"MASTER", [_, name]) => {
                self.names.note(name);
                match self.confirmed().await {
                    Some((master, members)) => self.describe_master(name, &master, &members),
                    None => Reply::Error(NO_MASTER.to_owned()),
                }
            }
            (b"GET-MASTER-ADDR-BY-NAME", [_, name]) => {
                self.names.note(name);
                self.confirmed().await.map_or(Reply::NullArray, |(Member { host, port, .. }, _)| {
                    Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
                })
            }
            (b"SENTINELS", [_, _]) => {
                let members = self.members.current().await;
                let others = members.iter().filter(|member| member.id != self.node().node_id());
                Reply::Array(others.map(|member| self.describe(member, "sentinel", Vec::new())).collect())
            }
            (b"REPLICAS" | b"SLAVES", [_, _]) => {
                let members = self.members.current().await;
                let Some(master) = self.master(&members) else { return Reply::Array(Vec::new()) };
                let describe = |member| self.describe_replica(member, master);
                Reply::Array(self.replicas(master, &members).map(describe).collect())
            }
            _ => Reply::error(
                "use SENTINEL MASTERS, or SENTINEL MASTER, GET-MASTER-ADDR-BY-NAME, SENTINELS or REPLICAS \
                 with a name. Quorate fails over by itself, so it has no other subcommands",
            ),
        }
    }

    /// Whether this server has long been without a primary, while another one may have one. Most clients
    /// look for another server only when their connection ends.
    pub(super) fn is_cut_off(&self) -> bool {
        let may_work = |member: &Member| member.id != self.node().node_id() && member.health != Health::Down;
        self.pipeline.note_primary() && self.members.known().iter().any(may_work)
    }

    /// The host and the port of the master, as far as this server knows without asking.
    pub(super) fn primary_address(&self) -> Option<(String, u16)> {
        self.master(&self.members.known()).map(|master| (master.host.clone(), master.port))
    }

    /// Returns the master and all members, if a primary confirms that it leads.
    async fn confirmed(&self) -> Option<(Member, Vec<Member>)> {
        self.pipeline.confirm_primary(Instant::now() + PATIENCE).await.ok()?;
        let members = self.members.current().await;
        Some((self.master(&members)?.clone(), members))
    }

    /// The primary. If clients cannot use it, any other server that serves them will do.
    fn master<'a>(&self, members: &'a [Member]) -> Option<&'a Member> {
        let primary = self.node().primary_name()?;
        let serving = || members.iter().filter(|member| self.serves(member, &primary));
        (serving().find(|member| member.name == primary))
            .or_else(|| serving().find(|member| member.id == self.node().node_id()))
            .or_else(|| serving().find(|member| member.health == Health::Ready))
    }

    fn serves(&self, member: &Member, primary: &str) -> bool {
        !member.is_witness && (member.name == primary || !self.node().is_passive())
    }

    fn replicas<'a>(&self, master: &Member, members: &'a [Member]) -> impl Iterator<Item = &'a Member> {
        members.iter().filter(move |member| member.id != master.id && self.serves(member, &master.name))
    }

    fn names(&self) -> Vec<String> {
        let configured = self.pipeline.look(|reader| Ok(reader.settings()?.redis_master_names()));
        self.names.list(configured.unwrap_or_default())
    }

    fn describe_master(&self, name: &[u8], master: &Member, members: &[Member]) -> Reply {
        let voters = self.node().voter_sets().first().map_or(0, |voters| voters.len());
        let term = self.node().status().map_or(0, |status| status.term);
        let fields = vec![
            ("config-epoch", term.to_string()),
            ("num-slaves", self.replicas(master, members).count().to_string()),
            ("num-other-sentinels", members.len().saturating_sub(1).to_string()),
            ("quorum", (voters / 2 + 1).to_string()),
        ];
        self.instance(name, master, "master".to_owned(), fields)
    }

    fn describe_replica(&self, replica: &Member, master: &Member) -> Reply {
        let fields = vec![
            ("master-link-status", if replica.health == Health::Ready { "ok" } else { "err" }.to_owned()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.to_string()),
        ];
        self.describe(replica, "slave", fields)
    }

    fn describe(&self, member: &Member, role: &str, fields: Vec<(&'static str, String)>) -> Reply {
        let flags = if member.health == Health::Ready { role.to_owned() } else { format!("s_down,{role}") };
        self.instance(member.name.as_bytes(), member, flags, fields)
    }

    /// Describes a master, a replica or a sentinel: the common fields, and then `own`.
    fn instance(
        &self,
        name: &[u8],
        member: &Member,
        flags: String,
        own: Vec<(&'static str, String)>,
    ) -> Reply {
        let common = [
            ("ip", member.host.clone()),
            ("port", member.port.to_string()),
            ("runid", format!("{}{:08x}", self.node().cluster_id(), member.id)),
            ("flags", flags),
        ];
        let fields = common.into_iter().chain(own).map(|(key, value)| (Reply::bulk(key), Reply::bulk(value)));
        Reply::Map([(Reply::bulk("name"), Reply::bulk(name.to_vec()))].into_iter().chain(fields).collect())
    }

    /// Follows the other servers, and tells subscribers when they should move.
    pub(super) async fn follow(&self) -> Infallible {
        // The masters that subscribers may still use, the latest one last.
        let mut named: Vec<Member> = Vec::new();
        let mut is_lost = false;
        loop {
            let (primary, next) = (self.node().primary_name(), Instant::now() + SURVEY_PERIOD);
            self.members.survey().await;
            let members = self.members.known();
            if primary.is_none() {
                if let Some(old) = named.last().filter(|_| !is_lost) {
                    self.announce_loss(old);
                }
            } else if primary == self.node().primary_name()
                && let Some(master) = self.master(&members)
            {
                named.retain(|old| !old.has_address_of(master));
                for old in named.extract_if(.., |old| !self.still_serves(old, master, &members)) {
                    self.announce_switch(&old, master);
                }
                named.push(master.clone());
            }
            is_lost = primary.is_none();
            self.pipeline.note_primary();
            while Instant::now() < next
                && self.node().primary_name() == primary
                && !self.members.is_wanted_within(LOOK_PERIOD).await
            {}
        }
    }

    /// Clients that move send their unanswered commands again, which may then count twice. So they stay
    /// at a former master as long as it serves them.
    fn still_serves(&self, old: &Member, master: &Member, members: &[Member]) -> bool {
        let works = |member: &Member| member.health == Health::Ready && member.has_address_of(old);
        self.replicas(master, members).any(works)
    }

    fn announce_switch(&self, old: &Member, new: &Member) {
        let (from, to) = (format!("{} {}", old.host, old.port), format!("{} {}", new.host, new.port));
        // node-redis does not listen to `+switch-master`. Sentinel follows it with `+slave`.
        self.announce(|name| {
            [
                ("+switch-master", format!("{name} {from} {to}")),
                ("+slave", format!("slave {} {from} @ {name} {to}", old.name)),
            ]
        });
    }

    /// node-redis listens to one sentinel only. This makes it ask the others, if this one is cut off.
    fn announce_loss(&self, old: &Member) {
        self.announce(|name| [("+sdown", format!("master {name} {} {}", old.host, old.port))]);
    }

    fn announce<const N: usize>(&self, messages: impl Fn(&String) -> [(&'static str, String); N]) {
        // An error means that nobody has subscribed.
        let _ = self.announcements.send(self.names().iter().flat_map(messages).collect());
    }
}

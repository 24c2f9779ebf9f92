//! Answers as a Redis Sentinel, so that clients find the primary by themselves
//! (docs/book/src/reference/redis.md).
//!
//! A sentinel knows one master under any name. It names a master only after the primary has confirmed
//! that it leads.
//!
//! The Sentinel port lists no replicas: a server that serves reads also accepts writes, so its `ROLE` is
//! master. The Redis port answers `SENTINEL` too, and lists those servers, for clients that do not check.
//!
//! | module | job |
//! |---|---|
//! | `members` | learns the addresses of the other servers' ports |
//! | `names` | the names under which the master is listed |
//! | `subscriptions` | the channels on which a connection gets events |

mod members;
mod names;
mod subscriptions;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_policy::quorum::majority;
use quorate_ports::client::Client;
use quorate_redis::Reply;
use quorate_storage::raft_types::NodeId;
use tokio::sync::broadcast;
use tokio::time::Instant;

use self::members::{ASK, Health, Member, Members};
use self::names::Names;
pub(super) use self::subscriptions::Subscriptions;
use super::listeners::Mode;
use crate::pipeline::Pipeline;

/// How long a question waits for an election. Then the client should ask another server.
const PATIENCE: Duration = Duration::from_secs(2);
/// How often the other servers are asked while the primary stays the same.
const SURVEY_PERIOD: Duration = Duration::from_secs(1);
/// How often this server checks whether the primary has changed.
const POLL: Duration = Duration::from_millis(100);
/// Maximum number of announcements that wait for a subscriber. It misses older ones.
const BACKLOG: usize = 4;

const NO_MASTER: &str = "this server knows no primary that serves clients: ask another server";

/// Messages that belong together, each with its channel.
type Announcement = Arc<[(&'static str, String)]>;

/// The fields that describe a master, a replica or a sentinel.
type Fields = Vec<(&'static str, String)>;

/// The 40 digits that identify a member.
pub(super) fn run_id(node: &Node, member: NodeId) -> String {
    format!("{}{member:08x}", node.cluster_id())
}

pub(super) struct Sentinel {
    pipeline: Pipeline,
    members: Members,
    names: Names,
    announcements: broadcast::Sender<Announcement>,
}

impl Sentinel {
    /// `client` asks the other servers for their ports.
    pub(super) fn new(pipeline: Pipeline, client: Option<Client>) -> Self {
        let members = Members::new(pipeline.node().clone(), client);
        Self { pipeline, members, names: Names::default(), announcements: broadcast::Sender::new(BACKLOG) }
    }

    fn node(&self) -> &Node {
        self.pipeline.node()
    }

    /// Answers `SENTINEL`, followed by `words`.
    pub(super) async fn answer(&self, mode: Mode, words: &[&[u8]]) -> Reply {
        let command = words.first().map(|word| word.to_ascii_uppercase()).unwrap_or_default();
        // A sentinel that knows no master answers so that clients try the next one.
        match (&*command, words) {
            (b"MASTERS", [_]) => {
                let Some((master, members)) = self.confirmed().await else { return Reply::Array(Vec::new()) };
                let describe = |name: &String| self.describe_master(mode, name.as_bytes(), &master, &members);
                Reply::Array(self.names().iter().map(describe).collect())
            }
            (b"MASTER", [_, name]) => {
                self.names.note(name);
                match self.confirmed().await {
                    Some((master, members)) => self.describe_master(mode, name, &master, &members),
                    None => Reply::Error(format!("MASTERDOWN {NO_MASTER}")),
                }
            }
            (b"GET-MASTER-ADDR-BY-NAME", [_, name]) => {
                self.names.note(name);
                match (self.confirmed().await, mode) {
                    (Some((Member { host, port, .. }, _)), _) => {
                        Reply::Array(vec![Reply::bulk(host), Reply::bulk(port.to_string())])
                    }
                    (None, Mode::Standalone) => Reply::NullArray,
                    // Predis asks the next sentinel only after this code.
                    (None, Mode::Sentinel) => Reply::Error(format!("IDONTKNOW {NO_MASTER}")),
                }
            }
            (b"SENTINELS", [_, _]) => {
                let members = self.members.current(mode).await;
                let others = members.iter().filter(|member| member.id != self.node().node_id());
                Reply::Array(others.map(|member| self.describe_sentinel(member)).collect())
            }
            (b"REPLICAS" | b"SLAVES", [_, _]) if mode == Mode::Sentinel => Reply::Array(Vec::new()),
            (b"REPLICAS" | b"SLAVES", [_, _]) => {
                let members = self.members.current(Mode::Standalone).await;
                let Some(master) = self.master(&members) else { return Reply::Array(Vec::new()) };
                let describe = |member| self.describe_replica(member, master);
                Reply::Array(self.replicas(master, &members).map(describe).collect())
            }
            (b"CKQUORUM", [_, _]) => match self.confirmed().await {
                Some(_) => Reply::simple("OK a quorum has confirmed the primary"),
                None => Reply::Error(format!("NOQUORUM {NO_MASTER}")),
            },
            (b"MYID", [_]) => Reply::bulk(run_id(self.node(), self.node().node_id())),
            _ => Reply::error(
                "use SENTINEL MASTERS or MYID, or SENTINEL MASTER, GET-MASTER-ADDR-BY-NAME, SENTINELS, REPLICAS \
                 or CKQUORUM with a name. Quorate fails over by itself, so it has no other subcommands",
            ),
        }
    }

    /// Whether this server has long been without a primary, while another one may have one. Most clients
    /// look for another server only when their connection ends.
    pub(super) fn is_cut_off(&self) -> bool {
        let may_work = |member: &Member| member.id != self.node().node_id() && member.health != Health::Down;
        self.pipeline.note_primary() && self.members.known(Mode::Standalone).iter().any(may_work)
    }

    /// The host and the port of the master, as far as this server knows without asking.
    pub(super) fn primary_address(&self) -> Option<(String, u16)> {
        self.master(&self.members.known(Mode::Standalone)).map(|master| (master.host.clone(), master.port))
    }

    /// The master under each name, for `INFO` on the Sentinel port. This does not wait for an election.
    pub(super) fn summaries(&self) -> Vec<String> {
        let Some((host, port)) = self.primary_address() else { return Vec::new() };
        let sentinels = self.members.known(Mode::Sentinel).len();
        let summary =
            |name| format!("name={name},status=ok,address={host}:{port},slaves=0,sentinels={sentinels}");
        self.names().into_iter().map(summary).collect()
    }

    /// Returns the master and all members, if a primary confirms that it leads.
    async fn confirmed(&self) -> Option<(Member, Vec<Member>)> {
        self.pipeline.confirm_primary(Instant::now() + self.pipeline.node().patience(PATIENCE)).await.ok()?;
        let members = self.members.current(Mode::Standalone).await;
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

    pub(super) fn names(&self) -> Vec<String> {
        let configured = self.pipeline.read_state(|reader| Ok(reader.settings()?.redis_master_names()));
        self.names.list(configured.unwrap_or_default())
    }

    fn describe_master(&self, mode: Mode, name: &[u8], master: &Member, members: &[Member]) -> Reply {
        let voters = self.node().voter_sets().first().map_or(0, |voters| voters.len());
        let term = self.node().status().map_or(0, |status| status.term);
        let replicas = if mode == Mode::Sentinel { 0 } else { self.replicas(master, members).count() };
        let mut fields = reported_role(master);
        fields.extend([
            ("config-epoch", term.to_string()),
            ("num-slaves", replicas.to_string()),
            ("num-other-sentinels", self.members.known(mode).len().saturating_sub(1).to_string()),
            ("quorum", majority(voters).to_string()),
            unused("failover-timeout"),
            unused("parallel-syncs"),
        ]);
        self.instance(name, master, "master".to_owned(), fields)
    }

    fn describe_replica(&self, replica: &Member, master: &Member) -> Reply {
        let mut fields = reported_role(replica);
        fields.extend([
            unused("master-link-down-time"),
            ("master-link-status", if replica.health == Health::Ready { "ok" } else { "err" }.to_owned()),
            ("master-host", master.host.clone()),
            ("master-port", master.port.to_string()),
            // The default of Redis. With 0, a replica could never become the master.
            ("slave-priority", "100".to_owned()),
            unused("slave-repl-offset"),
            ("replica-announced", "1".to_owned()),
        ]);
        self.describe(replica, "slave", fields)
    }

    fn describe_sentinel(&self, sentinel: &Member) -> Reply {
        let fields = vec![
            ("last-hello-message", silence(sentinel)),
            ("voted-leader", "?".to_owned()),
            unused("voted-leader-epoch"),
        ];
        self.describe(sentinel, "sentinel", fields)
    }

    fn describe(&self, member: &Member, role: &str, fields: Fields) -> Reply {
        let flags = if member.health == Health::Ready { role.to_owned() } else { format!("s_down,{role}") };
        self.instance(member.name.as_bytes(), member, flags, fields)
    }

    /// Describes a master, a replica or a sentinel: the common fields, and then `own`. Some clients pick
    /// fields by position, so they have the order of Redis.
    fn instance(&self, name: &[u8], member: &Member, flags: String, own: Fields) -> Reply {
        let common = [
            ("ip", member.host.clone()),
            ("port", member.port.to_string()),
            ("runid", run_id(self.node(), member.id)),
            ("flags", flags),
            unused("link-pending-commands"),
            unused("link-refcount"),
            unused("last-ping-sent"),
            ("last-ok-ping-reply", silence(member)),
            ("last-ping-reply", silence(member)),
            ("down-after-milliseconds", ASK.as_millis().to_string()),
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
            let members = self.members.known(Mode::Standalone);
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
                && !self.members.is_wanted_within(POLL).await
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

/// The fields that repeat the `INFO` of a server that serves clients.
fn reported_role(server: &Member) -> Fields {
    vec![
        ("info-refresh", silence(server)),
        ("role-reported", "master".to_owned()),
        unused("role-reported-time"),
    ]
}

/// The milliseconds since a member last said that it is ready.
fn silence(member: &Member) -> String {
    member.seen.elapsed().as_millis().to_string()
}

/// A field that clients expect, and that has no counterpart here.
fn unused(name: &'static str) -> (&'static str, String) {
    (name, "0".to_owned())
}

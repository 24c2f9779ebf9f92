//! Observes the cluster: its status, as the primary reports it, and the view of the global fault
//! detector.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use futures_util::future::Either;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use quorate_api::cluster::{DetailedStatus, MemberStatus};
use quorate_api::paths;
use quorate_api::status::{Role, ServerState};
use quorate_api::view::{Health, View};
use quorate_client::internals::events;
use quorate_cluster::node::CAUGHT_UP;
use quorate_machine::Settings;
use quorate_policy::hashes::DIFFER;
use quorate_policy::membership::{
    self, Change, Down, Durations, Member, Observation, Observer, Other, Part, Sample, Watch, missing,
};
use quorate_ports::client::{Client, chain};
use quorate_ports::identity::{Kind, signed};
use quorate_ports::line::Offer;
use quorate_ports::probe::mistaken;
use reqwest::Url;
use reqwest::header::CONTENT_TYPE;
use tokio::time::timeout;

use crate::detectors::gfd::MANAGER;
use crate::detectors::recurring::RecurringProblem;
use crate::detectors::{DetectorError, refused};
use crate::slow::{ANSWER_LIMIT, all_answers};

/// The manager waits this long for all servers, even if some have answered.
const ASK_ALL: Duration = Duration::from_secs(2);
/// The head start of the last known primary. Then the manager asks the other servers too.
const ASK_PRIMARY: Duration = Duration::from_millis(800);
/// Time that a new primary gets to reach the other servers. A server that it has not reached in its
/// term counts as gone only after this time, or when the view shows it as dead.
const FIRST_CONTACT: Duration = Duration::from_secs(5);
/// Pause before the manager connects to the global detector again.
const PAUSE: Duration = Duration::from_millis(250);

/// The part of `GET /v1/cluster` that decisions need.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Cluster {
    pub(super) cluster_id: String,
    pub(super) term: u64,
    /// The name of the primary.
    pub(super) primary: Option<String>,
    pub(super) repaired: bool,
    /// The membership's log id.
    pub(super) membership: String,
    joint: bool,
    pub(super) servers: Vec<Server>,
    strays: Vec<String>,
    /// The servers that have been absent for `remove-after`.
    overdue: Vec<String>,
    /// How the state hashes differ. The manager only reports this: it cannot know who is right.
    difference: Option<String>,
    pub(super) settings: Settings,
}

/// One member of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Server {
    pub(super) name: String,
    pub(super) node_id: u64,
    pub(super) url: String,
    role: Role,
    voter: bool,
    pub(super) ready: bool,
    disk_low: bool,
    lag: Option<u64>,
    /// Whether the primary has contact with this server.
    heard: Option<bool>,
    state: Option<ServerState>,
    /// Milliseconds since the primary's last contact with this server; `None` if there was no
    /// contact in the current term.
    silent_ms: Option<u64>,
}

impl Server {
    fn read(member: MemberStatus) -> Option<Self> {
        let MemberStatus { server, lag, voter, heard, silent_ms, reason: _ } = member;
        Some(Self {
            name: server.name,
            node_id: server.node_id?,
            url: server.url?,
            role: server.role?,
            voter: voter?,
            ready: server.ready?,
            disk_low: server.disk_low == Some(true),
            lag,
            heard,
            state: server.state,
            silent_ms,
        })
    }
}

impl Cluster {
    /// Returns `None` if a field is missing that decisions need.
    fn read(DetailedStatus { status, absent, .. }: DetailedStatus) -> Option<Self> {
        Some(Self {
            cluster_id: status.cluster_id?,
            term: status.term?,
            primary: status.primary,
            repaired: status.repaired?,
            membership: status.membership.log_id?,
            joint: status.membership.joint,
            servers: status.servers.into_iter().map(Server::read).collect::<Option<_>>()?,
            strays: status.strays.unwrap_or_default(),
            overdue: absent.into_iter().filter(|server| server.overdue).map(|server| server.name).collect(),
            difference: status.missing.into_iter().find(|missing| missing.starts_with(DIFFER)),
            settings: Settings { revision: status.settings_revision?, values: status.settings },
        })
    }

    /// Returns the primary, if it answered the server that sent this status.
    pub(super) fn leader(&self) -> Option<&Server> {
        self.servers.iter().find(|server| server.role == Role::Primary || self.leads_as_witness(server))
    }

    /// Returns what is missing for full redundancy, according to the servers and the view.
    pub(super) fn missing(&self, view: Option<&View>) -> Vec<String> {
        let parts = self.servers.iter().map(|server| Part {
            name: &server.name,
            witness: server.role == Role::Witness,
            voter: server.voter,
            ready: server.ready,
            disk_low: server.disk_low,
        });
        let watch = view.map_or(Watch::Away("the global fault detector does not answer"), Watch::View);
        let mut missing =
            missing(self.settings.target_size(), &parts.collect::<Vec<_>>(), &self.strays, watch);
        missing.extend(self.difference.clone());
        missing
    }

    /// Returns what clients of the line protocol may use.
    pub(super) fn offer(&self) -> Offer {
        let ready = self.servers.iter().filter(|server| server.ready && server.role != Role::Witness);
        Offer {
            is_passive: self.settings.passive(),
            primary: self.primary.clone(),
            ready: ready.map(|server| server.name.clone()).collect(),
        }
    }

    /// Whether a server has been absent for `remove-after`. The silence that this manager has observed counts
    /// too, because the cluster records nothing while it waits for `finalize`.
    fn is_overdue(&self, name: &str, silent: Option<Duration>) -> bool {
        self.overdue.iter().any(|overdue| overdue == name)
            || silent.zip(self.settings.remove_after()).is_some_and(|(silent, limit)| silent >= limit)
    }

    fn leads_as_witness(&self, server: &Server) -> bool {
        server.role == Role::Witness && Some(&server.name) == self.primary.as_ref() && server.ready
    }
}

/// Asks the last known primary for the cluster's status. If there is no answer that names a
/// reachable primary, asks all servers, and uses the answer with the latest term.
///
/// `ours` is the id of the managed cluster, if it is known. Answers of other clusters are ignored;
/// the second return value is the id of such a cluster.
pub(super) async fn cluster(
    client: &Client,
    urls: &mut Vec<String>,
    ours: Option<&str>,
) -> (Option<Cluster>, Option<String>) {
    let foreign = Mutex::new(None);
    let known = |cluster: &Cluster| {
        let known = ours.is_none_or(|ours| cluster.cluster_id == ours);
        if !known {
            *foreign.lock() = Some(cluster.cluster_id.clone());
        }
        known
    };
    let best =
        best_status(Vec::from_iter(urls.iter().map(|url| ask(client, url).map(|it| it.filter(known))))).await;
    if let Some(leader) = best.as_ref().and_then(Cluster::leader) {
        urls.retain(|url| *url != leader.url);
        urls.insert(0, leader.url.clone());
    }
    (best, foreign.into_inner())
}

/// Runs the first of the `requests`, and the others too unless it soon names a reachable primary.
async fn best_status(requests: Vec<impl Future<Output = Option<Cluster>>>) -> Option<Cluster> {
    let mut requests = requests.into_iter().map(Box::pin);
    let mut running = FuturesUnordered::from_iter(requests.next());
    let first = timeout(ASK_PRIMARY, running.next()).await.ok().flatten().flatten();
    if first.as_ref().is_some_and(|cluster| cluster.leader().is_some()) {
        return first;
    }
    // An answer that is there already counts like those that arrive later.
    let running = running.into_iter().chain(requests).map(Either::Left);
    let running = running.chain([Either::Right(std::future::ready(first))]).collect();
    let answers = all_answers(running, tokio::time::Instant::now() + ASK_ALL).await;
    answers.into_iter().max_by_key(|cluster| (cluster.leader().is_some(), cluster.term))
}

async fn ask(client: &Client, url: &str) -> Option<Cluster> {
    let answer = async {
        let answer = client.send(client.get(paths::url(url, paths::CLUSTER)).timeout(ANSWER_LIMIT)).await?;
        answer.error_for_status()?.json::<DetailedStatus>().await
    };
    let status: reqwest::Result<DetailedStatus> = answer.await;
    let cluster = status.map_err(|error| error.to_string()).and_then(|status| {
        Cluster::read(status).ok_or_else(|| "its status lacks a field that the manager needs".to_owned())
    });
    cluster.inspect_err(|error| tracing::debug!(error, url, "no cluster status from server")).ok()
}

/// Subscribes to the view, and passes each one to `viewed`, or `None` while the global detector does
/// not answer. Returns only if another process uses the global detector's address at the start,
/// because then waiting does not help.
pub(super) async fn follow(client: Client, gfd: Url, viewed: impl Fn(Option<View>)) -> DetectorError {
    let url = format!("{}?from={MANAGER}", paths::url(&gfd, paths::gfd::WATCH));
    let mut followed = false;
    let mut problem = RecurringProblem::default();
    loop {
        let answer = match timeout(ANSWER_LIMIT, client.send(signed(client.get(&url), Kind::Rm))).await {
            Ok(Ok(answer)) if is_stream(&answer) => Ok(answer),
            Ok(Ok(answer)) => Err(timeout(ANSWER_LIMIT, refused(answer))
                .await
                .unwrap_or_else(|_| format!("no answer within {ANSWER_LIMIT:?}"))),
            Ok(Err(error)) => Err(chain(&error)),
            Err(_) => Err(format!("no answer within {ANSWER_LIMIT:?}")),
        };
        match answer {
            Ok(answer) => {
                followed = true;
                problem.ended();
                tracing::info!(%gfd, "subscribed to the view");
                let mut events = events(answer);
                while let Some(Ok(event)) = events.next().await {
                    let data = event.data.unwrap_or_default();
                    match serde_json::from_str(&data) {
                        Ok(now) => viewed(Some(now)),
                        Err(error) => tracing::warn!(%error, "invalid view received"),
                    }
                }
                tracing::warn!(%gfd, "view stream ended, reconnecting");
            }
            Err(mut error) => {
                if let Some(what) = mistaken(&client, &gfd, Kind::Gfd, ANSWER_LIMIT).await {
                    if !followed {
                        return DetectorError::Mistaken { flag: "--gfd", what };
                    }
                    error = what;
                }
                if problem.found(&error, Instant::now()) {
                    tracing::warn!(error, %gfd, "cannot subscribe to the view, retrying");
                }
            }
        }
        viewed(None);
        tokio::time::sleep(PAUSE).await;
    }
}

fn is_stream(answer: &reqwest::Response) -> bool {
    let kind = answer.headers().get(CONTENT_TYPE);
    answer.status().is_success() && kind.is_some_and(|kind| kind.as_bytes().starts_with(b"text/event-stream"))
}

/// Combines the cluster's status and the view into the input of the policy. `settings` are the last
/// known settings.
pub(super) fn seen(
    cluster: Option<&Cluster>,
    view: Option<&View>,
    settings: Option<&Settings>,
    observer: &mut Observer,
    refused: Vec<(Change, String)>,
    now: Instant,
) -> Observation {
    let dead = |name: &str| {
        view.and_then(|view| view.member(name)).is_some_and(|member| member.state == Health::Dead)
    };
    let other = |server: &Server| other(cluster?, server, view?);
    let primary = cluster.and_then(Cluster::leader).map(|leader| leader.node_id);
    let servers = || cluster.into_iter().flat_map(|cluster| &cluster.servers);
    let primary_is_low = cluster.and_then(Cluster::leader).is_some_and(|leader| leader.disk_low);
    let samples = servers().map(|server| {
        let heard = server.heard == Some(true);
        // Writes need room on a majority, so a vote for a low disk could stop them.
        let may_vote = server.voter || !server.disk_low || primary_is_low;
        let steady = may_vote && server.ready && server.lag.is_some_and(|lag| lag <= CAUGHT_UP);
        let view_dead = dead(&server.name) || other(server).is_some();
        let sample = Sample { view_dead, silent: primary.is_some() && !heard, steady };
        (server.node_id, sample)
    });
    let samples = samples.collect();
    let durations = observer.record(&samples, now);
    let members = servers().map(|server| {
        let Durations { view_dead, silent, steady } =
            durations.get(&server.node_id).copied().unwrap_or_default();
        let (id, name, voter) = (server.node_id, server.name.clone(), server.voter);
        let (witness, fenced, other) =
            (server.role == Role::Witness, server.state == Some(ServerState::Fenced), other(server));
        let overdue = cluster.is_some_and(|cluster| cluster.is_overdue(&name, silent));
        Member { id, name, witness, voter, view_dead, other, silent, steady, fenced, overdue }
    });
    let members = members.collect();
    let down = view.into_iter().flat_map(|view| &view.members);
    // A server that has not run since its detector started is launched by that detector, unless it is
    // held down.
    let down = down.filter(|member| member.state == Health::Dead && (member.incarnation > 0 || member.held));
    let down = down.map(|member| {
        let (name, incarnation) = (member.name.clone(), member.incarnation);
        Down { name, incarnation, held: member.held }
    });
    Observation {
        settings: policy_settings(settings),
        view: view.is_some(),
        primary,
        joint: cluster.is_some_and(|cluster| cluster.joint),
        members,
        down: down.collect(),
        strays: cluster.map(|cluster| cluster.strays.clone()).unwrap_or_default(),
        refused,
    }
}

/// Returns the settings for the policy, or the defaults while the cluster's settings are unknown.
fn policy_settings(settings: Option<&Settings>) -> membership::Settings {
    let defaults = Settings::default();
    let settings = settings.unwrap_or(&defaults);
    membership::Settings {
        target_size: settings.target_size(),
        stabilization: settings.stabilization(),
        relaunch: settings.relaunch(),
    }
}

/// Returns the replica that runs under the name of this server, if it is another one. A replica
/// that is still starting does not report its identity, and counts as this server.
fn other(cluster: &Cluster, server: &Server, view: &View) -> Option<Other> {
    let member = view.member(&server.name).filter(|member| member.state != Health::Dead)?;
    let replica = member.replica.as_ref()?;
    match replica.cluster_id == cluster.cluster_id {
        true => (replica.node_id != server.node_id).then_some(Other::Node(replica.node_id)),
        false => Some(Other::Foreign),
    }
}

/// Returns the names of the live data servers, and for each whether it is a voter that is ready and
/// has caught up.
pub(super) fn present<'a>(
    seen: &'a Observation,
    cluster: Option<&Cluster>,
    view: Option<&View>,
) -> BTreeMap<&'a str, bool> {
    let dead = |name: &str| view.is_some_and(|view| !view.alive().any(|alive| alive == name));
    let servers = || cluster.into_iter().flat_map(|cluster| &cluster.servers);
    let heard_before = |id: u64| servers().any(|server| server.node_id == id && server.silent_ms.is_some());
    let missed = |member: &Member| {
        member.silent.is_some_and(|silent| silent >= FIRST_CONTACT || heard_before(member.id))
    };
    let present =
        seen.members.iter().filter(|member| !member.witness && !missed(member) && !dead(&member.name));
    present.map(|member| (member.name.as_str(), member.voter && member.steady.is_some())).collect()
}

#[cfg(test)]
pub(super) mod tests {
    use serde_json::json;

    use super::*;

    /// Returns the status of a cluster whose primary is S2. `silent` and `heard` are the fields
    /// `silent_ms` and `heard` of S1 and S3.
    pub(in crate::manager) fn cluster(silent: [Option<u64>; 2], heard: [bool; 2]) -> Cluster {
        let server = |id: u64, role: &str, heard: bool, silent_ms: Option<u64>| {
            json!({"name": format!("S{id}"), "node_id": id, "url": "", "role": role, "voter": true, "ready": true,
                   "lag": 0, "heard": heard, "silent_ms": silent_ms})
        };
        let body = json!({
            "cluster_id": "c", "term": 2, "primary": "S2", "repaired": true,
            "membership": {"log_id": "1-1", "joint": false}, "strays": [], "settings": {}, "settings_revision": 0,
            "servers": [server(1, "backup", heard[0], silent[0]), server(2, "primary", true, None),
                        server(3, "backup", heard[1], silent[1])],
        });
        Cluster::read(serde_json::from_value(body).unwrap()).unwrap()
    }

    #[test]
    fn a_voter_is_overdue_by_the_clusters_record_or_after_a_day_of_silence() {
        let cluster = Cluster { overdue: vec!["S3".to_owned()], ..cluster([None, None], [false, false]) };
        let after = |name, hours| cluster.is_overdue(name, Some(Duration::from_hours(hours)));
        assert_eq!([after("S3", 0), after("S1", 23), after("S1", 24)], [true, false, true]);
    }

    #[test]
    fn a_learner_with_a_low_disk_gets_no_vote_while_the_primary_has_room() {
        for primary_is_low in [false, true] {
            let mut cluster = cluster([None, None], [true, true]);
            cluster.servers[1].disk_low = primary_is_low;
            (cluster.servers[2].voter, cluster.servers[2].disk_low) = (false, true);
            let seen = seen(Some(&cluster), None, None, &mut Observer::default(), Vec::new(), Instant::now());
            assert_eq!(seen.members[2].steady.is_some(), primary_is_low);
        }
    }

    #[test]
    fn a_new_primary_has_time_to_reach_the_other_servers() {
        let (mut observer, begin) = (Observer::default(), Instant::now());
        let mut sample = |cluster: &Cluster, secs: u64| -> String {
            let now = begin + Duration::from_secs(secs);
            let seen = seen(Some(cluster), None, None, &mut observer, Vec::new(), now);
            present(&seen, Some(cluster), None).into_keys().collect::<Vec<_>>().join(" ")
        };
        assert_eq!(
            sample(&cluster([None, None], [false, false]), 0),
            "S1 S2 S3",
            "the primary was just elected"
        );
        assert_eq!(sample(&cluster([None, Some(20)], [false, true]), 1), "S1 S2 S3");
        assert_eq!(
            sample(&cluster([None, Some(2_000)], [false, false]), 2),
            "S1 S2",
            "the primary lost contact with S3"
        );
        assert_eq!(sample(&cluster([None, Some(20)], [false, true]), 4), "S1 S2 S3");
        assert_eq!(
            sample(&cluster([None, Some(20)], [false, true]), 6),
            "S2 S3",
            "no contact with S1 for 5 s"
        );
    }
}

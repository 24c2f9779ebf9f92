//! Gives an empty server a replica: it joins the cluster of its peers, or bootstraps one with them
//! (design/membership.md).
//!
//! An empty server asks all peers in rounds, and answers them. If one has a replica, the server takes its
//! place in its initial cluster (`clearance.rs`), or else joins. If all are empty, one of them writes an initial
//! cluster (`judge.rs`). All peers vote from the start, so nothing commits before a majority has its replicas.
//!
//! Invariant: a cluster is bootstrapped only if, at one moment, no peer had a replica or was about to get one.
//! A server therefore ends its wait *before* it sends the request whose reply may give it a replica. The
//! founder sees the same waits in two rounds, so they all lasted from the first to the second.

mod asking;
mod backoff;
mod backups;
mod challenge;
mod clearance;
mod clocks;
mod holding;
mod judge;
mod loss;
mod obstacle;
mod question;
mod replica;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use futures_util::stream::{self, BoxStream, StreamExt as _};
use parking_lot::Mutex;
use quorate_machine::FIRST_NODE_ID;
use quorate_machine::provenance::Role;
use quorate_policy::epochs::{LONG_WAIT, SHORT_WAIT};
use quorate_policy::health::HealthReport;
use quorate_service::Millis;
use quorate_storage::fence::NODE;
use quorate_storage::node_disk::{self, DiskError};
use quorate_storage::raft_types::NodeId;
use quorate_tls::Keyring;
use tokio::sync::watch;
use tokio::time::Instant;

use self::asking::{ASK, GRACE};
use self::backoff::{Backoff, Rounds};
use self::backups::Restore;
pub use self::backups::{Backups, Consent, Found, LastState, Target};
use self::challenge::Challenge;
pub use self::clocks::majority_time;
pub use self::holding::Holding;
use self::judge::Agreement;
use self::loss::Observation;
use self::obstacle::Obstacle;
use super::directory::bootstrap_files::BootstrapFiles;
use super::directory::join::{self, Failure, Proof, Requests};
use super::directory::open::StartError;
use super::options::NodeOptions;
use super::security::keys;
use crate::clock::Clock;
use crate::error::{Code, NodeError};
use crate::message::bootstrap::{
    Candidate, InitialCluster, InitialMember, Nonce, PeerState, Standing, View, WaitId,
};
use crate::message::raft::{Append, AppendReply};
use crate::message::{Hello, Reply, Request};
use crate::transport::frame::{ClusterId, NO_CLUSTER};
use crate::transport::lane::{AskError, CallError, Lane};
use crate::transport::server::{self, Handler, Local, hex};
use crate::transport::tls::{PeerAcceptor, TlsDial};
use crate::transport::{Dial, Listen};

/// An empty server. [`NodeOptions::join`] lists all peers, usually with the server itself.
pub struct Bootstrap {
    options: NodeOptions,
    backups: Option<Arc<dyn Backups>>,
    /// `None` without a secret, as in a simulation.
    keyring: Option<Keyring>,
    dial: Arc<dyn Dial>,
    /// The connections of this round, by peer. A new one takes several round trips.
    lanes: Mutex<BTreeMap<String, Arc<Lane>>>,
    member: InitialMember,
    standing: watch::Sender<Standing>,
    notice: watch::Sender<Option<String>>,
    /// Whether this server may take a place for its nonce: see `clearance.rs`.
    is_cleared: Arc<AtomicBool>,
}

/// The standing of each peer, or why it has not answered, in the order of their addresses.
type Answers = Vec<Result<Standing, AskError>>;

/// What this server knows of the cluster that it may replace.
#[derive(Default)]
struct Original {
    with_backups: Option<Observation>,
    without_backups: Option<Challenge>,
}

impl Bootstrap {
    /// # Errors
    /// If the directory is not empty, or cannot be written.
    pub fn new(mut options: NodeOptions, backups: Option<Arc<dyn Backups>>) -> Result<Self, StartError> {
        options.join = BTreeSet::from_iter(options.join).into_iter().collect();
        node_disk::check_new_on(&*options.medium.fs, &options.dir)?;
        let nonce = BootstrapFiles::of(&*options.medium.fs, &options.dir).nonce();
        let nonce = nonce.map_err(|error| DiskError::Io { path: options.dir.join(NODE), error })?;
        let keyring = keys::of_secret(&options)?;
        let mut dial = Arc::clone(&options.dial);
        if let Some(keyring) = &keyring {
            dial = Arc::new(TlsDial::new(dial, keyring.clone(), options.handshakes.clone()));
        }
        let member = InitialMember { nonce, info: options.info.clone() };
        let standing = watch::Sender::new(Standing::Entering);
        Ok(Self {
            options,
            backups,
            keyring,
            dial,
            lanes: Mutex::default(),
            member,
            standing,
            notice: watch::Sender::default(),
            is_cleared: Arc::default(),
        })
    }

    /// The keys with which this server answers until it has a replica.
    pub fn keyring(&self) -> Option<&Keyring> {
        self.keyring.as_ref()
    }

    /// What anybody may know about the wait: the peers that do not answer, or what a person must decide.
    pub fn notice(&self) -> watch::Receiver<Option<String>> {
        self.notice.subscribe()
    }

    /// Returns a future that ends while the server only waits. The task that polls both can then drop
    /// [`Self::run`] without interrupting a write.
    pub fn idle(&self) -> BoxFuture<'static, ()> {
        let mut standing = self.standing.subscribe();
        Box::pin(async move { drop(standing.wait_for(|it| matches!(it, Standing::Empty(_))).await) })
    }

    /// Returns when the directory has a replica. It never gives up waiting for peers.
    ///
    /// # Errors
    /// If the directory or the keys cannot be used.
    pub fn run(mut self) -> BoxFuture<'static, Result<(), StartError>> {
        Box::pin(async move {
            let listener = std::mem::replace(&mut self.options.peer_listener, Box::new(Closed));
            let handshakes = self.options.handshakes.clone();
            let distrusted = watch::channel(()).1;
            let acceptor =
                self.keyring.clone().map(|keyring| PeerAcceptor { keyring, handshakes, distrusted });
            let local = Local { cluster: NO_CLUSTER, node: 0 };
            let handler = Answering {
                standing: self.standing.subscribe(),
                nonce: self.member.nonce,
                is_cleared: Arc::clone(&self.is_cleared),
                clock: Arc::clone(&self.options.clock),
            };
            let (_running, stop) = watch::channel(false);
            tokio::select! {
                biased;
                entered = self.enter() => entered,
                () = server::serve(listener, acceptor, local, Arc::new(handler), stop) => {
                    unreachable!("it serves until it is stopped")
                }
            }
        })
    }

    async fn enter(&self) -> Result<(), StartError> {
        let mut own = self.begin_wait()?;
        let mut rounds = Rounds::new();
        let mut backoff = Backoff::default();
        let mut seen = Original::default();
        loop {
            if let Some(keyring) = &self.keyring {
                keys::renew(keyring, &self.options.info, self.options.medium.blocking).await;
            }
            self.standing.send_replace(Standing::Empty(Box::new(own.clone())));
            // A peer's name may have a new address by now.
            self.lanes.lock().clear();
            let answers = self.ask_all(Duration::ZERO).await;
            let attempt = if answers.iter().any(|answer| matches!(answer, Ok(Standing::Member(_)))) {
                self.standing.send_replace(Standing::Entering);
                // The other answers may show that the peers belong to different clusters.
                let answers = self.ask_all(GRACE).await;
                self.notice.send_replace(notice_in(&self.options.join, &answers));
                self.follow(answers, &mut backoff).await?
            } else {
                self.notice.send_replace(notice_in(&self.options.join, &answers));
                // The wait goes on between two attempts, so that the peers see who bootstraps the cluster.
                match self.assess(&mut own, answers, &mut seen, &mut backoff).await {
                    Ok(initial) => {
                        self.standing.send_replace(standing_of_founder(&initial));
                        self.become_member(&initial, &mut backoff).await
                    }
                    Err(reason) => {
                        self.standing.send_replace(Standing::Empty(Box::new(own.clone())));
                        rounds.wait(&reason).await;
                        continue;
                    }
                }
            };
            let Err(reason) = attempt else { return Ok(()) };
            own = self.begin_wait()?;
            self.standing.send_replace(Standing::Empty(Box::new(own.clone())));
            rounds.wait(&reason).await;
        }
    }

    fn begin_wait(&self) -> Result<Candidate, DiskError> {
        let NodeOptions { dir, medium, join, registry, .. } = &self.options;
        // An attempt may have failed after it had written the identity.
        node_disk::check_new_on(&*medium.fs, dir)?;
        let peers = join.clone();
        let versions = registry.versions().clone();
        Ok(Candidate {
            member: self.member.clone(),
            wait: WaitId(rand::random()),
            peers,
            versions,
            view: None,
            clones: self.backups.as_ref().is_some_and(|backups| backups.clones()),
            question: None,
        })
    }

    /// The time by a majority of the peers' clocks.
    async fn time(&self) -> Millis {
        let others = self.options.join.iter().filter(|peer| **peer != self.options.info.peer);
        let answers = join_all(others.map(|peer| self.call(peer, &Request::Health))).await;
        let own = self.options.clock.wall();
        let walls = Vec::from_iter(answers.into_iter().filter_map(clocks::wall_in).chain([own]));
        majority_time(&walls).unwrap_or(own)
    }

    /// Updates this server's view. Returns the cluster that it must bootstrap now.
    async fn assess(
        &self,
        own: &mut Candidate,
        answers: Answers,
        seen: &mut Original,
        backoff: &mut Backoff,
    ) -> Result<InitialCluster, Obstacle> {
        own.view = None;
        own.question = None;
        let candidates = judge::all_empty(own, answers)?;
        self.is_cleared.store(true, Ordering::Relaxed);
        let found = match &self.backups {
            Some(backups) => backups.find().await,
            None => Ok(Found::Nothing),
        };
        let listed = Instant::now();
        let origin = found.clone().map(|found| match found {
            Found::Backups(target) => Some(target.origin),
            Found::Nothing | Found::Epochs { .. } => None,
        });
        let view =
            own.view.insert(View { waits: candidates.iter().map(|it| it.wait).collect(), origin }).clone();
        judge::may_bootstrap(own, &view, &candidates, Agreement::Cluster)?;
        backoff.check()?;
        let members = Vec::from_iter(candidates.iter().map(|candidate| candidate.member.clone()));
        let (backups, target) = match (self.backups.as_deref(), found.map_err(Obstacle::Location)?) {
            (Some(backups), Found::Backups(target)) => (backups, target),
            (Some(backups), Found::Epochs { root }) => {
                seen.without_backups.take_if(|earlier| !earlier.is_in(&root));
                let challenge =
                    seen.without_backups.get_or_insert_with(|| Challenge::of_empty_cluster(&root));
                // Nothing says who its voters were, so only a person is other evidence.
                let wait = if backups.consent().confirmation.is_some() { SHORT_WAIT } else { LONG_WAIT };
                let unanswered = self.challenge(backups, None, &members, Ok(wait), challenge).await;
                let cluster_id =
                    unanswered.inspect_err(|obstacle| announce(obstacle, own))?.claim(backups).await?;
                return Ok(InitialCluster { cluster_id, ..self.initial_cluster(members, None) });
            }
            _ => return Ok(self.initial_cluster(members, None)),
        };
        let seen = match seen.with_backups.take().filter(|seen| seen.is_of(&target)) {
            Some(earlier) => seen.with_backups.insert(earlier),
            None => {
                tracing::info!(cluster = target.end.cluster_id, "reading the backups");
                let state = backups
                    .inspect(&target)
                    .await
                    .map_err(|cause| backoff.record(Obstacle::Location(cause)))?;
                seen.with_backups.insert(Observation::new(&target, state, listed))
            }
        };
        let mut fork = self.fork(&target, &seen.state)?;
        let mut initial = self.initial_cluster(members.clone(), Some(&target));
        if fork.role == Role::Clone {
            if fork.at.is_some() {
                judge::may_bootstrap(own, &view, &candidates, Agreement::Revision)?;
            }
            return Ok(InitialCluster { fork: Some(Box::new(fork)), time: self.time().await, ..initial });
        }
        // The challenge opens at once, so that both waits run together.
        let wait = self.other_evidence(&target, listed, &members, seen).await;
        let restore = Restore {
            target: &target,
            scheduled_to: seen.state.scheduled_to.as_deref(),
            has_other_ca: self.authority() != seen.state.authorities.first(),
        };
        let unanswered = self.challenge(backups, Some(restore), &members, wait, &mut seen.challenge).await;
        let unanswered = unanswered.inspect_err(|obstacle| announce(obstacle, own))?;
        judge::may_bootstrap(own, &view, &candidates, Agreement::Revision)?;
        fork.ended_tokens = backups
            .ended_tokens(&target, &unanswered.further)
            .await
            .map_err(|cause| backoff.record(Obstacle::Location(cause)))?;
        // An earlier state may name a former destination, which the next restore would not read.
        if target.origin != target.end {
            initial.commands.extend(seen.state.schedule.iter().cloned());
        }
        initial.cluster_id = unanswered.claim(backups).await.map_err(|obstacle| backoff.record(obstacle))?;
        // Without the record of --at, a second loss before the first backup would undo the way back in time.
        backups
            .record(&initial.cluster_id, &target)
            .await
            .map_err(|cause| backoff.record(Obstacle::Location(cause)))?;
        let mut replaced = unanswered.replaced;
        replaced.clusters.extend_from_slice(&seen.state.replaced.clusters);
        replaced.locations.extend_from_slice(&seen.state.replaced.locations);
        initial.replaced = Some(Box::new(replaced));
        Ok(InitialCluster { fork: Some(Box::new(fork)), time: self.time().await, ..initial })
    }

    /// Fails if the `members` among the peers belong to different clusters.
    async fn check_one_cluster(&self, members: &[&String]) -> Attempt {
        let answers = join_all(members.iter().map(|peer| self.call(peer, &Request::ClusterId))).await;
        let mut clusters = BTreeMap::new();
        for (peer, answer) in members.iter().zip(answers) {
            match answer {
                Ok(Reply::ClusterId(id)) => {
                    drop(clusters.insert(id, format!("{peer} is in cluster {}", hex(&id))))
                }
                _ => return Err(Obstacle::UnknownCluster { peer: (*peer).clone() }),
            }
        }
        if clusters.len() > 1 {
            return Err(Obstacle::SeveralClusters { memberships: clusters.into_values().collect() });
        }
        Ok(())
    }

    /// Enters the cluster of the members among the peers. The inner error says why that has failed.
    async fn follow(&self, answers: Answers, backoff: &mut Backoff) -> Result<Attempt, StartError> {
        let mut members = Vec::new();
        let mut initial = None;
        let mut causes = Vec::new();
        for (peer, answer) in self.options.join.iter().zip(answers) {
            match answer {
                Ok(Standing::Member(offered)) => {
                    members.push(peer);
                    initial = initial.or(offered);
                }
                Ok(_) => {}
                Err(cause) => causes.push(cause.into()),
            }
        }
        if let Err(cause) = self.check_one_cluster(&members).await {
            return Ok(Err(cause));
        }
        if let Some(initial) = initial {
            // A join would give up the place, and leave the cluster with a voter that does not exist.
            if let Err(cause) = backoff.check() {
                return Ok(Err(cause));
            }
            match self.may_take_place(&initial, &members).await {
                Ok(true) => match self.become_member(&initial, backoff).await {
                    Ok(()) => return Ok(Ok(())),
                    Err(cause) => causes.push(cause),
                },
                Ok(false) => {}
                Err(cause) => {
                    causes.push(cause);
                    return Ok(Err(Obstacle::Several(causes)));
                }
            }
            node_disk::check_new_on(&*self.options.medium.fs, &self.options.dir)?;
        }
        let proofs = Proof::all(&self.options).await?;
        let mut requests = Requests::new(&self.options, &proofs, None);
        let admitted = match requests.ask_each(&members).await? {
            None => requests.finish().await?,
            admitted => admitted,
        };
        if let Some(admission) = admitted {
            drop(requests);
            return Ok(Ok(join::create(&self.options, admission).await?));
        }
        for Failure { peer, cause, .. } in requests.take_failures().into_values() {
            causes.push(Obstacle::NotAdmitted { peer, cause });
        }
        Ok(Err(Obstacle::Several(causes)))
    }
}

/// What the founder answers while it creates its replica.
fn standing_of_founder(initial: &InitialCluster) -> Standing {
    // The node ids of a restored cluster follow from its tables, and a peer may need those from the founder.
    if initial.origin.is_some() {
        return Standing::Entering;
    }
    // The other first voters create their replicas at the same time, which halves the wait on slow disks. If
    // the founder fails now, it later takes its place like any of them.
    Standing::Member(Some(InitialCluster { first_node_id: Some(FIRST_NODE_ID), ..initial.clone() }))
}

/// Lets the other peers repeat a question.
fn announce(obstacle: &Obstacle, own: &mut Candidate) {
    if let Obstacle::Question(question) = obstacle {
        own.question = Some(question.clone());
    }
}

fn notice_in(peers: &[String], answers: &Answers) -> Option<String> {
    let silent = peers.iter().zip(answers).filter(|(_, answer)| answer.is_err());
    let silent = Vec::from_iter(silent.map(|(peer, _)| peer.as_str()));
    if !silent.is_empty() {
        return Some(format!("no answer from {}", silent.join(", ")));
    }
    answers.iter().find_map(|answer| match answer {
        Ok(Standing::Empty(peer)) => peer.question.clone(),
        _ => None,
    })
}

/// Reads the answer of `peer` to [`Request::Standing`].
fn standing_in(answer: Result<Reply, CallError>, peer: &str) -> Result<Standing, AskError> {
    match answer? {
        Reply::Standing(standing) => Ok(standing),
        _ => Err(AskError::WrongReply { peer: peer.to_owned() }),
    }
}

/// An attempt to get a replica, or why it has failed.
type Attempt = Result<(), Obstacle>;

/// Answers the peers of an empty server.
struct Answering {
    standing: watch::Receiver<Standing>,
    nonce: Nonce,
    is_cleared: Arc<AtomicBool>,
    clock: Arc<dyn Clock>,
}

impl Answering {
    fn standing_for(&self, nonce: Nonce) -> Standing {
        match &*self.standing.borrow() {
            // The founder cannot admit other servers yet.
            Standing::Member(Some(initial)) if initial.place_of(nonce).is_none() => Standing::Entering,
            standing => standing.clone(),
        }
    }

    /// The id of the cluster that this server is founding.
    fn cluster_id(&self) -> Option<ClusterId> {
        let Standing::Member(Some(initial)) = &*self.standing.borrow() else { return None };
        join::parse_cluster_id(&initial.cluster_id)
    }
}

fn no_replica() -> NodeError {
    NodeError::not_applied(Code::NotReady, "this server has no data yet")
}

impl Handler for Answering {
    fn knows(&self, _: NodeId) -> bool {
        false
    }

    fn handle(&self, _: NodeId, request: Request) -> BoxFuture<'_, Result<Reply, NodeError>> {
        Box::pin(std::future::ready(match request {
            Request::Standing(nonce) => Ok(Reply::Standing(self.standing_for(nonce))),
            Request::ClusterId => self.cluster_id().map(Reply::ClusterId).ok_or_else(no_replica),
            Request::PeerState => Ok(Reply::PeerState(PeerState::Empty {
                nonce: self.nonce,
                is_cleared: self.is_cleared.load(Ordering::Relaxed),
            })),
            Request::Health => Ok(Reply::Health(Box::new(HealthReport {
                wall_ms: Some(self.clock.wall()),
                ..HealthReport::default()
            }))),
            Request::Hello(_) => Ok(Reply::Hello(Hello::of(NO_CLUSTER))),
            _ => Err(no_replica()),
        }))
    }

    fn check_append(&self, _: NodeId, _: &Append) -> Result<(), NodeError> {
        Err(no_replica())
    }

    fn append(&self, _: BoxStream<'static, Append>) -> BoxStream<'_, Result<AppendReply, NodeError>> {
        stream::pending().boxed()
    }
}

/// Takes the place of the listener in the options.
struct Closed;

impl Listen for Closed {
    fn accept(
        &mut self,
    ) -> BoxFuture<'_, std::io::Result<(Box<dyn crate::transport::Stream>, std::net::SocketAddr)>> {
        Box::pin(std::future::pending())
    }
}

//! How a server with an empty directory joins a cluster: it asks for a node id and then creates its
//! directory.
//!
//! A secured cluster wants a token, or a certificate: a replica that replaces an earlier one of the
//! same server still has the keys in `DIR/secrets`, and the holder of the cluster's secret signs its own. With a token, the server first checks that the
//! authority is the one that the token names.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_storage::FORMAT_VERSION;
use quorate_storage::identity::{Identity, valid_name};
use quorate_storage::node_disk::{self, DiskError};
use quorate_storage::raft_types::NodeId;
use quorate_text::shell;
use quorate_tls::{JoinToken, Joining, KeyError, Keyring, Secrets, joining_config};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use crate::error::{Code, NodeError};
use crate::key_files::KeysOn;
use crate::message::{JoinReply, JoinRequest, JoinWithToken, Reply, Request};
use crate::node::options::NodeOptions;
use crate::node::security::keys;
use crate::transport::Dial;
use crate::transport::frame::{ClusterId, Route};
use crate::transport::lane::{CallError, Lane};
use crate::transport::server::hex;
use crate::transport::tls::TlsDial;

/// Time limit for one request to one peer. It covers a new connection, the way to the primary, and two commits,
/// with round trips of 1 s and syncs of 500 ms.
const ATTEMPT: Duration = Duration::from_secs(15);
/// The next peer is asked after this time, while the request goes on. It is short, because a peer that is
/// still joining itself accepts connections but does not answer.
const HEAD_START: Duration = Duration::from_secs(1);
/// Pause after each round of attempts.
const PAUSE: Duration = Duration::from_millis(250);
/// A refusal is final after this time plus the time for which the primary considers a dead server
/// alive ([`Timing::recent`](crate::node::Timing::recent)). A server that was wiped and
/// restarted immediately is refused until its old replica counts as dead.
const REFUSED_PATIENCE: Duration = Duration::from_secs(3);

/// Why a server cannot join a cluster.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No address was given to join through.
    #[error(
        "the data directory {dir} is empty, so this server must join a cluster, but --join is missing. Add \
         --join HOST:PORT,… with peer addresses of the cluster. To create a new cluster instead, run: \
         quorate cluster init {} --data {} … (In a Rust program, call `Builder::join` or \
         `Bound::init_cluster`.)",
        shell::flag("--name", .name),
        shell::path(.dir)
    )]
    NoPeers {
        /// The data directory.
        dir: String,
        /// The server's name.
        name: String,
    },
    /// The only address that was given is the server's own.
    #[error(
        "the data directory {dir} is empty, so this server must join a cluster, but --join has only this \
         server's own address ({peer}). Add the peer address of another server. To create a new cluster \
         instead, run: quorate cluster init {} --data {} …",
        shell::flag("--name", .name),
        shell::path(.dir)
    )]
    OnlyItself {
        /// The data directory.
        dir: String,
        /// The server's name.
        name: String,
        /// Its peer address.
        peer: String,
    },
    /// The replica lost entries that it had acknowledged, and no address is known to rejoin
    /// through.
    #[error(
        "the data directory {dir} cannot be used: {cause}. This server cannot rejoin, because neither --join \
         nor the directory has the address of another server of the cluster. If there are other servers, add \
         --join HOST:PORT,…. If there are none, keep the directory: \
         `quorate recover plan {}` shows what is left",
        quorate_text::shell::path(std::path::Path::new(.dir))
    )]
    Alone {
        /// The data directory.
        dir: String,
        /// What the replica lost, and how that is known.
        cause: String,
    },
    /// The cluster refused this server.
    #[error("the cluster refuses to let {name} join: {cause}")]
    Refused {
        /// The server's name.
        name: String,
        /// The reason that the cluster gave.
        cause: String,
    },
    /// The data directory cannot be created.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The keys of this server cannot be created or read.
    #[error(transparent)]
    Keys(#[from] KeyError),
}

/// What a server has when the cluster has admitted it.
pub(crate) struct Admission {
    reply: JoinReply,
    /// The keys under the new node id; `None` if the cluster is not secured.
    secrets: Option<Secrets>,
}

/// How a server proves that it may join.
pub(crate) enum Proof {
    /// It does not: the cluster is not secured.
    Nothing,
    /// The server was a member before, and still has its keys. Or it has the secret.
    Keys(Keyring),
    Token(JoinToken, Box<Joining>),
}

impl Proof {
    /// Returns the proofs to try. A server with keys and a token tries both: either may be of an earlier
    /// authority, and the keys are refused if their replica was removed.
    pub(crate) async fn all(options: &NodeOptions) -> Result<Vec<Self>, KeyError> {
        let NodeOptions { dir, info, clock, medium, token, .. } = options;
        let mut proofs = Vec::from_iter(keys::open(dir, info, clock, medium).await?.map(Self::Keys));
        proofs.extend(keys::of_secret(options)?.map(Self::Keys));
        if let Some(token) = token {
            proofs.push(Self::Token(token.clone(), Box::new(Joining::new()?)));
        }
        Ok(if proofs.is_empty() { vec![Self::Nothing] } else { proofs })
    }

    fn dial(&self, options: &NodeOptions) -> Result<Arc<dyn Dial>, KeyError> {
        let dial = Arc::clone(&options.dial);
        let handshakes = options.handshakes.clone();
        Ok(match self {
            Self::Nothing => dial,
            Self::Keys(keyring) => Arc::new(TlsDial::new(dial, keyring.clone(), handshakes)),
            Self::Token(token, _) => {
                let config = joining_config(token.authority, &keys::time_of(&options.clock))?;
                Arc::new(TlsDial::to_join(dial, config, handshakes))
            }
        })
    }

    fn request(&self, join: JoinRequest) -> Request {
        match self {
            Self::Nothing | Self::Keys(_) => Request::Join(join),
            Self::Token(token, joining) => {
                let public_key = joining.public_key().to_vec().into();
                Request::JoinWithToken(JoinWithToken { join, secret: token.secret.clone(), public_key })
            }
        }
    }

    fn accept(&self, reply: Reply) -> Result<Admission, NodeError> {
        let failed = |error: KeyError| NodeError::not_applied(Code::Failed, error.to_string());
        match (self, reply) {
            (Self::Nothing, Reply::Join(reply)) => Ok(Admission { reply, secrets: None }),
            (Self::Keys(keyring), Reply::Join(reply)) => {
                let secrets = keyring.under(hex(&reply.cluster), reply.node_id).map(Some).map_err(failed)?;
                Ok(Admission { reply, secrets })
            }
            (Self::Token(_, joining), Reply::JoinedWithToken(reply, issued)) => {
                let secrets = joining.secrets(issued).map(Some).map_err(failed)?;
                Ok(Admission { reply, secrets })
            }
            _ => Err(NodeError::not_applied(Code::Failed, "the peer sent a reply of the wrong type")),
        }
    }
}

/// Joins the cluster and creates the data directory. The identity is written last.
pub(crate) async fn join(options: &NodeOptions) -> Result<(), JoinError> {
    let admitted = admission(options, None).await?;
    create(options, admitted).await
}

/// Asks the peers one after the other until the cluster assigns a node id to this server. A
/// majority has then committed the assignment. `former` is the replica that the new one replaces.
pub(crate) async fn admission(options: &NodeOptions, former: Option<NodeId>) -> Result<Admission, JoinError> {
    let name = options.info.name.clone();
    if options.join.is_empty() {
        return Err(JoinError::NoPeers { dir: options.dir.display().to_string(), name });
    }
    let peers: Vec<&String> = options.join.iter().filter(|peer| **peer != options.info.peer).collect();
    if peers.is_empty() {
        let dir = options.dir.display().to_string();
        let peer = options.info.peer.clone();
        return Err(JoinError::OnlyItself { dir, name, peer });
    }
    if let Err(e) = check_name(&name) {
        return Err(JoinError::Refused { name, cause: e.detail });
    }
    let proofs = Proof::all(options).await?;
    let mut requests = Requests::new(options, &proofs, former);
    let mut logged = BTreeMap::new();
    let final_from = Instant::now() + REFUSED_PATIENCE + options.timing.recent();
    loop {
        if let Some(admission) = requests.ask_each(&peers).await? {
            return Ok(admission);
        }
        for (address, Failure { peer, cause, is_refused, asked }) in requests.take_failures() {
            if is_refused && asked >= final_from {
                return Err(JoinError::Refused { name, cause });
            }
            if logged.insert(address, cause.clone()).as_ref() != Some(&cause) {
                tracing::warn!(%peer, error = %cause, "join failed, retrying");
            }
        }
        let next_round = Instant::now() + PAUSE;
        if let Ok(finished) = timeout_at(next_round, requests.finish()).await
            && let Some(admission) = finished?
        {
            return Ok(admission);
        }
        sleep_until(next_round).await;
    }
}

impl JoinError {
    /// Whether a live member has this server's name or address.
    pub fn is_name_taken(&self) -> bool {
        matches!(self, Self::Refused { cause, .. } if cause.contains(crate::error::NAME_TAKEN))
    }
}

/// Why a peer has not admitted this server.
pub(crate) struct Failure {
    /// The peer as the user has named it.
    pub(crate) peer: String,
    pub(crate) cause: String,
    is_refused: bool,
    /// When the request began. A slow refusal describes that time, not the one of its arrival.
    asked: Instant,
}

/// The answer at one address.
type Attempt = Result<Admission, Failure>;

/// The requests of a joining server. They overlap, so that a slow answer counts and a silent peer holds up nobody.
///
/// The cluster may then admit the server twice. That is harmless: a token returns its first node id again, and
/// any other id that is not announced stays unused.
pub(crate) struct Requests<'a> {
    options: &'a NodeOptions,
    proofs: &'a [Proof],
    former: Option<NodeId>,
    running: FuturesUnordered<BoxFuture<'a, (String, Result<Attempt, KeyError>)>>,
    /// The addresses of the `running` requests.
    busy: BTreeSet<String>,
    /// By address, because a name server may rotate those of a name.
    failures: BTreeMap<String, Failure>,
}

impl<'a> Requests<'a> {
    pub(crate) fn new(options: &'a NodeOptions, proofs: &'a [Proof], former: Option<NodeId>) -> Self {
        let running = FuturesUnordered::new();
        Self { options, proofs, former, running, busy: BTreeSet::new(), failures: BTreeMap::new() }
    }

    /// Asks the `peers` in turn, except those that still owe an answer. Requests may be running afterwards.
    pub(crate) async fn ask_each(&mut self, peers: &[&String]) -> Result<Option<Admission>, KeyError> {
        let Self { options, proofs, former, .. } = *self;
        for &peer in peers {
            // One name may stand for all servers, those that are joining included.
            for address in options.dial.resolve(peer).await {
                if address == options.info.peer || !self.busy.insert(address.clone()) {
                    continue;
                }
                let (peer, at) = (peer.clone(), address.clone());
                self.running.push(Box::pin(async move {
                    let attempt = attempt(options, proofs, peer, &at, former).await;
                    (at, attempt)
                }));
                if let Ok(waited) = timeout(HEAD_START, self.wait_while(|busy| busy.contains(&address))).await
                    && let Some(admission) = waited?
                {
                    return Ok(Some(admission));
                }
            }
        }
        Ok(None)
    }

    /// Waits until a peer admits this server, or all requests have failed.
    pub(crate) async fn finish(&mut self) -> Result<Option<Admission>, KeyError> {
        self.wait_while(|_| true).await
    }

    /// Returns the failures since the last call, by address.
    pub(crate) fn take_failures(&mut self) -> BTreeMap<String, Failure> {
        std::mem::take(&mut self.failures)
    }

    /// Collects answers while `waits` accepts the busy addresses. A cancellation loses none.
    async fn wait_while(
        &mut self,
        waits: impl Fn(&BTreeSet<String>) -> bool,
    ) -> Result<Option<Admission>, KeyError> {
        while waits(&self.busy)
            && let Some((address, attempt)) = self.running.next().await
        {
            self.busy.remove(&address);
            match attempt? {
                Ok(admission) => return Ok(Some(admission)),
                Err(failure) => drop(self.failures.insert(address, failure)),
            }
        }
        Ok(None)
    }
}

/// Asks one `address` of `peer` once with each proof.
async fn attempt(
    options: &NodeOptions,
    proofs: &[Proof],
    peer: String,
    address: &str,
    former: Option<NodeId>,
) -> Result<Attempt, KeyError> {
    let asked = Instant::now();
    let mut causes = Vec::new();
    let mut is_refused = false;
    for proof in proofs {
        match ask(options, &proof.dial(options)?, proof, address, former).await {
            Ok(admission) => return Ok(Ok(admission)),
            Err(CallError::Peer(e)) if e.code == Code::Refused => {
                is_refused = true;
                causes.push(e.detail);
            }
            Err(e) => causes.push(e.to_string()),
        }
    }
    causes.dedup();
    let cause = causes.join(". An attempt with the token or the secret failed, too: ");
    Ok(Err(Failure { peer, cause, is_refused, asked }))
}

async fn ask(
    options: &NodeOptions,
    dial: &Arc<dyn Dial>,
    proof: &Proof,
    peer: &str,
    former: Option<NodeId>,
) -> Result<Admission, CallError> {
    let route = Route { cluster: [0; 16], from: 0, to: 0 };
    let lane = Lane::new(Arc::clone(dial), peer.to_owned(), route);
    let join = JoinRequest { info: options.info.clone(), services: options.registry.names(), former };
    let reply = lane.call(&proof.request(join), ATTEMPT).await?;
    Ok(proof.accept(reply)?)
}

/// Creates the data directory with the identity that the cluster assigned.
pub(crate) async fn create(options: &NodeOptions, admission: Admission) -> Result<(), JoinError> {
    let Admission { reply, secrets } = admission;
    if let Some(secrets) = secrets {
        // The keys come first. If the server stops now, it can join again without another token.
        secrets.store_in(&KeysOn(Arc::clone(&options.medium.fs)), &options.dir)?;
    }
    let mut seeds = reply.peers;
    seeds.extend(options.join.iter().cloned());
    seeds.sort();
    seeds.dedup();
    let identity = Identity {
        cluster_id: hex(&reply.cluster),
        node_id: reply.node_id,
        name: options.info.name.clone(),
        format_version: FORMAT_VERSION,
        seeds,
        services: options.registry.names(),
    };
    node_disk::create_on(&options.medium, &options.dir, &identity, None).await?;
    let Identity { name, node_id, cluster_id, .. } = &identity;
    let (role, hint) = if options.info.witness {
        ("witness", "it gets a vote while there are at most two data servers".to_owned())
    } else {
        (
            "learner",
            format!(
                "the replication manager promotes it; without one, run: quorate cluster promote {}",
                shell::last(name)
            ),
        )
    };
    tracing::info!(%name, node_id, cluster = %cluster_id, role, hint, "joined the cluster");
    Ok(())
}

/// Parses a cluster id of 32 hexadecimal digits; returns `None` for any other text.
pub fn parse_cluster_id(text: &str) -> Option<ClusterId> {
    if text.len() != 32 {
        return None;
    }
    u128::from_str_radix(text, 16).ok().map(u128::to_be_bytes)
}

/// Checks that `name` is valid as a server's name.
pub(crate) fn check_name(name: &str) -> Result<(), NodeError> {
    if valid_name(name) {
        return Ok(());
    }
    let text = format!("invalid server name {name:?}: use letters, digits, '-', '_' and '.'");
    Err(NodeError::not_applied(Code::BadRequest, text))
}

//! Replaces the authority of a secured cluster, for example because somebody has a copy of a
//! server's disk.
//!
//! This takes two steps, so that nobody is locked out in between. After the first one, all servers
//! have certificates of the new authority, and still trust the earlier one. Meanwhile callers get the
//! new certificate, and detectors read the new keys. After the second step, nobody trusts the earlier
//! authority any more, and all connections begin anew. The primary does both steps, and all members
//! must answer. Each step can be repeated.
//!
//! A server that joins with a secret in between knows only that secret's authority. The primary sends it
//! both, or it could not connect to a server with the other secret.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_machine::access::{AccessCommand, Authority};
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult};
use quorate_service::codec;
use quorate_storage::raft_types::{NodeId, NodeInfo};
use quorate_storage::state_machine::State;
use quorate_tls::{ClusterKeys, Keyring};
use tokio::sync::{Mutex, watch};
use tokio::time::Instant;

use super::keys::{publish_authority, time_of};
use crate::clock::Clock;
use crate::error::{Code, NOT_REPLACING, NodeError};
use crate::message::{Reply, Request};
use crate::node::requests::proposer::Proposer;
use crate::node::shared::core::Core;
use crate::node::shared::lanes::Lanes;

/// Time limit for one member to store its new keys.
const STORE: Duration = Duration::from_secs(5);
/// The connections end this long after the new keys are in use.
const ANSWER: Duration = Duration::from_secs(1);
/// Minimum time between the two steps. Detectors and clients need the new certificate first.
const BETWEEN: Duration = Duration::from_secs(120);
/// Time limit for the entry in the log.
const COMMIT: Duration = Duration::from_secs(10);
/// Interval at which the primary looks for members that have joined between the two steps.
const PERIOD: Duration = Duration::from_secs(1);

type Result<T> = std::result::Result<T, NodeError>;

/// The part that replaces the authority.
pub(crate) struct CaRotation {
    core: Arc<Core>,
    lanes: Arc<Lanes>,
    proposer: Arc<Proposer>,
    clock: Arc<dyn Clock>,
    state: State,
    /// `None` if the cluster is not secured.
    keyring: Option<Keyring>,
    /// Changes when this server stops trusting an authority.
    distrusted: Arc<watch::Sender<()>>,
    /// Held while keys are sent, so that earlier keys do not overtake later ones.
    sending: Mutex<()>,
}

impl CaRotation {
    pub(crate) fn new(
        core: Arc<Core>,
        lanes: Arc<Lanes>,
        proposer: Arc<Proposer>,
        clock: Arc<dyn Clock>,
        state: State,
        keyring: Option<Keyring>,
    ) -> Self {
        let distrusted = Arc::new(watch::Sender::new(()));
        Self { core, lanes, proposer, clock, state, keyring, distrusted, sending: Mutex::new(()) }
    }

    /// Follows when this server stops trusting an authority. Existing connections may have begun with
    /// its certificates.
    pub(crate) fn distrusted(&self) -> watch::Receiver<()> {
        self.distrusted.subscribe()
    }

    /// Does the first step, or with `finish` the second one.
    pub(crate) async fn replace(&self, finish: bool) -> Result<()> {
        if !self.core.is_leader() {
            return Err(self.core.not_primary());
        }
        let keyring = self.keyring()?;
        let _sending = self.sending.lock().await;
        let now = time_of(&self.clock).current_time().ok_or_else(|| refused("this server has no clock"))?;
        let current = keyring.cluster_keys();
        // This server may have joined since the first step, and become the primary before it got both authorities.
        let pending = if current.is_replacing() { None } else { self.pending_authority()? };
        let joined_with_new = pending.is_some() && pending.as_ref() == current.authorities.first();
        if finish && !current.is_replacing() && !joined_with_new {
            return Err(match pending {
                Some(_) => refused(
                    "the primary has joined with the earlier secret, and lacks the new authority. Run `quorate \
                     cluster transfer` to another server, and repeat the command",
                ),
                None => self.finish_again(&current).await,
            });
        }
        let age = Duration::from_secs(now.as_secs().saturating_sub(current.created().as_secs()));
        if finish && age < BETWEEN {
            return Err(refused(&format!(
                "the new authority is too new: detectors and clients may not know it yet. Wait {} s",
                (BETWEEN - age).as_secs()
            )));
        }
        if !joined_with_new {
            self.take_step(current.replaced(now).map_err(|error| failed(&error))?, finish).await?;
        } else if finish {
            // The record comes last, because only it lets this server repeat the step.
            self.send_to_members(&current).await?;
            self.record(&current).await?;
        }
        tracing::info!(finished = finish, "authority replaced");
        Ok(())
    }

    /// Returns the refusal of a second step without a first one. An earlier primary may have failed in the
    /// middle of that step, so all members first get this server's `keys`.
    async fn finish_again(&self, keys: &ClusterKeys) -> NodeError {
        refused(&match self.send_to_members(keys).await {
            Ok(()) => NOT_REPLACING.to_owned(),
            Err(error) => {
                format!("{NOT_REPLACING}. If an earlier `--finish` has failed, it is incomplete: {error}")
            }
        })
    }

    /// Between the two steps, the primary sends both authorities once to each member.
    pub(crate) async fn equip_members(self: Arc<Self>, keyring: Keyring) {
        let mut equipped = BTreeSet::new();
        loop {
            self.core.pace(PERIOD).await;
            let _sending = self.sending.lock().await;
            let keys = keyring.cluster_keys();
            let is_recorded =
                || self.pending_authority().is_ok_and(|new| new.as_ref() == keys.authorities.first());
            if !(self.core.is_leader() && keys.is_replacing() && is_recorded()) {
                equipped.clear();
                continue;
            }
            for (id, info) in self.other_members() {
                if !equipped.contains(&id) && self.core.alive(id) && self.send(id, &info, &keys).await.is_ok()
                {
                    equipped.insert(id);
                }
            }
        }
    }

    /// `new` has both authorities.
    async fn take_step(&self, new: ClusterKeys, finish: bool) -> Result<()> {
        // This server comes first, so that it continues with the same authority if another one does not
        // answer.
        self.adopt(new.clone()).await?;
        self.send_to_members(&new).await?;
        let keys = if finish { new.without_earlier() } else { new };
        // The record of the second step ends the join tokens. It comes first, because that step cannot
        // be repeated once this server has taken it.
        self.record(&keys).await?;
        if finish {
            // This server comes last, for the same reason as above.
            self.send_to_members(&keys).await?;
            self.adopt(keys).await?;
        }
        Ok(())
    }

    /// The certificate of the new authority, if the log has the first step but not the second.
    fn pending_authority(&self) -> Result<Option<Vec<u8>>> {
        let Ok(Ok(recorded)) = self.state.read(|machine| machine.authority()) else {
            return Err(NodeError::not_applied(Code::Failed, "this server cannot read its tables"));
        };
        let certificates = recorded.map(|authority| authority.certificates).filter(|all| all.len() > 1);
        Ok(certificates.and_then(|all| all.into_iter().next()))
    }

    /// Uses the keys that the primary sent.
    pub(crate) async fn take(&self, from: NodeId, keys: ClusterKeys) -> Result<()> {
        if self.core.leader() == Some(from) {
            self.adopt(keys).await
        } else {
            Err(refused("only the primary may replace the authority"))
        }
    }

    async fn adopt(&self, keys: ClusterKeys) -> Result<()> {
        let keyring = self.keyring()?.clone();
        let is_last = !keys.is_replacing();
        let adopted = keyring.clone();
        let adopted = self.state.blocking().run(move || adopted.adopt(keys)).await;
        let is_new = adopted.map_err(|error| failed(&error))?.map_err(|error| failed(&error))?;
        if is_new {
            publish_authority(keyring, self.state.blocking()).await;
        }
        if is_new && is_last {
            let distrusted = Arc::clone(&self.distrusted);
            let delay = ANSWER + self.core.contacts.longest_round_trip();
            tokio::spawn(async move {
                // The primary waits for an answer on one of the connections.
                tokio::time::sleep(delay).await;
                distrusted.send_replace(());
            });
        }
        Ok(())
    }

    /// Sends the keys to all other members, one after the other.
    async fn send_to_members(&self, keys: &ClusterKeys) -> Result<()> {
        for (id, info) in self.other_members() {
            self.send(id, &info, keys).await?;
        }
        Ok(())
    }

    fn other_members(&self) -> impl Iterator<Item = (NodeId, NodeInfo)> {
        self.core.members().into_iter().filter(|(id, _)| *id != self.core.id)
    }

    async fn send(&self, id: NodeId, info: &NodeInfo, keys: &ClusterKeys) -> Result<()> {
        let limit = STORE + self.core.contacts.time_to_connect();
        let cause = match self.lanes.to(id, info).call(&Request::UseKeys(keys.clone()), limit).await {
            Ok(Reply::KeysUsed) => return Ok(()),
            Ok(_) => "wrong reply".to_owned(),
            Err(error) => error.to_string(),
        };
        Err(refused(&format!(
            "{} does not have the new keys yet: {cause}. Start this server or remove it, and then repeat the \
             command. Until then, all servers can still connect",
            info.name
        )))
    }

    async fn record(&self, keys: &ClusterKeys) -> Result<()> {
        let certificates = keys.authorities.clone();
        let sealed_key = keys.sealed_key.clone();
        let command = AccessCommand::SetAuthority(Authority { certificates, sealed_key });
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(&command));
        match self.proposer.propose_here(command, Instant::now() + COMMIT).await?.result {
            DeltaResult::Reply(_) => Ok(()),
            other => Err(NodeError::unknown(Code::Failed, format!("unexpected reply: {other:?}"))),
        }
    }

    fn keyring(&self) -> Result<&Keyring> {
        self.keyring.as_ref().ok_or_else(|| refused("this cluster is not secured, so it has no authority"))
    }
}

fn refused(text: &str) -> NodeError {
    NodeError::not_applied(Code::Refused, text)
}

fn failed(error: &dyn std::fmt::Display) -> NodeError {
    NodeError::not_applied(Code::Failed, format!("cannot store the new keys: {error}"))
}

//! What this server knows about its contact with each member: when it last answered, how long a round trip
//! takes, and why it is absent. The parts that send requests record their outcomes here, and all parts that ask
//! whether a member is alive read them here.
//!
//! A distant member is not silent. So a silence counts from when an answer was due: the sending of its request,
//! plus the link's round trip. For example, heartbeats leave every 100 ms, and each is answered 600 ms later. The
//! silence then stays below 100 ms. An answer that has waited through a pause of this server is still an old one.
//!
//! That makes these times a little too young to prove anything. Reads rest on [`crate::confirmations`].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use quorate_policy::quorum;
use quorate_storage::raft_types::NodeId;
use tokio::time::Instant;

use crate::error::{Code, NodeError};
use crate::transport::lane::CallError;

/// A member no longer counts as answering after this time, plus a round trip. It gets a request at least every
/// second.
const SILENCE_LIMIT: Duration = Duration::from_millis(1_500);
/// Time limit for a request to a member that does not answer. It may just have returned.
pub(crate) const SHORT_PATIENCE: Duration = Duration::from_millis(500);
/// The round trips of a request over a new connection: one for TCP, two for TLS, and its own.
const ROUND_TRIPS_TO_CONNECT: u32 = 4;
/// The number of round trips that are kept for each member.
const SAMPLES: usize = 8;

/// Why a member is absent.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum Absence {
    /// Its machine or its link is down or slow, or its process is paused.
    #[error("it does not answer")]
    Silent,
    /// Its machine runs, but its process does not.
    #[error(transparent)]
    PortClosed(CallError),
    /// The connection has failed in another way.
    #[error(transparent)]
    Unreachable(CallError),
    /// The answer of another server that has its address.
    #[error(transparent)]
    OtherServer(NodeError),
    #[error("it answers requests, but does not follow this primary")]
    NotFollowing,
}

impl Absence {
    /// Returns `None` for a refusal, which only the member itself can send.
    pub(crate) fn of(error: &CallError) -> Option<Self> {
        match error {
            CallError::TimedOut { .. } => Some(Self::Silent),
            CallError::Unreachable { kind: io::ErrorKind::ConnectionRefused, .. } => {
                Some(Self::PortClosed(error.clone()))
            }
            CallError::Unreachable { .. } | CallError::Lost { .. } => Some(Self::Unreachable(error.clone())),
            CallError::Peer(error) if error.code == Code::Misdirected => {
                Some(Self::OtherServer(error.clone()))
            }
            CallError::Peer(_) => None,
        }
    }
}

/// The table is shared by all links and parts of one node.
#[derive(Clone, Default)]
pub(crate) struct Contacts(Arc<RwLock<BTreeMap<NodeId, Contact>>>);

#[derive(Default)]
struct Contact {
    /// When its last answer arrived.
    answered: Option<Instant>,
    /// The latest first.
    round_trips: VecDeque<Duration>,
    /// Set if a request that was sent after that answer has failed.
    failure: Option<Absence>,
    following: Option<Following>,
}

/// How a member follows this server as the primary of `term`.
#[derive(Clone, Copy)]
struct Following {
    term: u64,
    first_asked: Instant,
    /// When the answer was due with which it last accepted this primary.
    accepted: Option<Instant>,
}

impl Contact {
    fn shortest_round_trip(&self) -> Option<Duration> {
        self.round_trips.iter().min().copied()
    }

    fn answers(&self) -> bool {
        let limit = SILENCE_LIMIT + self.shortest_round_trip().unwrap_or_default();
        self.failure.is_none() && self.answered.is_some_and(|at| at.elapsed() < limit)
    }

    fn following_in(&self, term: u64) -> Option<Following> {
        self.following.filter(|following| following.term == term)
    }

    /// Returns `None` if this server has led a later term since.
    fn follow(&mut self, term: u64, asked: Instant) -> Option<&mut Following> {
        self.following.take_if(|following| following.term < term);
        let following = self.following.get_or_insert(Following { term, first_asked: asked, accepted: None });
        (following.term == term).then_some(following)
    }
}

impl Contacts {
    fn update(&self, id: NodeId, change: impl FnOnce(&mut Contact)) {
        change(self.0.write().entry(id).or_default());
    }

    fn read<T>(&self, id: NodeId, read: impl FnOnce(&Contact) -> Option<T>) -> Option<T> {
        read(self.0.read().get(&id)?)
    }

    /// Records an answer that may have waited at the member, and so says nothing about the link.
    pub(crate) fn note_answer(&self, id: NodeId) {
        self.update(id, |contact| {
            contact.answered = Some(Instant::now());
            contact.failure = None;
        });
    }

    /// Records the outcome of a request that was `sent` then, and that a member answers at once.
    pub(crate) fn note_call<T>(&self, id: NodeId, sent: Instant, outcome: &Result<T, CallError>) {
        if let Err(error) = outcome {
            return self.note_failure(id, sent, error);
        }
        self.update(id, |contact| {
            let now = Instant::now();
            contact.answered = Some(now);
            contact.failure = None;
            contact.round_trips.truncate(SAMPLES - 1);
            contact.round_trips.push_front(now - sent);
        });
    }

    /// Records that a request has failed that was `sent` then.
    pub(crate) fn note_failure(&self, id: NodeId, sent: Instant, error: &CallError) {
        let Some(absence) = Absence::of(error) else { return };
        self.update(id, |contact| {
            // Otherwise the member has answered another request meanwhile.
            if contact.answered.is_none_or(|answered| answered <= sent) {
                contact.failure = Some(absence);
            }
        });
    }

    /// Records that this server sends `id` a heartbeat, as the primary of `term`.
    pub(crate) fn note_heartbeat(&self, id: NodeId, term: u64) {
        self.update(id, |contact| {
            contact.follow(term, Instant::now());
        });
    }

    /// Records that `id` has accepted this server as the primary of `term`, in its answer to a request that was
    /// `sent` then.
    pub(crate) fn note_accepted(&self, id: NodeId, term: u64, sent: Instant) {
        self.update(id, |contact| {
            let due = Instant::now().min(sent + contact.shortest_round_trip().unwrap_or_default());
            if let Some(following) = contact.follow(term, sent) {
                following.accepted = following.accepted.max(Some(due));
            }
        });
    }

    /// Drops the records of servers that are no longer members.
    pub(crate) fn retain(&self, is_member: impl Fn(&NodeId) -> bool) {
        self.0.write().retain(|id, _| is_member(id));
    }

    /// Whether `id` has answered lately, and no request has failed since.
    pub(crate) fn answers(&self, id: NodeId) -> bool {
        self.0.read().get(&id).is_some_and(Contact::answers)
    }

    /// The time since the last answer of `id`, to any request.
    pub(crate) fn silence(&self, id: NodeId) -> Option<Duration> {
        self.read(id, |contact| Some(contact.answered?.elapsed()))
    }

    /// When `id` last accepted this server as the primary of `term`.
    pub(crate) fn accepted(&self, id: NodeId, term: u64) -> Option<Instant> {
        self.read(id, |contact| contact.following_in(term)?.accepted)
    }

    /// The same for a quorum of these `voters`, of which `own` is this server.
    pub(crate) fn quorum_accepted(
        &self,
        own: NodeId,
        term: u64,
        voters: &[BTreeSet<NodeId>],
    ) -> Option<Instant> {
        let contacts = self.0.read();
        let now = Instant::now();
        quorum::reached(voters, |id| {
            if *id == own { Some(now) } else { contacts.get(id)?.following_in(term)?.accepted }
        })
    }

    /// For how long `id` has not been alive to the primary of `term`. It stays alive for `grace` after it has
    /// accepted a request. One that never has is missed from the first heartbeat on.
    pub(crate) fn missed_for(&self, id: NodeId, term: u64, grace: Duration) -> Duration {
        match self.read(id, |contact| contact.following_in(term)) {
            Some(Following { accepted: Some(at), .. }) => at.elapsed().saturating_sub(grace),
            Some(Following { first_asked, .. }) => first_asked.elapsed(),
            None => Duration::ZERO,
        }
    }

    /// Says why a member is absent that does not follow this primary.
    pub(crate) fn absence(&self, id: NodeId) -> Absence {
        if self.answers(id) {
            return Absence::NotFollowing;
        }
        self.read(id, |contact| contact.failure.clone()).unwrap_or(Absence::Silent)
    }

    /// The latest round trip to `id`, if it answers.
    pub(crate) fn round_trip(&self, id: NodeId) -> Option<Duration> {
        self.read(id, |contact| contact.round_trips.front().copied().filter(|_| contact.answers()))
    }

    /// The shortest of the last round trips to `id`, if it answers. It is free of the delays of a busy server.
    pub(crate) fn shortest_round_trip(&self, id: NodeId) -> Option<Duration> {
        self.read(id, |contact| contact.shortest_round_trip().filter(|_| contact.answers()))
    }

    /// The same, once there are several. The first ones may include a connection, or the member's start.
    pub(crate) fn settled_round_trip(&self, id: NodeId) -> Option<Duration> {
        let is_settled = |contact: &Contact| contact.answers() && contact.round_trips.len() >= SAMPLES / 2;
        self.read(id, |contact| contact.shortest_round_trip().filter(|_| is_settled(contact)))
    }

    /// The latest round trip to the most distant member that answers.
    pub(crate) fn longest_round_trip(&self) -> Duration {
        let contacts = self.0.read();
        let answering = contacts.values().filter(|contact| contact.answers());
        answering.filter_map(|contact| contact.round_trips.front().copied()).max().unwrap_or_default()
    }

    /// The time limit for a short request to `id`, which may need a new connection. A member that answers is at
    /// most slow, so it gets the time that it needs. One that does not must not delay the caller.
    pub(crate) fn patience_for(&self, id: NodeId) -> Duration {
        if self.answers(id) {
            let round_trip = self.round_trip(id).unwrap_or_else(|| self.longest_round_trip());
            return SILENCE_LIMIT + ROUND_TRIPS_TO_CONNECT * round_trip;
        }
        let was_tried = |contact: &Contact| contact.answered.is_some() || contact.failure.is_some();
        if self.0.read().get(&id).is_some_and(was_tried) {
            return SHORT_PATIENCE;
        }
        self.patience_for_stranger()
    }

    /// The same for a server of which nothing is known. It is probably as far away as the others.
    pub(crate) fn patience_for_stranger(&self) -> Duration {
        SHORT_PATIENCE + self.time_to_connect()
    }

    /// What the links add to a request over a new connection, at most.
    pub(crate) fn time_to_connect(&self) -> Duration {
        ROUND_TRIPS_TO_CONNECT * self.longest_round_trip()
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const ROUND_TRIP: Duration = Duration::from_millis(600);

    async fn answer_after(contacts: &Contacts, time: Duration) {
        let sent = Instant::now();
        advance(time).await;
        contacts.note_call(2, sent, &Ok(()));
        contacts.note_accepted(2, 7, sent);
    }

    fn unreachable(kind: io::ErrorKind) -> CallError {
        CallError::Unreachable { peer: String::new(), cause: String::new(), kind }
    }

    #[tokio::test(start_paused = true)]
    async fn a_distant_member_is_not_silent_but_an_answer_that_has_waited_is_old() {
        let contacts = Contacts::default();
        let silence = |term| contacts.accepted(2, term).map(|at| at.elapsed());
        answer_after(&contacts, ROUND_TRIP).await;
        assert_eq!([silence(7), silence(8)], [Some(Duration::ZERO), None]);
        answer_after(&contacts, 5 * ROUND_TRIP).await;
        assert_eq!(silence(7), Some(4 * ROUND_TRIP));
        let voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];
        assert_eq!(contacts.quorum_accepted(1, 7, &voters[..1]), contacts.accepted(2, 7));
        assert_eq!(contacts.quorum_accepted(1, 7, &voters), None);
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_request_after_the_last_answer_makes_a_member_absent() {
        let contacts = Contacts::default();
        let closed = unreachable(io::ErrorKind::ConnectionRefused);
        let early = Instant::now();
        answer_after(&contacts, ROUND_TRIP).await;
        contacts.note_failure(2, early, &closed);
        assert!(matches!(contacts.absence(2), Absence::NotFollowing));
        contacts.note_failure(2, Instant::now(), &closed);
        assert!(matches!(contacts.absence(2), Absence::PortClosed(_)));
        contacts.note_failure(2, Instant::now(), &unreachable(io::ErrorKind::HostUnreachable));
        assert!(matches!(contacts.absence(2), Absence::Unreachable(_)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_of_a_first_connection_is_not_the_round_trip() {
        let contacts = Contacts::default();
        answer_after(&contacts, ROUND_TRIPS_TO_CONNECT * ROUND_TRIP).await;
        assert_eq!(contacts.settled_round_trip(2), None);
        for _ in 1..SAMPLES / 2 {
            answer_after(&contacts, ROUND_TRIP).await;
        }
        assert_eq!(contacts.settled_round_trip(2), Some(ROUND_TRIP));
    }

    #[tokio::test(start_paused = true)]
    async fn a_member_gets_the_time_for_a_new_connection_while_it_answers() {
        let contacts = Contacts::default();
        answer_after(&contacts, ROUND_TRIP).await;
        assert!([2, 3].into_iter().all(|id| contacts.patience_for(id) > 4 * ROUND_TRIP));
        advance(SILENCE_LIMIT + ROUND_TRIP).await;
        assert_eq!([2, 3].map(|id| contacts.patience_for(id)), [SHORT_PATIENCE; 2]);
    }
}

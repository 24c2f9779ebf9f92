//! The events of the cluster, as servers send them to each other and store them.

use std::fmt;

use quorate_service::Millis;
use quorate_storage::raft_types::NodeId;
use serde::{Deserialize, Serialize};

/// Something that has happened to the cluster.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Event {
    /// The wall clock of the server that noticed it. Events are ordered by this field first.
    pub time: Millis,
    /// The same on all servers that notice it.
    pub id: EventId,
    /// A word of the HTTP API, such as `elected`. It is a text, so that this build can pass on the
    /// events of later ones.
    pub kind: String,
    /// The name of the server that it happened to.
    pub server: String,
    /// A clause for people, in which "it" is `server`.
    pub cause: String,
}

/// Identifies an event by what happened, not by who noticed it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EventId {
    /// What the event is about, such as `node3` or `term7`.
    pub subject: String,
    /// Grows with each episode of the subject. For a node, that is each start and each return.
    pub episode: u64,
    /// An episode has at most one event in each phase.
    pub phase: Phase,
}

/// A part of an episode.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Phase {
    /// The episode begins. Many have no other phase.
    Begin,
    /// The episode may have ended.
    Doubt,
    /// The episode has ended.
    End,
}

impl EventId {
    /// Combines the three parts.
    pub fn new(subject: impl Into<String>, episode: u64, phase: Phase) -> Self {
        Self { subject: subject.into(), episode, phase }
    }
}

impl fmt::Display for EventId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.subject, self.episode, self.phase as u8)
    }
}

/// A position in the order in which one process has learned of events. It means nothing to another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The node id of the process.
    pub node: NodeId,
    /// The episode that began with the start of the process.
    pub run: u64,
    /// How many events it had learned of.
    pub position: u64,
}

impl Cursor {
    /// Parses what `Display` writes.
    pub fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.splitn(3, '-').map(|number| number.parse().ok());
        Some(Self { node: numbers.next()??, run: numbers.next()??, position: numbers.next()?? })
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}-{}", self.node, self.run, self.position)
    }
}

/// Events of one server, and where the next ones begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventPage {
    /// The events, in the order in which the server has learned of them.
    pub events: Vec<Event>,
    /// The position after the last one.
    pub cursor: Cursor,
}

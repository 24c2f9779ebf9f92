//! Remembers when each topic had its last event, so that a watch of a quiet topic need not read the
//! events of others.
//!
//! This is not part of the replicated state: a server that has restarted knows less than the others.

use quorate_service::Position;
use quorate_service::events::TopicHash;

/// The number of slots. Topics that share a slot are taken for one topic.
const SLOTS: usize = 1 << 16;

/// The events that a watch wants.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EventFilter {
    /// Only events of this service; `None` for all services.
    pub service: Option<String>,
    /// Only events with one of these topics. Empty for all topics.
    pub topics: Vec<String>,
    /// Only events whose topic begins with this text. It is empty if there are `topics`.
    pub prefix: String,
}

impl EventFilter {
    /// Whether the watch wants the events of this topic.
    pub fn accepts(&self, service: &str, topic: &str) -> bool {
        self.service.as_ref().is_none_or(|wanted| wanted == service)
            && topic.starts_with(&self.prefix)
            && (self.topics.is_empty() || self.topics.iter().any(|wanted| wanted == topic))
    }
}

/// The position of the last event of each topic, and of each service.
pub(super) struct LastEvents {
    /// By the hash of the service and the topic, or of the service alone.
    slots: Box<[Position]>,
    /// Every topic may have had events up to here.
    unknown: Position,
}

impl Default for LastEvents {
    fn default() -> Self {
        Self::unknown_through((0, 0))
    }
}

impl LastEvents {
    /// Begins when the events up to `unknown` are no longer kept.
    pub(super) fn unknown_through(unknown: Position) -> Self {
        Self { slots: vec![(0, 0); SLOTS].into(), unknown }
    }

    /// Has no slots, so it must not be used.
    pub(super) fn unused() -> Self {
        Self { slots: Box::default(), unknown: (0, 0) }
    }

    pub(super) fn note(&mut self, position: Position, hash: TopicHash) {
        self.slots[slot(hash.service)] = position;
        self.slots[slot(hash.topic)] = position;
    }

    /// Whether there may be events after `after` that `filter` accepts. `false` is certain.
    /// `services` are all services. For a prefix, every event of the service counts.
    pub(super) fn may_follow<'a>(
        &self,
        after: Position,
        filter: &'a EventFilter,
        services: impl Iterator<Item = &'a str>,
    ) -> bool {
        let newer = |hash: u64| self.slots[slot(hash)] > after;
        let newer_in = |service: &str| match &filter.topics[..] {
            [] => newer(TopicHash::of(service, "").service),
            topics => topics.iter().any(|topic| newer(TopicHash::of(service, topic).topic)),
        };
        self.unknown > after
            || match &filter.service {
                Some(service) => newer_in(service),
                None => services.into_iter().any(newer_in),
            }
    }
}

fn slot(hash: u64) -> usize {
    hash as usize % SLOTS
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_quiet_topic_has_no_newer_events_whatever_the_others_do() {
        let mut last = LastEvents::unknown_through((10, 3));
        last.note((12, 0), TopicHash::of("counter", "quiet"));
        for revision in 13..10_000 {
            last.note((revision, 0), TopicHash::of("counter", "busy"));
        }
        let follows = |after: Position, service: Option<&str>, topics: &[&str]| {
            let topics = topics.iter().map(ToString::to_string).collect();
            let filter =
                EventFilter { service: service.map(str::to_owned), topics, ..EventFilter::default() };
            last.may_follow(after, &filter, ["counter", "chat"].into_iter())
        };
        let counter = Some("counter");
        assert!(follows((10, 2), Some("chat"), &["never"]), "events up to 10.3 are unknown");
        assert!(!follows((10, 3), Some("chat"), &["never"]) && !follows((10, 3), Some("chat"), &[]));
        assert!(follows((11, 9), counter, &["quiet"]) && !follows((12, 0), counter, &["quiet"]));
        assert!(follows((12, 0), counter, &["quiet", "busy"]) && follows((12, 0), counter, &[]));
        assert!(follows((12, 0), None, &[]) && follows((11, 0), None, &["quiet"]));
        assert!(!follows((12, 0), None, &["quiet"]) && !follows((9_999, 0), None, &[]));
    }
}

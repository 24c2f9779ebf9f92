//! Finds the feeds that want an event. An event of a service that nobody watches costs two look-ups.

use std::collections::{BTreeMap, HashMap};

use foldhash::fast::RandomState;
use quorate_machine::EventFilter;

/// The events of one feed.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Key {
    /// Empty for all services.
    service: String,
    topics: Topics,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Topics {
    One(String),
    /// All that begin with this text, which may be empty.
    Prefix(String),
}

impl Key {
    /// Returns the keys of the feeds that `filter` needs. No event matches two of them.
    pub(super) fn all_of(filter: &EventFilter) -> Vec<Self> {
        let key = |topics| Self { service: filter.service.clone().unwrap_or_default(), topics };
        let mut keys: Vec<Self> = match &filter.topics[..] {
            [] => vec![key(Topics::Prefix(filter.prefix.clone()))],
            topics => topics.iter().map(|topic| key(Topics::One(topic.clone()))).collect(),
        };
        keys.sort_unstable();
        keys.dedup();
        keys
    }
}

type ByName<V> = HashMap<String, V, RandomState>;

/// The numbers of the feeds, by service. No map within it is empty.
#[derive(Default)]
pub(super) struct Index(ByName<OfService>);

#[derive(Default)]
struct OfService {
    topics: ByName<u64>,
    /// By their length, so that an event costs one look-up for each length that is in use.
    prefixes: BTreeMap<usize, ByName<u64>>,
}

impl Index {
    pub(super) fn get(&self, key: &Key) -> Option<u64> {
        let service = self.0.get(&key.service)?;
        match &key.topics {
            Topics::One(topic) => service.topics.get(topic).copied(),
            Topics::Prefix(prefix) => service.prefixes.get(&prefix.len())?.get(prefix).copied(),
        }
    }

    pub(super) fn insert(&mut self, key: Key, feed: u64) {
        let service = self.0.entry(key.service).or_default();
        match key.topics {
            Topics::One(topic) => service.topics.insert(topic, feed),
            Topics::Prefix(prefix) => service.prefixes.entry(prefix.len()).or_default().insert(prefix, feed),
        };
    }

    pub(super) fn remove(&mut self, key: &Key) {
        let Some(service) = self.0.get_mut(&key.service) else { return };
        match &key.topics {
            Topics::One(topic) => {
                service.topics.remove(topic);
            }
            Topics::Prefix(prefix) => {
                let Some(prefixes) = service.prefixes.get_mut(&prefix.len()) else { return };
                prefixes.remove(prefix);
                if prefixes.is_empty() {
                    service.prefixes.remove(&prefix.len());
                }
            }
        }
        if service.topics.is_empty() && service.prefixes.is_empty() {
            self.0.remove(&key.service);
        }
    }

    /// The feeds that want an event.
    pub(super) fn matching(&self, service: &str, topic: &str) -> impl Iterator<Item = u64> {
        [self.0.get(service), self.0.get("")].into_iter().flatten().flat_map(move |wanted| {
            let lengths = wanted.prefixes.range(..=topic.len());
            let prefixes = lengths.filter_map(move |(length, feeds)| feeds.get(topic.get(..*length)?));
            wanted.topics.get(topic).into_iter().chain(prefixes).copied()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_finds_the_feeds_of_its_topic_and_of_its_prefixes() {
        let one = |topic: &str| Topics::One(topic.to_owned());
        let prefix = |prefix: &str| Topics::Prefix(prefix.to_owned());
        let keys = [
            ("a", one("xé")),
            ("a", prefix("x")),
            ("a", prefix("xy")),
            ("", prefix("xé")),
            ("b", prefix("")),
        ];
        let keys = keys.map(|(service, topics)| Key { service: service.to_owned(), topics });
        let mut index = Index::default();
        keys.iter().zip(0..).for_each(|(key, feed)| index.insert(key.clone(), feed));
        let feeds = |service, topic| index.matching(service, topic).collect::<Vec<_>>();
        assert_eq!(feeds("a", "xé"), [0, 1, 3]);
        assert_eq!(feeds("a", "xyz"), [1, 2]);
        assert_eq!(feeds("b", "xéé"), [4, 3]);
        assert!(feeds("a", "").is_empty() && feeds("c", "x").is_empty());
        keys.iter().for_each(|key| index.remove(key));
        assert!(index.0.is_empty());
    }
}

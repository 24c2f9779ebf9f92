//! A bounded set of events. Two lists that got the same events are equal, in whatever order and
//! however often they got them.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use crate::message::events::{Event, EventId, Phase};

/// Maximum number of events.
pub(super) const CAPACITY: usize = 1_000;
/// Maximum number of events with the same kind and server. So a server that flaps, or frequent
/// backups, displace nothing else.
const ALIKE: usize = 32;
/// Maximum length of a cause, in bytes.
pub(super) const CAUSE_BYTES: usize = 300;
/// Maximum length of the other texts, in bytes.
const NAME_BYTES: usize = 64;

/// The newest events.
#[derive(Debug, Default)]
pub(super) struct List {
    /// Each event, with the position at which it was added.
    events: BTreeMap<EventId, (u64, Event)>,
    /// How many events were ever added.
    position: u64,
}

impl List {
    pub(super) fn position(&self) -> u64 {
        self.position
    }

    /// Adds events, and returns whether any was new. Of two events with one id, the earlier one stays.
    pub(super) fn merge(&mut self, events: impl IntoIterator<Item = Event>) -> bool {
        let before = self.position;
        for event in events.into_iter().filter(is_valid) {
            if self.get(&event.id).is_none_or(|known| event < *known) {
                self.position += 1;
                self.events.insert(event.id.clone(), (self.position, event));
            }
        }
        let has_grown = self.position > before;
        if has_grown {
            self.trim();
        }
        has_grown
    }

    fn trim(&mut self) {
        let mut newest_first: Vec<&Event> = self.events.values().map(|(_, event)| event).collect();
        newest_first.sort_unstable_by_key(|event| Reverse(*event));
        let mut alike = BTreeMap::new();
        let mut kept = 0;
        let mut dropped = Vec::new();
        for event in newest_first {
            let count: &mut usize = alike.entry((&event.kind, &event.server)).or_default();
            if *count < ALIKE && kept < CAPACITY {
                *count += 1;
                kept += 1;
            } else {
                dropped.push(event.id.clone());
            }
        }
        for id in dropped {
            self.events.remove(&id);
        }
    }

    pub(super) fn get(&self, id: &EventId) -> Option<&Event> {
        self.events.get(id).map(|(_, event)| event)
    }

    /// Returns the latest episode of `subject`; 0 if there is none.
    pub(super) fn episode(&self, subject: &str) -> u64 {
        let all = EventId::new(subject, 0, Phase::Begin)..=EventId::new(subject, u64::MAX, Phase::End);
        self.events.range(all).next_back().map_or(0, |(id, _)| id.episode)
    }

    /// Returns the first `limit` events that were added after `position`, and the position that follows.
    pub(super) fn after(&self, position: u64, limit: usize) -> (Vec<Event>, u64) {
        let mut later: Vec<_> = self.events.values().filter(|(added, _)| *added > position).collect();
        later.sort_unstable_by_key(|(added, _)| *added);
        let end = later.get(limit).map_or(self.position, |(added, _)| added - 1);
        (later.into_iter().take(limit).map(|(_, event)| event.clone()).collect(), end)
    }
}

/// Events also come from other builds and from a file, so their size is checked.
fn is_valid(event: &Event) -> bool {
    let fits = |text: &str, limit| text.len() <= limit && !text.contains(char::is_control);
    [&event.id.subject, &event.kind, &event.server].iter().all(|name| fits(name, NAME_BYTES))
        && fits(&event.cause, CAUSE_BYTES)
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng as _;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom as _;

    use super::*;

    fn event(server: &str, episode: u64, time: u64) -> Event {
        let id = EventId::new(server, episode, Phase::End);
        Event { time, id, kind: "dead".to_owned(), server: server.to_owned(), cause: String::new() }
    }

    fn sorted(list: &List) -> Vec<Event> {
        let (mut events, _) = list.after(0, usize::MAX);
        events.sort();
        events
    }

    #[test]
    fn the_earlier_report_of_an_event_stays_in_any_order() {
        for times in [[5, 7], [7, 5]] {
            let mut list = List::default();
            assert_eq!(times.map(|time| list.merge([event("S1", 1, time)])), [true, times[1] == 5]);
            assert_eq!(sorted(&list), [event("S1", 1, 5)]);
        }
    }

    #[test]
    fn a_flood_displaces_only_its_like() {
        let mut list = List::default();
        list.merge([event("S1", 1, 0)]);
        list.merge((1..=5_000).map(|number| event("S2", number, number)));
        let events = sorted(&list);
        assert_eq!((events.len(), &events[0]), (1 + ALIKE, &event("S1", 1, 0)));
        assert_eq!([list.episode("S1"), list.episode("S2"), list.episode("S")], [1, 5_000, 0]);
    }

    #[test]
    fn full_lists_are_equal_whatever_the_order_of_their_events() {
        let mut events: Vec<_> = (0..2_000).map(|n| event(&format!("S{}", n % 40), n, n / 3)).collect();
        let lists = [1, 2].map(|seed| {
            events.shuffle(&mut StdRng::seed_from_u64(seed));
            let mut list = List::default();
            for chunk in events.chunks(200) {
                list.merge(chunk.to_vec());
            }
            sorted(&list)
        });
        assert_eq!((lists[0].len(), lists[0][0].time), (CAPACITY, 333));
        assert_eq!(lists[0], lists[1]);
    }

    #[test]
    fn pages_follow_the_order_of_arrival() {
        let mut list = List::default();
        let events = [event("S3", 1, 9), event("S1", 1, 8), event("S2", 1, 7)];
        list.merge(events.clone());
        assert_eq!(list.after(0, 2), (events[..2].to_vec(), 2));
        assert_eq!(list.after(2, 2), (events[2..].to_vec(), 3));
        assert_eq!(list.after(3, 2), (Vec::new(), 3));
    }

    #[test]
    fn long_texts_and_control_characters_are_refused() {
        let with = |cause: &str| Event { cause: cause.to_owned(), ..event("S1", 1, 0) };
        let bad = [with(&"x".repeat(CAUSE_BYTES + 1)), with("\x1b[2J"), event(&"S".repeat(65), 1, 0)];
        assert!(!List::default().merge(bad));
    }
}

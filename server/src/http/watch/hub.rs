//! Passes the events of applied entries to the watches that want them.
//!
//! A *feed* holds the recent events of one topic, or of all topics with a prefix. All watches and
//! long polls of the same events share a feed. So an event costs a few look-ups, however many
//! watches of other topics are open.
//!
//! - A feed has every event after its position `since`. A watch at an earlier position reads the
//!   table of events instead.
//! - All feeds together hold a limited number of events. So a slow watch falls back to the table.
//! - On a busy server, a feed with many watches wakes them less often, and each then gets several events at
//!   once. So the feed cannot take the time that commands need.
//! - [`Hub::remind`] and [`Hub::wake_late`] need one timer each for all watches.

use std::collections::{HashMap, VecDeque};
use std::convert::Infallible;
use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use foldhash::fast::FixedState;
use parking_lot::Mutex;
use quorate_machine::{EventFilter, Position};
use quorate_service::Event;
use quorate_service::events::stored;
use quorate_storage::state_machine::EventSink;
use tokio::sync::Notify;
use tokio::time::Instant;

use super::format::Format;
use super::index::{Index, Key};

/// Maximum number of events in all feeds, and their size in bytes.
const MAX_RECENT: (usize, usize) = (16_384, 4 << 20);
/// The estimated size of an event without its text.
const OVERHEAD: usize = 256;
/// Maximum number of events that a watch takes at once.
const MOST_AT_ONCE: usize = 256;
/// A feed rests for this long, times its number of watches, after it has woken them on a busy server.
const REST: Duration = Duration::from_micros(200);
/// From this many commands in a second, a server is busy. Below, the rest shrinks in proportion.
const BUSY_RATE: f64 = 5_000.0;
/// Number of groups of watches. [`Hub::remind`] takes them in turn.
pub(super) const GROUPS: usize = 25;
/// One more group holds the long polls. They send no sign of life, so they have no turn.
const POLLS: usize = GROUPS;

/// An event that was just applied.
pub(super) struct Published {
    position: Position,
    pub(super) event: Event,
    /// The event in each [`Format`] in which a watch has wanted it.
    encoded: [OnceLock<Bytes>; Format::COUNT],
}

impl Published {
    /// The event as a server-sent event.
    pub(super) fn encoded(&self, format: Format) -> &[u8] {
        self.encoded[format.number()].get_or_init(|| {
            let mut out = Vec::new();
            format.push(self.position, &self.event, &mut out);
            out.into()
        })
    }

    fn size(&self) -> usize {
        OVERHEAD + self.event.topic.len() + 2 * self.event.data.len()
    }
}

/// The next events of a watch.
pub(super) enum Next {
    /// These events, and the position after them.
    Events(Vec<Arc<Published>>, Position),
    /// The feeds do not go back as far as the watch's position.
    InTable,
}

/// Why a watch was woken.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(in crate::http) enum News {
    /// There are new events.
    Events,
    /// The client needs a sign of life, or its token may have ended.
    Reminder,
    /// The watch has to end.
    End,
}

const EVENTS: u8 = 1;
const REMINDER: u8 = 2;
const END: u8 = 4;

/// Wakes one watch.
struct Bell {
    /// What the watch has not noticed yet.
    news: AtomicU8,
    rung: Notify,
    opened: Instant,
}

impl Bell {
    fn ring(&self, news: u8) {
        if self.news.fetch_or(news, Ordering::AcqRel) == 0 {
            self.rung.notify_one();
        }
    }
}

/// The hub chooses the numbers, so they need no random hash. The order of the entries is then the
/// same in each run of a simulation.
type ByNumber<V> = HashMap<u64, V, FixedState>;
type Watches = ByNumber<Arc<Bell>>;

struct Feed {
    since: Position,
    recent: VecDeque<Arc<Published>>,
    watches: Watches,
    /// Until then, new events do not wake the watches.
    rests_until: Instant,
    /// When it last woke them, and the revision at that time.
    woken: (Instant, u64),
    /// Whether the feed is in [`Feeds::unheard`].
    is_unheard: bool,
}

#[derive(Default)]
struct Feeds {
    /// The revision up to which the events have been published.
    revision: u64,
    index: Index,
    feeds: ByNumber<Feed>,
    /// The feed and the size of each recent event, oldest first. The feed may be gone.
    recent: VecDeque<(u64, usize)>,
    bytes: usize,
    groups: [Watches; GROUPS + 1],
    open: usize,
    /// The number of the last feed or watch.
    last_number: u64,
    /// The feeds with events for which the watches have not been woken.
    unheard: Vec<u64>,
    /// When [`Hub::wake_late`] looks at them again.
    alarm: Option<Instant>,
}

impl Feeds {
    fn number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    fn feed(&mut self, key: &Key) -> u64 {
        if let Some(feed) = self.index.get(key) {
            return feed;
        }
        let number = self.number();
        let feed = Feed {
            since: (self.revision, u32::MAX),
            recent: VecDeque::new(),
            watches: Watches::default(),
            rests_until: Instant::now(),
            woken: (Instant::now(), self.revision),
            is_unheard: false,
        };
        self.feeds.insert(number, feed);
        self.index.insert(key.clone(), number);
        number
    }

    /// Adds the events of a block to their feeds, and renders each of those once. Returns `None` if the
    /// block is malformed.
    fn add(&mut self, block: &[u8]) -> Option<()> {
        for event in stored(block) {
            let event = event.ok()?;
            let mut numbers = self.index.matching(event.service, event.topic).peekable();
            if numbers.peek().is_none() {
                continue;
            }
            let (position, event) = (event.position, event.render().ok()?);
            let published = Arc::new(Published { position, event, encoded: Default::default() });
            for number in numbers {
                let Some(feed) = self.feeds.get_mut(&number) else { continue };
                feed.recent.push_back(Arc::clone(&published));
                self.recent.push_back((number, published.size()));
                self.bytes += published.size();
                if !std::mem::replace(&mut feed.is_unheard, true) {
                    self.unheard.push(number);
                }
            }
            while self.recent.len() > MAX_RECENT.0 || self.bytes > MAX_RECENT.1 {
                self.forget_oldest();
            }
        }
        Some(())
    }

    fn forget_oldest(&mut self) {
        let Some((number, size)) = self.recent.pop_front() else { return };
        self.bytes -= size;
        if let Some(feed) = self.feeds.get_mut(&number)
            && let Some(event) = feed.recent.pop_front()
        {
            feed.since = event.position;
        }
    }

    /// Forgets all events, because some up to `revision` are missing.
    fn skip_to(&mut self, revision: u64) {
        self.recent.clear();
        self.bytes = 0;
        for (number, feed) in &mut self.feeds {
            feed.recent.clear();
            feed.since = (revision, u32::MAX);
            if !std::mem::replace(&mut feed.is_unheard, true) {
                self.unheard.push(*number);
            }
        }
    }

    /// Wakes the watches of feeds with new events, unless the feed rests. Returns when the next
    /// feed has rested; `None` if all watches have been woken.
    fn wake(&mut self) -> Option<Instant> {
        if self.unheard.is_empty() {
            return None;
        }
        let now = Instant::now();
        let mut next = None;
        self.unheard.retain(|number| {
            let Some(feed) = self.feeds.get_mut(number) else { return false };
            if feed.rests_until > now {
                next = next.into_iter().chain([feed.rests_until]).min();
                return true;
            }
            feed.watches.values().for_each(|bell| bell.ring(EVENTS));
            let (then, revision) = std::mem::replace(&mut feed.woken, (now, self.revision));
            let commands = self.revision.saturating_sub(revision).max(1) as f64;
            let load = (commands / (now - then).as_secs_f64() / BUSY_RATE).min(1.0);
            feed.rests_until = now + REST.mul_f64(load) * feed.watches.len() as u32;
            feed.is_unheard = false;
            false
        });
        next
    }
}

/// The feeds and the open watches of a server.
pub(in crate::http) struct Hub {
    feeds: Mutex<Feeds>,
    /// Whether a watch is open.
    wanted: AtomicBool,
    /// Notified when a watch is opened.
    opened: Notify,
    /// Notified when [`Feeds::alarm`] is earlier than before.
    earlier: Notify,
}

impl Hub {
    pub(in crate::http) fn new() -> Arc<Self> {
        Arc::new(Self {
            feeds: Mutex::default(),
            wanted: AtomicBool::new(false),
            opened: Notify::new(),
            earlier: Notify::new(),
        })
    }

    /// The number of open watches.
    pub(in crate::http) fn open_watches(&self) -> usize {
        self.feeds.lock().open
    }

    /// Opens a watch.
    pub(super) fn open(self: &Arc<Self>, filter: &EventFilter) -> Subscription {
        self.subscribe(filter, |number| number as usize % GROUPS)
    }

    /// Opens a long poll.
    pub(in crate::http) fn open_poll(self: &Arc<Self>, filter: &EventFilter) -> Subscription {
        self.subscribe(filter, |_| POLLS)
    }

    fn subscribe(self: &Arc<Self>, filter: &EventFilter, group_of: fn(u64) -> usize) -> Subscription {
        let mut feeds = self.feeds.lock();
        feeds.open += 1;
        self.wanted.store(true, Ordering::Release);
        let bell = Arc::new(Bell { news: AtomicU8::new(0), rung: Notify::new(), opened: Instant::now() });
        let number = feeds.number();
        let keys = Key::all_of(filter);
        for key in &keys {
            let feed = feeds.feed(key);
            if let Some(feed) = feeds.feeds.get_mut(&feed) {
                feed.watches.insert(number, Arc::clone(&bell));
            }
        }
        let group = group_of(number);
        feeds.groups[group].insert(number, Arc::clone(&bell));
        drop(feeds);
        self.opened.notify_one();
        Subscription { hub: Arc::clone(self), number, group, keys: keys.into(), bell }
    }

    fn close(&self, subscription: &Subscription) {
        let mut feeds = self.feeds.lock();
        let feeds = &mut *feeds;
        for key in &subscription.keys {
            let Some(number) = feeds.index.get(key) else { continue };
            let Some(feed) = feeds.feeds.get_mut(&number) else { continue };
            feed.watches.remove(&subscription.number);
            if feed.watches.is_empty() {
                feeds.feeds.remove(&number);
                feeds.index.remove(key);
            }
        }
        feeds.groups[subscription.group].remove(&subscription.number);
        feeds.open -= 1;
        if feeds.open == 0 {
            feeds.recent = VecDeque::new();
            feeds.bytes = 0;
            self.wanted.store(false, Ordering::Release);
        }
    }

    /// Waits until a watch is open.
    pub(super) async fn any_open(&self) {
        while self.open_watches() == 0 {
            self.opened.notified().await;
        }
    }

    /// Asks the watches of a group to send a sign of life.
    pub(super) fn remind(&self, group: usize) {
        self.feeds.lock().groups[group % GROUPS].values().for_each(|bell| bell.ring(REMINDER));
    }

    /// Wakes all watches and long polls, so that they check their tokens.
    pub(super) fn remind_all(&self) {
        self.feeds.lock().groups.iter().flat_map(Watches::values).for_each(|bell| bell.ring(REMINDER));
    }

    /// Wakes the watches of feeds that got events while they rested.
    pub(super) async fn wake_late(&self) -> Infallible {
        loop {
            let next = {
                let mut feeds = self.feeds.lock();
                feeds.alarm = feeds.wake();
                feeds.alarm
            };
            let rested = async {
                match next {
                    Some(next) => tokio::time::sleep_until(next).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = rested => {}
                () = self.earlier.notified() => {}
            }
        }
    }

    /// Ends all watches that have been open for at least `age`.
    pub(super) fn end(&self, age: Duration) {
        let feeds = self.feeds.lock();
        let bells = feeds.groups.iter().flat_map(Watches::values);
        bells.filter(|bell| bell.opened.elapsed() >= age).for_each(|bell| bell.ring(END));
    }
}

impl EventSink for Hub {
    fn wants_events(&self) -> bool {
        self.wanted.load(Ordering::Acquire)
    }

    fn publish(&self, revision: u64, events: Option<&[Vec<u8>]>) {
        let mut feeds = self.feeds.lock();
        let added = events.and_then(|blocks| blocks.iter().try_for_each(|block| feeds.add(block)));
        // A watch may have been opened after the state asked whether there is any.
        if added.is_none() {
            feeds.skip_to(revision);
        }
        feeds.revision = revision;
        let next = feeds.wake();
        if next.is_some_and(|next| feeds.alarm.is_none_or(|alarm| next < alarm)) {
            feeds.alarm = next;
            self.earlier.notify_one();
        }
    }
}

/// An open watch. Dropping it closes the watch.
pub(in crate::http) struct Subscription {
    hub: Arc<Hub>,
    number: u64,
    group: usize,
    keys: Box<[Key]>,
    bell: Arc<Bell>,
}

impl Subscription {
    /// Returns the next events after `after`, if the feeds have them.
    /// The last one may exceed `most_bytes`.
    pub(super) fn next(&self, after: Position, most_bytes: usize) -> Next {
        let feeds = self.hub.feeds.lock();
        let mut next = Vec::new();
        for key in &self.keys {
            let Some(feed) = feeds.index.get(key).and_then(|number| feeds.feeds.get(&number)) else {
                continue;
            };
            if after < feed.since {
                return Next::InTable;
            }
            let first = feed.recent.partition_point(|event| event.position <= after);
            next.extend(feed.recent.range(first..).take(MOST_AT_ONCE).cloned());
        }
        let reached = after.max((feeds.revision, u32::MAX));
        drop(feeds);
        if self.keys.len() > 1 {
            next.sort_unstable_by_key(|event| event.position);
        }
        let found = next.len();
        let mut bytes = 0;
        let taken = next.iter().take(MOST_AT_ONCE).take_while(|event| {
            let fits = bytes < most_bytes;
            bytes += event.size();
            fits
        });
        let taken = taken.count();
        next.truncate(taken);
        // A full feed may have more events than were found.
        let more = next.len() < found || found >= MOST_AT_ONCE;
        let reached = next.last().filter(|_| more).map_or(reached, |last| last.position);
        Next::Events(next, reached)
    }

    /// Waits until there is something to do.
    pub(in crate::http) async fn news(&self) -> News {
        loop {
            let news = self.bell.news.swap(0, Ordering::AcqRel);
            match news {
                0 => self.bell.rung.notified().await,
                news if news & END != 0 => return News::End,
                news if news & EVENTS != 0 => return News::Events,
                _ => return News::Reminder,
            }
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        self.hub.close(self);
    }
}

#[cfg(test)]
mod tests {
    use quorate_service::codec;
    use rand::rngs::StdRng;
    use rand::{Rng, RngExt as _, SeedableRng as _};

    use super::super::CHUNK_BYTES;
    use super::*;

    const TOPICS: [(&str, &str); 4] = [("a", "x"), ("a", "y"), ("b", "x"), ("b", "xz")];

    fn filter(service: &str, topics: &[&str]) -> EventFilter {
        let service = Some(service.to_owned()).filter(|service| !service.is_empty());
        EventFilter {
            service,
            topics: topics.iter().map(ToString::to_string).collect(),
            prefix: String::new(),
        }
    }

    /// The replicated state: all events, and the revision up to which they are applied.
    #[derive(Default)]
    struct State {
        events: Vec<(Position, &'static str, &'static str)>,
        revision: u64,
    }

    impl State {
        /// Applies an entry with up to three events.
        fn apply(&mut self, rng: &mut impl Rng) -> Vec<Vec<u8>> {
            self.revision += 1;
            let mut block = Vec::new();
            for number in 0..rng.random_range(0..4) {
                let (service, topic) = TOPICS[rng.random_range(0..TOPICS.len())];
                let position = (self.revision, number);
                self.events.push((position, service, topic));
                codec::push_item(&(position, service, topic, "1"), &mut block);
            }
            vec![block]
        }
    }

    struct Client {
        subscription: Subscription,
        filter: EventFilter,
        begin: Position,
        after: Position,
        seen: Vec<Position>,
    }

    impl Client {
        /// Reads as a watch does: from the table while the feeds do not go back far enough.
        fn read(&mut self, state: &State) {
            loop {
                match self.subscription.next(self.after, CHUNK_BYTES) {
                    Next::InTable => {
                        self.seen.extend(self.wanted(state, self.after));
                        self.after = self.after.max((state.revision, u32::MAX));
                    }
                    Next::Events(events, next) => {
                        self.seen.extend(events.iter().map(|event| event.position));
                        self.after = next;
                        if events.is_empty() {
                            return;
                        }
                    }
                }
            }
        }

        fn wanted(&self, state: &State, after: Position) -> Vec<Position> {
            let wanted = state.events.iter().filter(|(position, service, topic)| {
                *position > after && self.filter.accepts(service, topic)
            });
            wanted.map(|(position, ..)| *position).collect()
        }
    }

    /// Watches open, read and fall behind at random moments, also between an entry's application
    /// and its publication. Some entries are not collected, as before the first watch or after an
    /// install.
    #[test]
    fn every_watch_gets_each_of_its_events_once_and_in_order() {
        for seed in 0..50 {
            let mut rng = StdRng::seed_from_u64(seed);
            let (hub, mut state, mut clients) = (Hub::new(), State::default(), Vec::<Client>::new());
            let act = |clients: &mut Vec<Client>, state: &State, rng: &mut StdRng| {
                if rng.random_ratio(1, 20) {
                    let service = ["", "a", "b"][rng.random_range(0..3)];
                    let topics = [&[][..], &["x"], &["y", "x", "y"], &["xz"]][rng.random_range(0..4)];
                    let (mut filter, begin) = (filter(service, topics), rng.random_range(0..=state.revision));
                    if topics.is_empty() {
                        filter.prefix = "xz"[..rng.random_range(0..3)].to_owned();
                    }
                    let after = (begin, if rng.random() { 0 } else { u32::MAX });
                    if clients.len() < 8 {
                        let subscription = hub.open(&filter);
                        clients.push(Client { subscription, filter, begin: after, after, seen: Vec::new() });
                    }
                }
                if let Some(client) = clients.len().checked_sub(1).map(|last| rng.random_range(0..=last)) {
                    clients[client].read(state);
                }
            };
            for _ in 0..300 {
                let wanted = hub.wants_events();
                let blocks = state.apply(&mut rng);
                act(&mut clients, &state, &mut rng);
                let lost = rng.random_ratio(1, 50);
                hub.publish(state.revision, Some(&blocks[..]).filter(|_| wanted && !lost));
                act(&mut clients, &state, &mut rng);
            }
            for mut client in clients {
                client.read(&state);
                assert_eq!(
                    client.seen,
                    client.wanted(&state, client.begin),
                    "seed {seed}, {:?}",
                    client.filter
                );
            }
            let feeds = hub.feeds.lock();
            assert_eq!((feeds.open, feeds.feeds.len(), feeds.index.matching("b", "xz").count()), (0, 0, 0));
        }
    }

    #[test]
    fn a_slow_watch_returns_to_the_table_and_the_feeds_stay_small() {
        let hub = Hub::new();
        let (slow, _quiet) = (hub.open(&filter("a", &["x"])), hub.open(&filter("", &["z"])));
        let publish = |revision: u64, topic: &str| {
            let mut block = Vec::new();
            codec::push_item(&((revision, 0u32), "a", topic, "x".repeat(1_000)), &mut block);
            hub.publish(revision, Some(&[block]));
        };
        (1..10_000).for_each(|revision| publish(revision, "other"));
        assert!(
            matches!(slow.next((0, u32::MAX), CHUNK_BYTES), Next::Events(events, (9_999, _)) if events.is_empty())
        );
        (10_000..20_000).for_each(|revision| publish(revision, "x"));
        assert!(matches!(slow.next((9_999, u32::MAX), CHUNK_BYTES), Next::InTable));
        let feeds = hub.feeds.lock();
        assert!(feeds.bytes <= MAX_RECENT.1 && feeds.recent.len() <= MAX_RECENT.0);
    }

    #[test]
    fn a_long_poll_is_reminded_only_to_check_its_token() {
        use futures_util::FutureExt as _;
        let hub = Hub::new();
        let poll = hub.open_poll(&filter("a", &["x"]));
        (0..2 * GROUPS).for_each(|group| hub.remind(group));
        assert_eq!(poll.news().now_or_never(), None);
        hub.remind_all();
        assert_eq!(poll.news().now_or_never(), Some(News::Reminder));
    }

    #[tokio::test(start_paused = true)]
    async fn many_watches_are_woken_at_once_unless_the_server_is_busy() {
        use futures_util::FutureExt as _;
        for (commands, is_woken) in [(1, true), (1_000, false)] {
            let hub = Hub::new();
            let watches = Vec::from_iter((0..5_000).map(|_| hub.open(&filter("a", &["x"]))));
            let mut news = None;
            for revision in [commands, 2 * commands] {
                tokio::time::advance(Duration::from_millis(50)).await;
                let mut block = Vec::new();
                codec::push_item(&((revision, 0u32), "a", "x", "1"), &mut block);
                hub.publish(revision, Some(&[block]));
                news = watches[0].news().now_or_never();
            }
            assert_eq!(news.is_some(), is_woken, "{commands} commands in 50 ms");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_watch_is_woken_for_its_own_events_for_reminders_and_at_its_end() {
        use futures_util::FutureExt as _;
        let hub = Hub::new();
        let (x, y) = (hub.open(&filter("a", &["x"])), hub.open(&filter("a", &["y"])));
        let mut block = Vec::new();
        codec::push_item(&((1u64, 0u32), "a", "x", "1"), &mut block);
        hub.publish(1, Some(&[block]));
        assert_eq!((x.news().now_or_never(), y.news().now_or_never()), (Some(News::Events), None));
        (0..GROUPS).for_each(|group| hub.remind(group));
        assert_eq!(y.news().now_or_never(), Some(News::Reminder));
        hub.end(Duration::from_secs(60));
        assert_eq!(y.news().now_or_never(), None);
        hub.end(Duration::ZERO);
        assert_eq!([x.news().now_or_never(), y.news().now_or_never()], [Some(News::End); 2]);
        // An installed snapshot may contain events for every watch. The feed of x still rests.
        hub.publish(9, None);
        assert_eq!([x.news().now_or_never(), y.news().now_or_never()], [None, Some(News::Events)]);
        let woken = tokio::time::timeout(REST, hub.wake_late()).await;
        assert!(woken.is_err() && x.news().now_or_never() == Some(News::Events));
    }
}

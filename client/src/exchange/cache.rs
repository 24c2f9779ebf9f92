//! A cache of the stocks that were looked up. A watch keeps it up to date.
//!
//! Each entry has a revision, and older data never replaces newer data. So the answer to a slow
//! look-up cannot overwrite a newer push.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_services::exchange::StockRow;
use tokio::time::Instant;

use super::{CacheStats, Stock};
use crate::{Background, Client, Position};

/// The maximum number of entries. Further stocks are not cached.
const MAX_ENTRIES: usize = 10_000;
/// The maximum age of an entry. It limits how outdated an entry can be if the watch has lost its
/// connection without noticing.
const MAX_AGE: Duration = Duration::from_secs(5);
/// The pause before a failed watch is started again.
const PAUSE: Duration = Duration::from_millis(200);

#[derive(Debug)]
pub(super) struct Cache {
    kept: Mutex<Kept>,
    hits: AtomicU64,
    misses: AtomicU64,
    pushes: AtomicU64,
    watching: Mutex<Option<Background>>,
}

#[derive(Debug, Default)]
struct Kept {
    /// Entries older than this revision may be out of date. It is the revision at which the watch
    /// started, or that of the last known change. It is absent while there is no watch, and then
    /// the cache keeps nothing.
    since: Option<u64>,
    entries: HashMap<String, Entry>,
}

impl Kept {
    fn has_changed(&mut self, revision: u64) {
        self.since = self.since.map(|since| since.max(revision));
    }
}

#[derive(Debug)]
struct Entry {
    /// The revision of the newest known change. Older data is ignored.
    revision: u64,
    /// The stock, and when it was looked up or pushed. `None` while a look-up is in progress.
    stock: Option<(StockRow, Instant)>,
}

/// Keeps the cache up to date until it is dropped.
async fn follow(client: Client, watched: Weak<Cache>) {
    // After a panic of this task, pushes may have been missed.
    if let Some(cache) = watched.upgrade() {
        cache.stop();
    }
    loop {
        // The watch must begin at a revision that is known before the first entry is filled in.
        let Ok(now) = client.applied_revision().await else {
            tokio::time::sleep(PAUSE).await;
            continue;
        };
        let mut watch = client.watch("exchange", &[], Some(Position::after(now.data)));
        match watched.upgrade() {
            Some(cache) => cache.kept.lock().since = Some(now.data),
            None => return,
        }
        loop {
            let event = watch.next().await;
            let Some(cache) = watched.upgrade() else { return };
            match event {
                Ok(event) => cache.pushed(event.position.revision, &event.topic, event.data),
                Err(_) => {
                    cache.stop();
                    drop(cache);
                    tokio::time::sleep(PAUSE).await;
                    break;
                }
            }
        }
    }
}

impl Cache {
    pub(super) fn start(client: Client) -> Arc<Self> {
        let cache = Arc::new(Self {
            kept: Mutex::default(),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            pushes: AtomicU64::new(0),
            watching: Mutex::new(None),
        });
        let watched = Arc::downgrade(&cache);
        let task = Background::restarting("watching the exchange", move || {
            follow(client.clone(), Weak::clone(&watched))
        });
        *cache.watching.lock() = Some(task);
        cache
    }

    /// Clears the cache, because no watch keeps it up to date.
    fn stop(&self) {
        *self.kept.lock() = Kept::default();
    }

    pub(super) fn get(&self, name: &str) -> Option<Stock> {
        let kept = self.kept.lock();
        let entry = kept.entries.get(name);
        let found = entry.and_then(|entry| Some((entry.stock.as_ref()?, entry.revision)));
        let stock = found
            .filter(|((_, at), _)| at.elapsed() < MAX_AGE)
            .map(|((row, _), revision)| Stock { row: row.clone(), revision });
        let count = if stock.is_some() { &self.hits } else { &self.misses };
        count.fetch_add(1, Ordering::Relaxed);
        stock
    }

    /// Prepares a look-up of this stock in the cluster. From now on, pushes update its entry.
    /// Returns whether the answer may be cached.
    pub(super) fn ask(&self, name: &str) -> bool {
        let Kept { since, entries } = &mut *self.kept.lock();
        let Some(since) = *since else { return false };
        if entries.len() >= MAX_ENTRIES && !entries.contains_key(name) {
            return false;
        }
        // An answer from before the start of the watch may be outdated.
        entries.entry(name.to_owned()).or_insert(Entry { revision: since, stock: None });
        true
    }

    /// Caches the answer to a look-up that began at `asked`. The age of the entry counts from then.
    pub(super) fn fill(&self, name: &str, stock: &Stock, asked: Instant) {
        let mut kept = self.kept.lock();
        if let Some(entry) = kept.entries.get_mut(name).filter(|entry| entry.revision <= stock.revision) {
            *entry = Entry { revision: stock.revision, stock: Some((stock.row.clone(), asked)) };
        }
    }

    /// Removes the entry of a look-up that failed. `since` still has the revision of the newest
    /// known change.
    pub(super) fn forget(&self, name: &str) {
        let mut kept = self.kept.lock();
        if kept.entries.get(name).is_some_and(|entry| entry.stock.is_none()) {
            kept.entries.remove(name);
        }
    }

    /// Removes outdated data after a command of this client has changed one stock, or all if `name`
    /// is `None`.
    pub(super) fn changed(&self, name: Option<&str>, revision: u64) {
        let mut kept = self.kept.lock();
        kept.has_changed(revision);
        let entries = kept.entries.iter_mut().filter(|(key, _)| name.is_none_or(|name| name == *key));
        for (_, entry) in entries.filter(|(_, entry)| entry.revision < revision) {
            *entry = Entry { revision, stock: None };
        }
    }

    pub(super) fn stocks(&self) -> Vec<Stock> {
        let stock =
            |entry: &Entry| Some(Stock { row: entry.stock.as_ref()?.0.clone(), revision: entry.revision });
        let mut stocks: Vec<Stock> = self.kept.lock().entries.values().filter_map(stock).collect();
        stocks.sort_unstable_by(|one, other| one.row.name.cmp(&other.row.name));
        stocks
    }

    pub(super) fn stats(&self) -> CacheStats {
        let count = |count: &AtomicU64| count.load(Ordering::Relaxed);
        CacheStats { hits: count(&self.hits), misses: count(&self.misses), pushes: count(&self.pushes) }
    }

    /// Updates a stock's entry with a pushed event, which contains the new state. The event's topic
    /// is the stock's name.
    fn pushed(&self, revision: u64, name: &str, data: serde_json::Value) {
        let mut kept = self.kept.lock();
        kept.has_changed(revision);
        // The events of an atomic batch share their revision, and the last one counts.
        let Some(entry) = kept.entries.get_mut(name).filter(|entry| entry.revision <= revision) else {
            return;
        };
        self.pushes.fetch_add(1, Ordering::Relaxed);
        // The event of a deleted stock has no price, so this returns `None`.
        let row = serde_json::from_value::<StockRow>(data).ok();
        *entry = Entry { revision, stock: row.map(|row| (row, Instant::now())) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cache() -> Cache {
        Cache {
            kept: Mutex::new(Kept { since: Some(1), entries: HashMap::new() }),
            hits: AtomicU64::new(0),
            misses: AtomicU64::new(0),
            pushes: AtomicU64::new(0),
            watching: Mutex::new(None),
        }
    }

    fn fill(cache: &Cache, stock: &Stock) {
        cache.fill("A", stock, Instant::now());
    }

    fn stock(quantity: u64, revision: u64) -> Stock {
        Stock { row: StockRow { name: "A".to_owned(), price: 1, quantity, volume: 0 }, revision }
    }

    fn push(cache: &Cache, quantity: u64, revision: u64) {
        cache.pushed(revision, "A", serde_json::to_value(stock(quantity, revision).row).unwrap());
    }

    #[test]
    fn the_last_event_of_a_revision_counts() {
        let cache = cache();
        cache.ask("A");
        fill(&cache, &stock(80, 3));
        push(&cache, 70, 4);
        push(&cache, 60, 4);
        assert_eq!(cache.get("A"), Some(stock(60, 4)));
    }

    #[test]
    fn a_late_answer_does_not_overwrite_a_newer_push() {
        let cache = cache();
        push(&cache, 9, 4);
        assert_eq!(cache.get("A"), None, "it was not looked up");
        assert!(cache.ask("A"));
        push(&cache, 7, 6);
        fill(&cache, &stock(8, 5));
        assert_eq!(cache.get("A"), Some(stock(7, 6)));
        push(&cache, 8, 5);
        assert_eq!(cache.get("A"), Some(stock(7, 6)), "a late push is ignored");
        fill(&cache, &stock(6, 7));
        assert_eq!(cache.get("A"), Some(stock(6, 7)));
        assert!(cache.ask("B"));
        assert_eq!(cache.stocks(), [stock(6, 7)], "a look-up in progress is not listed");
        assert_eq!(cache.stats(), CacheStats { hits: 3, misses: 1, pushes: 1 });
    }

    #[test]
    fn data_from_before_a_known_change_is_not_cached() {
        let cache = cache();
        assert!(cache.ask("A"));
        fill(&cache, &stock(9, 2));
        // The client itself has sent an order, at revision 12. The next look-up fails.
        cache.changed(Some("A"), 12);
        assert_eq!(cache.get("A"), None);
        assert!(cache.ask("A"));
        cache.forget("A");
        assert!(cache.ask("A"));
        fill(&cache, &stock(9, 5));
        assert_eq!(cache.get("A"), None, "from before the order");
        fill(&cache, &stock(8, 12));
        assert_eq!(cache.get("A"), Some(stock(8, 12)));
        // A new catalog changes all stocks.
        cache.changed(None, 13);
        assert_eq!(cache.get("A"), None);
        // The age of an answer counts from the start of its look-up.
        let Some(long_ago) = Instant::now().checked_sub(MAX_AGE) else { return };
        cache.fill("A", &stock(7, 14), long_ago);
        assert_eq!(cache.get("A"), None);
    }

    #[test]
    fn nothing_is_cached_without_a_watch() {
        let cache = cache();
        assert!(cache.ask("A"));
        fill(&cache, &stock(1, 1));
        cache.stop();
        assert_eq!(cache.get("A"), None);
        assert!(!cache.ask("A"));
        fill(&cache, &stock(1, 1));
        assert_eq!(cache.get("A"), None);
        // After the start of a new watch, answers from before it may be outdated.
        cache.kept.lock().since = Some(5);
        assert!(cache.ask("A"));
        fill(&cache, &stock(1, 4));
        assert_eq!(cache.get("A"), None);
        fill(&cache, &stock(1, 5));
        assert_eq!(cache.get("A"), Some(stock(1, 5)));
    }
}

//! Copies of short rows of the store. To find a row in a large store takes several microseconds,
//! because each step of the search waits for memory. Here, the search is one step.

use std::hash::BuildHasher as _;

use super::overlay::Value;
use super::row_key::{RowKey, ShortKey};

/// Maximum size of the cache, in bytes.
const CACHE_BYTES: usize = 64 << 20;
/// Number of slots in which a row can be.
const WAYS: usize = 4;
const FIRST_SLOTS: usize = 1_024;
/// Maximum length of a cached value, such as a number.
const VALUE_BYTES: usize = 16;

/// A row: its key, the length of the value, and the value. As large as a line of the processor's
/// cache. All zero: empty, because no key is empty.
type Slot = [u64; 8];
const EMPTY: Slot = [0; 8];

/// A cache of rows with short keys and values. It grows with the number of rows.
pub(super) struct RowCache {
    /// The number of slots is a power of two.
    slots: Vec<Slot>,
    max_slots: usize,
    used: usize,
    /// Chooses the row to replace when all slots of a new row are in use.
    turn: usize,
    /// Has a random seed, because clients could choose keys that collide.
    hasher: foldhash::fast::RandomState,
}

impl Default for RowCache {
    fn default() -> Self {
        Self::new(FIRST_SLOTS, CACHE_BYTES / size_of::<Slot>())
    }
}

impl RowCache {
    fn new(slots: usize, max_slots: usize) -> Self {
        let hasher = foldhash::fast::RandomState::default();
        Self { slots: vec![EMPTY; slots], max_slots, used: 0, turn: 0, hasher }
    }

    /// The value of the row, if the cache has it.
    pub(super) fn get(&self, key: &RowKey) -> Option<Value> {
        let key = key.short()?;
        let first = self.first(&key);
        let slot = self.slots[first..first + WAYS].iter().find(|slot| has(slot, &key))?;
        let bytes = [slot[6].to_le_bytes(), slot[7].to_le_bytes()];
        let length = (slot[5] >> 32) as usize;
        Some(Value::from_slice(&bytes.as_flattened()[..length]))
    }

    /// Records that the store has this value, or no such row. Long rows are not kept.
    pub(super) fn set(&mut self, key: &RowKey, value: Option<&[u8]>) {
        let Some(key) = key.short() else { return };
        let first = self.first(&key);
        let slots = &mut self.slots[first..first + WAYS];
        let index = slots.iter().position(|slot| has(slot, &key));
        let Some(value) = value.filter(|value| value.len() <= VALUE_BYTES) else {
            if let Some(index) = index {
                slots[index] = EMPTY;
                self.used -= 1;
            }
            return;
        };
        let index = index.unwrap_or_else(|| {
            let empty = slots.iter().position(|slot| *slot == EMPTY);
            self.used += usize::from(empty.is_some());
            self.turn += 1;
            empty.unwrap_or(self.turn % WAYS)
        });
        let mut bytes = [0; VALUE_BYTES];
        bytes[..value.len()].copy_from_slice(value);
        let value_words = u128::from_le_bytes(bytes);
        let slot = &mut slots[index];
        slot[..6].copy_from_slice(&key);
        slot[5] |= (value.len() as u64) << 32;
        (slot[6], slot[7]) = (value_words as u64, (value_words >> 64) as u64);
        if self.used > self.slots.len() / 2 && self.slots.len() < self.max_slots {
            // Begins anew, because to move many rows would block the server for too long.
            *self = Self::new(2 * self.slots.len(), self.max_slots);
        }
    }

    /// The first slot in which the row can be.
    fn first(&self, key: &ShortKey) -> usize {
        let sets = self.slots.len() / WAYS;
        (self.hasher.hash_one(key) as usize & (sets - 1)) * WAYS
    }
}

fn has(slot: &Slot, key: &ShortKey) -> bool {
    slot[..5] == key[..5] && slot[5] as u32 == key[5] as u32
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(n: u64) -> RowKey {
        RowKey::from(format!("counter\0counters\0{n}").as_bytes())
    }

    #[test]
    fn keeps_short_rows_until_they_change() {
        let mut cache = RowCache::default();
        let long = RowKey::from(&[b'k'; 41][..]);
        for value in [&b""[..], b"1", &[7; VALUE_BYTES]] {
            cache.set(&key(1), Some(value));
            cache.set(&long, Some(value));
            assert_eq!(cache.get(&key(1)).as_deref(), Some(value));
            assert_eq!((cache.get(&key(2)), cache.get(&long)), (None, None));
        }
        for gone in [None, Some(&[7; VALUE_BYTES + 1][..])] {
            cache.set(&key(1), Some(b"1"));
            cache.set(&key(1), gone);
            assert_eq!((cache.get(&key(1)), cache.used), (None, 0));
        }
        // Keys that differ only in zeros at their end.
        cache.set(&RowKey::from(&b"a"[..]), Some(b"1"));
        assert_eq!(cache.get(&RowKey::from(&b"a\0"[..])), None);
    }

    #[test]
    fn grows_with_the_rows_up_to_its_limit() {
        let max = 8 * FIRST_SLOTS;
        let mut cache = RowCache::new(FIRST_SLOTS, max);
        let rows = 5 * max as u64;
        (0..rows).for_each(|n| cache.set(&key(n), Some(&n.to_le_bytes())));
        assert_eq!(cache.slots.len(), max);
        let kept = (0..rows).filter(|n| match cache.get(&key(*n)) {
            Some(value) => value[..] == n.to_le_bytes(),
            None => false,
        });
        assert_eq!(kept.count(), cache.used);
        assert!(cache.used > max * 9 / 10, "{}", cache.used);
    }
}

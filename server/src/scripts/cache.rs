//! The scripts that clients may call by their SHA-1.
//!
//! When the cache is full, the principal with the largest share loses the script that it has not used
//! for longest. So a client that sends ever new scripts displaces only its own.

use std::collections::BTreeMap;

use quorate_lua::Script;

/// The total size of the sources.
const CAPACITY: usize = 16 << 20;
/// A script counts with at least this size, which limits their number to 4,096.
const MIN_SIZE: usize = 4 << 10;

#[derive(Default)]
pub(super) struct Cache {
    scripts: BTreeMap<String, Cached>,
    /// The size of each principal's scripts. There is no entry for 0 bytes.
    shares: BTreeMap<u64, usize>,
    /// Counts the uses.
    clock: u64,
}

struct Cached {
    script: Script,
    principal: u64,
    used: u64,
}

impl Cache {
    /// Returns the script with this SHA-1, in lower case.
    pub(super) fn get(&mut self, sha: &str) -> Option<Script> {
        let cached = self.scripts.get_mut(sha)?;
        self.clock += 1;
        cached.used = self.clock;
        Some(cached.script.clone())
    }

    pub(super) fn insert(&mut self, script: &Script, principal: u64) {
        if self.get(script.sha()).is_some() {
            return;
        }
        self.clock += 1;
        let cached = Cached { script: script.clone(), principal, used: self.clock };
        self.scripts.insert(script.sha().to_owned(), cached);
        *self.shares.entry(principal).or_default() += size(script);
        while self.shares.values().sum::<usize>() > CAPACITY && self.evict().is_some() {}
    }

    pub(super) fn count(&self) -> usize {
        self.scripts.len()
    }

    pub(super) fn clear(&mut self) {
        *self = Self::default();
    }

    fn evict(&mut self) -> Option<()> {
        let (&principal, share) = self.shares.iter_mut().max_by_key(|(_, share)| **share)?;
        let own = self.scripts.values().filter(|cached| cached.principal == principal);
        let oldest = own.min_by_key(|cached| cached.used)?.script.clone();
        self.scripts.remove(oldest.sha());
        *share -= size(&oldest);
        if *share == 0 {
            self.shares.remove(&principal);
        }
        Some(())
    }
}

fn size(script: &Script) -> usize {
    script.source().len().max(MIN_SIZE)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_of_scripts_displaces_only_the_unused_ones_of_its_principal() {
        let script = |number: usize| Script::new(format!("return {number}").into()).unwrap();
        let (mut cache, most) = (Cache::default(), CAPACITY / MIN_SIZE);
        let (others, used, unused) = (script(0), script(1), script(2));
        cache.insert(&others, 7);
        for number in 1..most + 10 {
            cache.insert(&script(number), 8);
            assert!(cache.get(used.sha()).is_some(), "after {number}");
        }
        assert!(cache.get(others.sha()).is_some() && cache.get(unused.sha()).is_none());
        assert_eq!(cache.count(), most);
    }
}

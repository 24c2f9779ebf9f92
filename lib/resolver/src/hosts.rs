//! The file that keeps addresses across a restart. Each line has an address and a name, as in
//! `/etc/hosts`. It is only a cache: what cannot be read is skipped, and the first successful look-up
//! of a name replaces its addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::Path;

use crate::{Resolver, entry_of, name_of};

/// The name of the file.
pub const FILE: &str = "hosts.cache";

impl Resolver {
    /// Reads the file in `dir`, and uses it for the names that have no address yet.
    pub fn load(&self, dir: &Path) {
        let text = quorate_text::read_tidy(dir.join(FILE)).unwrap_or_default();
        let mut stored = BTreeMap::<String, Vec<IpAddr>>::new();
        for line in text.lines() {
            let mut words = line.split_once('#').map_or(line, |(line, _)| line).split_whitespace();
            let Some(Ok(address)) = words.next().map(str::parse::<IpAddr>) else { continue };
            words.filter_map(storable).for_each(|name| stored.entry(name).or_default().push(address));
        }
        let mut entries = self.0.entries.lock();
        for (name, addresses) in stored {
            let entry = entry_of(&mut entries, &name);
            if entry.addresses.is_empty() {
                entry.addresses = addresses;
            }
        }
    }

    /// Returns the text of the file for `hosts`. It is sorted, because name servers rotate addresses.
    pub fn dump(&self, hosts: &[&str]) -> String {
        let mut lines = BTreeSet::new();
        for name in hosts.iter().copied().filter_map(storable) {
            lines.extend(self.cached(&name).into_iter().flatten().map(|address| (name.clone(), address)));
        }
        lines.iter().map(|(name, address)| format!("{address} {name}\n")).collect()
    }
}

/// No file may redirect `localhost`, because callers send secrets there without TLS.
fn storable(host: &str) -> Option<String> {
    name_of(host).filter(|name| name != "localhost")
}

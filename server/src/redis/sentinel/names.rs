//! The names under which the master is listed and announced.
//!
//! A question that contains a name is answered whatever the name is. But redis-py looks for its name in
//! the list of all masters, and ioredis looks for it in announcements.

use std::collections::VecDeque;

use parking_lot::Mutex;
use quorate_machine::{Settings, secrets};

/// The names that are always listed. Redis's manual uses the first one.
const BUILT_IN: [&str; 2] = ["mymaster", "quorate"];
/// Maximum number of names that are listed only because clients have asked for them.
const MAX_ASKED: usize = 32;

/// The names that clients have asked this server for, the latest one last.
#[derive(Default)]
pub(super) struct Names(Mutex<VecDeque<String>>);

impl Names {
    /// Lists a name from now on, if other clients may see it.
    pub(super) fn note(&self, name: &[u8]) {
        let is_fit = |name: &&str| Settings::is_redis_master_name(name) && !secrets::contains(name);
        let Some(name) = std::str::from_utf8(name).ok().filter(is_fit) else { return };
        let mut asked = self.0.lock();
        asked.retain(|other| other != name);
        if asked.len() == MAX_ASKED {
            asked.pop_front();
        }
        asked.push_back(name.to_owned());
    }

    /// All names in order, with the `configured` ones.
    pub(super) fn list(&self, mut configured: Vec<String>) -> Vec<String> {
        configured.extend(BUILT_IN.map(str::to_owned));
        configured.extend(self.0.lock().iter().cloned());
        configured.sort();
        configured.dedup();
        configured
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn asked_names_are_limited_and_displace_no_configured_one() {
        let names = Names::default();
        for n in 0..=MAX_ASKED {
            names.note(format!("n{n}").as_bytes());
            names.note(b"n0");
        }
        for unfit in [&b""[..], b"a b", b"\xff", &[b'x'; 1_000]] {
            names.note(unfit);
        }
        let listed = names.list(vec!["cache".to_owned(), "mymaster".to_owned()]);
        assert_eq!(listed.len(), MAX_ASKED + 3);
        assert_eq!(listed[..4], ["cache", "mymaster", "n0", "n10"]);
    }
}

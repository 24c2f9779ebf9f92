//! Where the members are now, and how a link connects to one.

use std::collections::{BTreeSet, HashMap};
use std::io;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use quorate_storage::raft_types::NodeId;

use super::spares::Spares;
use crate::transport::{self, Dial};

/// The current addresses of the members.
///
/// A member that has moved is reached at the address where it was found, until the membership lists
/// a new address for it. openraft keeps a link, with the address from its creation, for as long as
/// this server leads, so links look the address up here each time they connect.
#[derive(Clone, Default)]
pub(crate) struct Addresses(Arc<Mutex<HashMap<NodeId, Moved>>>);

/// The address where a member was found.
#[derive(Default)]
struct Moved {
    /// The address that the membership listed at that time.
    listed: String,
    found: String,
    /// All addresses that the membership has listed at such a time. A link may still have any of them.
    former: BTreeSet<String>,
}

impl Addresses {
    /// Records that a member was found at `peer`, while the membership lists it at `listed`.
    /// Returns true if the address is new.
    pub(crate) fn found(&self, id: NodeId, listed: &str, peer: &str) -> bool {
        let is_new = self.of(id, listed) != peer;
        let mut known = self.0.lock();
        let moved = known.entry(id).or_default();
        (moved.listed, moved.found) = (listed.to_owned(), peer.to_owned());
        moved.former.insert(listed.to_owned());
        is_new
    }

    /// Returns the address to use for a member that the membership lists at `listed`.
    pub(crate) fn of(&self, id: NodeId, listed: &str) -> String {
        let known = self.0.lock();
        known.get(&id).filter(|moved| moved.listed == listed).map_or(listed, |moved| &moved.found).to_owned()
    }

    /// Returns the address to use for a link that was created with `first`, perhaps several moves ago.
    fn of_link(&self, id: NodeId, first: &str) -> String {
        let known = self.0.lock();
        known
            .get(&id)
            .filter(|moved| moved.former.contains(first))
            .map_or(first, |moved| &moved.found)
            .to_owned()
    }
}

/// Connects to one member at its current address.
pub(super) struct DialMember {
    pub(super) dial: Arc<dyn Dial>,
    pub(super) addresses: Addresses,
    pub(super) spares: Spares,
    pub(super) id: NodeId,
}

impl Dial for DialMember {
    fn dial<'a>(&'a self, peer: &'a str) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
        self.dial_node(peer, self.id)
    }

    fn dial_node<'a>(
        &'a self,
        peer: &'a str,
        id: NodeId,
    ) -> BoxFuture<'a, io::Result<Box<dyn transport::Stream>>> {
        let now = self.addresses.of_link(self.id, peer);
        Box::pin(async move {
            match self.spares.take(self.id, &now).await {
                Some(stream) => Ok(stream),
                None => self.dial.dial_node(&now, id).await,
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_follows_every_move() {
        let addresses = Addresses::default();
        for (listed, now) in [("a", "b"), ("b", "c"), ("c", "a"), ("d", "d")] {
            addresses.found(2, listed, now);
            assert_eq!([addresses.of_link(2, "a"), addresses.of_link(2, listed)], [now; 2]);
        }
        assert_eq!(addresses.of_link(2, "e"), "e");
    }

    #[test]
    fn a_found_address_is_used_until_the_membership_lists_a_new_one() {
        let addresses = Addresses::default();
        assert_eq!(addresses.of(2, "old"), "old");
        assert!(!addresses.found(2, "old", "old") && addresses.found(2, "old", "new"));
        assert!(!addresses.found(2, "old", "new"), "the address is already known");
        assert_eq!([addresses.of(2, "old"), addresses.of(3, "old")], ["new", "old"]);
        assert_eq!(addresses.of(2, "newer"), "newer");
        assert!(addresses.found(2, "newer", "newest") && addresses.of(2, "newer") == "newest");
    }
}

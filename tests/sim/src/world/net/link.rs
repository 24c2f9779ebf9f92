//! The faults of the way from one host to another. Each direction has its own.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

use crate::world::host::Host;

thread_local! {
    static LINKS: RefCell<BTreeMap<(Host, Host), Link>> = const { RefCell::new(BTreeMap::new()) };
}

/// The default has no faults.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Link {
    /// All packets are lost.
    pub(crate) cut: bool,
    /// Each packet takes this much longer.
    pub(crate) distance: Duration,
    /// Each connection is slower by its own share of this.
    pub(crate) delay: Duration,
    /// Nothing arrives before this time. Then the connections resume one by one, within `spread`.
    pub(crate) held_until: Duration,
    pub(crate) spread: Duration,
}

pub(super) fn link(from: Host, to: Host) -> Link {
    LINKS.with_borrow(|links| links.get(&(from, to)).copied().unwrap_or_default())
}

/// Does nothing to the loopback interface.
pub(crate) fn change_link(from: Host, to: Host, change: impl FnOnce(&mut Link)) {
    if from != to {
        LINKS.with_borrow_mut(|links| change(links.entry((from, to)).or_default()));
    }
}

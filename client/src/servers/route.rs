//! The servers that one request tries.

use std::sync::Arc;

use reqwest::Url;

use super::parse;

/// The servers that one request tries, in order.
#[derive(Debug, Clone)]
pub(crate) struct Route {
    urls: Arc<Vec<Url>>,
    at: usize,
    /// Whether the client knows further addresses, which a probe may add.
    is_partial: bool,
    hints: u32,
    /// Whether the request may only use the current server.
    pinned: bool,
    /// Whether the caller has chosen that server by its name.
    named: bool,
    /// The servers that this request could not reach. The next hint to one of them is ignored.
    failed: Vec<Url>,
}

/// How many hints one request follows without a pause. So two servers that send hints to each other
/// cannot keep a client busy.
const HINTS_AT_ONCE: u32 = 3;

impl Route {
    pub(super) fn new(urls: Vec<Url>, is_partial: bool) -> Self {
        debug_assert!(!urls.is_empty(), "a route needs a server");
        let urls = Arc::new(urls);
        Self { urls, at: 0, is_partial, hints: 0, pinned: false, named: false, failed: Vec::new() }
    }

    /// Returns a route with only one server.
    pub(crate) fn only(url: Url) -> Self {
        Self { pinned: true, ..Self::new(vec![url], false) }
    }

    /// Returns a route with only the server that the caller has named.
    pub(crate) fn named(url: Url) -> Self {
        Self { named: true, ..Self::only(url) }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.named
    }

    /// Takes over the servers of a newer route. Those that stay keep their turns.
    pub(crate) fn update(&mut self, newer: &Self) {
        let (before, from_here) = self.urls.split_at(self.at);
        let kept = from_here.iter().chain(before).filter(|url| newer.urls.contains(url));
        let added = newer.urls.iter().filter(|url| !self.urls.contains(url));
        let urls = kept.chain(added).cloned().collect();
        (self.urls, self.at, self.is_partial) = (Arc::new(urls), 0, newer.is_partial);
    }

    pub(crate) fn is_partial(&self) -> bool {
        self.is_partial
    }

    pub(crate) fn is_pinned(&self) -> bool {
        self.pinned
    }

    pub(crate) fn current(&self) -> &Url {
        &self.urls[self.at]
    }

    pub(crate) fn urls(&self) -> &[Url] {
        &self.urls
    }

    pub(crate) fn len(&self) -> usize {
        self.urls.len()
    }

    /// Records that the current server cannot be reached, and moves to the next one.
    pub(crate) fn leave(&mut self) {
        let current = self.current().clone();
        if !self.failed.contains(&current) {
            self.failed.push(current);
        }
        self.next();
    }

    pub(crate) fn next(&mut self) {
        self.at = (self.at + 1) % self.urls.len();
    }

    /// Moves to the address in a server's hint, if the route has it. Returns whether the request may
    /// try it without a pause.
    pub(crate) fn follow(&mut self, hint: &str) -> bool {
        let Ok(url) = parse(hint) else {
            self.next();
            return false;
        };
        if self.pinned {
            return false;
        }
        // The client may be unable to reach the address that the primary advertises. Another
        // address of the same server may work.
        let failed = self.failed.iter().position(|failed| *failed == url).map(|at| self.failed.remove(at));
        let at = self.urls.iter().position(|other| *other == url);
        let Some(at) = at.filter(|at| *at != self.at && failed.is_none()) else {
            self.next();
            return false;
        };
        self.at = at;
        self.hints += 1;
        self.hints <= HINTS_AT_ONCE
    }
}

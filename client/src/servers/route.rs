//! The servers that one request tries.

use std::sync::Arc;

use reqwest::Url;

use super::{MEMBERS_MAX, parse};

/// The servers that one request tries, in order.
#[derive(Debug)]
pub(crate) struct Route {
    urls: Arc<Vec<Url>>,
    at: usize,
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
    pub(super) fn new(urls: Arc<Vec<Url>>) -> Self {
        Self { urls, at: 0, hints: 0, pinned: false, named: false, failed: Vec::new() }
    }

    /// Returns a route with only one server.
    pub(crate) fn only(url: Url) -> Self {
        Self { pinned: true, ..Self::new(Arc::new(vec![url])) }
    }

    /// Returns a route with only the server that the caller has named.
    pub(crate) fn named(url: Url) -> Self {
        Self { named: true, ..Self::only(url) }
    }

    pub(crate) fn is_named(&self) -> bool {
        self.named
    }

    /// Appends the servers that the route lacks.
    pub(crate) fn extend(&mut self, urls: Vec<Url>) {
        for url in urls {
            if !self.urls.contains(&url) && self.urls.len() < MEMBERS_MAX {
                Arc::make_mut(&mut self.urls).push(url);
            }
        }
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

    /// Moves to the address in a server's hint. Returns whether the request may try it without a
    /// pause.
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
        if self.current() == &url || failed.is_some() {
            self.next();
            return false;
        }
        match self.urls.iter().position(|other| other == &url) {
            Some(at) => self.at = at,
            None => {
                let urls = Arc::make_mut(&mut self.urls);
                urls.truncate(MEMBERS_MAX - 1);
                urls.push(url);
                self.at = urls.len() - 1;
            }
        }
        self.hints += 1;
        self.hints <= HINTS_AT_ONCE
    }
}

//! Binds a client to one cluster: the first one that answers, or the one that the caller has set.
//!
//! Session ids, watch positions and fencing tokens are only valid in one cluster. So a client sends
//! the cluster's id with every request, and rejects answers from other clusters.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate_api::headers;
use reqwest::StatusCode;
use reqwest::header::HeaderMap;

/// The id of a client's cluster. Once it is known, it never changes.
#[derive(Debug, Default)]
pub struct Pin {
    id: OnceLock<String>,
    has_answered: AtomicBool,
}

impl Pin {
    /// Binds the client to this cluster, or with `None` to the first one that answers.
    pub fn to(id: Option<String>) -> Self {
        Self { id: id.map_or_else(OnceLock::new, OnceLock::from), has_answered: AtomicBool::new(false) }
    }

    /// The cluster's id, if it is known yet.
    pub fn id(&self) -> Option<&str> {
        self.id.get().map(String::as_str)
    }

    /// Whether any server has ever answered, even with an error.
    pub fn has_answered(&self) -> bool {
        self.has_answered.load(Ordering::Relaxed)
    }

    /// Checks the cluster id of a response. The first successful response sets the client's
    /// cluster. Error responses do not set it, because they may come from a detector or a peer port
    /// at a wrong address. A response without an id is accepted, because a proxy may drop the header.
    ///
    /// # Errors
    /// The id in the response, if it is another cluster's.
    pub fn check(&self, status: StatusCode, headers: &HeaderMap) -> Result<(), String> {
        let id = headers.get(headers::CLUSTER).and_then(|id| id.to_str().ok()).filter(|id| is_cluster_id(id));
        if !self.has_answered() && (id.is_some() || status.is_success()) {
            self.has_answered.store(true, Ordering::Relaxed);
        }
        let Some(id) = id else { return Ok(()) };
        if self.id().is_none() && !status.is_success() {
            return Ok(());
        }
        self.check_id(id)
    }

    /// Checks a cluster id from another source in the same way.
    pub fn check_id(&self, id: &str) -> Result<(), String> {
        let ours = self.id.get_or_init(|| id.to_ascii_lowercase());
        if id.eq_ignore_ascii_case(ours) { Ok(()) } else { Err(id.to_owned()) }
    }
}

/// Whether `text` is a valid cluster id: 32 hexadecimal digits.
pub fn is_cluster_id(text: &str) -> bool {
    text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use reqwest::header::HeaderName;

    use super::*;

    #[test]
    fn the_first_cluster_that_answers_is_used() {
        let name = HeaderName::from_static(headers::CLUSTER);
        let headers = |id: &str| HeaderMap::from_iter([(name.clone(), id.parse().unwrap())]);
        let (ok, error) = (StatusCode::OK, StatusCode::NOT_FOUND);
        let (a, b) = ("a".repeat(32), "b".repeat(32));
        let pin = Pin::default();
        assert_eq!((pin.check(ok, &HeaderMap::new()), pin.check(ok, &headers("page"))), (Ok(()), Ok(())));
        assert_eq!(pin.check(error, &headers(&b)), Ok(()));
        assert_eq!(pin.id(), None);
        assert_eq!(pin.check(ok, &headers(&a)), Ok(()));
        assert_eq!(pin.id(), Some(&*a));
        assert_eq!(pin.check(ok, &headers(&b)), Err(b.clone()));
        assert_eq!(pin.check(error, &headers(&b)), Err(b.clone()));
        assert_eq!(pin.check(ok, &headers(&a.to_uppercase())), Ok(()));
        assert_eq!(Pin::to(Some(b)).check(ok, &headers(&a)), Err(a));
    }
}

//! The header `Quorate-Cluster`: the cluster's id on every request and response.
//!
//! A client keeps the id from its first response, and sends it with every request. So a wrong
//! cluster executes nothing, even if the client's cluster was replaced or its servers belong to two
//! clusters.

use std::fmt;
use std::path::Path;

use axum::http::{HeaderMap, HeaderName, HeaderValue};
use axum::response::Response;
use quorate_api::headers;
use quorate_api::problem::code;
use quorate_storage::fs::{FileSystem, Os};
use quorate_storage::identity::{Identity, valid_cluster_id};

use crate::problem::ErrorResponse;

/// The header's name.
pub(crate) const HEADER: HeaderName = HeaderName::from_static(headers::CLUSTER);

/// The id of the cluster that this process belongs to or watches, as a header value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClusterHeader(HeaderValue);

impl ClusterHeader {
    /// Returns `None` if `id` is not a valid cluster id.
    pub fn new(id: &str) -> Option<Self> {
        HeaderValue::from_str(id).ok().filter(|_| valid_cluster_id(id)).map(Self)
    }

    /// Reads the id from a server's data directory. Returns `None` while the server is joining, and
    /// if the directory cannot be read: the start of the server reports that error.
    pub fn of_directory(dir: &Path) -> Option<Self> {
        Self::of_directory_on(&Os, dir)
    }

    /// [`Self::of_directory`], on another file system.
    pub fn of_directory_on(fs: &dyn FileSystem, dir: &Path) -> Option<Self> {
        Identity::read_on(fs, dir).ok().flatten().and_then(|identity| Self::new(&identity.cluster_id))
    }

    /// Refuses a request for another cluster, and one whose header is malformed or repeated. A
    /// request without the header is accepted.
    pub fn check(&self, headers: &HeaderMap) -> Result<(), ErrorResponse> {
        let mut values = headers.get_all(HEADER).iter();
        let Some(value) = values.next() else { return Ok(()) };
        if values.next().is_some() {
            return Err(ErrorResponse::bad_request(
                "the request has more than one Quorate-Cluster header; send it once",
            ));
        }
        if *value == self.0 {
            return Ok(());
        }
        self.check_id("the header Quorate-Cluster", value.to_str().unwrap_or("?").trim())
    }

    /// Checks a cluster id in the same way. `origin` names its source in the error, such as a
    /// parameter.
    pub fn check_id(&self, origin: &str, id: &str) -> Result<(), ErrorResponse> {
        if !valid_cluster_id(id) {
            let text = format!(
                "{origin} is not a cluster id (32 hexadecimal digits); GET /v1/cluster shows this one"
            );
            return Err(ErrorResponse::bad_request(text));
        }
        if id.as_bytes().eq_ignore_ascii_case(self.0.as_bytes()) {
            return Ok(());
        }
        let text = format!(
            "this process belongs to cluster {self}, but the request is for cluster {id}: nothing was done. \
             Check the address. If cluster {self} has replaced the other one, start a new client: sessions, \
             watch positions and fencing tokens of the old cluster are not valid here"
        );
        Err(ErrorResponse::new(409, code::WRONG_CLUSTER, text))
    }

    /// Adds the id to a response.
    pub fn mark(self, response: &mut Response) {
        response.headers_mut().insert(HEADER, self.0);
    }
}

impl fmt::Display for ClusterHeader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&String::from_utf8_lossy(self.0.as_bytes()))
    }
}

/// Returns the cluster that this process belongs to or watches, or `None` while it is unknown.
/// Every response names this cluster, and a request for another one is refused.
pub(crate) type OwnCluster = dyn Fn() -> Option<ClusterHeader> + Send + Sync;

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "0123456789abcdef0123456789abcdef";

    #[test]
    fn a_request_for_another_cluster_is_refused() {
        let header = ClusterHeader::new(OWN).unwrap();
        let check = |values: &[&str]| {
            let mut headers = HeaderMap::new();
            for value in values {
                headers.append(HEADER, value.parse().unwrap());
            }
            header.check(&headers).map_err(|problem| problem.body().code.clone())
        };
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&[OWN]), Ok(()));
        assert_eq!(check(&[&OWN.to_uppercase()]), Ok(()));
        assert_eq!(check(&[&"f".repeat(32)]), Err(code::WRONG_CLUSTER.into()));
        for bad in [&["" as &str][..], &["x"], &[&OWN[1..]], &[OWN, OWN], &[OWN, &"f".repeat(32)]] {
            assert_eq!(check(bad), Err(code::BAD_REQUEST.into()), "{bad:?}");
        }
        assert!(ClusterHeader::new("x").is_none());
    }
}

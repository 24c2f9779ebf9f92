//! The seam through which a simulation replaces the client's network.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use reqwest::{Request, Response};

/// Replaces [`reqwest::Client::execute`] on a simulated network. As there, only an error for which
/// [`reqwest::Error::is_connect`] is true proves that the request was not sent.
pub type Execute = Arc<dyn Fn(Request) -> BoxFuture<'static, reqwest::Result<Response>> + Send + Sync>;

/// The network of a simulated client.
pub(super) struct Simulated(pub(super) Execute);

impl fmt::Debug for Simulated {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Simulated")
    }
}

//! Asks the other data servers whether they see the same backup location. Any of them can become the primary,
//! and a restore needs the objects of all primaries in one place.

use std::sync::Weak;
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use tokio::time::timeout;

use crate::message::{Reply, Request};
use crate::node::Node;

/// Time limit for the read. A server that takes twice as long to answer counts as dead.
const READ_LIMIT: Duration = Duration::from_secs(3);

/// Reads backup locations with the credentials of this server.
pub trait ProbeReader: Send + Sync {
    /// Reads the test object `id`. The error is for people.
    fn read_probe<'a>(&'a self, location: &'a str, id: u64) -> BoxFuture<'a, Result<(), String>>;
}

impl Node {
    /// From now on, other servers can ask this one to read a test object. Only the first call has an effect.
    pub fn read_probes_with(&self, reader: Weak<dyn ProbeReader>) {
        self.parts.server.probe_reader.get_or_init(|| reader);
    }

    /// Returns the name and the error of a live data server that cannot read the test object `id`.
    pub async fn find_unread_probe(&self, location: &str, id: u64) -> Option<(String, String)> {
        let request = Request::ReadProbe(location.to_owned(), id);
        let others = self.members().into_iter().filter(|(id, info)| *id != self.node_id() && !info.witness);
        let answers = others.map(async |(id, info)| {
            match self.parts.lanes.to(id, &info).call(&request, 2 * READ_LIMIT).await {
                Ok(Reply::ReadProbe(error)) => Some((info.name, error?)),
                _ => None,
            }
        });
        join_all(answers).await.into_iter().flatten().next()
    }

    /// Returns why this server cannot read that object. One that is still starting does not object.
    pub(crate) async fn read_probe(&self, location: &str, id: u64) -> Option<String> {
        let reader = self.parts.server.probe_reader.get()?.upgrade()?;
        let read = timeout(READ_LIMIT, reader.read_probe(location, id)).await;
        read.unwrap_or_else(|_| Err(format!("the location did not answer within {READ_LIMIT:?}"))).err()
    }
}

//! Finds the cursors that other servers have given to clients. Behind a load balancer, the connections of one
//! client reach different servers.

use std::sync::Arc;

use bytes::Bytes;
use futures_util::stream::{FuturesUnordered, StreamExt as _};

use crate::message::{Reply, Request};
use crate::node::Node;

/// The cursors that a server has given to its clients.
pub trait CursorTable: Send + Sync {
    /// The key after which `cursor` continues.
    fn key(&self, cursor: u64) -> Option<Bytes>;
}

impl Node {
    /// From now on, other servers can use the cursors in `table`. Only the first call has an effect.
    pub fn share_cursors(&self, table: Arc<dyn CursorTable>) {
        self.parts.server.cursors.get_or_init(|| table);
    }

    /// Asks the other members for the key after which `cursor` continues.
    pub async fn find_cursor(&self, cursor: u64) -> Option<Bytes> {
        let mut others = self.members();
        others.remove(&self.node_id());
        let mut answers = FuturesUnordered::new();
        for (id, info) in others {
            let lane = self.parts.lanes.to(id, &info);
            let patience = self.parts.core.contacts.patience_for(id);
            answers.push(async move { lane.call(&Request::Cursor(cursor), patience).await });
        }
        loop {
            if let Ok(Reply::Cursor(Some(key))) = answers.next().await? {
                return Some(key);
            }
        }
    }
}

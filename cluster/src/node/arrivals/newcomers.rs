//! The servers that have lately joined with a token.
//!
//! A reply to such a server can be lost, after its token was used up. The server then asks again with
//! the same public key, and gets the same node id. The reply contains the key of the authority, and
//! the public key is no secret. So the primary forgets the reply after a minute, and when the server
//! reports to it. It keeps replies in memory only: after an election, the server needs another
//! token.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_storage::raft_types::NodeId;
use quorate_tls::Keyring;
use tokio::time::Instant;

use crate::error::{Code, NodeError};
use crate::message::{JoinReply, JoinWithToken};

/// Number of servers to remember.
const KEPT: usize = 16;
/// How long a reply is kept. A server whose reply was lost asks again within seconds.
const RETRIES: Duration = Duration::from_secs(60);

/// The part that handles tokens of joining servers.
pub(super) struct Newcomers {
    /// `None` if the cluster is not secured.
    keyring: Option<Keyring>,
    admitted: Mutex<VecDeque<Admitted>>,
}

struct Admitted {
    at: Instant,
    request: JoinWithToken,
    reply: JoinReply,
}

impl Newcomers {
    pub(super) fn new(keyring: Option<Keyring>) -> Self {
        Self { keyring, admitted: Mutex::default() }
    }

    /// Whether the cluster is secured.
    pub(super) fn need_tokens(&self) -> bool {
        self.keyring.is_some()
    }

    /// The keys that sign certificates.
    ///
    /// # Errors
    /// When the cluster is not secured.
    pub(super) fn keyring(&self) -> Result<&Keyring, NodeError> {
        self.keyring.as_ref().ok_or_else(|| {
            let text = "this cluster is not secured: start the server without --token-file";
            NodeError::not_applied(Code::Refused, text)
        })
    }

    /// Returns the reply to an earlier attempt of the same server.
    pub(super) fn reply_to(&self, request: &JoinWithToken, now: Instant) -> Option<JoinReply> {
        let mut admitted = self.admitted();
        admitted.retain(|known| now < known.at + RETRIES);
        let token = request.secret.hash();
        let is_same = |known: &JoinWithToken| {
            let same_server = known.public_key == request.public_key && known.join == request.join;
            same_server && known.secret.hash() == token
        };
        admitted.iter().find(|known| is_same(&known.request)).map(|known| known.reply.clone())
    }

    /// Remembers the reply to a server.
    pub(super) fn note(&self, request: JoinWithToken, reply: JoinReply, now: Instant) {
        let mut admitted = self.admitted();
        admitted.truncate(KEPT - 1);
        admitted.push_front(Admitted { at: now, request, reply });
    }

    /// Forgets the reply to a server that has received it.
    pub(super) fn forget(&self, node_id: NodeId) {
        self.admitted().retain(|known| known.reply.node_id != node_id);
    }

    fn admitted(&self) -> MutexGuard<'_, VecDeque<Admitted>> {
        self.admitted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use quorate_storage::raft_types::NodeInfo;
    use quorate_tls::Secret;

    use super::*;
    use crate::message::JoinRequest;

    fn request(token: u8, public_key: &'static [u8], name: &str) -> JoinWithToken {
        let info = NodeInfo { name: name.to_owned(), ..NodeInfo::default() };
        let join = JoinRequest { info, services: Vec::new() };
        JoinWithToken { join, secret: Secret::from([token; 32]), public_key: public_key.into() }
    }

    #[test]
    fn only_the_same_server_gets_the_same_reply() {
        let (newcomers, now) = (Newcomers::new(None), Instant::now());
        let reply = |node_id| JoinReply { cluster: [7; 16], node_id, peers: Vec::new() };
        let id = |token, key, name, now| {
            newcomers.reply_to(&request(token, key, name), now).map(|reply| reply.node_id)
        };
        newcomers.note(request(1, b"key", "S2"), reply(4), now);
        assert_eq!(id(1, b"key", "S2", now), Some(4));
        for (token, key, name) in [(2, &b"key"[..], "S2"), (1, b"kez", "S2"), (1, b"key", "S3")] {
            assert_eq!(id(token, key, name, now), None, "{token} {key:?} {name}");
        }
        (0..KEPT as u64).for_each(|node_id| newcomers.note(request(2, b"key", "S2"), reply(node_id), now));
        assert_eq!([id(1, b"key", "S2", now), id(2, b"key", "S2", now)], [None, Some(KEPT as u64 - 1)]);
        newcomers.forget(KEPT as u64 - 1);
        assert_eq!(id(2, b"key", "S2", now), Some(KEPT as u64 - 2));
        assert_eq!(id(2, b"key", "S2", now + RETRIES), None);
    }
}

//! Lists and ends the tokens with which servers join.
//!
//! A server that joins gets the cluster's keys, so its token is worth as much as that of an
//! administrator. From cluster version 3 on, it ends with its creator's secret and with the authority.

use std::ops::{Bound, ControlFlow};

use quorate_service::tables::{Table, Tables};
use quorate_service::{Millis, Readable};

use super::{Act, At, Hash, TOKENS, Token, forget, name_of, record};

/// The principal that created a token. There is no row if a server created it, or if it is older
/// than cluster version 3.
pub(super) const CREATORS: Table<Hash, u64> = Table::new("creators");

/// A token with which servers can join.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinToken {
    /// The hash of its secret.
    pub hash: [u8; 32],
    /// How many more servers can join with it.
    pub uses: u32,
    /// When it expires, in logged milliseconds since the Unix epoch.
    pub expires: Millis,
    /// The name of the principal that created it, if that is recorded.
    pub creator: Option<String>,
}

/// The public name of the join token with this hash. No caller's token can have it, because of the
/// colon.
pub fn join_token_name(hash: &[u8; 32]) -> String {
    let [a, b, c, d, e, f, ..] = *hash;
    format!("join:{:012x}", u64::from_be_bytes([0, 0, a, b, c, d, e, f]))
}

/// All join tokens, in the order of their hashes.
pub(crate) fn join_tokens(tables: &impl Readable) -> Vec<JoinToken> {
    let mut found = Vec::new();
    tables.range(&TOKENS, (Bound::Unbounded, Bound::Unbounded), |hash, token| {
        if let Token::Server { uses, expires } = token {
            let creator = tables.get(&CREATORS, &hash).and_then(|id| name_of(tables, id));
            found.push(JoinToken { hash: hash.0, uses, expires, creator });
        }
        ControlFlow::Continue(())
    });
    found
}

/// Ends the join tokens that an administrator may know: those that it created, and those whose
/// creator is not recorded. With `None`, ends all of them.
pub(super) fn end_of(tables: &mut Tables<'_>, admin: Option<u64>, at: &At) {
    if !at.is_version_3 {
        return;
    }
    for JoinToken { hash, expires, .. } in join_tokens(tables) {
        let creator = tables.get(&CREATORS, &Hash(hash));
        if admin.zip(creator).is_none_or(|(admin, creator)| admin == creator) {
            forget(tables, Hash(hash), Some(expires));
            let act = "revoke_server_token".to_owned();
            let subject = join_token_name(&hash);
            record(tables, Act { revision: at.revision, time: at.time, by: String::new(), act, subject });
        }
    }
}

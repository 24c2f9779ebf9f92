//! What a client asks for, and what its server asks of the primary.

use bytes::Bytes;
use quorate_redis::{Call, Database, Reply, integer};
use quorate_service::codec;
use quorate_services::keyspace::{Condition, Digest, digest};
use serde::{Deserialize, Serialize};

use crate::sweep::Deletion;

/// `EVAL`, `EVALSHA` or one of their read-only forms.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Eval {
    /// The source, or its SHA-1.
    pub(super) script: Bytes,
    pub(super) is_sha: bool,
    pub(super) is_read_only: bool,
    pub(super) keys: Vec<Bytes>,
    pub(super) arguments: Vec<Bytes>,
}

impl Eval {
    /// Parses a request, which begins with the name of the command.
    pub(crate) fn parse(mut words: Vec<Bytes>) -> Result<Self, Reply> {
        let [name, script, count, rest @ ..] = &words[..] else { return Err(Reply::wrong_arity("eval")) };
        let count = match usize::try_from(integer(count)?) {
            Ok(count) if count <= rest.len() => count,
            Ok(_) => return Err(Reply::error("Number of keys can't be greater than number of args")),
            Err(_) => return Err(Reply::error("Number of keys can't be negative")),
        };
        let (name, script) = (name.to_ascii_uppercase(), script.clone());
        let (arguments, keys) = (words.split_off(3 + count), words.split_off(3));
        let (is_sha, is_read_only) = (name.starts_with(b"EVALSHA"), name.ends_with(b"_RO"));
        Ok(Self { script, is_sha, is_read_only, keys, arguments })
    }
}

/// A command of a transaction that has a script.
#[derive(Debug, Clone)]
pub(crate) enum Item {
    Call(Call),
    Eval(Eval),
}

/// What a server sends to the primary. Servers of different builds exchange these types, and sessions
/// store a digest of [`Work`]: append new variants, and never change the fields of an existing one.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Request {
    /// The hash of the client's token.
    pub(super) token: Option<[u8; 32]>,
    /// Whether no session of a client counts the request, and no earlier attempt is in doubt. Otherwise
    /// even a script without writes needs the log: it may have seen the writes of that attempt.
    pub(super) may_skip_log: bool,
    pub(super) action: Action,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Action {
    /// Runs an encoded [`Work`].
    Run(Bytes),
    /// Compiles a source, and adds it to the cache.
    Load(Bytes),
    /// Asks for the source with this SHA-1.
    Fetch(String),
    /// Empties the cache.
    Flush,
}

/// The result of a script that deletes too many keys for a transaction. The client's server deletes them,
/// and then gives the reply. It travels as an extension of an error.
#[derive(Serialize, Deserialize)]
pub(super) struct Sweep {
    pub(super) deletions: Vec<Deletion>,
    pub(super) reply: Reply,
}

impl Sweep {
    pub(super) const TAG: u32 = 1;
}

/// Steps that become one transaction. Its reply is the array of their replies, or the null array if a
/// watched key has changed, or the error of a limit.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Work {
    pub(super) watched: Vec<Condition>,
    pub(super) steps: Vec<Step>,
}

impl Work {
    /// What a session recognises a retry by. A client that retries has watched again, at a later revision.
    pub(super) fn digest(&self, encoded: &[u8]) -> Digest {
        if self.watched.iter().any(|condition| condition.unwritten_since().is_some()) {
            return digest(&codec::encode(&self.steps));
        }
        digest(encoded)
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) enum Step {
    Call(Call),
    /// A script with its source.
    Eval(Database, Eval),
    /// Compiles a source, and does not run it.
    Compile(Bytes),
    /// The reply is known.
    Done(Reply),
}

impl Step {
    pub(super) fn source_bytes(&self) -> usize {
        match self {
            Self::Eval(_, Eval { script: source, .. }) | Self::Compile(source) => source.len(),
            Self::Call(_) | Self::Done(_) => 0,
        }
    }
}

//! Tokens: the secrets that callers and joining servers send.

use std::fmt;
use std::str::FromStr;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::digest::{SHA256, digest};
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::KeyError;

/// The first part of every token. Tools that search for leaked secrets can find it.
pub(crate) const PREFIX: &str = "q1";

/// Returns the SHA-256 hash of `bytes`.
pub(crate) fn sha256(bytes: &[u8]) -> [u8; 32] {
    let mut hash = [0; 32];
    hash.copy_from_slice(digest(&SHA256, bytes).as_ref());
    hash
}

/// Returns the hash of an authority's public key as people compare it: in base64url.
pub fn show_fingerprint(hash: &[u8; 32]) -> String {
    URL_SAFE_NO_PAD.encode(hash)
}

/// Returns random bytes.
pub(crate) fn random<const N: usize>() -> Result<Zeroizing<[u8; N]>, KeyError>
where
    [u8; N]: zeroize::Zeroize,
{
    let mut bytes = Zeroizing::new([0; N]);
    let filled = SystemRandom::new().fill(&mut *bytes);
    filled.map_err(|_| KeyError::Invalid("the system has no random numbers".to_owned()))?;
    Ok(bytes)
}

/// 32 random bytes that prove who a caller is. The cluster stores only their hash.
#[derive(Clone, Serialize, Deserialize)]
pub struct Secret(Zeroizing<[u8; 32]>);

impl From<[u8; 32]> for Secret {
    fn from(bytes: [u8; 32]) -> Self {
        Self(bytes.into())
    }
}

/// Never prints the secret.
impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(…)")
    }
}

/// The text is not a token.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// A caller's token was expected.
    #[error("this is not a token: expected `q1.SECRET`, as `quorate token create` prints it")]
    Caller,
    /// A token for a joining server was expected.
    #[error(
        "this is not a token for servers: expected `q1.HASH.SECRET`, as `quorate token create --server` \
         prints it"
    )]
    Server,
}

impl Secret {
    /// Creates a random secret.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new() -> Result<Self, KeyError> {
        random().map(Self)
    }

    /// The SHA-256 hash of the secret, which the cluster stores.
    pub fn hash(&self) -> [u8; 32] {
        sha256(self.as_bytes())
    }

    /// The SHA-256 hash of the secret followed by `context`.
    pub fn hash_with(&self, context: &[u8]) -> [u8; 32] {
        sha256(&Zeroizing::new([self.as_bytes(), context].concat()))
    }

    /// The secret bytes.
    pub fn as_bytes(&self) -> &[u8; 32] {
        &self.0
    }

    /// Returns the text that a caller sends: `q1.SECRET`.
    pub fn to_token(&self) -> Zeroizing<String> {
        format!("{PREFIX}.{}", self.encoded().as_str()).into()
    }

    fn encoded(&self) -> Zeroizing<String> {
        URL_SAFE_NO_PAD.encode(self.as_bytes()).into()
    }
}

/// Parses the token of a caller.
impl FromStr for Secret {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let secret = text.trim_end().split_once('.').filter(|(prefix, _)| *prefix == PREFIX);
        secret.and_then(|(_, secret)| decode(secret)).map(Self).ok_or(TokenError::Caller)
    }
}

/// The token with which a server joins.
#[derive(Debug, Clone)]
pub struct JoinToken {
    /// The SHA-256 hash of the authority's public key ([`Authority::fingerprint`]). The server sends
    /// the secret only to a cluster with this authority.
    ///
    /// [`Authority::fingerprint`]: crate::Authority::fingerprint
    pub authority: [u8; 32],
    /// The secret.
    pub secret: Secret,
}

impl JoinToken {
    /// Returns the text that `quorate token create --server` prints: `q1.HASH.SECRET`.
    pub fn to_token(&self) -> Zeroizing<String> {
        let authority = URL_SAFE_NO_PAD.encode(self.authority);
        format!("{PREFIX}.{authority}.{}", self.secret.encoded().as_str()).into()
    }
}

impl FromStr for JoinToken {
    type Err = TokenError;

    fn from_str(text: &str) -> Result<Self, TokenError> {
        let mut parts = text.trim_end().split('.');
        let parts = [parts.next(), parts.next(), parts.next(), parts.next()];
        let [Some(PREFIX), Some(authority), Some(secret), None] = parts else {
            return Err(TokenError::Server);
        };
        let (authority, secret) = decode(authority).zip(decode(secret)).ok_or(TokenError::Server)?;
        Ok(Self { authority: *authority, secret: Secret(secret) })
    }
}

fn decode(text: &str) -> Option<Zeroizing<[u8; 32]>> {
    let bytes = Zeroizing::new(URL_SAFE_NO_PAD.decode(text).ok()?);
    bytes.as_slice().try_into().ok().map(Zeroizing::new)
}

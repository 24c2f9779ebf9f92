//! The tokens of callers and of joining servers: `GET` and `POST /v1/cluster/tokens`, and
//! `GET /v1/cluster/join-tokens`; and the administrative acts: `GET /v1/cluster/audit`.

use std::fmt;
use std::time::Duration;

use serde::de::{Deserializer, Error as _, Unexpected};
use serde::{Deserialize, Serialize, Serializer};

/// A SHA-256 hash. In JSON, it has 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Hash(
    #[cfg_attr(feature = "schemas", schemars(with = "String", regex(pattern = "^[0-9a-fA-F]{64}$")))]
    pub  [u8; 32],
);

impl fmt::Display for Hash {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl Serialize for Hash {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Hash {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        let digits: Option<Vec<u8>> =
            text.chars().map(|digit| digit.to_digit(16).map(|digit| digit as u8)).collect();
        match digits {
            Some(digits) if digits.len() == 64 => {
                Ok(Self(std::array::from_fn(|n| digits[2 * n] << 4 | digits[2 * n + 1])))
            }
            _ => Err(D::Error::invalid_value(Unexpected::Str(&text), &"64 hexadecimal digits")),
        }
    }
}

/// The body of `POST /v1/cluster/tokens`, such as `{"revoke":{"name":"ada"}}`.
///
/// The client creates the secret of a new token, and sends only the hash.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case", deny_unknown_fields)]
pub enum TokenChange {
    /// Creates a token for callers.
    Create {
        /// The name of the token. The log shows it with each command.
        name: String,
        /// The hash of the secret, which has 32 bytes.
        hash: Hash,
        /// The permissions, such as `counter:hits/*=write` and `*=read`.
        allow: Vec<String>,
        /// The time until the token expires, in milliseconds. If this is absent, it does not expire.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        ttl_ms: Option<u64>,
    },
    /// Replaces the secret of a token. The old one stops working.
    Rotate {
        /// The name of the token.
        name: String,
        /// The hash of the new secret.
        hash: Hash,
    },
    /// Ends a token.
    Revoke {
        /// The name of a caller's token or of a join token, or the token itself.
        name: String,
    },
    /// Creates a token with which servers can join the cluster.
    CreateServer {
        /// The hash of the secret.
        hash: Hash,
        /// How many servers can join with it.
        uses: u32,
        /// The time until the token expires, in milliseconds.
        ttl_ms: u64,
    },
}

/// The body of `POST /v1/cluster/rotations`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct Rotation {
    /// The name of the token.
    pub name: String,
    /// The hash of the new secret.
    pub hash: Hash,
    /// How long the old secret still works, in milliseconds; at most 90 days. No earlier secret of the
    /// token works for longer.
    pub grace_ms: u64,
}

impl Rotation {
    /// The longest grace period, in days.
    pub const MAX_GRACE_DAYS: u64 = 90;

    /// Gives the token `name` the secret with this hash.
    pub fn new(name: impl Into<String>, hash: Hash, grace: Duration) -> Self {
        Self { name: name.into(), hash, grace_ms: grace.as_millis().try_into().unwrap_or(u64::MAX) }
    }
}

/// The body of `POST /v1/cluster/permissions`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct TokenUpdate {
    /// The name of the token.
    pub name: String,
    /// All its permissions from now on, such as `counter:hits/*=write` and `*=read`.
    pub allow: Vec<String>,
}

impl TokenUpdate {
    /// Gives the token `name` exactly these permissions.
    pub fn new(name: impl Into<String>, allow: Vec<String>) -> Self {
        Self { name: name.into(), allow }
    }
}

/// What an update, a rotation or a revocation of a token does besides. It is a part of their answers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct TokenEffects {
    /// The schedules that ran with the token's rights, and now pause. Absent if there are none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stopped_schedules: Vec<String>,
    /// Whether the scheduled backups may lack the change so far, so that a restore would undo it. Absent if false.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub not_backed_up: bool,
}

/// The answer to `POST /v1/cluster/tokens`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct TokenChanged {
    /// The revision of the change.
    pub revision: u64,
    /// The hash of the authority's public key, which is part of a token for servers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub authority: Option<Hash>,
}

/// The answer to `GET /v1/cluster/tokens`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Tokens {
    /// The tokens of callers, in the order of their creation.
    pub tokens: Vec<Token>,
}

/// A token of callers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Token {
    /// Its name.
    pub name: String,
    /// Its permissions.
    pub allow: Vec<String>,
    /// When it was created, in milliseconds since 1970.
    pub created_ms: u64,
    /// When it expires, in milliseconds since 1970; absent if it does not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_ms: Option<u64>,
    /// The job schedules that would pause if it were revoked. Absent if the server is too old to say.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schedules: Option<Vec<String>>,
}

/// The answer to `GET /v1/cluster/join-tokens`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct JoinTokens {
    /// The tokens with which servers can still join. The one that expires first comes first.
    pub join_tokens: Vec<JoinToken>,
}

/// A token with which servers can join.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct JoinToken {
    /// `join:` and the first 12 hexadecimal digits of the secret's hash.
    pub name: String,
    /// How many more servers can join with it.
    pub uses: u32,
    /// When it expires, in milliseconds since 1970.
    pub expires_ms: u64,
    /// The name of the token that created it; absent before cluster version 3, or if a server did.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub created_by: Option<String>,
}

/// The answer to `GET /v1/cluster/audit`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Audit {
    /// The last administrative acts, oldest first.
    pub acts: Vec<Act>,
}

/// An administrative act.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Act {
    /// The revision at which it was recorded.
    pub revision: u64,
    /// The logged time, in milliseconds since 1970.
    pub time_ms: u64,
    /// The name of the token; absent if a server acted by itself.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    /// The kind of the act, such as `revoke_token` or `remove`.
    pub act: String,
    /// What it concerned, such as the name of a token or a server.
    pub subject: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_hash_has_64_hexadecimal_digits() {
        let hash = Hash(std::array::from_fn(|n| 7 * n as u8));
        let text = serde_json::to_string(&hash).unwrap();
        assert!(text.starts_with("\"00070e15") && text.len() == 66, "{text}");
        assert_eq!(serde_json::from_str::<Hash>(&text).unwrap(), hash);
        for bad in ["", &"0".repeat(63), &"0".repeat(65), &"g".repeat(64), &"é".repeat(32)] {
            assert!(serde_json::from_value::<Hash>(bad.into()).is_err(), "{bad}");
        }
    }
}

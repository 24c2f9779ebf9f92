//! Replacing the authority of a secured cluster: `POST /v1/cluster/authority`.

use serde::{Deserialize, Serialize};

use crate::tokens::Hash;

/// The body of `POST /v1/cluster/authority`, such as `{"replace":"begin"}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(deny_unknown_fields)]
pub struct AuthorityChange {
    /// The step to do.
    pub replace: Step,
}

/// A step of the replacement.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "AuthorityStep"))]
#[serde(rename_all = "snake_case")]
pub enum Step {
    /// Creates a new authority. The servers also trust the earlier one.
    Begin,
    /// Ends the trust in the earlier authority.
    Finish,
}

/// The answer to `POST /v1/cluster/authority`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AuthorityChanged {
    /// The SHA-256 hash of the new authority's public key.
    pub authority: Hash,
}

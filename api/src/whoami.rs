//! Who the caller is: `GET /v1/cluster/whoami`.

use serde::{Deserialize, Serialize};

/// The answer to `GET /v1/cluster/whoami`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Whoami {
    /// Whether the cluster is secured, so that other requests need a token.
    pub secured: bool,
    /// The name of the caller's token; absent if it sent none, or if the cluster is not secured.
    pub name: Option<String>,
    /// The caller's permissions, such as `counter:hits/*=write`. If the cluster is not secured,
    /// this is `*=admin`. If it is secured and the request has no token, the list is empty.
    pub allow: Vec<String>,
    /// When the token expires, in milliseconds since 1970; absent if it does not.
    pub expires_ms: Option<u64>,
    /// Whether the token is from `quorate node dashboard`; absent if false. Such a token has no name and
    /// no permissions, and shows only the health and the events of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub diagnosis_only: bool,
}

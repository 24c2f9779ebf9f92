//! The keys of a secured cluster. The TLS connections themselves are in [`crate::transport`].
//!
//! | module | job |
//! |---|---|
//! | `keys` | opens `DIR/secrets`, and renews this server's certificate |
//! | `ca_rotation` | replaces the cluster's certificate authority (CA) |

pub(super) mod ca_rotation;
pub(super) mod keys;

//! Tokens that show the dashboard's diagnosis. The cluster does not store them, so they need no quorum.
//!
//! The secret of such a token is its expiry, followed by a truncated HMAC of that expiry. The HMAC's
//! key is derived from the sealing key, which all servers have, and which changes with the CA.

use std::time::Duration;

use ring::hmac;

use crate::{Keyring, Secret};

/// The longest time for which a diagnosis token is valid. It cannot be revoked.
pub const MAX_DIAGNOSIS_TTL: Duration = Duration::from_hours(1);
/// How far the clock of the machine that signs may be ahead.
const CLOCK_SKEW: Duration = Duration::from_mins(5);

/// What a server finds when it checks a diagnosis token of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiagnosisToken {
    /// It is valid until this time, in milliseconds since 1970.
    ValidUntil(u64),
    /// It has expired, or was signed with a clock that is far ahead.
    Expired,
}

impl Keyring {
    /// Signs a diagnosis token that is valid until `expires_ms`, in milliseconds since 1970.
    pub fn diagnosis_token(&self, expires_ms: u64) -> Secret {
        let sealing_key = hmac::Key::new(hmac::HMAC_SHA256, self.cluster_keys().sealing_key.as_bytes());
        let derived = hmac::sign(&sealing_key, b"quorate diagnosis token");
        let key = hmac::Key::new(hmac::HMAC_SHA256, derived.as_ref());
        let (expiry, mut secret) = (expires_ms.to_le_bytes(), [0; 32]);
        let (head, tag) = secret.split_at_mut(expiry.len());
        head.copy_from_slice(&expiry);
        tag.copy_from_slice(&hmac::sign(&key, &expiry).as_ref()[..tag.len()]);
        secret.into()
    }

    /// Returns `None` if `secret` is not a diagnosis token of this cluster.
    pub fn check_diagnosis_token(&self, secret: &Secret, now_ms: u64) -> Option<DiagnosisToken> {
        let expires_ms = u64::from_le_bytes(*secret.as_bytes().first_chunk()?);
        // The time for comparing two hashes reveals nothing about the right secret.
        if self.diagnosis_token(expires_ms).hash() != secret.hash() {
            return None;
        }
        let left = Duration::from_millis(expires_ms.saturating_sub(now_ms));
        let is_valid = !left.is_zero() && left <= MAX_DIAGNOSIS_TTL + CLOCK_SKEW;
        Some(if is_valid { DiagnosisToken::ValidUntil(expires_ms) } else { DiagnosisToken::Expired })
    }
}

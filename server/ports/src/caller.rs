//! Who sent a request, as far as a port can tell from its token or its certificate.

use std::fmt;

use axum::http::HeaderMap;
use axum::http::header::AUTHORIZATION;
use quorate_machine::access::Grant;
use quorate_tls::{Secret, Subject};

/// The error text for a request that needs a token, and has none that is valid.
pub const UNAUTHENTICATED: &str = "this cluster needs a token, and the request has none that is valid: it is missing, malformed, revoked \
     or expired. Nothing was done. Run `quorate login`, or ask an administrator for a token (`quorate token \
     create`)";

/// Who sent a request.
#[derive(Debug, Clone, Default)]
pub enum Caller {
    /// Somebody without a valid token or certificate.
    #[default]
    Anonymous,
    /// Somebody with a token. The value is the hash of its secret. The token may be invalid.
    Token([u8; 32]),
    /// A server of the cluster, or a detector or manager that uses the server's certificate. The
    /// server may have been removed.
    Member(Subject),
}

impl Caller {
    /// Reads the header `Authorization: Bearer TOKEN`.
    pub fn of_headers(headers: &HeaderMap) -> Self {
        Self::secret(headers).map_or(Self::Anonymous, |secret| Self::Token(secret.hash()))
    }

    /// Returns the secret in that header, unless it is missing or malformed.
    pub fn secret(headers: &HeaderMap) -> Option<Secret> {
        let (scheme, token) = str::from_utf8(headers.get(AUTHORIZATION)?.as_bytes()).ok()?.split_once(' ')?;
        quorate_text::trim(token).parse().ok().filter(|_| scheme.eq_ignore_ascii_case("bearer"))
    }

    /// Reads a token. A caller with a malformed token is anonymous.
    pub fn of_token(token: &str) -> Self {
        // A token that a script reads from a file may come with a byte order mark or blanks.
        let token = quorate_text::trim(token);
        token.parse().map_or(Self::Anonymous, |secret: Secret| Self::Token(secret.hash()))
    }

    /// The hash of the caller's token, if it has sent one.
    pub fn token(&self) -> Option<[u8; 32]> {
        match self {
            Self::Token(hash) => Some(*hash),
            Self::Anonymous | Self::Member(_) => None,
        }
    }
}

/// A permission that a request needs and its user lacks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Missing {
    /// The name of the token.
    pub principal: String,
    /// The permission.
    pub grant: Grant,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { principal, grant } = self;
        write!(
            f,
            "the token {principal} lacks the permission {grant}: nothing was done. An administrator can grant \
             it with `quorate token update`, or `quorate token create`"
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_header_contains_a_token() {
        let secret = Secret::new().unwrap();
        let caller = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(AUTHORIZATION, value.parse().unwrap());
            Caller::of_headers(&headers)
        };
        let token = secret.to_token();
        for scheme in ["Bearer ", "bearer ", "Bearer  ", "Bearer \u{feff}"] {
            let caller = caller(&format!("{scheme}{}", *token));
            assert!(matches!(caller, Caller::Token(hash) if hash == secret.hash()), "{caller:?}");
        }
        for other in ["", "Bearer", "Bearer q1.x", &format!("Basic {}", *token), &*token] {
            assert!(matches!(caller(other), Caller::Anonymous), "{other:?}");
        }
        assert!(matches!(Caller::of_headers(&HeaderMap::new()), Caller::Anonymous));
    }
}

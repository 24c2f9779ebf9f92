//! The first contact with a cluster whose authority the client does not know yet.

use std::sync::{Arc, OnceLock};

use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{CertificateError, ClientConfig, Error};

use crate::KeyError;
use crate::config::{ALPN_HTTP1, ClusterVerifier, Trust, fingerprint, of_client};
use crate::keyring::pem;
use crate::token::show_fingerprint;

/// Accepts the servers of any Quorate cluster, and remembers the authority of the first one.
///
/// An attacker on the network could have answered. So before the client sends a secret, a person
/// must compare the [fingerprint](Self::fingerprint) with the output of `quorate cluster ca show`
/// on a server.
#[derive(Debug, Clone, Default)]
pub struct Introduction {
    authority: Arc<OnceLock<CertificateDer<'static>>>,
}

impl Introduction {
    /// Creates an introduction without an authority. The first connection adds it.
    pub fn new() -> Self {
        Self::default()
    }

    /// The configuration of the connection.
    ///
    /// # Errors
    /// When TLS cannot be used at all.
    pub fn config(&self) -> Result<Arc<ClientConfig>, KeyError> {
        let time: Arc<dyn TimeProvider> = Arc::new(DefaultTimeProvider);
        of_client(self.clone(), None, &time, &[ALPN_HTTP1])
    }

    /// The authority's certificate in PEM. `None` if no server has answered.
    pub fn authority_pem(&self) -> Option<String> {
        self.authority.get().map(|authority| pem(authority))
    }

    /// The SHA-256 hash of the authority's public key, in base64url.
    pub fn fingerprint(&self) -> Option<String> {
        self.authority.get().and_then(fingerprint).map(|hash| show_fingerprint(&hash))
    }
}

impl Trust for Introduction {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let authority = intermediates.first().ok_or(CertificateError::UnknownIssuer)?;
        let authority = self.authority.get_or_init(|| authority.clone().into_owned());
        let verifier = ClusterVerifier::new(std::slice::from_ref(authority));
        verifier.map_err(|_| CertificateError::UnknownIssuer)?.check(certificate, intermediates, now)
    }
}

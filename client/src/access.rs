//! Access to a secured cluster: the token that identifies the client, and the authority that
//! identifies the servers.

use std::sync::Arc;
use std::{fmt, io};

#[cfg(feature = "tls")]
use parking_lot::Mutex;
use reqwest::{ClientBuilder, Url};

use super::servers::is_loopback;
use super::token::{CredentialSource, Token};

/// The version of HTTP, as TLS names it (ALPN).
pub(crate) const HTTP1: &[u8] = b"http/1.1";
pub(crate) const HTTP2: &[u8] = b"h2";

/// A text that must not appear in logs.
#[derive(Clone)]
pub(crate) struct Secret(pub(crate) String);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}

/// Which servers a client accepts over TLS.
#[derive(Debug, Clone)]
pub(crate) enum Trust {
    /// Those with a certificate of this authority, which is in PEM, and may be read again.
    #[cfg(feature = "tls")]
    Authority(String, Option<CredentialSource>),
    /// Those that this configuration accepts.
    #[cfg(feature = "tls")]
    Configured(Arc<quorate_tls::rustls::ClientConfig>),
}

/// What connections and requests need in a secured cluster.
#[derive(Debug, Clone)]
pub(crate) struct Access {
    token: Option<Arc<Token>>,
    /// Whether the caller has named a CA, and so expects TLS at every address.
    requires_tls: bool,
    ca_source: Option<CredentialSource>,
    #[cfg(feature = "tls")]
    tls: Arc<Mutex<Tls>>,
}

#[cfg(feature = "tls")]
#[derive(Debug)]
struct Tls {
    config: Arc<quorate_tls::rustls::ClientConfig>,
    /// The CA certificate from which `config` was made.
    pem: Option<String>,
}

#[cfg(feature = "tls")]
impl Access {
    /// Uses `token`. Without `trust`, no TLS connection succeeds.
    pub(crate) fn new(token: Option<Arc<Token>>, trust: Option<Trust>) -> Result<Self, String> {
        let (config, pem, ca_source) = match trust {
            Some(Trust::Configured(config)) => (config, None, None),
            Some(Trust::Authority(pem, source)) => {
                (quorate_tls::client_config(&pem).map_err(|error| error.to_string())?, Some(pem), source)
            }
            None => (quorate_tls::distrusting_config(), None, None),
        };
        let requires_tls = pem.is_some();
        Ok(Self { token, requires_tls, ca_source, tls: Arc::new(Mutex::new(Tls { config, pem })) })
    }

    /// Trusts only this CA from now on, if it is valid. Returns whether that is a change.
    fn trust(&self, pem: String) -> bool {
        let Ok(config) = quorate_tls::client_config(&pem) else { return false };
        let mut tls = self.tls.lock();
        let is_new = tls.pem.as_ref() != Some(&pem);
        *tls = Tls { config, pem: Some(pem) };
        is_new
    }

    /// Configures how connections are secured. `protocol` is the version of HTTP that they use.
    pub(crate) fn secure(&self, builder: ClientBuilder, protocol: &[u8]) -> ClientBuilder {
        let current = self.tls.lock();
        let mut tls = quorate_tls::rustls::ClientConfig::clone(&current.config);
        tls.alpn_protocols = vec![protocol.to_vec()];
        builder.tls_backend_preconfigured(tls)
    }
}

#[cfg(not(feature = "tls"))]
impl Access {
    pub(crate) fn new(token: Option<Arc<Token>>, _: Option<Trust>) -> Result<Self, String> {
        Ok(Self { token, requires_tls: false, ca_source: None })
    }

    fn trust(&self, _: String) -> bool {
        false
    }

    pub(crate) fn secure(&self, builder: ClientBuilder, _: &[u8]) -> ClientBuilder {
        builder
    }
}

impl Access {
    pub(crate) fn has_ca_source(&self) -> bool {
        self.ca_source.is_some()
    }

    /// Reads the CA certificate again, for new connection pools. Returns whether it has changed.
    pub(crate) async fn reload_ca(&self) -> bool {
        let Some(source) = &self.ca_source else { return false };
        source.read().await.is_some_and(|pem| self.trust(pem))
    }

    /// Returns why the client must not use an address. The members behind a TLS proxy may advertise
    /// addresses without TLS.
    pub(crate) fn objection(&self, server: &Url) -> Option<String> {
        (self.requires_tls && server.scheme() != "https").then(|| "this address does not use TLS".to_owned())
    }

    /// Returns the token for a request, unless others could read it on its way.
    pub(crate) fn token_for(&self, server: &Url) -> Option<&Token> {
        self.token.as_deref().filter(|_| keeps_secret(server))
    }
}

/// Whether nobody on the network can read what is sent to this server.
pub(crate) fn keeps_secret(server: &Url) -> bool {
    server.scheme() == "https" || is_loopback(server.as_str())
}

/// Returns why this client and the server cannot use TLS with each other, such as a certificate of
/// another authority. Another attempt would fail in the same way. `None` for other errors.
#[cfg(feature = "tls")]
pub(crate) fn distrust(error: &io::Error) -> Option<String> {
    use quorate_tls::rustls::{Error, InvalidMessage};
    match quorate_tls::error_of(error)? {
        // The server answered without TLS.
        Error::InvalidMessage(InvalidMessage::InvalidContentType) | Error::InvalidCertificate(_) => {
            quorate_tls::cause(error)
        }
        _ => None,
    }
}

#[cfg(not(feature = "tls"))]
pub(crate) fn distrust(_: &io::Error) -> Option<String> {
    None
}

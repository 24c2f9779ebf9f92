//! How the clients reach the servers: plainly, or with TLS and a token.

use std::fmt;
use std::io::{self, Error, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use quorate_client::ClientBuilder;
use quorate_resolver::Resolver;
use quorate_tls::rustls::ClientConfig;
use quorate_tls::rustls::pki_types::ServerName;
use quorate_tls::{cause, client_config};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::timeout;
use tokio_rustls::TlsConnector;

use crate::cli::connection::connect::{Access, Target};
use crate::cli::text::output::CliError;

/// Maximum time to connect, and for a TLS handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// A connection, with or without TLS.
pub(super) trait Stream: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin {}

impl<S: AsyncRead + AsyncWrite + fmt::Debug + Send + Unpin> Stream for S {}

/// The version of HTTP that a connection uses.
#[derive(Debug, Clone, Copy)]
pub(super) enum Version {
    Http1,
    Http2,
}

/// Connects to servers.
#[derive(Debug)]
pub(super) struct Network {
    access: Access,
    tls: Option<Arc<ClientConfig>>,
    /// Whether addresses that the servers name may be used.
    pub(super) discovers: bool,
}

impl Network {
    pub(super) fn new(access: Access, discovers: bool) -> Result<Self, CliError> {
        let tls = access.ca.as_deref().map(client_config).transpose();
        let tls = tls.map_err(|error| CliError::usage(format!("--ca: {error}")))?;
        if access.token.is_some() && tls.is_none() {
            return Err(CliError::usage(
                "--token-file requires --ca; otherwise, others could read the token",
            ));
        }
        Ok(Self { access, tls, discovers })
    }

    /// Returns the header line with the token, or an empty text.
    pub(super) fn token_line(&self) -> String {
        let token = self.access.token.as_ref();
        token.map_or_else(String::new, |token| format!("authorization: Bearer {token}\r\n"))
    }

    /// Configures a Rust client of these servers.
    pub(super) fn client(&self, servers: Vec<String>) -> ClientBuilder {
        Target { servers, access: self.access.clone() }.builder().discover(self.discovers)
    }

    pub(super) async fn connect(&self, address: &str, version: Version) -> io::Result<Box<dyn Stream>> {
        let late = |what: &str| Error::new(ErrorKind::TimedOut, format!("the {what} timed out"));
        let stream = timeout(CONNECT_TIMEOUT, Resolver::system().connect(address)).await;
        let stream = stream.map_err(|_| late("connection"))??;
        stream.set_nodelay(true)?;
        let Some(config) = &self.tls else { return Ok(Box::new(stream)) };
        let mut config = ClientConfig::clone(config);
        config.alpn_protocols = match version {
            Version::Http1 => vec![quorate_tls::ALPN_HTTP1.to_vec()],
            Version::Http2 => vec![quorate_tls::ALPN_HTTP2.to_vec()],
        };
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let host = ServerName::try_from(host.to_owned()).map_err(Error::other)?;
        let secured = TlsConnector::from(Arc::new(config)).connect(host, stream);
        match timeout(HANDSHAKE_TIMEOUT, secured).await.map_err(|_| late("TLS handshake"))? {
            Ok(stream) => Ok(Box::new(stream)),
            Err(error) => Err(cause(&error).map_or(error, Error::other)),
        }
    }
}

//! The TLS configurations: TLS 1.3 only, one provider, no resumption.

use std::fmt::Debug;
use std::sync::{Arc, LazyLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::time_provider::TimeProvider;
use rustls::version::TLS13;
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, DistinguishedName, Error, NamedGroup,
    RootCertStore, ServerConfig, SignatureScheme,
};

use crate::KeyError;
use crate::subject::{cluster_name, cluster_of, subject_of};
use crate::token::sha256;

/// The protocol between servers.
pub const ALPN_PEER: &[u8] = b"quorate-peer";
/// HTTP/2.
pub const ALPN_HTTP2: &[u8] = b"h2";
/// HTTP/1.1.
pub const ALPN_HTTP1: &[u8] = b"http/1.1";

/// Clients that want the cluster's own certificate name this authority in their first message
/// (RFC 8446, section 4.2.4). It is `CN=Quorate` in DER. The real name would show the cluster's id to
/// the network.
pub(crate) static OWN_AUTHORITY: LazyLock<DistinguishedName> =
    LazyLock::new(|| DistinguishedName::in_sequence(b"\x31\x10\x30\x0e\x06\x03\x55\x04\x03\x0c\x07Quorate"));

/// The certificate and the private key that one side presents.
pub(crate) struct Own {
    pub(crate) chain: Vec<CertificateDer<'static>>,
    pub(crate) key: PrivateKeyDer<'static>,
}

/// The cryptography for all TLS connections.
#[allow(deprecated, reason = "the provider with post-quantum algorithms, aws-lc-rs, takes minutes to build")]
pub fn provider() -> Arc<CryptoProvider> {
    let mut provider = rustls::crypto::ring::default_provider();
    // A client sends a key for its first group.
    provider.kx_groups.sort_by_key(|group| group.name() != NamedGroup::X25519);
    Arc::new(provider)
}

/// Like [`provider`], with X25519 as the only key exchange. If both sides have P-384, a server of rustls
/// insists on that, and the handshake takes several times as long.
pub(crate) fn quick_provider() -> Arc<CryptoProvider> {
    let mut provider = provider();
    Arc::make_mut(&mut provider).kx_groups.retain(|group| group.name() == NamedGroup::X25519);
    provider
}

pub(crate) fn unusable(error: impl std::fmt::Display) -> KeyError {
    KeyError::invalid("cannot use the certificates", error)
}

pub(crate) fn roots(authorities: &[CertificateDer<'_>]) -> Result<Arc<RootCertStore>, KeyError> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone().into_owned()).map_err(unusable)?;
    }
    Ok(Arc::new(roots))
}

/// Creates the configuration of a port. Clients may present a certificate of the cluster, and are
/// rejected if they present another one.
pub(crate) fn of_server(
    own: Own,
    authorities: &[CertificateDer<'_>],
    time: &Arc<dyn TimeProvider>,
    protocols: &[&[u8]],
    offered: Arc<CryptoProvider>,
) -> Result<Arc<ServerConfig>, KeyError> {
    let clients = WebPkiClientVerifier::builder_with_provider(roots(authorities)?, provider());
    let clients = clients.allow_unauthenticated().build().map_err(unusable)?;
    let builder = ServerConfig::builder_with_details(offered, Arc::clone(time));
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(unusable)?;
    let built = builder.with_client_cert_verifier(clients).with_single_cert(own.chain, own.key);
    let mut config = built.map_err(unusable)?;
    // rustls restores the certificates of a resumed session without checking them again.
    config.send_tls13_tickets = 0;
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// Creates the configuration of a client that trusts the servers that `trust` accepts, and presents
/// `own`.
pub(crate) fn of_client(
    trust: impl Trust,
    own: Option<Own>,
    time: &Arc<dyn TimeProvider>,
    protocols: &[&[u8]],
) -> Result<Arc<ClientConfig>, KeyError> {
    let offered = if trust.accepts_proxies() { provider() } else { quick_provider() };
    let builder = ClientConfig::builder_with_details(offered, Arc::clone(time));
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(unusable)?;
    let verifier = Arc::new(Verifier { trust, provider: provider() });
    let builder = builder.dangerous().with_custom_certificate_verifier(verifier);
    let mut config = match own {
        Some(own) => builder.with_client_auth_cert(own.chain, own.key).map_err(unusable)?,
        None => builder.with_no_client_auth(),
    };
    config.resumption = Resumption::disabled();
    config.alpn_protocols = protocols.iter().map(|name| name.to_vec()).collect();
    Ok(Arc::new(config))
}

/// Returns a client configuration that accepts no server. It is for programs that do not use TLS,
/// but whose HTTP client needs a configuration.
pub fn distrusting_config() -> Arc<ClientConfig> {
    let builder = ClientConfig::builder_with_provider(provider()).with_protocol_versions(&[&TLS13]);
    let builder = builder.expect("the provider supports TLS 1.3");
    Arc::new(builder.with_root_certificates(RootCertStore::empty()).with_no_client_auth())
}

/// Returns the configuration of a server that joins. The server has no certificate yet. It trusts
/// the cluster whose authority has a public key with the hash `authority`.
///
/// # Errors
/// When TLS cannot be used at all.
pub fn joining_config(
    authority: [u8; 32],
    time: &Arc<dyn TimeProvider>,
) -> Result<Arc<ClientConfig>, KeyError> {
    of_client(JoinVerifier { authority }, None, time, &[ALPN_PEER])
}

/// Returns the SHA-256 hash of a certificate's public key; `None` if the certificate is malformed.
pub fn fingerprint(certificate: &CertificateDer<'_>) -> Option<[u8; 32]> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
    Some(sha256(parsed.tbs_certificate.subject_pki.raw))
}

/// Decides which servers a client trusts.
pub(crate) trait Trust: Debug + Send + Sync + 'static {
    /// Checks the certificate of a server, whatever its address is.
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error>;

    /// Checks the certificate of the server that the client reaches as `host`.
    fn check_at(
        &self,
        _host: &ServerName<'_>,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.check(certificate, intermediates, now)
    }

    /// Whether the other side may be another program than Quorate, which may lack X25519.
    fn accepts_proxies(&self) -> bool {
        false
    }

    /// Whether to ask a server for the cluster's certificate, and not for that of `--http-cert`.
    fn wants_cluster_certificate(&self) -> bool {
        true
    }
}

/// Verifies the certificates of servers with `trust`, and their signatures as rustls does.
#[derive(Debug)]
struct Verifier<T> {
    trust: T,
    provider: Arc<CryptoProvider>,
}

impl<T: Trust> ServerCertVerifier for Verifier<T> {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.trust.check_at(host, certificate, intermediates, now).map(|()| ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(Error::General("TLS 1.2 is not supported".to_owned()))
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = &self.provider.signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, algorithms)
    }

    fn root_hint_subjects(&self) -> Option<&[DistinguishedName]> {
        self.trust.wants_cluster_certificate().then(|| std::slice::from_ref(&*OWN_AUTHORITY))
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}

/// Accepts the servers of one cluster.
#[derive(Debug, Clone)]
pub(crate) struct ClusterVerifier {
    chain: Arc<WebPkiServerVerifier>,
    name: ServerName<'static>,
}

impl ClusterVerifier {
    /// Creates a verifier that trusts `authorities`, all of the same cluster.
    pub(crate) fn new(authorities: &[CertificateDer<'_>]) -> Result<Self, KeyError> {
        let cluster = authorities.first().and_then(cluster_of);
        let cluster = cluster
            .ok_or_else(|| KeyError::Invalid("there is no certificate of a Quorate cluster; use the file ca.pem in the data directory of a server".to_owned()))?;
        let name = ServerName::try_from(cluster_name(&cluster)).map_err(unusable)?;
        let chain = WebPkiServerVerifier::builder_with_provider(roots(authorities)?, provider()).build();
        Ok(Self { chain: chain.map_err(unusable)?, name })
    }
}

impl Trust for ClusterVerifier {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.chain.verify_server_cert(certificate, intermediates, &self.name, &[], now)?;
        match subject_of(std::slice::from_ref(certificate)) {
            Some(_) => Ok(()),
            None => Err(CertificateError::ApplicationVerificationFailure.into()),
        }
    }
}

/// Accepts the servers of the cluster whose authority has a certain public key. The server sends
/// the certificate of the authority after its own.
#[derive(Debug)]
struct JoinVerifier {
    authority: [u8; 32],
}

impl Trust for JoinVerifier {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        let authority = intermediates.iter().find(|sent| fingerprint(sent) == Some(self.authority));
        let authority = authority.ok_or(CertificateError::UnknownIssuer)?;
        let verifier = ClusterVerifier::new(std::slice::from_ref(authority));
        verifier.map_err(|_| CertificateError::BadEncoding)?.check(certificate, intermediates, now)
    }
}

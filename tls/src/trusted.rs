//! Which servers a caller trusts, given its CA file: the cluster's, a proxy, or both.

use std::sync::Arc;

use rustls::client::danger::ServerCertVerifier as _;
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{CertificateError, ClientConfig, Error};

use crate::KeyError;
use crate::config::{ALPN_HTTP1, ALPN_HTTP2, ClusterVerifier, Trust, of_client, provider, roots, unusable};
use crate::subject::cluster_of;

/// Returns a client configuration for programs that only have the authority's certificate
/// ([`Keyring::authority_pem`](crate::Keyring::authority_pem)). It accepts the servers of that
/// cluster at any address.
///
/// The text may also hold other CAs, such as a proxy's. Their certificates must be valid for the host
/// in the URL.
///
/// # Errors
/// When `authority_pem` has no usable certificate.
pub fn client_config(authority_pem: &str) -> Result<Arc<ClientConfig>, KeyError> {
    let (cluster, others): (Vec<_>, Vec<_>) =
        certificates(authority_pem)?.into_iter().partition(|authority| cluster_of(authority).is_some());
    let (time, protocols): (Arc<dyn TimeProvider>, _) =
        (Arc::new(DefaultTimeProvider), [ALPN_HTTP2, ALPN_HTTP1]);
    if others.is_empty() {
        return of_client(ClusterVerifier::new(&cluster)?, None, &time, &protocols);
    }
    let mut config = of_client(ProxyVerifier::new(&cluster, others)?, None, &time, &protocols)?;
    // A proxy chooses its certificate by the host name.
    Arc::make_mut(&mut config).enable_sni = true;
    Ok(config)
}

/// Returns whether [`client_config`] with this text accepts only the servers of one cluster. A token
/// is then safe at any address.
pub fn is_cluster_authority(authority_pem: &str) -> bool {
    certificates(authority_pem).is_ok_and(|all| all.iter().all(|authority| cluster_of(authority).is_some()))
}

/// Returns whether both texts have only authorities of the same cluster, as before and after a rotation.
pub fn is_same_cluster(one_pem: &str, other_pem: &str) -> bool {
    let cluster = |pem: &str| {
        let all = certificates(pem).ok()?;
        let first = cluster_of(all.first()?)?;
        all.iter().all(|authority| cluster_of(authority).as_ref() == Some(&first)).then_some(first)
    };
    cluster(one_pem).is_some_and(|one| cluster(other_pem) == Some(one))
}

fn certificates(pem: &str) -> Result<Vec<CertificateDer<'static>>, KeyError> {
    let all: Result<_, _> = CertificateDer::pem_slice_iter(quorate_text::tidy(pem).as_bytes()).collect();
    all.map_err(|error| KeyError::invalid("it is not in PEM format", error))
}

/// Accepts a certificate of other authorities for the host in the URL, as a browser does. If the
/// cluster's authority is trusted too, it also accepts the cluster's servers at any address.
#[derive(Debug)]
struct ProxyVerifier {
    cluster: Option<ClusterVerifier>,
    others: Vec<CertificateDer<'static>>,
    chain: Arc<WebPkiServerVerifier>,
}

impl ProxyVerifier {
    fn new(cluster: &[CertificateDer<'_>], others: Vec<CertificateDer<'static>>) -> Result<Self, KeyError> {
        let chain = WebPkiServerVerifier::builder_with_provider(roots(&others)?, provider()).build();
        let cluster = (!cluster.is_empty()).then(|| ClusterVerifier::new(cluster)).transpose()?;
        Ok(Self { cluster, others, chain: chain.map_err(unusable)? })
    }
}

impl Trust for ProxyVerifier {
    fn check(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        self.cluster.as_ref().ok_or(CertificateError::UnknownIssuer)?.check(certificate, intermediates, now)
    }

    fn check_at(
        &self,
        host: &ServerName<'_>,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<(), Error> {
        if self.others.contains(certificate) {
            return check_pinned(host, certificate, now);
        }
        match self.chain.verify_server_cert(certificate, intermediates, host, &[], now) {
            Err(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
                self.check(certificate, intermediates, now)
            }
            verified => verified.map(drop),
        }
    }

    fn accepts_proxies(&self) -> bool {
        true
    }

    fn wants_cluster_certificate(&self) -> bool {
        self.cluster.is_some()
    }
}

/// Checks a certificate that the user trusts as such. `openssl req -x509` marks a self-signed
/// certificate as a CA, and webpki does not accept a CA's certificate from a server.
fn check_pinned(host: &ServerName<'_>, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) =
        x509_parser::parse_x509_certificate(certificate).map_err(|_| CertificateError::BadEncoding)?;
    match i64::try_from(now.as_secs()).unwrap_or(i64::MAX) {
        now if now < parsed.validity().not_before.timestamp() => Err(CertificateError::NotValidYet.into()),
        now if now > parsed.validity().not_after.timestamp() => Err(CertificateError::Expired.into()),
        _ => verify_server_name(&ParsedCertificate::try_from(certificate)?, host),
    }
}

#[cfg(test)]
mod tests {
    use std::io;

    use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair};
    use rustls::pki_types::PrivateKeyDer;
    use rustls::{ClientConnection, ServerConfig, ServerConnection};

    use super::*;
    use crate::cause;
    use crate::keyring::pem;
    use crate::tests::{CLUSTER, TestClock, found};

    const HOST: &str = "proxy.test";

    /// Returns a CA in PEM, and a proxy whose certificate that CA has signed, or is.
    fn proxy(is_self_signed: bool, last_year: i32) -> (String, Arc<ServerConfig>) {
        let mut params = CertificateParams::new([HOST.to_owned()]).unwrap();
        params.not_after = rcgen::date_time_ymd(last_year, 1, 1);
        let (mut ca, ca_key) = (params.clone(), KeyPair::generate().unwrap());
        ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        ca.distinguished_name.push(DnType::CommonName, "Test CA");
        let root = ca.self_signed(&ca_key).unwrap();
        let key = KeyPair::generate().unwrap();
        let leaf = params.signed_by(&key, &Issuer::from_params(&ca, &ca_key)).unwrap();
        let (own, key) = if is_self_signed { (&root, &ca_key) } else { (&leaf, &key) };
        let config = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        let config = config.unwrap().with_no_client_auth().with_single_cert(vec![own.der().clone()], key);
        (pem(root.der()), Arc::new(config.unwrap()))
    }

    /// Makes a handshake in memory. Returns the host name that the server got, or the client's error.
    fn connect(ca: &str, host: &'static str, server: &Arc<ServerConfig>) -> Result<Option<String>, String> {
        let mut client = ClientConnection::new(client_config(ca).unwrap(), host.try_into().unwrap()).unwrap();
        let mut server = ServerConnection::new(Arc::clone(server)).unwrap();
        while client.is_handshaking() {
            let (mut there, mut back) = (Vec::new(), Vec::new());
            client.write_tls(&mut there).unwrap();
            server.read_tls(&mut &there[..]).unwrap();
            server.process_new_packets().unwrap();
            server.write_tls(&mut back).unwrap();
            client.read_tls(&mut &back[..]).unwrap();
            client.process_new_packets().map_err(|error| cause(&io::Error::other(error)).unwrap())?;
        }
        Ok(server.server_name().map(str::to_owned))
    }

    #[test]
    fn a_client_offers_a_proxy_every_key_exchange() {
        let (keys, _dir) = crate::tests::found(crate::tests::CLUSTER, &crate::tests::TestClock::new());
        let both = client_config(&(keys.authority_pem() + &proxy(false, 2999).0)).unwrap();
        assert_eq!(both.crypto_provider().kx_groups.len(), provider().kx_groups.len());
    }

    #[test]
    fn the_authority_of_a_proxy_is_trusted_for_the_host_in_the_url() {
        for is_self_signed in [false, true] {
            let (ca, server) = proxy(is_self_signed, 2999);
            assert_eq!(connect(&ca, HOST, &server), Ok(Some(HOST.to_owned())));
            let saved_on_windows = format!("\u{feff}  {}", ca.replace('\n', " \r\n\r\n  "));
            assert!(connect(&saved_on_windows, HOST, &server).is_ok());
            assert!(connect(&ca, "other.test", &server).unwrap_err().contains("not valid for other.test"));
            assert!(connect(&proxy(is_self_signed, 2999).0, HOST, &server).is_err(), "another CA");
            let (ca, server) = proxy(is_self_signed, 2001);
            assert!(connect(&ca, HOST, &server).unwrap_err().contains("expired"));
        }
    }

    #[test]
    fn one_file_can_hold_the_authorities_of_a_proxy_and_of_the_cluster() {
        let (keys, _dir) = found(CLUSTER, &TestClock::new());
        let (ca, proxy) = proxy(false, 2999);
        let both = format!("{ca}\n{}", keys.authority_pem());
        assert!(
            connect(&both, HOST, &proxy).is_ok() && connect(&both, "10.9.8.7", &keys.port_config()).is_ok()
        );
        assert!(connect(&both, "10.9.8.7", &proxy).is_err());
        assert!(connect(&ca, HOST, &keys.port_config()).is_err());
        assert!(connect(&keys.authority_pem(), HOST, &proxy).is_err());
    }
}

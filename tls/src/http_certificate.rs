//! The operator's own certificate for the HTTP port.
//!
//! Browsers and other programs get this certificate. Quorate's own clients and detectors ask for the
//! certificate of the cluster, and still get that.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::KeyError;
use crate::config::{OWN_AUTHORITY, provider};
use crate::subject::validity;

/// A certificate and its private key, from two files. Clones share them, so [`Self::reload`] changes
/// all clones.
#[derive(Debug, Clone)]
pub struct HttpCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: Arc<RwLock<Arc<CertifiedKey>>>,
}

impl HttpCertificate {
    /// How long before its expiry the server and the doctor warn about a certificate.
    pub const WARNING: Duration = Duration::from_hours(14 * 24);

    /// Reads two PEM files: the certificate, followed by any intermediate ones, and its private key.
    ///
    /// # Errors
    /// When a file cannot be read, or the key does not belong to the certificate.
    pub fn open(chain_file: &Path, key_file: &Path) -> Result<Self, KeyError> {
        let current = Arc::new(RwLock::new(read(chain_file, key_file)?));
        Ok(Self { chain_file: chain_file.to_owned(), key_file: key_file.to_owned(), current })
    }

    /// Reads the files again. Returns whether the certificate has changed.
    ///
    /// # Errors
    /// As [`Self::open`]. The old certificate stays in use.
    pub fn reload(&self) -> Result<bool, KeyError> {
        let new = read(&self.chain_file, &self.key_file)?;
        let mut current = self.current.write();
        Ok(std::mem::replace(&mut *current, new).cert != current.cert)
    }

    /// Returns when the earliest of the chain's certificates expires, as the time since 1970.
    pub fn expires(&self) -> Duration {
        let current = self.current.read();
        Duration::from_secs(current.cert.iter().filter_map(validity).map(|(_, end)| end).min().unwrap_or(0))
    }

    /// Returns the configuration `port` with this certificate for all clients that do not ask for the
    /// cluster's own.
    pub fn add_to(&self, port: &ServerConfig) -> Arc<ServerConfig> {
        let operator = Arc::clone(&self.current.read());
        let mut config = port.clone();
        config.cert_resolver = Arc::new(Resolver { cluster: config.cert_resolver, operator });
        Arc::new(config)
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, KeyError> {
    let unreadable = |what: &str, file: &Path, error: &dyn Display| {
        KeyError::invalid(&format!("cannot read {what} in PEM format from {}", file.display()), error)
    };
    let text = |what, file| quorate_text::read_tidy(file).map_err(|error| unreadable(what, file, &error));
    let chain: Result<Vec<_>, _> =
        CertificateDer::pem_slice_iter(text("a certificate", chain_file)?.as_bytes()).collect();
    let chain = chain.map_err(|error| unreadable("a certificate", chain_file, &error))?;
    if chain.is_empty() {
        return Err(unreadable("a certificate", chain_file, &"the file contains none"));
    }
    let key = PrivateKeyDer::from_pem_slice(text("a private key", key_file)?.as_bytes());
    let key = key.map_err(|error| unreadable("a private key", key_file, &error))?;
    CertifiedKey::from_der(chain, key, &provider()).map(Arc::new).map_err(|error| {
        let (key, chain) = (key_file.display(), chain_file.display());
        KeyError::invalid(&format!("the key in {key} does not fit the first certificate in {chain}"), error)
    })
}

/// Chooses the certificate for a connection.
#[derive(Debug)]
struct Resolver {
    cluster: Arc<dyn ResolvesServerCert>,
    operator: Arc<CertifiedKey>,
}

impl ResolvesServerCert for Resolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let wanted = hello.certificate_authorities().unwrap_or_default();
        if wanted.iter().any(|name| name.as_ref() == OWN_AUTHORITY.as_ref()) {
            return self.cluster.resolve(hello);
        }
        Some(Arc::clone(&self.operator))
    }
}

#[cfg(test)]
mod tests {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// Writes the file as Windows PowerShell does, with indented lines.
    fn save(file: &Path, label: &str, parts: &[&[u8]]) {
        let pem = |der| {
            format!(
                " -----BEGIN {label}-----\r\n {}\r\n -----END {label}-----\r\n",
                BASE64_STANDARD.encode(der)
            )
        };
        let text = format!("\u{feff}{}", parts.iter().map(pem).collect::<String>());
        std::fs::write(file, Vec::from_iter(text.encode_utf16().flat_map(u16::to_le_bytes))).unwrap();
    }

    #[test]
    fn a_chain_in_utf16_expires_with_its_earliest_certificate() {
        let (dir, key) = (tempfile::tempdir().unwrap(), KeyPair::generate().unwrap());
        let (chain_file, key_file) = (dir.path().join("chain"), dir.path().join("key"));
        let [late, early] = [2040, 2000].map(|year| {
            let mut params = CertificateParams::default();
            params.not_after = date_time_ymd(year, 1, 1);
            params.self_signed(&key).unwrap()
        });
        save(&key_file, "PRIVATE KEY", &[&key.serialize_der()]);
        save(&chain_file, "CERTIFICATE", &[late.der(), early.der()]);
        let certificate = HttpCertificate::open(&chain_file, &key_file).unwrap();
        assert_eq!(certificate.expires().as_secs(), 946_684_800);
        save(&chain_file, "CERTIFICATE", &[late.der()]);
        assert!(certificate.reload().unwrap());
        assert_eq!(certificate.expires().as_secs(), 2_208_988_800);
    }
}

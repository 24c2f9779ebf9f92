//! The operator's own certificate for the HTTP port.
//!
//! Browsers and other programs get this certificate. Quorate's own clients and detectors ask for the
//! certificate of the cluster, and still get that.

use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, PoisonError, RwLock};

use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;

use crate::KeyError;
use crate::config::{OWN_AUTHORITY, provider};

/// A certificate and its private key, from two files. Clones share them, so [`Self::reload`] changes
/// all clones.
#[derive(Debug, Clone)]
pub struct HttpCertificate {
    chain_file: PathBuf,
    key_file: PathBuf,
    current: Arc<RwLock<Arc<CertifiedKey>>>,
}

impl HttpCertificate {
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
        let mut current = self.current.write().unwrap_or_else(PoisonError::into_inner);
        Ok(std::mem::replace(&mut *current, new).cert != current.cert)
    }

    /// Returns the configuration `port` with this certificate for all clients that do not ask for the
    /// cluster's own.
    pub fn add_to(&self, port: &ServerConfig) -> Arc<ServerConfig> {
        let operator = Arc::clone(&self.current.read().unwrap_or_else(PoisonError::into_inner));
        let mut config = port.clone();
        config.cert_resolver = Arc::new(Resolver { cluster: config.cert_resolver, operator });
        Arc::new(config)
    }
}

fn read(chain_file: &Path, key_file: &Path) -> Result<Arc<CertifiedKey>, KeyError> {
    let unreadable = |what: &str, file: &Path, error: &dyn Display| {
        KeyError::invalid(&format!("cannot read {what} in PEM format from {}", file.display()), error)
    };
    let chain = CertificateDer::pem_file_iter(chain_file).and_then(Iterator::collect);
    let chain: Vec<_> = chain.map_err(|error| unreadable("a certificate", chain_file, &error))?;
    if chain.is_empty() {
        return Err(unreadable("a certificate", chain_file, &"the file contains none"));
    }
    let key = PrivateKeyDer::from_pem_file(key_file);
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

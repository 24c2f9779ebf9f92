//! The keys of a secured cluster: its certificate authority, the certificates of its servers, and
//! the TLS configurations that use them.
//!
//! This crate is internal to Quorate, and its API can change in any release.
//!
//! Each secured cluster has its own authority ([`Authority`]), which signs the certificates of the
//! servers. So operators do not need to issue certificates.
//!
//! A server keeps its keys in the file `DIR/secrets`, and a [`Keyring`] reads them. The file also
//! contains the authority's private key in encrypted form (*sealed*), and the [`SealingKey`] that
//! decrypts it. So each server can renew its own certificate.
//!
//! All connections use TLS 1.3. Sessions are not resumed, because rustls does not check the
//! certificates of a resumed session again. Clients can reach a server at any address, so they
//! verify the name of the cluster ([`cluster_name`]), not the host in the URL.
//!
//! This crate knows nothing about Raft or the replicated state. Both clients and servers use it, so
//! it must not depend on an async runtime or a storage engine.
//!
//! ```
//! use quorate_tls::{Authority, Joining, Keyring, Role, SealingKey, Subject};
//! use rustls::pki_types::UnixTime;
//!
//! let cluster = "0123456789abcdef0123456789abcdef".to_owned();
//! let authority = Authority::create(&cluster, UnixTime::now())?;
//! let server = Joining::new()?;
//! let subject = Subject { cluster, role: Role::Server, node_id: 1, name: "S1".into(), hosts: vec![] };
//! let issued = authority.admit(&SealingKey::new()?, &subject, server.public_key(), UnixTime::now())?;
//! # let dir = tempfile::tempdir()?;
//! # let dir = dir.path();
//! server.secrets(issued)?.store(dir)?;
//! assert_eq!(Keyring::open(dir)?.expect("it is secured").subject().name, "S1");
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod authority;
mod causes;
mod cluster_secret;
mod config;
mod diagnosis;
mod files;
mod http_certificate;
mod introduction;
mod keyring;
mod secrets;
mod subject;
mod token;
mod trusted;

#[cfg(test)]
mod tests;

use std::io;
use std::path::PathBuf;

pub use authority::{Authority, ClusterKeys, Issued, SealingKey};
pub use causes::{cause, error_of};
pub use cluster_secret::ClusterSecret;
pub use config::{
    ALPN_HTTP1, ALPN_HTTP2, ALPN_PEER, distrusting_config, fingerprint, joining_config, provider,
};
pub use diagnosis::{DiagnosisToken, MAX_DIAGNOSIS_TTL};
pub use files::{KeyFiles, write_private};
pub use http_certificate::HttpCertificate;
pub use introduction::Introduction;
pub use keyring::Keyring;
pub use rustls;
pub use secrets::{FILE, Joining, Secrets};
pub use subject::{Role, Subject, cluster_name, subject_of};
pub use token::{JoinToken, Secret, TokenError, show_fingerprint};
pub use trusted::{client_config, is_cluster_authority, is_same_cluster};

/// Why keys or certificates cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum KeyError {
    /// A file cannot be read or written.
    #[error("{path}: {error}")]
    Io {
        /// The file.
        path: PathBuf,
        /// The system's error.
        error: io::Error,
    },
    /// `DIR/secrets` does not contain the keys of a server.
    #[error(
        "{path} is damaged: {cause}. If you have a copy of that file, put it back. Otherwise, let this server \
         rejoin with an empty directory and a new token"
    )]
    Damaged {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        cause: String,
    },
    /// A certificate or a key is malformed, or does not fit the others.
    #[error("{0}")]
    Invalid(String),
}

impl KeyError {
    fn invalid(what: &str, error: impl std::fmt::Display) -> Self {
        Self::Invalid(format!("{what}: {error}"))
    }
}

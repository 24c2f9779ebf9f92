//! The keys of a running server.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use parking_lot::{Mutex, RwLock};
use rustls::client::ResolvesClientCert;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::CertifiedKey;
use rustls::time_provider::{DefaultTimeProvider, TimeProvider};
use rustls::{ClientConfig, ServerConfig, SignatureScheme};

use crate::KeyError;
use crate::authority::{BACKDATED, ClusterKeys, Issued, LIFETIME};
use crate::config::{
    ALPN_HTTP1, ALPN_HTTP2, ALPN_PEER, ClusterVerifier, Own, fingerprint, of_client, of_server, provider,
    quick_provider,
};
use crate::files::{KeyFiles, NoFiles, RealFiles};
use crate::secrets::{FILE, Joining, Secrets};
use crate::subject::{Role, Subject, certified, is_cluster_name, subject_of, validity};
use crate::token::sha256;

/// A server renews its certificate when a third of its lifetime is left.
const RENEW_AT: u64 = 3;

/// The keys of one server: `DIR/secrets`. Clones share them, so a renewal changes all of them.
#[derive(Clone)]
pub struct Keyring(Arc<Shared>);

struct Shared {
    files: Arc<dyn KeyFiles>,
    path: PathBuf,
    time: Arc<dyn TimeProvider>,
    keys: RwLock<Arc<Keys>>,
    /// Held while the file is replaced.
    renewing: Mutex<()>,
    /// Further names for the certificate; `None` until they are set.
    aliases: RwLock<Option<Vec<String>>>,
}

/// One state of the file, with the configurations that use it.
struct Keys {
    secrets: Secrets,
    subject: Subject,
    /// Start and end of the certificate's validity, in seconds since the Unix epoch.
    valid: (u64, u64),
    port: Arc<ServerConfig>,
    /// For clients that have X25519.
    quick_port: Arc<ServerConfig>,
    caller: Arc<ClientConfig>,
    peer_server: Arc<ServerConfig>,
    peer_client: Arc<ClientConfig>,
}

impl Keyring {
    /// Reads the keys in a server's data directory. Returns `None` if there are none, because the
    /// cluster is not secured.
    ///
    /// # Errors
    /// When the file cannot be read, or is damaged.
    pub fn open(dir: &Path) -> Result<Option<Self>, KeyError> {
        Self::open_with_clock(dir, Arc::new(DefaultTimeProvider))
    }

    /// [`Self::open`], with another wall clock than the system's.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_with_clock(dir: &Path, time: Arc<dyn TimeProvider>) -> Result<Option<Self>, KeyError> {
        Self::open_in(Arc::new(RealFiles), dir, time)
    }

    /// [`Self::open_with_clock`], with other files than the real ones.
    ///
    /// # Errors
    /// As [`Self::open`].
    pub fn open_in(
        files: Arc<dyn KeyFiles>,
        dir: &Path,
        time: Arc<dyn TimeProvider>,
    ) -> Result<Option<Self>, KeyError> {
        let path = dir.join(FILE);
        let Some(secrets) = Secrets::read(&*files, &path)? else { return Ok(None) };
        let keys = Keys::new(secrets, &time);
        let keys =
            keys.map_err(|error| KeyError::Damaged { path: path.clone(), cause: error.to_string() })?;
        Ok(Some(Self::new(files, path, time, keys)))
    }

    /// Keys that are stored nowhere, not even after a renewal.
    pub(crate) fn in_memory(secrets: Secrets, time: Arc<dyn TimeProvider>) -> Result<Self, KeyError> {
        let keys = Keys::new(secrets, &time)?;
        Ok(Self::new(Arc::new(NoFiles), PathBuf::new(), time, keys))
    }

    fn new(files: Arc<dyn KeyFiles>, path: PathBuf, time: Arc<dyn TimeProvider>, keys: Keys) -> Self {
        let (keys, renewing) = (RwLock::new(Arc::new(keys)), Mutex::default());
        Self(Arc::new(Shared { files, path, time, keys, renewing, aliases: RwLock::default() }))
    }

    /// The file with the keys.
    pub fn path(&self) -> &Path {
        &self.0.path
    }

    /// The files in which the keys are kept.
    pub fn files(&self) -> &dyn KeyFiles {
        &*self.0.files
    }

    /// The server that the certificate names.
    pub fn subject(&self) -> Subject {
        self.keys().subject.clone()
    }

    /// The certificates of the cluster's authorities in PEM, which callers give as `--ca`.
    pub fn authority_pem(&self) -> String {
        self.keys().secrets.issued.keys.authorities.iter().map(|authority| pem(authority)).collect()
    }

    /// The SHA-256 hash of the current authority's public key, which is part of a
    /// [`JoinToken`](crate::JoinToken).
    pub fn fingerprint(&self) -> [u8; 32] {
        let keys = self.keys();
        let authority = keys.secrets.issued.keys.authorities.first();
        // `Keys::new` has parsed the certificate.
        authority.and_then(|der| fingerprint(&der.as_slice().into())).unwrap_or_default()
    }

    /// The SHA-256 fingerprint of this server's certificate, in hexadecimal as browsers show it.
    pub fn certificate_fingerprint(&self) -> String {
        sha256(&self.keys().secrets.issued.certificate).map(|byte| format!("{byte:02x}")).concat()
    }

    /// Identifies the oldest authority that this server trusts. The value changes when that trust ends.
    pub fn oldest_authority(&self) -> [u8; 32] {
        self.keys().secrets.issued.keys.authorities.last().map(|der| sha256(der)).unwrap_or_default()
    }

    /// The end of the certificate's validity.
    pub fn expires(&self) -> UnixTime {
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(self.keys().valid.1))
    }

    /// The configuration for HTTP and Redis ports. Clients need no certificate, but may present
    /// that of a server. Call this method for each connection, because renewals change the
    /// configuration.
    pub fn port_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.keys().port)
    }

    /// Like [`Self::port_config`], with the cheapest key exchange that the client offers.
    pub fn port_config_for(&self, hello: &rustls::server::ClientHello<'_>) -> Arc<ServerConfig> {
        match hello.named_groups().is_some_and(|groups| groups.contains(&rustls::NamedGroup::X25519)) {
            true => Arc::clone(&self.keys().quick_port),
            false => self.port_config(),
        }
    }

    /// The configuration for requests to HTTP ports of this cluster. It trusts only the cluster's
    /// authorities, and presents this server's certificate.
    pub fn caller_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.keys().caller)
    }

    /// Like [`Self::caller_config`], with a new certificate for an administrator. It is valid for ten
    /// minutes, and is not stored.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub fn administrator_config(&self) -> Result<Arc<ClientConfig>, KeyError> {
        let subject = Subject { role: Role::Administrator, hosts: Vec::new(), ..self.subject() };
        Ok(Keys::new(self.issue(&subject)?, &self.0.time)?.caller)
    }

    /// Like [`Self::administrator_config`], but signs a new certificate for each connection. So a
    /// command can run for longer than one is valid.
    ///
    /// # Errors
    /// When a certificate cannot be signed.
    pub fn renewing_administrator_config(&self) -> Result<Arc<ClientConfig>, KeyError> {
        let mut config = Arc::unwrap_or_clone(self.administrator_config()?);
        config.client_auth_cert_resolver = Arc::new(AdministratorCertificates(self.clone()));
        Ok(Arc::new(config))
    }

    /// The configuration for the port to which other servers connect. A server that joins may
    /// connect without a certificate.
    pub fn peer_server_config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.keys().peer_server)
    }

    /// The configuration for connections to other servers.
    pub fn peer_client_config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.keys().peer_client)
    }

    /// Signs the first certificate of a server that joins, and returns it with everything else that
    /// the server needs. The cluster of `subject` must be this one.
    ///
    /// # Errors
    /// When the certificate cannot be signed.
    pub fn admit(&self, subject: &Subject, public_key: &[u8]) -> Result<Issued, KeyError> {
        if subject.cluster != self.subject().cluster {
            return Err(KeyError::Invalid(format!("cannot sign a certificate for {}", subject.uri())));
        }
        self.sign(subject, public_key)
    }

    fn sign(&self, subject: &Subject, public_key: &[u8]) -> Result<Issued, KeyError> {
        let keys = self.keys();
        let certificate = keys.secrets.authority()?.sign(subject, public_key, self.now()?)?;
        Ok(Issued { certificate, keys: keys.secrets.issued.keys.clone() })
    }

    /// The keys that all servers of the cluster have.
    pub fn cluster_keys(&self) -> ClusterKeys {
        self.keys().secrets.issued.keys.clone()
    }

    /// Uses other keys of the cluster from now on, with a certificate of their current authority.
    /// Returns false if they are in use already.
    ///
    /// # Errors
    /// When the certificate cannot be signed or stored. The old keys stay in use.
    pub fn adopt(&self, keys: ClusterKeys) -> Result<bool, KeyError> {
        let _renewing = self.0.renewing.lock();
        let current = self.keys();
        if current.secrets.issued.keys == keys {
            return Ok(false);
        }
        let successor = Joining::new()?;
        let certificate = keys.authority()?.sign(&current.subject, successor.public_key(), self.now()?)?;
        self.replace(successor.secrets(Issued { certificate, keys })?)?;
        Ok(true)
    }

    /// Creates the keys of this server under the node id that the cluster `cluster` has given it.
    ///
    /// # Errors
    /// As [`Self::admit`].
    pub fn under(&self, cluster: String, node_id: u64) -> Result<Secrets, KeyError> {
        self.issue(&Subject { cluster, node_id, ..self.subject() })
    }

    /// Creates a private key, and signs a certificate for it.
    fn issue(&self, subject: &Subject) -> Result<Secrets, KeyError> {
        let holder = Joining::new()?;
        holder.secrets(self.sign(subject, holder.public_key())?)
    }

    /// Sets further names under which clients reach this server, such as that of a load balancer. The
    /// next call of [`Self::renew`] puts them into the certificate.
    pub fn set_aliases(&self, aliases: Vec<String>) {
        *self.0.aliases.write() = Some(aliases);
    }

    /// Returns `hosts`, followed by the aliases. Until those are set, the certificate of a server that
    /// has not moved keeps its own. So a restart does not replace it.
    fn with_aliases(&self, current: &Subject, hosts: &[String]) -> Vec<String> {
        let mut all: Vec<String> = hosts.iter().filter_map(|host| certified(host)).collect();
        let Some(aliases) = &*self.0.aliases.read() else {
            return if current.hosts.starts_with(&all) { current.hosts.clone() } else { all };
        };
        for alias in aliases.iter().filter_map(|alias| certified(alias)) {
            // Every certificate has the name of the cluster.
            if !all.contains(&alias) && !is_cluster_name(&alias) {
                all.push(alias);
            }
        }
        all
    }

    /// Replaces the certificate if a third of its lifetime or less is left, or if it does not name
    /// exactly `hosts` and the aliases. This needs no other server. Returns whether there is a new
    /// certificate.
    ///
    /// # Errors
    /// When the new certificate cannot be signed or stored. The old one stays in use.
    pub fn renew(&self, hosts: &[String]) -> Result<bool, KeyError> {
        let _renewing = self.0.renewing.lock();
        let keys = self.keys();
        let now = self.now()?.as_secs();
        let (begin, end) = keys.valid;
        let is_fresh = begin <= now && now + LIFETIME.as_secs() / RENEW_AT < end;
        let subject = Subject { hosts: self.with_aliases(&keys.subject, hosts), ..keys.subject.clone() };
        // If the clock was ahead when the certificate was signed, it is valid for too long.
        let is_plausible = end <= now + LIFETIME.as_secs() + BACKDATED.as_secs();
        if is_fresh && is_plausible && keys.subject == subject {
            return Ok(false);
        }
        self.replace(self.issue(&subject)?)?;
        Ok(true)
    }

    /// Reads the file again. Detectors and the manager need this, because only the server renews
    /// the certificate. Returns whether the file has changed.
    ///
    /// # Errors
    /// As [`Self::open`]. The old keys stay in use.
    pub fn reload(&self) -> Result<bool, KeyError> {
        let _renewing = self.0.renewing.lock();
        let secrets = Secrets::read(&*self.0.files, &self.0.path)?;
        let Some(secrets) = secrets.filter(|secrets| secrets.issued != self.keys().secrets.issued) else {
            return Ok(false);
        };
        self.set(Keys::new(secrets, &self.0.time)?);
        Ok(true)
    }

    /// Stores new keys, and then uses them.
    fn replace(&self, secrets: Secrets) -> Result<(), KeyError> {
        let keys = Keys::new(secrets, &self.0.time)?;
        keys.secrets.write(&*self.0.files, &self.0.path)?;
        self.set(keys);
        Ok(())
    }

    fn set(&self, keys: Keys) {
        *self.0.keys.write() = Arc::new(keys);
    }

    fn keys(&self) -> Arc<Keys> {
        Arc::clone(&self.0.keys.read())
    }

    fn now(&self) -> Result<UnixTime, KeyError> {
        let now = self.0.time.current_time();
        now.ok_or_else(|| KeyError::Invalid("the system has no clock".to_owned()))
    }
}

/// Signs an administrator's certificate during each handshake.
struct AdministratorCertificates(Keyring);

impl fmt::Debug for AdministratorCertificates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("AdministratorCertificates").field(&self.0.path()).finish()
    }
}

impl ResolvesClientCert for AdministratorCertificates {
    fn resolve(&self, issuers: &[&[u8]], schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        // Without a certificate, the server refuses the requests.
        self.0.administrator_config().ok()?.client_auth_cert_resolver.resolve(issuers, schemes)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

impl Keys {
    fn new(secrets: Secrets, time: &Arc<dyn TimeProvider>) -> Result<Self, KeyError> {
        let certificate = CertificateDer::from(secrets.issued.certificate.clone());
        let authorities = secrets.issued.keys.authorities.iter().map(|der| CertificateDer::from(der.clone()));
        let authorities: Vec<_> = authorities.collect();
        let subject = subject_of(std::slice::from_ref(&certificate));
        let (subject, valid) = subject
            .zip(validity(&certificate))
            .ok_or_else(|| KeyError::Invalid("the certificate does not name a server".to_owned()))?;
        // A server that joins checks the authority's certificate, so it is part of the chain. The bridge
        // comes before it, because OpenSSL tries only the first issuer that fits.
        let bridge = secrets.issued.keys.bridge.iter().map(|der| CertificateDer::from(der.clone()));
        let authorities_sent = authorities.iter().cloned();
        let chain: Vec<_> = [certificate.clone()].into_iter().chain(bridge).chain(authorities_sent).collect();
        let own = || Own {
            chain: chain.clone(),
            key: PrivateKeyDer::from(PrivatePkcs8KeyDer::from(secrets.key.to_vec())),
        };
        let verifier = ClusterVerifier::new(&authorities)?;
        let http = [ALPN_HTTP2, ALPN_HTTP1];
        Ok(Self {
            port: of_server(own(), &authorities, time, &http, provider())?,
            quick_port: of_server(own(), &authorities, time, &http, quick_provider())?,
            caller: of_client(verifier.clone(), Some(own()), time, &http)?,
            peer_server: of_server(own(), &authorities, time, &[ALPN_PEER], provider())?,
            peer_client: of_client(verifier, Some(own()), time, &[ALPN_PEER])?,
            secrets,
            subject,
            valid,
        })
    }
}

/// Encodes a certificate as text.
pub(crate) fn pem(der: &[u8]) -> String {
    let encoded = STANDARD.encode(der);
    let mut text = "-----BEGIN CERTIFICATE-----\n".to_owned();
    for line in encoded.as_bytes().chunks(64) {
        text.extend(line.iter().map(|byte| char::from(*byte)));
        text.push('\n');
    }
    text + "-----END CERTIFICATE-----\n"
}

//! The certificate authority of one cluster.

use std::net::IpAddr;
use std::time::Duration;

use rcgen::ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth};
use rcgen::{
    BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose,
    PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType, SignatureAlgorithm,
};
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::signature::{ECDSA_P256_SHA256_ASN1, UnparsedPublicKey};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use serde::{Deserialize, Serialize};
use time::OffsetDateTime;
use zeroize::Zeroizing;

use crate::KeyError;
use crate::subject::{Role, Subject, certified, cluster_name, cluster_of, validity};
use crate::token::{random, sha256, show_fingerprint};

const DAY: Duration = Duration::from_secs(24 * 3600);
/// How long a server's certificate is valid.
pub(crate) const LIFETIME: Duration = DAY.saturating_mul(30);
/// How long an administrator's certificate is valid.
const ADMINISTRATOR_LIFETIME: Duration = Duration::from_mins(10);
/// A certificate is already valid this long before it was signed, because clocks differ.
pub(crate) const BACKDATED: Duration = DAY;
/// How long the authority's own certificate is valid: 100 years. If it expired, the whole cluster
/// would stop.
const AUTHORITY_LIFETIME: Duration = DAY.saturating_mul(36_500);

/// The certificate authority of one cluster, with its private key.
pub struct Authority {
    /// The id in its name: that of the cluster that has created it, or a random one for a secret.
    realm: String,
    certificate: CertificateDer<'static>,
    issuer: Issuer<'static, KeyPair>,
}

/// The key that encrypts the private key of an authority. The encrypted private key is part of the
/// replicated state. The sealing key is only in `DIR/secrets` of each server.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealingKey(Zeroizing<[u8; 32]>);

/// What a server receives when it joins a secured cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Issued {
    /// The server's certificate (DER).
    pub certificate: Vec<u8>,
    /// The keys of the cluster.
    pub keys: ClusterKeys,
}

/// The keys that all servers of a cluster have.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterKeys {
    /// The certificates of the authorities that the cluster trusts (DER), the current one first. There
    /// is a second one while an authority is being replaced.
    pub authorities: Vec<Vec<u8>>,
    /// The public key of the current authority, certified by the one that it replaces. Through this
    /// certificate, those who only know the earlier authority accept the new one.
    pub bridge: Option<Vec<u8>>,
    /// The private key of the current authority, encrypted with `sealing_key`.
    pub sealed_key: Vec<u8>,
    /// The key that decrypts `sealed_key`.
    pub sealing_key: SealingKey,
}

/// Never prints the keys.
impl std::fmt::Debug for ClusterKeys {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ClusterKeys").finish_non_exhaustive()
    }
}

impl ClusterKeys {
    /// Opens the current authority.
    ///
    /// # Errors
    /// When the keys do not fit each other.
    pub(crate) fn authority(&self) -> Result<Authority, KeyError> {
        let current = self.authorities.first().map_or(&[][..], Vec::as_slice);
        Authority::unseal(current, &self.sealed_key, &self.sealing_key)
    }

    /// Returns when the current authority was created.
    pub fn created(&self) -> UnixTime {
        let current = self.authorities.first().map(|der| CertificateDer::from(der.as_slice()));
        let begin = current.as_ref().and_then(validity).map_or(0, |(begin, _)| begin);
        UnixTime::since_unix_epoch(Duration::from_secs(begin) + BACKDATED)
    }

    /// Returns whether the cluster still trusts an earlier authority.
    pub fn is_replacing(&self) -> bool {
        self.authorities.len() > 1
    }

    /// Returns the keys with a new authority, which the cluster trusts in addition to the current one.
    /// If it is being replaced already, returns the same keys.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn replaced(&self, now: UnixTime) -> Result<Self, KeyError> {
        if self.is_replacing() {
            return Ok(self.clone());
        }
        let (old, sealing_key) = (self.authority()?, SealingKey::new()?);
        let new = Authority::create(&old.realm, now)?;
        let mut params = params_of(&old.realm, new.issuer.key())?;
        (params.not_before, params.not_after) = valid(now, AUTHORITY_LIFETIME)?;
        let bridge = params.signed_by(new.issuer.key(), &old.issuer).map_err(cannot_sign)?;
        Ok(Self {
            authorities: vec![new.certificate.to_vec(), old.certificate.to_vec()],
            bridge: Some(bridge.der().to_vec()),
            sealed_key: new.seal(&sealing_key)?,
            sealing_key,
        })
    }

    /// Returns the keys without the earlier authority.
    #[must_use]
    pub fn without_earlier(&self) -> Self {
        let authorities = self.authorities.iter().take(1).cloned().collect();
        Self { authorities, bridge: None, ..self.clone() }
    }
}

impl SealingKey {
    /// Creates a random key.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new() -> Result<Self, KeyError> {
        random().map(Self)
    }

    pub(crate) fn as_bytes(&self) -> &[u8] {
        &*self.0
    }

    fn key(&self) -> Result<LessSafeKey, KeyError> {
        let key = UnboundKey::new(&CHACHA20_POLY1305, self.as_bytes());
        key.map(LessSafeKey::new).map_err(|_| KeyError::Invalid("the sealing key is unusable".to_owned()))
    }
}

impl TryFrom<&[u8]> for SealingKey {
    type Error = std::array::TryFromSliceError;

    fn try_from(bytes: &[u8]) -> Result<Self, Self::Error> {
        bytes.try_into().map(|bytes: [u8; 32]| Self(bytes.into()))
    }
}

impl Authority {
    /// Creates the authority of a new cluster.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn create(cluster: &str, now: UnixTime) -> Result<Self, KeyError> {
        Self::valid_in(cluster, valid(now, AUTHORITY_LIFETIME)?)
    }

    /// Creates an authority that is valid whatever the clock of this machine shows.
    pub(crate) fn timeless(realm: &str) -> Result<Self, KeyError> {
        Self::valid_in(realm, (rcgen::date_time_ymd(1975, 1, 1), rcgen::date_time_ymd(4096, 1, 1)))
    }

    fn valid_in(realm: &str, validity: (OffsetDateTime, OffsetDateTime)) -> Result<Self, KeyError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256).map_err(cannot_sign)?;
        let mut params = params_of(realm, &key)?;
        (params.not_before, params.not_after) = validity;
        let certificate = params.self_signed(&key).map_err(cannot_sign)?.into();
        Ok(Self { realm: realm.to_owned(), certificate, issuer: Issuer::new(params, key) })
    }

    pub(crate) fn realm(&self) -> &str {
        &self.realm
    }

    /// Whether the private key has signed the certificate, so that neither is damaged.
    pub(crate) fn is_self_signed(&self) -> bool {
        let key = UnparsedPublicKey::new(&ECDSA_P256_SHA256_ASN1, self.issuer.key().public_key_raw());
        // The signature does not cover its own framing, which only rustls parses strictly.
        rustls::server::ParsedCertificate::try_from(&self.certificate).is_ok()
            && x509_parser::parse_x509_certificate(&self.certificate).is_ok_and(|(_, parsed)| {
                key.verify(parsed.tbs_certificate.as_ref(), &parsed.signature_value.data).is_ok()
            })
    }

    /// Opens an authority with its certificate and its sealed private key.
    ///
    /// # Errors
    /// When `sealing_key` does not fit, or one of them is damaged.
    pub fn unseal(certificate: &[u8], sealed: &[u8], sealing_key: &SealingKey) -> Result<Self, KeyError> {
        let invalid = |cause: &str| KeyError::Invalid(format!("the authority's private key {cause}"));
        let certificate = CertificateDer::from(certificate.to_vec());
        let cluster = cluster_of(&certificate).ok_or_else(|| invalid("has no valid certificate"))?;
        let (nonce, rest) = sealed.split_first_chunk::<NONCE_LEN>().ok_or_else(|| invalid("is too short"))?;
        let mut bytes = Zeroizing::new(rest.to_vec());
        let (nonce, about) = (Nonce::assume_unique_for_key(*nonce), Aad::from(cluster.as_bytes()));
        let opened = sealing_key.key()?.open_in_place(nonce, about, &mut bytes);
        let opened = &*opened.map_err(|_| invalid("cannot be decrypted with the key in DIR/secrets"))?;
        let key = PrivatePkcs8KeyDer::from(opened);
        let key =
            KeyPair::from_pkcs8_der_and_sign_algo(&key, &PKCS_ECDSA_P256_SHA256).map_err(cannot_sign)?;
        let issuer = Issuer::new(params_of(&cluster, &key)?, key);
        Ok(Self { realm: cluster, certificate, issuer })
    }

    /// Encrypts the private key, for the replicated state.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn seal(&self, sealing_key: &SealingKey) -> Result<Vec<u8>, KeyError> {
        let nonce: Zeroizing<[u8; NONCE_LEN]> = random()?;
        let mut bytes = Zeroizing::new(self.issuer.key().serialized_der().to_vec());
        let about = Aad::from(self.realm.as_bytes());
        let sealed = sealing_key.key()?.seal_in_place_append_tag(
            Nonce::assume_unique_for_key(*nonce),
            about,
            &mut *bytes,
        );
        sealed
            .map_err(|_| KeyError::Invalid("the authority's private key cannot be encrypted".to_owned()))?;
        Ok([&nonce[..], &bytes[..]].concat())
    }

    /// The authority's certificate (DER).
    pub fn certificate(&self) -> &[u8] {
        &self.certificate
    }

    /// The SHA-256 hash of the authority's public key, which is part of a
    /// [`JoinToken`](crate::JoinToken).
    pub fn fingerprint(&self) -> [u8; 32] {
        sha256(&self.issuer.key().subject_public_key_info())
    }

    /// Signs a certificate for the server `subject` with the public key `public_key`
    /// ([`Joining::public_key`](crate::Joining::public_key)). Returns it as DER.
    ///
    /// # Errors
    /// When the key or the subject cannot be part of a certificate.
    pub fn sign(&self, subject: &Subject, public_key: &[u8], now: UnixTime) -> Result<Vec<u8>, KeyError> {
        if Subject::parse(&subject.uri()).is_none() {
            return Err(KeyError::Invalid(format!("cannot sign a certificate for {}", subject.uri())));
        }
        let public_key = PublicKey::parse(public_key)?;
        let mut params = CertificateParams::default();
        let (lifetime, usages) = match subject.role {
            Role::Server | Role::Witness => (LIFETIME, vec![ServerAuth, ClientAuth]),
            Role::Administrator => (ADMINISTRATOR_LIFETIME, vec![ClientAuth]),
        };
        (params.not_before, params.not_after) = valid(now, lifetime)?;
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(DnType::CommonName, subject.name.as_str());
        // Strict clients, such as Python 3.13, require this extension.
        params.use_authority_key_identifier_extension = true;
        params.is_ca = IsCa::ExplicitNoCa;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = usages;
        params.subject_alt_names = vec![uri(&subject.uri())?, dns(&cluster_name(&self.realm))?];
        // With a malformed name, the whole certificate would be unusable, so such names are left
        // out.
        for host in subject.hosts.iter().filter_map(|host| certified(host)) {
            let name = host.parse().map_or_else(|_| dns(&host), |ip: IpAddr| Ok(SanType::IpAddress(ip)));
            params.subject_alt_names.push(name?);
        }
        let certificate = params.signed_by(&public_key, &self.issuer).map_err(cannot_sign)?;
        Ok(certificate.der().to_vec())
    }

    /// Signs the first certificate of a server, and returns it with everything else that a new
    /// server needs.
    ///
    /// # Errors
    /// As [`Self::sign`] and [`Self::seal`].
    pub fn admit(
        &self,
        sealing_key: &SealingKey,
        subject: &Subject,
        public_key: &[u8],
        now: UnixTime,
    ) -> Result<Issued, KeyError> {
        Ok(Issued { certificate: self.sign(subject, public_key, now)?, keys: self.keys(sealing_key)? })
    }

    /// The keys of a cluster that trusts only this authority.
    pub(crate) fn keys(&self, sealing_key: &SealingKey) -> Result<ClusterKeys, KeyError> {
        Ok(ClusterKeys {
            authorities: vec![self.certificate.to_vec()],
            bridge: None,
            sealed_key: self.seal(sealing_key)?,
            sealing_key: sealing_key.clone(),
        })
    }
}

/// The parameters of an authority's certificate. They depend only on the arguments, so that
/// [`Authority::unseal`] can create them again.
fn params_of(cluster: &str, key: &KeyPair) -> Result<CertificateParams, KeyError> {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, format!("Quorate cluster {cluster}"));
    // OpenSSL finds an issuer by its name, so two authorities of a cluster need different names.
    let fingerprint = show_fingerprint(&sha256(&key.subject_public_key_info()));
    params.distinguished_name.push(DnType::OrganizationalUnitName, fingerprint);
    params.use_authority_key_identifier_extension = true;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    params.subject_alt_names = vec![dns(&cluster_name(cluster))?];
    Ok(params)
}

/// The start and the end of a certificate's validity.
fn valid(now: UnixTime, lifetime: Duration) -> Result<(OffsetDateTime, OffsetDateTime), KeyError> {
    let date = |secs: u64| {
        let date = OffsetDateTime::from_unix_timestamp(secs.try_into().unwrap_or(i64::MAX));
        date.map_err(|_| KeyError::Invalid("the system's clock shows an impossible time".to_owned()))
    };
    let now = now.as_secs();
    Ok((date(now.saturating_sub(BACKDATED.as_secs()))?, date(now.saturating_add(lifetime.as_secs()))?))
}

fn dns(name: &str) -> Result<SanType, KeyError> {
    name.try_into().map(SanType::DnsName).map_err(cannot_sign)
}

fn uri(uri: &str) -> Result<SanType, KeyError> {
    uri.try_into().map(SanType::URI).map_err(cannot_sign)
}

fn cannot_sign(error: rcgen::Error) -> KeyError {
    KeyError::invalid("cannot create a certificate", error)
}

/// The public key of a server that joins: an uncompressed point on the curve P-256.
struct PublicKey([u8; 65]);

impl PublicKey {
    fn parse(bytes: &[u8]) -> Result<Self, KeyError> {
        let point = bytes.try_into().ok().filter(|point: &[u8; 65]| point[0] == 4);
        point.map(Self).ok_or_else(|| KeyError::Invalid("the server sent an invalid public key".to_owned()))
    }
}

impl PublicKeyData for PublicKey {
    fn der_bytes(&self) -> &[u8] {
        &self.0
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        &PKCS_ECDSA_P256_SHA256
    }
}

//! The secret of a cluster: its authority with the private key, as one line of text.

use std::fmt;
use std::path::Path;
use std::str::FromStr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use rustls::pki_types::UnixTime;
use rustls::time_provider::TimeProvider;
use zeroize::Zeroizing;

use crate::authority::{Authority, ClusterKeys, Issued, SealingKey};
use crate::keyring::pem;
use crate::token::{PREFIX, random};
use crate::{Joining, KeyError, Keyring, Role, Secrets, Subject, fingerprint};

/// Lets its holder found a cluster, join it, and administer it.
///
/// Its text is `q1.SEALING_KEY.SEALED_KEY.CERTIFICATE`. It begins like a token, so logs redact it.
#[derive(Clone, PartialEq, Eq)]
pub struct ClusterSecret(ClusterKeys);

/// Never prints the keys.
impl fmt::Debug for ClusterSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ClusterSecret(…)")
    }
}

impl ClusterSecret {
    /// The node id in the certificates that the holder signs for itself. No member has it.
    pub const NODE_ID: u64 = 0;

    /// Creates a secret. It depends neither on a clock nor on the id of a cluster.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new() -> Result<Self, KeyError> {
        let authority = Authority::timeless(&format!("{:032x}", u128::from_be_bytes(*random()?)))?;
        authority.keys(&SealingKey::new()?).map(Self)
    }

    /// Returns the secret of a server's cluster. During a rotation, it has only the new authority.
    pub fn of(keyring: &Keyring) -> Self {
        Self(keyring.cluster_keys().without_earlier())
    }

    /// Reads a file that contains a secret.
    ///
    /// # Errors
    /// When it cannot be read, or contains something else.
    pub fn read(path: &Path) -> Result<Self, KeyError> {
        let text = quorate_text::read_tidy(path).map(Zeroizing::new);
        let parsed = text.map_err(|error| KeyError::Io { path: path.to_owned(), error })?.parse();
        parsed.map_err(|error| KeyError::invalid(&path.display().to_string(), error))
    }

    /// Returns the text that [`Self::read`] expects.
    pub fn to_text(&self) -> Zeroizing<String> {
        let parts = [self.0.sealing_key.as_bytes(), &self.0.sealed_key, self.certificate()];
        let [sealing_key, sealed_key, certificate] =
            parts.map(|part| Zeroizing::new(URL_SAFE_NO_PAD.encode(part)));
        format!("{PREFIX}.{}.{}.{}", *sealing_key, *sealed_key, *certificate).into()
    }

    /// The keys that all servers of the cluster have.
    pub fn keys(&self) -> &ClusterKeys {
        &self.0
    }

    /// The authority's certificate in PEM, which callers give as `--ca`.
    pub fn authority_pem(&self) -> String {
        pem(self.certificate())
    }

    /// Whether this is the secret of the authority that a server uses now.
    pub fn is_current(&self, keyring: &Keyring) -> bool {
        self.fingerprint() == Some(keyring.fingerprint())
    }

    /// The SHA-256 hash of the authority's public key.
    pub fn fingerprint(&self) -> Option<[u8; 32]> {
        fingerprint(&self.certificate().into())
    }

    /// Creates the keys of a server.
    ///
    /// # Errors
    /// When its certificate cannot be signed.
    pub fn issue(&self, subject: &Subject, now: UnixTime) -> Result<Secrets, KeyError> {
        let holder = Joining::new()?;
        let certificate = self.0.authority()?.sign(subject, holder.public_key(), now)?;
        holder.secrets(Issued { certificate, keys: self.0.clone() })
    }

    /// Creates keys in memory for a holder that belongs to no cluster.
    ///
    /// # Errors
    /// When its certificate cannot be signed.
    pub fn keyring(
        &self,
        role: Role,
        name: &str,
        hosts: Vec<String>,
        time: Arc<dyn TimeProvider>,
    ) -> Result<Keyring, KeyError> {
        let now =
            time.current_time().ok_or_else(|| KeyError::Invalid("the system has no clock".to_owned()))?;
        let cluster = self.0.authority()?.realm().to_owned();
        let subject = Subject { cluster, role, node_id: Self::NODE_ID, name: name.to_owned(), hosts };
        Keyring::in_memory(self.issue(&subject, now)?, time)
    }

    fn certificate(&self) -> &[u8] {
        self.0.authorities.first().map_or(&[], Vec::as_slice)
    }
}

impl FromStr for ClusterSecret {
    type Err = KeyError;

    /// Ignores line breaks, which an editor may have added.
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let text = Zeroizing::new(String::from_iter(text.split_whitespace()));
        let invalid =
            |what: &str| KeyError::Invalid(format!("{what}; expected the output of `quorate node secret`"));
        let (sealing_key, sealed_key, certificate) = match Vec::from_iter(text.split('.'))[..] {
            [PREFIX, sealing_key, sealed_key, certificate] => (sealing_key, sealed_key, certificate),
            [PREFIX, _] | [PREFIX, _, _] => {
                return Err(invalid("this is a token, or a secret that was cut off"));
            }
            _ => return Err(invalid("this is not the secret of a cluster")),
        };
        let decode = |part: &str| URL_SAFE_NO_PAD.decode(part).ok();
        let parse = || {
            let keys = ClusterKeys {
                authorities: vec![decode(certificate)?],
                bridge: None,
                sealed_key: decode(sealed_key)?,
                sealing_key: Zeroizing::new(decode(sealing_key)?).as_slice().try_into().ok()?,
            };
            keys.authority().ok()?.is_self_signed().then_some(Self(keys))
        };
        parse().ok_or_else(|| invalid("the secret is damaged or incomplete"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_back_even_with_line_breaks() {
        let secret = ClusterSecret::new().unwrap();
        let text = secret.to_text();
        let wrapped = format!("{}\r\n  {}\n", &text[..80], &text[80..]);
        assert_eq!(wrapped.parse::<ClusterSecret>().unwrap(), secret);
    }

    #[test]
    fn no_damaged_secret_is_accepted() {
        let text = ClusterSecret::new().unwrap().to_text();
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "g" } else { "A" };
            for damaged in [format!("{}{other}{}", &text[..at], &text[at + 1..]), text[..at].to_owned()] {
                let error =
                    damaged.parse::<ClusterSecret>().expect_err(&format!("damaged at {at}")).to_string();
                assert!(!error.contains(&text[3..20]), "{error}");
            }
        }
    }
}

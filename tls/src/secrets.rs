//! The keys of one server, as the file `DIR/secrets` stores them.

use std::io::ErrorKind;
use std::path::Path;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use rcgen::{KeyPair, PKCS_ECDSA_P256_SHA256};
use serde::{Deserialize, Serialize};
use zeroize::Zeroizing;

use crate::KeyError;
use crate::authority::{Authority, ClusterKeys, Issued};
use crate::files::{KeyFiles, RealFiles};

/// The name of the file with a server's keys, in its data directory.
pub const FILE: &str = "secrets";
const VERSION: u32 = 1;

/// A server that joins a secured cluster. It creates its own private key, and sends only the public
/// key.
pub struct Joining {
    key: KeyPair,
}

impl Joining {
    /// Creates the server's private key.
    ///
    /// # Errors
    /// When the system has no random numbers.
    pub fn new() -> Result<Self, KeyError> {
        let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256);
        key.map(|key| Self { key }).map_err(|error| KeyError::invalid("cannot create a private key", error))
    }

    /// The public key to send.
    pub fn public_key(&self) -> &[u8] {
        self.key.public_key_raw()
    }

    /// Combines the private key with what the cluster has issued for it.
    ///
    /// # Errors
    /// When the private key of the authority cannot be opened.
    pub fn secrets(&self, issued: Issued) -> Result<Secrets, KeyError> {
        let key = Zeroizing::new(self.key.serialized_der().to_vec());
        let secrets = Secrets { key, issued };
        secrets.authority().map(|_| secrets)
    }
}

/// The content of `DIR/secrets`.
#[derive(Clone)]
pub struct Secrets {
    /// The server's private key (PKCS #8).
    pub(crate) key: Zeroizing<Vec<u8>>,
    pub(crate) issued: Issued,
}

/// The file. Binary values are in base64.
#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    certificate: String,
    key: Zeroizing<String>,
    authorities: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bridge: Option<String>,
    sealed_key: String,
    sealing_key: Zeroizing<String>,
}

impl Secrets {
    /// The cluster's current authority.
    pub(crate) fn authority(&self) -> Result<Authority, KeyError> {
        self.issued.keys.authority()
    }

    /// Returns the content of the file.
    fn to_bytes(&self) -> Zeroizing<Vec<u8>> {
        let Issued { certificate, keys } = &self.issued;
        let ClusterKeys { authorities, bridge, sealed_key, sealing_key } = keys;
        let stored = Stored {
            version: VERSION,
            certificate: STANDARD.encode(certificate),
            key: STANDARD.encode(&*self.key).into(),
            authorities: authorities.iter().map(|authority| STANDARD.encode(authority)).collect(),
            bridge: bridge.as_ref().map(|bridge| STANDARD.encode(bridge)),
            sealed_key: STANDARD.encode(sealed_key),
            sealing_key: STANDARD.encode(sealing_key.as_bytes()).into(),
        };
        // Text and numbers can always be written as JSON.
        let mut bytes = Zeroizing::new(serde_json::to_vec_pretty(&stored).unwrap_or_default());
        bytes.push(b'\n');
        bytes
    }

    /// Parses the content of the file.
    ///
    /// # Errors
    /// What is wrong with it.
    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        let stored: Stored = serde_json::from_slice(bytes).map_err(|error| error.to_string())?;
        if stored.version != VERSION {
            return Err(format!("it has version {}, and this build reads version {VERSION}", stored.version));
        }
        let decode = |what: &str, text: &str| {
            STANDARD.decode(text).map_err(|error| format!("`{what}` is not valid base64: {error}"))
        };
        let sealing_key = Zeroizing::new(decode("sealing_key", &stored.sealing_key)?);
        let authorities = stored.authorities.iter().map(|authority| decode("authorities", authority));
        Ok(Self {
            key: decode("key", &stored.key)?.into(),
            issued: Issued {
                certificate: decode("certificate", &stored.certificate)?,
                keys: ClusterKeys {
                    authorities: authorities.collect::<Result<_, _>>()?,
                    bridge: stored.bridge.as_ref().map(|bridge| decode("bridge", bridge)).transpose()?,
                    sealed_key: decode("sealed_key", &stored.sealed_key)?,
                    sealing_key: (&**sealing_key)
                        .try_into()
                        .map_err(|_| "`sealing_key` has a wrong length")?,
                },
            },
        })
    }

    /// Reads the file `path`; `None` if it does not exist.
    pub(crate) fn read(files: &dyn KeyFiles, path: &Path) -> Result<Option<Self>, KeyError> {
        let damaged = |cause| KeyError::Damaged { path: path.to_owned(), cause };
        match files.read_text(path).map(Zeroizing::new) {
            Ok(text) => Self::parse(text.as_bytes()).map(Some).map_err(damaged),
            Err(error) if error.kind() == ErrorKind::InvalidData => Err(damaged(error.to_string())),
            // The path of the directory may name a file; others report that.
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(None),
            Err(error) => Err(KeyError::Io { path: path.to_owned(), error }),
        }
    }

    /// Stores the keys in a server's data directory, which is created if it is missing.
    ///
    /// # Errors
    /// When the file cannot be written.
    pub fn store(&self, dir: &Path) -> Result<(), KeyError> {
        self.store_in(&RealFiles, dir)
    }

    /// [`Self::store`], with other files than the real ones.
    ///
    /// # Errors
    /// As [`Self::store`].
    pub fn store_in(&self, files: &dyn KeyFiles, dir: &Path) -> Result<(), KeyError> {
        files.create_dir(dir).map_err(|error| KeyError::Io { path: dir.to_owned(), error })?;
        self.write(files, &dir.join(FILE))
    }

    /// Replaces the file `path`.
    pub(crate) fn write(&self, files: &dyn KeyFiles, path: &Path) -> Result<(), KeyError> {
        files.write_private(path, &self.to_bytes())
    }
}

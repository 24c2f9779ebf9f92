//! The profile that `quorate login` saves: how to reach a secured cluster, and the user's token.

use std::fmt;
use std::fs::{self, DirBuilder, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use quorate_client::internals::{CredentialSource, parse_server};
use serde::{Deserialize, Serialize};

use crate::config::{Config, ConfigError, profile_file};
use crate::dev::Trial;

/// A saved login.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Profile {
    /// The URLs of the servers.
    pub(crate) servers: Vec<String>,
    /// The token.
    pub(crate) token: String,
    /// The certificate of the cluster's authority, in PEM.
    pub(crate) ca: String,
}

/// Does not show the token.
impl fmt::Debug for Profile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { servers, ca, .. } = self;
        f.debug_struct("Profile").field("servers", servers).field("ca", ca).finish_non_exhaustive()
    }
}

impl Profile {
    /// Reads the user's profile. Returns `None` if there is none.
    pub(crate) fn load() -> Result<Option<Self>, ConfigError> {
        match profile_file() {
            Some(path) => Self::read(&path),
            None => Ok(None),
        }
    }

    fn read(path: &Path) -> Result<Option<Self>, ConfigError> {
        let text = match quorate_text::read(path, quorate_text::FILE_LIMIT) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(cause) => return Err(ConfigError::Unreadable { path: path.to_owned(), cause }),
        };
        // The parser's message could repeat a part of the token.
        toml::from_str(&text).map(Some).map_err(|_| ConfigError::Value {
            origin: path.display().to_string(),
            cause: "this is not a profile; run `quorate login` again, or delete the file".to_owned(),
        })
    }

    /// Fails if a command that names no servers could also mean a trial cluster.
    pub(crate) fn require_no_trial(&self) -> Result<(), ConfigError> {
        let Some(trial) = Trial::running().find(|trial| !trial.has_authority(&self.ca)) else {
            return Ok(());
        };
        Err(trial.conflict("your saved login", &format!("--servers {}", self.servers.join(","))))
    }

    /// Fails if the user expects `QUORATE_TOKEN` to replace this login, which may permit much more.
    pub(crate) fn require_no_other_token(&self, config: &Config) -> Result<(), ConfigError> {
        match config.environment("QUORATE_TOKEN").and_then(|value| value.to_str()) {
            Some(token) if quorate_machine::secrets::contains(token) && token != self.token => {
                Err(ConfigError::Value {
                    origin: "environment variable QUORATE_TOKEN".to_owned(),
                    cause:
                        "it is no setting, so the command would use your saved login. Put the token into a \
                            file and set QUORATE_TOKEN_FILE, or unset the variable"
                            .to_owned(),
                })
            }
            _ => Ok(()),
        }
    }

    /// Reads the token or the CA of a later login.
    pub(crate) fn source(&self, field: fn(Self) -> String) -> CredentialSource {
        let first = self.clone();
        CredentialSource::new(move || {
            Self::load().ok().flatten().filter(|later| later.continues(&first)).map(field)
        })
    }

    /// Returns whether this login's token may go where that of `first` went. The user may have logged
    /// in to another cluster since.
    fn continues(&self, first: &Self) -> bool {
        (self.ca == first.ca || quorate_tls::is_same_cluster(&self.ca, &first.ca))
            && first.servers.iter().all(|server| self.covers(server))
    }

    /// Returns whether the token is safe at this `https://` address. The cluster's own CA vouches only
    /// for its servers, but a proxy's CA may also vouch for strangers.
    pub(crate) fn covers(&self, server: &str) -> bool {
        quorate_tls::is_cluster_authority(&self.ca) || self.lists(server)
    }

    /// Returns whether `server` is one of the saved servers.
    pub(crate) fn lists(&self, server: &str) -> bool {
        self.servers.iter().any(|saved| parse_server(saved) == parse_server(server))
    }

    /// Saves the profile, so that only this user can read it. Returns the file.
    pub(crate) fn save(&self) -> io::Result<PathBuf> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "the environment variable HOME is not set");
        let path = profile_file().ok_or_else(missing)?;
        self.write(&path)?;
        Ok(path)
    }

    fn write(&self, path: &Path) -> io::Result<()> {
        if let Some(dir) = path.parent() {
            DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
        }
        // A new file, because an old one may have other permissions.
        let new = path.with_extension("new");
        match fs::remove_file(&new) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            _ => {}
        }
        let text = toml::to_string(self).map_err(io::Error::other)?;
        let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&new)?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        fs::rename(new, path)
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn the_token_of_a_login_elsewhere_replaces_no_token() {
        let login = |server: &str, ca: &str| Profile {
            servers: vec![format!("https://{server}:8001")],
            token: String::new(),
            ca: format!("-----BEGIN CERTIFICATE-----\n{ca}\n-----END CERTIFICATE-----\n"),
        };
        let first = login("a", "AAAA");
        let later = [login("a", "AAAA"), login("b", "AAAA"), login("a", "BBBB")];
        assert_eq!(later.map(|later| later.continues(&first)), [true, false, false]);
    }

    #[test]
    fn only_the_user_can_read_a_saved_profile() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("config/quorate/profile.toml");
        assert_eq!(Profile::read(&path).unwrap(), None);
        let profile = Profile {
            servers: vec!["https://10.0.0.1:8001".to_owned()],
            token: "q1.secret".to_owned(),
            ca: "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n".to_owned(),
        };
        assert!(!format!("{profile:?}").contains("secret"));
        for _ in 0..2 {
            profile.write(&path).unwrap();
            assert_eq!(Profile::read(&path).unwrap().as_ref(), Some(&profile));
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
            fs::set_permissions(&path, fs::Permissions::from_mode(0o644)).unwrap();
        }
        fs::write(&path, "token = 'q1.secret'").unwrap();
        let error = Profile::read(&path).unwrap_err().to_string();
        assert!(error.contains("quorate login") && !error.contains("secret"), "{error}");
    }
}

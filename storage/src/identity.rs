//! The identity of a server: `DIR/identity.json`.

use std::io;
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::fs::{FileSystem, Os};
use crate::raft_types::NodeId;
use crate::{NEWEST_FORMAT_VERSION, OLDEST_FORMAT_VERSION, files};

/// The name of the identity file, in a server's directory.
pub const FILE: &str = "identity.json";
/// The size up to which a flipped bit in that file is corrected, in bytes.
const MAX_CORRECTED_BYTES: usize = 8 << 10;

/// The identity of a server. Written when its directory is created. Only its format version changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The cluster id: 32 hexadecimal digits, chosen by `quorate cluster init`.
    pub cluster_id: String,
    /// The Raft node id. It comes from a counter in the replicated state, and is never reused.
    pub node_id: NodeId,
    /// The server's stable name.
    pub name: String,
    /// The format version of all files in the directory, from [`OLDEST_FORMAT_VERSION`] to
    /// [`NEWEST_FORMAT_VERSION`].
    pub format_version: u32,
    /// Peer addresses known when the server joined. Used until the membership is known.
    #[serde(default)]
    pub seeds: Vec<String>,
    /// The services of the program that created the directory. A program without one of them could
    /// not apply its commands, so its state would differ from the other replicas'.
    #[serde(default)]
    pub services: Vec<String>,
}

/// The contents of the file. The checksum detects damage such as a changed digit in the node id.
#[derive(Serialize, Deserialize)]
pub(crate) struct Stored {
    #[serde(flatten)]
    pub(crate) identity: Identity,
    /// The directory must have a log mark. False if an older version created the directory. The
    /// checksum does not cover this field, so that a person can remove it
    /// (docs/book/src/operations/troubleshooting.md).
    #[serde(default)]
    pub(crate) log_mark: bool,
    checksum: String,
}

/// Why an identity cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The file cannot be read.
    #[error("{FILE} cannot be read: {0}")]
    Io(#[from] io::Error),
    /// The file does not contain a valid identity.
    #[error("{FILE} is damaged: {0}")]
    Damaged(String),
    /// The directory has another format version.
    #[error(
        "the directory has format version {0}, but this build reads versions {OLDEST_FORMAT_VERSION} to \
         {NEWEST_FORMAT_VERSION}"
    )]
    Format(u32),
}

impl Stored {
    /// Reads the file in `dir`; `None` if it does not exist.
    pub(crate) fn read(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Self>, IdentityError> {
        let text = match fs.read_text(&dir.join(FILE)) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) if e.kind() == io::ErrorKind::InvalidData => {
                return Err(IdentityError::Damaged(e.to_string()));
            }
            Err(e) => return Err(e.into()),
        };
        Self::parse(&text).map(Some)
    }

    /// Reads a damaged file in which one bit has flipped. The checksum shows which one.
    fn read_corrected(fs: &dyn FileSystem, dir: &Path) -> io::Result<Option<Self>> {
        let damaged = fs.read(&dir.join(FILE))?;
        // The search is quadratic, and a much larger file is no identity.
        let bits = if damaged.len() <= MAX_CORRECTED_BYTES { 8 * damaged.len() } else { 0 };
        Ok((0..bits).find_map(|bit| {
            let mut bytes = damaged.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            Self::parse(str::from_utf8(&bytes).ok()?).ok()
        }))
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        Ok((serde_json::to_string_pretty(self)? + "\n").into_bytes())
    }

    fn parse(text: &str) -> Result<Self, IdentityError> {
        // Check the version first, because other formats may have other fields.
        #[derive(Deserialize)]
        struct Version {
            format_version: u32,
        }
        let damaged = |e: serde_json::Error| IdentityError::Damaged(e.to_string());
        let Version { format_version } = serde_json::from_str(text).map_err(damaged)?;
        if !(OLDEST_FORMAT_VERSION..=NEWEST_FORMAT_VERSION).contains(&format_version) {
            return Err(IdentityError::Format(format_version));
        }
        let stored: Self = serde_json::from_str(text).map_err(damaged)?;
        let identity = &stored.identity;
        if stored.checksum != identity.checksum()? {
            return Err(IdentityError::Damaged("its checksum does not match".to_owned()));
        }
        if !valid_name(&identity.name) {
            return Err(IdentityError::Damaged(format!("{:?} is not a server's name", identity.name)));
        }
        if identity.node_id == 0 || !valid_cluster_id(&identity.cluster_id) {
            return Err(IdentityError::Damaged("its cluster id or node id is invalid".to_owned()));
        }
        Ok(stored)
    }
}

/// A random id for a new cluster.
pub fn new_cluster_id() -> String {
    format!("{:032x}", rand::random::<u128>())
}

impl Identity {
    /// Reads the identity in `dir`; `None` if it has none.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn read(dir: &Path) -> Result<Option<Self>, IdentityError> {
        Self::read_on(&Os, dir)
    }

    /// [`Self::read`] on the file system `fs`.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn read_on(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Self>, IdentityError> {
        Ok(Stored::read(fs, dir)?.map(|stored| stored.identity))
    }

    /// Like [`Self::read`], but also accepts a file with one flipped bit.
    ///
    /// # Errors
    /// [`IdentityError`].
    pub fn read_corrected(dir: &Path) -> Result<Option<Self>, IdentityError> {
        Self::read_corrected_on(&Os, dir)
    }

    pub(crate) fn read_corrected_on(fs: &dyn FileSystem, dir: &Path) -> Result<Option<Self>, IdentityError> {
        match Self::read_on(fs, dir) {
            Err(error @ (IdentityError::Damaged(_) | IdentityError::Format(_))) => {
                Ok(Some(Stored::read_corrected(fs, dir)?.ok_or(error)?.identity))
            }
            read => read,
        }
    }

    /// Rewrites the file in `dir` if one of its bits has flipped. Returns whether it has.
    pub(crate) fn mend(fs: &dyn FileSystem, dir: &Path) -> io::Result<bool> {
        let Err(IdentityError::Damaged(_) | IdentityError::Format(_)) = Stored::read(fs, dir) else {
            return Ok(false);
        };
        let Some(stored) = Stored::read_corrected(fs, dir)? else { return Ok(false) };
        files::write_atomically(fs, &dir.join(FILE), &stored.encode()?).map(|()| true)
    }

    /// Writes the identity to `dir`, atomically and durably. The log mark must exist already,
    /// because the server does not start without it after this call.
    ///
    /// # Errors
    /// I/O errors.
    pub fn write(&self, dir: &Path) -> io::Result<()> {
        self.write_on(&Os, dir)
    }

    pub(crate) fn write_on(&self, fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        files::write_atomically(fs, &dir.join(FILE), &self.encode()?)
    }

    fn encode(&self) -> io::Result<Vec<u8>> {
        Stored { identity: self.clone(), log_mark: true, checksum: self.checksum()? }.encode()
    }

    /// Gives the directory `dir` the newest format version, so that older builds refuse it. Call it
    /// before the directory gets anything that they cannot read.
    pub(crate) fn raise_format(fs: &dyn FileSystem, dir: &Path) -> io::Result<()> {
        files::write_atomically(fs, &dir.join(FILE), &Self::raised(fs, dir)?)
    }

    /// The contents of the file after [`Self::raise_format`].
    pub(crate) fn raised(fs: &dyn FileSystem, dir: &Path) -> io::Result<Vec<u8>> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, format!("{FILE} is missing"));
        let identity = Self::read_on(fs, dir).map_err(io::Error::other)?.ok_or_else(missing)?;
        Self { format_version: NEWEST_FORMAT_VERSION, ..identity }.encode()
    }

    /// The checksum of the fields, not of the bytes, so that the file can be reformatted.
    fn checksum(&self) -> io::Result<String> {
        Ok(format!("{:08x}", crc32fast::hash(&serde_json::to_vec(self)?)))
    }
}

/// Whether `name` is a valid server name: 1 to 64 letters, digits, `-`, `_` or `.`. Such names are
/// safe in paths, URLs and table keys.
pub fn valid_name(name: &str) -> bool {
    (1..=64).contains(&name.len())
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.'))
}

/// Whether `id` is a valid cluster id: 32 hexadecimal digits.
pub fn valid_cluster_id(id: &str) -> bool {
    id.len() == 32 && id.bytes().all(|b| b.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity() -> Identity {
        Identity {
            cluster_id: "0123456789abcdef0123456789abcdef".to_owned(),
            node_id: 3,
            name: "S1".to_owned(),
            format_version: crate::FORMAT_VERSION,
            seeds: Vec::new(),
            services: Vec::new(),
        }
    }

    #[test]
    fn a_field_of_a_later_build_is_ignored() {
        let dir = tempfile::tempdir().unwrap();
        identity().write(dir.path()).unwrap();
        let text = std::fs::read_to_string(dir.path().join(FILE)).unwrap();
        std::fs::write(dir.path().join(FILE), text.replacen('{', r#"{"later":[1],"#, 1)).unwrap();
        assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity()));
    }

    #[test]
    fn an_identity_that_an_editor_has_saved_is_read() {
        let dir = tempfile::tempdir().unwrap();
        let text = format!("\u{feff}{}", String::from_utf8(identity().encode().unwrap()).unwrap());
        let text = text.replace('\n', "\r\n");
        for bytes in [text.encode_utf16().flat_map(u16::to_le_bytes).collect(), text.into_bytes()] {
            std::fs::write(dir.path().join(FILE), bytes).unwrap();
            assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity()));
        }
    }

    #[test]
    fn a_written_identity_is_read_back() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(Identity::read(dir.path()).unwrap(), None);
        identity().write(dir.path()).unwrap();
        assert_eq!(Identity::read(dir.path()).unwrap(), Some(identity()));
    }

    #[test]
    fn another_format_version_is_not_reported_as_damage() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), r#"{"format_version":9}"#).unwrap();
        assert!(matches!(Identity::read(dir.path()), Err(IdentityError::Format(9))));
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        assert!(matches!(Identity::read(dir.path()), Err(IdentityError::Damaged(_))));
        let mut bad = identity();
        bad.cluster_id.pop();
        bad.write(dir.path()).unwrap();
        assert!(matches!(Identity::read(dir.path()), Err(IdentityError::Damaged(_))));
    }
}

//! The errors of backups.

use std::io;

/// Why a backup cannot be written or read.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The text is no path or URL that this build supports. The message omits the text, because it
    /// may contain a password.
    #[error(
        "a backup's location must be an absolute path, file:///PATH or s3://BUCKET/PATH, without credentials"
    )]
    Invalid,
    /// The file system or S3 reported an error.
    #[error("cannot use {location}: {cause}. {}", remedy(.location))]
    Store {
        /// The path or URL.
        location: String,
        /// What can help.
        kind: StoreErrorKind,
        /// The reported error.
        cause: String,
    },
    /// A setting for S3 cannot be used. No request was sent.
    #[error(
        "cannot use S3: {name} {problem}. Correct the variables of the process that uses S3, and restart it"
    )]
    Setting {
        /// The name of the variable.
        name: String,
        /// What is wrong with it.
        problem: String,
    },
    /// There is no manifest at this location, or directly below it.
    #[error(
        "there is no complete backup in {0}. If a server wrote it to a path, it is on that server's machine"
    )]
    Missing(String),
    /// The bytes are not those that were written.
    #[error("{location} is damaged: {cause}. Use another backup; `quorate backup list` shows them")]
    Damaged {
        /// The path or URL of the backup.
        location: String,
        /// The evidence.
        cause: String,
    },
    /// The last epoch, at this path or URL, is not as it was written.
    #[error(
        "the epoch {0} is damaged. Make sure that only one cluster uses this location, and move its whole folder away"
    )]
    Epoch(String),
    /// A later version of Quorate wrote the backup, in this format.
    #[error("the backup has format {0}, which this program cannot read. Use a newer version of Quorate")]
    Format(u32),
    /// The objects in a location do not say which state is the newest.
    #[error("{location} {cause}")]
    Lineage {
        /// The path or URL.
        location: String,
        /// What they lack, or how they contradict each other.
        cause: LineageError,
    },
    /// The snapshot file cannot be read or written.
    #[error("cannot use the local copy of the backup: {0}")]
    Local(#[from] io::Error),
}

impl BackupError {
    /// Whether the object exists, but a lifecycle rule of S3 has moved it to Glacier.
    pub fn is_in_cold_storage(&self) -> bool {
        matches!(self, Self::Store { kind: StoreErrorKind::ColdStorage, .. })
    }

    /// Whether the location was reached, but has refused these credentials or this user.
    pub fn is_denied(&self) -> bool {
        matches!(self, Self::Store { kind: StoreErrorKind::Denied, .. })
    }

    /// Whether a request has failed for another reason than a refusal, so that a retry may succeed.
    pub(crate) fn is_transient(&self) -> bool {
        matches!(self, Self::Store { kind: StoreErrorKind::Transient, .. })
    }
}

/// The kinds of errors of a file system or of S3, by what can help.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreErrorKind {
    /// A retry.
    Transient,
    /// Other permissions or credentials.
    Denied,
    /// The object's return from Glacier.
    ColdStorage,
    /// Another name: this one has an object with other bytes.
    Exists,
}

impl StoreErrorKind {
    /// How a bucket reports [`Self::ColdStorage`]. No file system has this error.
    pub(crate) const COLD: io::ErrorKind = io::ErrorKind::AddrNotAvailable;

    pub(crate) fn of(error: &io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => Self::Denied,
            io::ErrorKind::AlreadyExists => Self::Exists,
            Self::COLD => Self::ColdStorage,
            _ => Self::Transient,
        }
    }
}

/// Why a listing has no newest state. Each message continues the name of the location.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum LineageError {
    /// No cluster has written here.
    #[error("has no backup")]
    Empty,
    /// The newest cluster has only an archive, or incomplete backups.
    #[error(
        "has objects of cluster {0}, but there is no complete backup. Put one back. To give up that cluster's \
         data, move the folders with its id away"
    )]
    NoBackup(String),
    /// These clusters are unrelated, or one has continued beside its successor.
    #[error(
        "has backups of several clusters, and one does not continue the other: {}. Stop the wrong one, and \
         move the folders with its id away",
        .0.join(", ")
    )]
    Rivals(Vec<String>),
    /// Exact copies of one cluster have both written here.
    #[error(
        "has two histories of cluster {cluster}: {evidence}. A copy of its disks has written there too. Stop the \
         copy, and move its objects away. If the original runs, move all folders with that id away instead, \
         and then run `quorate backup create DEST`"
    )]
    Diverged {
        /// The id that they share.
        cluster: String,
        /// Two objects that contradict each other.
        evidence: String,
    },
    /// The cluster's later backups are in this other location.
    #[error(
        "lacks the later writes of its cluster, which has moved to {0}. Name that location, or one backup"
    )]
    Moved(String),
    /// Parts of the archive follow this revision, but none continues it.
    #[error("cannot be restored beyond revision {0}: the archive has a gap")]
    Gap(u64),
    /// The error of a manifest that may be newer than everything else.
    #[error("may have its newest state in a backup that cannot be read: {0}")]
    Unreadable(String),
}

fn remedy(location: &str) -> &'static str {
    if location.to_ascii_lowercase().starts_with("s3://") {
        "Check that the bucket exists, and the AWS_* variables of the process that uses it"
    } else {
        "Check the path, its permissions and the free space"
    }
}

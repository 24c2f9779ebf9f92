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
    /// A later version of Quorate wrote the backup, in this format.
    #[error("the backup has format {0}, which this program cannot read. Use a newer version of Quorate")]
    Format(u32),
    /// The snapshot file cannot be read or written.
    #[error("cannot use the local copy of the backup: {0}")]
    Local(#[from] io::Error),
}

fn remedy(location: &str) -> &'static str {
    match location.to_ascii_lowercase().starts_with("s3://") {
        true => "Check that the bucket exists, and the AWS_* variables of the process that uses it",
        false => "Check the path, its permissions and the free space",
    }
}

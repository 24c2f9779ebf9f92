//! Why a server does not write or check a backup.

use std::io;

use quorate_api::problem::code;
use quorate_backup::BackupError;
use quorate_cluster::error::NodeError;
use quorate_ports::ErrorResponse;

use crate::pipeline::RequestError;

pub(super) type Result<T> = std::result::Result<T, Error>;

/// The variants say who must act. Their texts are for people.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The caller must name another location.
    #[error("{0}")]
    BadLocation(String),
    /// The location cannot be read or written.
    #[error(transparent)]
    Location(#[from] BackupError),
    /// The location has what another cluster, or another history of this one, has written.
    #[error("{0}")]
    Conflict(String),
    /// This server lags, or its work was overtaken. A later attempt may succeed.
    #[error("{0}")]
    Outdated(String),
    /// This server's state is wrong, so the caller must use another server.
    #[error("{0}; use another server")]
    WrongState(String),
    /// Somebody must free space on this server.
    #[error("{0}")]
    DiskFull(String),
    #[error("cannot write the snapshot: {0}")]
    Snapshot(io::Error),
    /// The cluster did not answer a read, or did not commit a record.
    #[error(transparent)]
    Cluster(#[from] NodeError),
    #[error("{}", .0.detail())]
    State(RequestError),
}

impl From<RequestError> for Error {
    fn from(error: RequestError) -> Self {
        Self::State(error)
    }
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        let text = error.to_string();
        match error {
            Error::BadLocation(_) | Error::Location(BackupError::Invalid) => Self::bad_request(text),
            Error::Location(_) | Error::Conflict(_) | Error::Outdated(_) => {
                Self::new(409, code::REFUSED, text)
            }
            Error::WrongState(_) => Self::new(503, code::NOT_READY, text),
            Error::DiskFull(_) => Self::new(507, code::DISK_FULL, text).retry_after(1000),
            Error::Snapshot(_) => Self::new(500, code::FAILED, text),
            Error::Cluster(error) => error.into(),
            Error::State(error) => error.into(),
        }
    }
}

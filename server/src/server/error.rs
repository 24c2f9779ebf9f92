//! The errors of a server's start and shutdown, each with its remedy.

use std::path::PathBuf;
use std::time::Duration;
use std::{fmt, io};

use quorate_cluster::failure::{Failure, FailureKind};
use quorate_cluster::node::{JoinError, StartError};
use quorate_ports::bind_hint;
use quorate_storage::identity::IdentityError;
use quorate_storage::node_disk::DiskError;
use quorate_tls::KeyError;

/// Why a server did not start, or stopped.
#[derive(thiserror::Error)]
pub enum ServerError {
    /// The server cannot listen on one of its addresses.
    #[error("cannot listen on {address}: {error}. {hint}", hint = bind_hint(.error))]
    Listen {
        /// The address, as it was configured.
        address: String,
        /// The system's error.
        error: io::Error,
    },
    /// Other machines could connect to this address, but the cluster is not secured.
    #[error(
        "other machines can connect to {0}, but the cluster is not secured. Create a secured one \
         (`Builder::secured`), or join one (`Builder::join_token`). In a network that you trust, call \
         `Builder::insecure`"
    )]
    Exposed(String),
    /// Other machines could connect to the text port at this address.
    #[error(
        "other machines can connect to {0}, but the text port has no encryption and asks for no token. Use a \
         loopback address, such as 127.0.0.1"
    )]
    TextPortExposed(String),
    /// The server has a certificate for its HTTP port, but the cluster is not secured.
    #[error(
        "a certificate for the HTTP port needs a secured cluster. Leave out --http-cert and --http-key, or \
         create the cluster with `quorate cluster init --tls`"
    )]
    CertificateWithoutTls,
    /// The node did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// The data directory cannot be created or read.
    #[error(transparent)]
    Disk(#[from] DiskError),
    /// The keys in the data directory cannot be created or used.
    #[error("cannot use the keys in {}: {error}", dir.display())]
    Keys {
        /// The data directory.
        dir: PathBuf,
        /// The reason.
        error: KeyError,
    },
    /// The server failed while it was running, for example because its state cannot be read.
    #[error("this server stopped because of a failure: {0}")]
    Failed(Failure),
    /// The shutdown took longer than its limit. No acknowledged command is lost: the next start
    /// replays the log.
    #[error("the server did not shut down within {limit:?}: it was still waiting for {waited_for}")]
    Hangs {
        /// The limit.
        limit: Duration,
        /// What the server was waiting for when the limit ended.
        waited_for: &'static str,
    },
    /// The server has a Redis port, but lacks a service that carries out its commands.
    #[error(
        "the Redis port needs the services `redis`, `keys` and `keyspace`: call Builder::redis on all servers"
    )]
    NoRedisService,
    /// The URL of the global fault detector is invalid, or there can be no HTTP client for it.
    #[error("cannot use the global fault detector at {url}: {cause}")]
    Detector {
        /// The URL, as it was configured.
        url: String,
        /// The reason.
        cause: String,
    },
}

impl ServerError {
    /// What a supervisor should do about this error. This method is not stable.
    #[doc(hidden)]
    pub fn failure_kind(&self) -> FailureKind {
        match self {
            Self::Failed(failure) => failure.kind,
            Self::Start(StartError::Join(JoinError::Alone { .. })) => FailureKind::MustRejoin,
            Self::Start(StartError::Replay(error)) => kind_of_io(error),
            Self::Disk(error) | Self::Start(StartError::Disk(error)) => kind_of_disk(error),
            _ => FailureKind::Other,
        }
    }
}

fn kind_of_disk(error: &DiskError) -> FailureKind {
    match error {
        DiskError::Io { error, .. } => kind_of_io(error),
        DiskError::Damaged { .. } | DiskError::Identity { error: IdentityError::Damaged(_), .. } => {
            FailureKind::Damaged
        }
        DiskError::Fenced { .. } | DiskError::TailLost { .. } | DiskError::Incomplete { .. } => {
            FailureKind::MustRejoin
        }
        DiskError::OnlyCopy { .. } => FailureKind::OnlyCopy,
        _ => FailureKind::Other,
    }
}

fn kind_of_io(error: &io::Error) -> FailureKind {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => FailureKind::DiskFull,
        _ => FailureKind::Other,
    }
}

/// Prints the message, because Rust prints an error that `main` returns with `Debug`.
impl fmt::Debug for ServerError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

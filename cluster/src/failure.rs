//! Why a node had to stop, in kinds that a supervisor treats differently.

use std::{fmt, io};

/// The kind of a [`Failure`]: it decides what a supervisor should do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FailureKind {
    /// Any other cause. Restarting the server may help.
    Other,
    /// The disk is full. Restarting the server helps once there is free space.
    DiskFull,
    /// Files of the node's directory are damaged.
    Damaged,
    /// The directory, or a file in it that the node needs, is gone or was replaced.
    DirectoryLost,
    /// The node lost data that it may have acknowledged. It must rejoin as a new replica.
    MustRejoin,
    /// The other nodes lost committed entries, and this node may have the only copy. Or its cluster was
    /// replaced, or has removed it for good. A person must decide how to go on.
    OnlyCopy,
}

/// Why a node had to stop.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Failure {
    /// The kind, which decides what a supervisor should do.
    pub kind: FailureKind,
    /// The cause, as a sentence for the operator.
    pub cause: String,
}

/// How the system's error texts for a full disk and for an exhausted quota end. A node has to
/// search for them, because openraft passes errors on as text.
const DISK_FULL: [&str; 2] = ["(os error 28)", "(os error 122)"];

/// Finds the first error of the operating system in the text of a cause.
pub(crate) fn os_error_in(cause: &str) -> Option<io::Error> {
    let (_, rest) = cause.split_once("(os error ")?;
    let (code, _) = rest.split_once(')')?;
    code.parse().ok().map(io::Error::from_raw_os_error)
}

impl Failure {
    /// A failure of a known kind.
    pub fn new(kind: FailureKind, cause: impl Into<String>) -> Self {
        Self { kind, cause: cause.into() }
    }

    /// A failure whose kind is found in the text of its cause.
    pub fn of(cause: impl ToString) -> Self {
        let cause = cause.to_string();
        let full = DISK_FULL.iter().any(|code| cause.contains(code));
        Self { kind: if full { FailureKind::DiskFull } else { FailureKind::Other }, cause }
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.cause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_disk_is_found_in_the_text_of_an_error() {
        for code in [28, 122] {
            let error = io::Error::from_raw_os_error(code);
            assert_eq!(
                Failure::of(format!("append: {error}; stopped")).kind,
                FailureKind::DiskFull,
                "{error}"
            );
        }
        assert_eq!(Failure::of(io::Error::from_raw_os_error(5)).kind, FailureKind::Other);
    }
}

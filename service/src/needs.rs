//! The permissions that a command or a query needs.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The names within a service for which a caller needs a permission.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Names<'a> {
    /// Any names: only a permission for the whole service is enough.
    All,
    /// One name, or all names that begin with it.
    Prefix(&'a str),
    /// Each of these names.
    Each(&'a [String]),
    /// No particular name: a permission for any name of the service is enough. Use it for what
    /// everybody may know, and for commands that depend on an earlier one of the same session:
    /// nobody else can use that session. The log shows such commands only to callers with a permission
    /// for the whole service.
    Any,
}

/// How much a permission allows. Each level includes the ones before it. Stored by position: append
/// new variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Level {
    /// Queries and watches.
    Read,
    /// Commands.
    Write,
    /// Changes of the cluster, such as its members and tokens, and commands that override other
    /// clients.
    Admin,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// One permission that a request needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Need<'a> {
    /// The service that owns the names. It need not be the one that gets the request.
    pub service: &'static str,
    /// The names that the request concerns.
    pub names: Names<'a>,
    /// The lowest level that is enough.
    pub level: Level,
}

impl<'a> Need<'a> {
    /// Needs [`Level::Read`].
    pub fn read(service: &'static str, names: Names<'a>) -> Self {
        Self { service, names, level: Level::Read }
    }

    /// Needs [`Level::Write`].
    pub fn write(service: &'static str, names: Names<'a>) -> Self {
        Self { service, names, level: Level::Write }
    }

    /// Needs [`Level::Admin`].
    pub fn admin(service: &'static str, names: Names<'a>) -> Self {
        Self { service, names, level: Level::Admin }
    }
}

//! The names of a cluster's processes.

use std::fmt;
use std::str::FromStr;

/// A server's number is the last digit of its ports.
pub(crate) const MAX_SERVERS: u8 = 9;

/// The name of a process, and of its directory. The witness has the number 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Name {
    Server(u8),
    Gfd,
    Rm,
    /// The local fault detector of the server with this number.
    Lfd(u8),
}

impl Name {
    pub(super) const FIRST: Self = Self::Server(1);
    pub(super) const WITNESS: Self = Self::Server(0);

    /// Returns all names, in the order in which `status` shows them.
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let numbers = (1..=MAX_SERVERS).chain([0]);
        numbers.clone().map(Self::Server).chain([Self::Gfd, Self::Rm]).chain(numbers.map(Self::Lfd))
    }

    /// Returns whether this is a server or the witness.
    pub(crate) fn is_server(self) -> bool {
        matches!(self, Self::Server(_))
    }

    pub(super) fn serves_clients(self) -> bool {
        self.is_server() && self != Self::WITNESS
    }

    /// Returns the detector of a server. Other names stay as they are.
    pub(super) fn lfd(self) -> Self {
        if let Self::Server(number) = self { Self::Lfd(number) } else { self }
    }

    /// Returns the server of a detector. Other names stay as they are.
    pub(super) fn server(self) -> Self {
        if let Self::Lfd(number) = self { Self::Server(number) } else { self }
    }
}

impl fmt::Display for Name {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&match self {
            Self::Server(0) => "W".to_owned(),
            Self::Server(number) => format!("S{number}"),
            Self::Gfd => "GFD".to_owned(),
            Self::Rm => "RM".to_owned(),
            Self::Lfd(0) => "LFDW".to_owned(),
            Self::Lfd(number) => format!("LFD{number}"),
        })
    }
}

impl FromStr for Name {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let name = Self::all().find(|name| name.to_string() == text);
        name.ok_or("valid names are S1 to S9, W, LFD1 to LFD9, LFDW, GFD and RM")
    }
}

/// Returns the names with spaces between them.
pub(super) fn listed(names: &[Name]) -> String {
    names.iter().map(Name::to_string).collect::<Vec<_>>().join(" ")
}

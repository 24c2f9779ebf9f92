//! The header `Quorate-Copies`: a caller asks for more copies of a command than a majority.
//!
//! A command or a batch may have the header. Its reply then waits until that many servers have the
//! command synced on disk, and has the same header with the number of servers that do. After
//! [`MAX_WAIT`], the answer is [`TOO_FEW_COPIES`](crate::problem::code::TOO_FEW_COPIES).
//!
//! ```
//! use quorate_api::copies::Copies;
//!
//! assert_eq!("3".parse(), Ok(Copies::AtLeast(3)));
//! assert_eq!(Copies::All.to_string(), "all");
//! ```

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// How long a server waits for the copies of a command that it has applied. It is shorter than a
/// client's default time limit, so that the client learns why it got no reply.
pub const MAX_WAIT: Duration = Duration::from_secs(4);

/// How many servers must have a command on disk before its reply is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Copies {
    /// At least this many voters. A server refuses a number below a majority of the voters, or above
    /// their number. Learners do not count, and a witness counts only while it votes.
    AtLeast(u32),
    /// All voters.
    All,
}

impl fmt::Display for Copies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtLeast(servers) => servers.fmt(f),
            Self::All => f.write_str("all"),
        }
    }
}

/// The text is neither a number from 1 nor `all`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct NotCopies;

impl fmt::Display for NotCopies {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("expected a number of servers, such as 3, or `all` for all voters")
    }
}

impl std::error::Error for NotCopies {}

impl FromStr for Copies {
    type Err = NotCopies;

    fn from_str(text: &str) -> Result<Self, NotCopies> {
        if text.eq_ignore_ascii_case("all") {
            return Ok(Self::All);
        }
        match text.parse() {
            // Rust's parser also accepts a plus sign.
            Ok(servers @ 1..) if !text.starts_with('+') => Ok(Self::AtLeast(servers)),
            _ => Err(NotCopies),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn copies_are_a_number_or_all() {
        for copies in [Copies::AtLeast(1), Copies::AtLeast(u32::MAX), Copies::All] {
            assert_eq!(copies.to_string().parse(), Ok(copies));
        }
        assert_eq!("ALL".parse(), Ok(Copies::All));
        for bad in ["", "0", "-1", "+3", "2.5", "3, 3", "most", "4294967296"] {
            assert_eq!(bad.parse::<Copies>(), Err(NotCopies), "{bad}");
        }
    }
}

//! Turns the errors of requests into replies.

use quorate_cluster::error::{Attempt, Code};
use quorate_machine::secrets;
use quorate_redis::Reply;

use crate::pipeline::{ErrorKind, RequestError};

/// The error for a connection that gets no slot.
pub(super) const FULL: &str =
    "max number of clients reached, and each has a request in progress: retry later";
/// The error for a sweep in a client's session.
pub(super) const NOT_ONCE: &str =
    "this request takes several steps, which a session cannot count once: send fewer keys, or no session";
/// The error in place of a long reply for which there is no memory.
pub(super) const NO_ROOM: &str = "UNKNOWN the command has run, but its reply was dropped: this server holds too \
                                  many long replies that its clients have not read";
/// The last reply for a client that may have closed only its own half of the connection.
pub(super) const HUNG_UP: &str = "UNKNOWN the client ended its input during an overload, so the commands \
                                  without a reply may not have run. Keep the connection open until all replies \
                                  have arrived";
/// Maximum number of characters of a client's word that an error repeats.
const MAX_QUOTE: usize = 64;

impl From<RequestError> for Reply {
    /// The codes are those with which Redis reports similar conditions, so that clients react in the
    /// same way. `UNKNOWN` is our own: the command may have been applied.
    fn from(error: RequestError) -> Self {
        let code = match error.kind() {
            _ if error.attempt() == Attempt::Unknown => "UNKNOWN",
            ErrorKind::Unauthenticated => "NOAUTH",
            ErrorKind::Forbidden => "NOPERM",
            ErrorKind::Node(Code::NotReady | Code::ShuttingDown | Code::Failed) => "LOADING",
            ErrorKind::Node(Code::NotServing) => "READONLY",
            _ if lacks_primary(&error) => "MASTERDOWN",
            ErrorKind::Refusal(refusal) if refusal.code == "state_full" => "OOM",
            _ => "ERR",
        };
        Self::Error(format!("{code} {}", error.detail_with_primary()))
    }
}

/// Whether nothing was done because there is no primary.
pub(super) fn lacks_primary(error: &RequestError) -> bool {
    matches!(error.kind(), ErrorKind::Node(Code::NoPrimary | Code::NotPrimary | Code::Misdirected))
        && error.attempt() == Attempt::NotApplied
}

/// Whether nothing was done because this server does not serve clients or lags, while there is a primary.
pub(super) fn needs_other_server(error: &RequestError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Node(Code::NotServing | Code::NotReady | Code::ShuttingDown | Code::Timeout)
    ) && error.primary().is_some()
        && error.attempt() == Attempt::NotApplied
}

/// Whether nothing was done because the command itself was refused.
pub(super) fn is_refusal(error: &RequestError) -> bool {
    matches!(
        error.kind(),
        ErrorKind::Forbidden | ErrorKind::Refusal(_) | ErrorKind::Hook(_) | ErrorKind::Panicked
    ) && error.attempt() == Attempt::NotApplied
}

/// The beginning of a client's word, for an error.
pub(super) fn quote(word: &[u8]) -> String {
    // Before the word is cut, which would disguise a token.
    secrets::redact(&String::from_utf8_lossy(word)).chars().take(MAX_QUOTE).collect()
}

/// The error for arguments that fit none of the `subcommands` of `command`.
pub(super) fn unknown_subcommand(command: &str, arguments: &[&[u8]], subcommands: &str) -> Reply {
    let name = quote(arguments.first().copied().unwrap_or_default());
    Reply::error(format!(
        "unknown subcommand or wrong number of arguments for '{name}'. {command} has {subcommands} here"
    ))
}

#[cfg(test)]
mod tests {
    use quorate_cluster::error::NodeError;
    use quorate_service::Refusal;

    use super::*;

    #[test]
    fn errors_get_the_codes_of_redis() {
        let node = |code| RequestError::from(NodeError::not_applied(code, "why"));
        let refusal = |code: &str| RequestError::from(Refusal::new(code, "why"));
        let elsewhere = NodeError::not_applied(Code::NotServing, "why").with_primary(Some("URL".to_owned()));
        for (error, expected) in [
            (node(Code::NotReady), "LOADING why"),
            (node(Code::Failed), "LOADING why"),
            (node(Code::Misdirected), "MASTERDOWN why"),
            (node(Code::Overloaded), "ERR why"),
            (elsewhere.into(), "READONLY why (the primary is URL)"),
            (NodeError::unknown(Code::NoPrimary, "why").into(), "UNKNOWN why"),
            (refusal("state_full"), "OOM why"),
            (refusal("overflow"), "ERR why"),
        ] {
            assert_eq!(Reply::from(error), Reply::Error(expected.to_owned()));
        }
    }
}

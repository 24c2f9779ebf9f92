//! The commands that open, extend and close sessions, and the limits on sessions' names and sequences.

use quorate_machine::delta::{Command, DeltaResult, SESSION_SERVICE};
use quorate_machine::{SessionCommand, SessionReply, secrets};
use quorate_ports::Caller;
use quorate_service::codec;

use super::{ErrorKind, Pipeline, RequestError};

/// The highest sequence in a session. Every JSON parser can represent it exactly, and a `u64` can
/// still hold the next one.
pub(crate) const MAX_SEQUENCE: u64 = (1 << 53) - 1;

/// Maximum length of a session's name, in bytes.
const MAX_SESSION_NAME: usize = 256;

/// Checks a session's name. It must not contain control characters or a token, because logs and
/// terminals show it.
pub(crate) fn check_session_name(name: &str) -> Result<(), String> {
    if name.is_empty() || name.len() > MAX_SESSION_NAME {
        return Err(format!("a session's name has {} bytes; give it 1 to {MAX_SESSION_NAME}", name.len()));
    }
    if secrets::contains(name) {
        return Err(
            "a session's name must not contain a token, because others can read it; choose another name"
                .to_owned(),
        );
    }
    match name.chars().find(|char| char.is_control()) {
        Some(char) => Err(format!(
            "a session's name has no control characters, and {name:?} has {char:?}; leave it out"
        )),
        None => Ok(()),
    }
}

impl Pipeline {
    /// Opens, extends or closes a session of the caller. This does not call the hooks.
    ///
    /// # Errors
    /// As for [`Self::run`], and if the session refuses the command, or the caller opens one but may
    /// send no commands.
    pub(crate) async fn run_session(
        &self,
        caller: &Caller,
        command: SessionCommand,
    ) -> Result<SessionReply, RequestError> {
        let user = self.identify(caller).await?;
        // The number of sessions is limited, and those of a reader would be useless.
        if matches!(command, SessionCommand::Open { .. } | SessionCommand::OpenShared { .. })
            && !user.may_write(self.node.state().registry())
        {
            let text = "this token lacks the permission to send commands, and nothing else needs a session: \
                        nothing was done. An administrator can create a token with such a permission, for \
                        example counter=write: `quorate token create`";
            return Err(RequestError::new(ErrorKind::Forbidden, text));
        }
        self.admit().await?;
        let command = Command::sessionless(SESSION_SERVICE, codec::encode(&command));
        let outcome = self.propose_one(caller, &user, command).await?;
        match &outcome.result {
            DeltaResult::Reply(reply) => codec::decode(reply).map_err(|error| {
                RequestError::internal(format!(
                    "the session command was applied, but its reply cannot be read: {error}"
                ))
            }),
            other => Err(RequestError::of_result(other)
                .unwrap_or_else(|| RequestError::internal("the session command has no reply"))),
        }
    }
}

//! The commands of administrators: changes of tokens, and records in the audit log.

use quorate_cluster::error::Code;
use quorate_machine::access::{AccessCommand, Level};
use quorate_machine::delta::{ACCESS_SERVICE, Command};
use quorate_machine::{envelope, secrets};
use quorate_ports::Caller;
use quorate_service::{Names, codec};

use super::{ErrorKind, Pipeline, RequestError};
use crate::hooks::Call;

/// Maximum number of characters of a name in the audit log. Its service has not checked it yet.
const MAX_SUBJECT: usize = 256;

impl Pipeline {
    /// Changes the tokens or the authority, and returns the revision of the change. The caller's
    /// permission has been checked.
    ///
    /// # Errors
    /// As for [`Self::run`], and if the command is refused, such as in an unsecured cluster.
    pub(crate) async fn run_access(
        &self,
        caller: &Caller,
        command: &AccessCommand,
    ) -> Result<u64, RequestError> {
        let user = self.identify(caller).await?;
        if !self.is_secured() {
            let text = "this cluster is not secured, so everybody may do everything, and tokens have no \
                        effect. `quorate cluster init --tls` creates a secured one";
            return Err(RequestError::new(ErrorKind::Node(Code::Refused), text));
        }
        self.primary().await?;
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(command));
        let outcome = self.propose_one(caller, &user, command).await?;
        RequestError::of_result(&outcome.result).map_or(Ok(outcome.revision), Err)
    }

    /// Returns the act and the subject of each command of a service that needs an administrator, such as
    /// the forced release of a lock. Only a secured cluster records them.
    pub(super) fn acts_among(&self, commands: &[Command]) -> Vec<(String, String)> {
        let (registry, mut acts) = (self.node.state().registry(), Vec::new());
        if !self.is_secured() {
            return acts;
        }
        for command in commands.iter().map(envelope::unwrapped) {
            let Some(service) = registry.get(&command.service).filter(|service| service.states_needs())
            else {
                continue;
            };
            service.check_command(&command.body, &mut |need| {
                if need.level == Level::Admin
                    && let Some(call) = Call::decode(registry, &command)
                {
                    let name = if let Names::Prefix(name) = need.names { name } else { need.service };
                    acts.push((call.command, secrets::redact(name).chars().take(MAX_SUBJECT).collect()));
                }
            });
        }
        acts
    }

    /// Records an administrative act before it is carried out, if the cluster is secured.
    ///
    /// # Errors
    /// As for [`Self::run_access`]. Then the act must not be carried out.
    pub(crate) async fn note(&self, caller: &Caller, act: &str, subject: &str) -> Result<(), RequestError> {
        secrets::refuse("the request", subject)
            .map_err(|text| RequestError::new(ErrorKind::Node(Code::BadRequest), text))?;
        if !self.is_secured() {
            return Ok(());
        }
        let note = AccessCommand::Note { act: act.to_owned(), subject: subject.to_owned() };
        self.run_access(caller, &note).await.map(drop).map_err(RequestError::not_applied)
    }
}

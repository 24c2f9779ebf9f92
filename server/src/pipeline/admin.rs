//! The commands of administrators: changes of tokens, and records in the audit log.

use quorate_cluster::error::Code;
use quorate_machine::access::AccessCommand;
use quorate_machine::delta::{ACCESS_SERVICE, Command};
use quorate_machine::secrets;
use quorate_ports::Caller;
use quorate_service::codec;

use super::{ErrorKind, Pipeline, RequestError};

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
            // Servers of earlier versions would stop at such a command.
            let text = "this cluster is not secured, so everybody may do everything, and tokens have no \
                        effect. `quorate cluster init --tls` creates a secured one";
            return Err(RequestError::new(ErrorKind::Node(Code::Refused), text));
        }
        self.primary().await?;
        let command = Command::sessionless(ACCESS_SERVICE, codec::encode(command));
        let outcome = self.propose_one(caller, user, command).await?;
        RequestError::of_result(&outcome.result).map_or(Ok(outcome.revision), Err)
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

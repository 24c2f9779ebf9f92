//! Proposes an atomic batch with an idempotency key. Before cluster version 7, `apply` lacks some of the rules
//! for keys, and this server stands in for it.

use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::envelope::Form;
use quorate_machine::versions::VERSION_7;
use quorate_ports::Caller;

use super::lookups::catch_up;
use super::{Pipeline, RequestError};
use crate::access::User;

/// The idempotency key of a request.
pub(crate) struct IdempotencyKey {
    pub(crate) text: String,
    /// Set if the key is from the standard header, which a proxy may have added to the request.
    pub(crate) added_to: Option<Form>,
}

impl Pipeline {
    pub(super) async fn propose_with_key(
        &self,
        caller: &Caller,
        user: &User,
        mut batch: Command,
        added_to: Option<Form>,
    ) -> Result<Outcome, RequestError> {
        batch.author = user.author();
        let may_differ_in_retry = added_to.is_some() && batch.session != 0;
        let is_finalized = if may_differ_in_retry {
            // All servers must agree on the mark, because it changes what the session compares.
            self.has_version(VERSION_7).await?
        } else {
            self.read_state(|reader| Ok(reader.versions().cluster >= VERSION_7))?
        };
        if !is_finalized {
            self.check_room_for_key(&batch).await?;
        } else if let Some(form) = added_to {
            batch = form.mark(batch);
        }
        let outcome = self.propose_one(caller, user, batch.clone()).await?;
        if may_differ_in_retry && outcome.result == DeltaResult::SequenceReused {
            // Release 0.6.0 logs the same request differently, and so does this build before `finalize`.
            catch_up(self).await?;
            return Ok(self.read_state(|reader| reader.outcome_of_repeat(&batch))?.unwrap_or(outcome));
        }
        Ok(outcome)
    }

    async fn check_room_for_key(&self, batch: &Command) -> Result<(), RequestError> {
        let refusal = || {
            let memory = self.memory_use()?.room();
            self.read_state(|reader| {
                reader.refusal_of_former_key(memory, self.node.state().registry(), batch)
            })
        };
        if refusal()?.is_none() {
            return Ok(());
        }
        // This may be the repeat of a key that this server has not applied yet.
        catch_up(self).await?;
        refusal()?.map_or(Ok(()), |refusal| Err(RequestError::from(refusal).not_applied()))
    }
}

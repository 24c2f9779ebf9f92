//! Proposes an atomic batch with an idempotency key.

use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::envelope::Form;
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
        if let Some(form) = added_to {
            batch = form.mark(batch);
        }
        let outcome = self.propose_one(caller, user, batch.clone()).await?;
        if may_differ_in_retry && outcome.result == DeltaResult::SequenceReused {
            // The first attempt may be from before cluster version 7, which logged it without the mark.
            catch_up(self).await?;
            return Ok(self.read_state(|reader| reader.outcome_of_repeat(&batch))?.unwrap_or(outcome));
        }
        Ok(outcome)
    }
}

//! Keeps a bug in a user's service from stopping the servers.
//!
//! A *panic* here is any failure that the service's own code causes: see [`Cause`]. A replica cannot just
//! catch one in `apply`. A mended build would replay that command without the panic, and then differ from
//! the others. So the log says which calls fail:
//!
//! 1. Before the primary logs an entry, it applies it to a fork of its machine (`dry_run`).
//! 2. The entry gets a *mark* for each call that has failed there ([`Marks`]).
//! 3. Every replica skips the marked calls (`guard`), and counts them in a row ([`Record`]).
//!
//! For example, an entry has the commands `divide 4`, `divide 0` and `divide 5`. The dry run marks call 1. All
//! replicas run the first and the third command, and give the second the refusal `panicked`.
//!
//! A panic without a mark stops the replica: see [`Halt`].

mod dry_run;
mod guard;
mod record;

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use quorate_service::Millis;
use quorate_service::tables::Rows;

pub use self::dry_run::is_void;
pub(crate) use self::dry_run::{InFlight, void};
pub(crate) use self::guard::Guard;
pub use self::record::Record;
pub use crate::contain::{CallError, panic_text};
use crate::delta::{EntryReader, Outcome};
use crate::envelope::Part;
use crate::marks::Running;
pub use crate::marks::{Callback, Cause, Mark, Marks};
use crate::script::{self, Request};
use crate::{ApplyError, Machine, Registry, Unusable};

/// Why a replica must stop at an entry.
#[derive(Debug, thiserror::Error)]
pub enum Halt {
    /// The machine cannot apply the entry.
    #[error(transparent)]
    Error(#[from] ApplyError),
    /// A service has a bug that no dry run has seen.
    #[error(transparent)]
    Panic(Box<Panic>),
}

/// A failed call of a service, described for people.
///
/// The text leaves out the fields of the command, because they are users' data.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the service {service} panicked at revision {revision}, in {during}: {cause}")]
pub struct Panic {
    /// The name of the service.
    pub service: String,
    /// The revision of the delta that was being applied.
    pub revision: u64,
    /// What the service was running, such as "the command take" or "tick".
    pub during: String,
    /// What went wrong.
    pub cause: Cause,
    /// Lines that repeat the call in a golden script.
    pub script: String,
}

/// A call of a service that has failed.
struct FailedCall<'a> {
    service: &'a str,
    callback: Callback,
    revision: u64,
    time: Millis,
    session: u64,
    /// The service and the body of the delta.
    delta: Option<Part<'a>>,
}

impl FailedCall<'_> {
    fn describe(self, registry: &Registry, cause: Cause) -> Panic {
        let request = match self.callback {
            // This runs the service's serde code, which may be what has panicked.
            Callback::Apply => self.delta.and_then(|Part { service, body }| {
                catch_unwind(AssertUnwindSafe(|| script::request(registry, service, body)))
                    .unwrap_or_default()
            }),
            Callback::Tick | Callback::NextDeadline | Callback::NextUptimeDeadline => Some(Request::Tick),
            // The first session of a script has this number.
            Callback::SessionEnded => Some(Request::Close(1)),
            Callback::Restored | Callback::Cloned => None,
        };
        let during = match &request {
            Some(Request::Post(call)) => format!("the command {}", call.name()),
            Some(Request::Atomic(_)) => "an atomic batch".to_owned(),
            Some(Request::Close(_)) => format!("session_ended of session {}", self.session),
            _ => self.callback.name().to_owned(),
        };
        let open = if self.callback == Callback::SessionEnded { "> OPEN 60000\n" } else { "" };
        let line =
            request.map_or("# Scripts cannot express this command.".to_owned(), |it| format!("> {it}"));
        let script = format!("> TIME {}\n{open}{line}", self.time);
        Panic { service: self.service.to_owned(), revision: self.revision, during, cause, script }
    }
}

impl Machine {
    /// Like [`Self::apply_in_steps`], but returns the panic of a service as an error.
    ///
    /// # Errors
    /// [`Halt`]. The entry may then be half applied, so the state must not be used any more.
    pub fn apply_or_halt(
        &mut self,
        rows: &mut dyn Rows,
        entry: &[u8],
        step: &dyn Fn(),
    ) -> Result<Vec<Outcome>, Halt> {
        let before = self.revision;
        let applied = catch_unwind(AssertUnwindSafe(|| self.apply_in_steps(rows, entry, step)));
        let Some(Running { place, callback, session }) = self.running else {
            return Ok(applied.unwrap_or_else(|payload| {
                self.unusable = Some(Unusable(panic_text(&*payload).to_string()));
                resume_unwind(payload)
            })?);
        };
        let service = self.registry.at(place);
        let cause = match applied {
            Err(payload) => Cause::of_panic(&*payload),
            Ok(Err(ApplyError::Damage(damage))) => {
                Cause::of_damage(service, damage).map_err(ApplyError::from)?
            }
            Ok(other) => return Ok(other?),
        };
        let index = (self.revision - before).saturating_sub(1) as usize;
        let delta = EntryReader::new(entry).ok().and_then(|mut deltas| deltas.nth(index)?.ok());
        let call = FailedCall {
            service: service.name(),
            callback,
            revision: self.revision,
            time: self.time(),
            session,
            delta: delta.map(|delta| Part { service: delta.service, body: delta.body }),
        };
        let panic = call.describe(&self.registry, cause);
        self.unusable = Some(Unusable(panic.to_string()));
        Err(Halt::Panic(Box::new(panic)))
    }
}

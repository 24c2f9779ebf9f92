//! Finds out where a service has panicked while it applied an entry.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind};

use quorate_service::Millis;
use quorate_service::tables::Rows;

use crate::delta::{EntryReader, Outcome};
use crate::{ApplyError, Machine, script};

/// Why a replica must stop at an entry.
#[derive(Debug, thiserror::Error)]
pub enum Halt {
    /// The machine cannot apply the entry.
    #[error(transparent)]
    Error(#[from] ApplyError),
    /// A service has a bug.
    #[error(transparent)]
    Panic(Box<Panic>),
}

/// A panic of a service in `apply`, `tick` or `session_ended`. Every replica panics at the same revision.
///
/// The text leaves out the fields of the command, because they are users' data.
#[derive(Debug, Clone, thiserror::Error)]
#[error("the service {service} panicked at revision {revision}, in {during}: {message}")]
pub struct Panic {
    /// The name of the service.
    pub service: &'static str,
    /// The revision of the delta that was being applied.
    pub revision: u64,
    /// The logged time of that delta.
    pub time: Millis,
    /// What the service was running, such as "the command take" or "tick".
    pub during: String,
    /// The message of the panic.
    pub message: String,
    /// The delta as a request of a golden script, if scripts can express it.
    pub request: Option<String>,
}

/// The code of a service that the machine has called, and that has not returned yet.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Running {
    /// The place of the service in the registry.
    pub(crate) place: usize,
    /// `None` for a command.
    pub(crate) callback: Option<Callback>,
}

/// The methods of a service that change its tables without a command.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Callback {
    Tick,
    SessionEnded,
    Restored,
    Cloned,
}

/// The message of a panic.
pub fn panic_text(payload: &(dyn Any + Send)) -> &str {
    let text = payload.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| payload.downcast_ref::<&str>().copied()).unwrap_or("no message")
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
        let payload = match catch_unwind(AssertUnwindSafe(|| self.apply_in_steps(rows, entry, step))) {
            Ok(applied) => return Ok(applied?),
            Err(payload) => payload,
        };
        self.unusable = true;
        let Some(running) = self.running else { std::panic::resume_unwind(payload) };
        let index = (self.revision - before).saturating_sub(1) as usize;
        let delta = EntryReader::new(entry).ok().and_then(|mut deltas| deltas.nth(index)?.ok());
        // This runs the service's serde code, which may be what has panicked.
        let request = catch_unwind(AssertUnwindSafe(|| {
            delta.and_then(|delta| script::request(&self.registry, delta.service, delta.body))
        }));
        let request = request.unwrap_or_default();
        let (during, request) = match running.callback {
            None => (request.as_ref().map_or_else(|| "a command".to_owned(), |it| it.name()), request),
            Some(Callback::Tick) => ("tick".to_owned(), request),
            // A session can also end after an entry that has nothing to do with it.
            Some(Callback::SessionEnded) => {
                ("session_ended".to_owned(), request.filter(|it| !it.is_command()))
            }
            Some(Callback::Restored) => ("restored".to_owned(), None),
            Some(Callback::Cloned) => ("cloned".to_owned(), None),
        };
        Err(Halt::Panic(Box::new(Panic {
            service: self.registry.at(running.place).name(),
            revision: self.revision,
            time: self.time(),
            during,
            message: panic_text(&*payload).to_owned(),
            request: request.map(|request| request.to_string()),
        })))
    }
}

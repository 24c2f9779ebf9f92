//! How a call that does too much work is ended.

use std::panic::resume_unwind;

/// The payload with which a call unwinds when it has used up its allowance.
#[derive(Debug)]
pub struct Runaway;

impl Runaway {
    /// Unwinds without the panic hook, because the place where the limit is reached says nothing.
    #[cold]
    pub(crate) fn unwind() -> ! {
        resume_unwind(Box::new(Self))
    }
}

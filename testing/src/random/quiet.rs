//! Catches panics without printing them. The search for a short script causes hundreds.

use std::cell::{Cell, RefCell};
use std::panic::{self, AssertUnwindSafe};
use std::sync::Once;

use quorate_machine::panics::panic_text;

thread_local! {
    static IS_QUIET: Cell<bool> = const { Cell::new(false) };
    /// The place of the last panic that was not printed.
    static PLACE: RefCell<Option<String>> = const { RefCell::new(None) };
}

/// Runs `work`. Returns the message of its panic, with the place in the source.
pub(super) fn catch<R>(work: impl FnOnce() -> R) -> Result<R, String> {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = panic::take_hook();
        panic::set_hook(Box::new(move |panic| {
            if IS_QUIET.get() {
                PLACE.set(panic.location().map(ToString::to_string));
            } else {
                print(panic);
            }
        }));
    });
    let was_quiet = IS_QUIET.replace(true);
    let result = panic::catch_unwind(AssertUnwindSafe(work));
    IS_QUIET.set(was_quiet);
    result.map_err(|panic| with_place(panic_text(&*panic)))
}

/// Appends the place of the last panic to its `message`.
pub(super) fn with_place(message: &str) -> String {
    PLACE.take().map_or_else(|| message.to_owned(), |place| format!("{message}\n  at {place}"))
}

//! Notices panics in the code of the nodes. A node survives most of them, so a test might not.

use std::cell::RefCell;
use std::sync::Once;

thread_local! {
    /// A test runs all its nodes on its own thread.
    static SEEN: RefCell<Vec<String>> = const { RefCell::new(Vec::new()) };
}

pub(crate) fn record() {
    static HOOK: Once = Once::new();
    HOOK.call_once(|| {
        let print = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            // The tests have a service that panics on purpose.
            if panic.location().is_some_and(|location| location.file().contains("cluster/src/")) {
                SEEN.with_borrow_mut(|seen| seen.push(panic.to_string()));
            }
            print(panic);
        }));
    });
}

pub(crate) fn assert_none() {
    let seen = SEEN.take();
    assert!(seen.is_empty(), "a node has panicked: {seen:?}");
}

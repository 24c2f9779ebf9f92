//! "Sometimes" marks: rare paths that a search of the simulator should reach.
//!
//! An assertion says what never happens. A mark says what must happen in some run, or else the code
//! behind it is untested. Each crate declares its marks with [`marks!`](crate::marks), so the
//! simulator also knows those that no run has reached. It also aims faults at some of them.
//!
//! Only the simulator observes them. In the real program, a mark costs one load and one branch.

use std::sync::OnceLock;

static OBSERVER: OnceLock<fn(&'static str)> = OnceLock::new();

/// Has `observer` called with the name of each mark that this process reaches. Only the first call
/// has an effect.
pub fn observe(observer: fn(&'static str)) {
    OBSERVER.get_or_init(|| observer);
}

/// A path in the code.
#[derive(Debug, Clone, Copy)]
pub struct Mark {
    /// What happens on the path, as a short sentence.
    pub name: &'static str,
}

impl Mark {
    /// Reports that the path was taken.
    pub fn reach(self) {
        if let Some(observer) = OBSERVER.get() {
            observer(self.name);
        }
    }

    /// Reports that the path was taken, if `condition` holds.
    pub fn reach_if(self, condition: bool) {
        if condition {
            self.reach();
        }
    }
}

/// Declares a constant [`Mark`] for each `NAME: "sentence"`, and their list `ALL`.
#[macro_export]
macro_rules! marks {
    ($($mark:ident: $name:literal,)+) => {
        $(
            #[doc = concat!("Sometimes ", $name, ".")]
            pub const $mark: $crate::sometimes::Mark = $crate::sometimes::Mark { name: $name };
        )+

        /// The marks of this crate.
        pub const ALL: &[$crate::sometimes::Mark] = &[$($mark),+];
    };
}

marks! {
    RETRY: "a retry gets the stored reply",
    LATE_COPY: "a copy of a command arrives after its client has stopped waiting",
    UNKNOWN_SESSION: "a command arrives after the end of its session",
    SKIPPED_CALL: "a call that has failed in its dry run is skipped",
    VOID_ENTRY: "an entry meets another state than in its dry run",
}

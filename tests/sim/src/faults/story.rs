//! What the faults did, for the report of a failure.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::world::{self, trace};

thread_local! {
    static STORY: RefCell<Vec<Line>> = const { RefCell::new(Vec::new()) };
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Line {
    time: Duration,
    /// The number of the fault, for `--without`.
    pub(crate) fault: Option<usize>,
    text: String,
}

/// Adds a line to the story and to the trace.
pub(crate) fn tell(fault: Option<usize>, text: impl fmt::Display) {
    trace!(fault, "=== {text}");
    STORY.with_borrow_mut(|story| story.push(Line { time: world::now(), fault, text: text.to_string() }));
}

pub(crate) fn story() -> Vec<Line> {
    STORY.with_borrow(Clone::clone)
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.fault.map(|number| format!("#{number}")).unwrap_or_default();
        write!(f, "{:8.3} s {number:>3} {}", self.time.as_secs_f64(), self.text)
    }
}

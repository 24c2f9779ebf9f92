//! What the faults did, for the report of a failure.

use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::world::{self, lock, trace};

/// Not local to the simulation's thread, because the watchdog reports it if that thread hangs.
static STORY: Mutex<Vec<Line>> = Mutex::new(Vec::new());

#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Line {
    time: Duration,
    /// The number of the fault, for `--without`.
    pub(crate) fault: Option<usize>,
    text: String,
    /// When the fault ended by itself.
    until: Option<Duration>,
}

impl Line {
    pub(crate) fn new(fault: Option<usize>, text: impl fmt::Display) -> Self {
        Self { time: world::now(), fault, text: text.to_string(), until: None }
    }
}

/// Adds a line to the story and to the trace. The text "ends" completes the line of its fault.
pub(crate) fn tell(fault: Option<usize>, text: impl fmt::Display) {
    let line = Line::new(fault, text);
    trace!(fault, "=== {}", line.text);
    let mut story = lock(&STORY);
    match story.iter_mut().rfind(|earlier| earlier.fault == fault) {
        Some(beginning) if line.text == "ends" => beginning.until = Some(line.time),
        _ => story.push(line),
    }
}

pub(crate) fn story() -> Vec<Line> {
    lock(&STORY).clone()
}

impl fmt::Display for Line {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number = self.fault.map(|number| format!("#{number}")).unwrap_or_default();
        write!(f, "{:8.3} s {number:>3} {}", self.time.as_secs_f64(), self.text)?;
        self.until.map_or(Ok(()), |until| write!(f, " (until {:.3} s)", until.as_secs_f64()))
    }
}

//! The format of the lines on stderr that do not come from `tracing`: notes, panics, and reports of
//! lost lines.

use std::fmt;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};

use serde_json::{Map, Value};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};

static IS_JSON: AtomicBool = AtomicBool::new(false);

/// The format of a process's log.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum LogFormat {
    /// Lines for people.
    #[default]
    Text,
    /// One JSON object on each line, with `timestamp`, `level`, `message`, the fields and `target`.
    Json,
}

impl FromStr for LogFormat {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        match text {
            "text" => Ok(Self::Text),
            "json" => Ok(Self::Json),
            _ => Err(format!("`{text}` is not valid; expected text or json")),
        }
    }
}

impl fmt::Display for LogFormat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Text => "text",
            Self::Json => "json",
        })
    }
}

impl LogFormat {
    /// The format of this process.
    pub fn current() -> Self {
        if IS_JSON.load(Ordering::Relaxed) { Self::Json } else { Self::Text }
    }

    /// Makes this the format of this process.
    pub fn select(self) {
        IS_JSON.store(self == Self::Json, Ordering::Relaxed);
    }

    /// Formats a line of the log as `tracing` would. The log's filter does not apply to it.
    pub fn line(self, level: &str, message: &str, fields: &[(&str, &str)]) -> String {
        let mut time = String::new();
        // Writing to a string does not fail.
        let _ = SystemTime.format_time(&mut Writer::new(&mut time));
        if self == Self::Text {
            let fields: Vec<_> = fields.iter().map(|(name, value)| format!(" {name}={value:?}")).collect();
            return format!("{time} {level:>5} quorate: {message}{}\n", fields.concat());
        }
        let first = [("timestamp", time.as_str()), ("level", level), ("message", message)];
        let all = first.into_iter().chain(fields.iter().copied()).chain([("target", "quorate")]);
        let object: Map<_, _> = all.map(|(name, value)| (name.to_owned(), Value::from(value))).collect();
        format!("{}\n", Value::Object(object))
    }

    /// Formats a message for a person. By the program's convention, its first words give its level.
    pub(super) fn note(self, text: String) -> String {
        if self == Self::Text {
            return text;
        }
        let (level, message) = [("WARN", "quorate: warning: "), ("ERROR", "quorate: ")]
            .into_iter()
            .find_map(|(level, prefix)| Some((level, text.strip_prefix(prefix)?)))
            .unwrap_or(("INFO", &text));
        self.line(level, message.trim_end(), &[])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// Parses one line, and returns it without its time.
    fn parsed(line: &str) -> Value {
        assert_eq!(line.find('\n'), Some(line.len() - 1), "{line}");
        let mut object: Map<_, _> = serde_json::from_str(line).unwrap();
        assert!(object.remove("timestamp").unwrap().as_str().unwrap().ends_with('Z'));
        object.into()
    }

    #[test]
    fn a_field_cannot_forge_a_line() {
        let cause = "\"}\n{\"level\":\"INFO\"}\u{1b}[2J";
        assert_eq!(
            parsed(&LogFormat::Json.line("ERROR", "panicked", &[("cause", cause)])),
            json!({"level": "ERROR", "message": "panicked", "cause": cause, "target": "quorate"})
        );
        let text = LogFormat::Text.line("WARN", "lost", &[("cause", "a\nb")]);
        assert!(text.ends_with("Z  WARN quorate: lost cause=\"a\\nb\"\n"), "{text}");
    }

    #[test]
    fn a_note_becomes_one_object_with_a_level() {
        for (note, level, message) in [
            ("quorate: warning: no effect\n", "WARN", "no effect"),
            ("quorate: fenced. Run\n  this\n", "ERROR", "fenced. Run\n  this"),
            ("joined\n", "INFO", "joined"),
        ] {
            let line = parsed(&LogFormat::Json.note(note.to_owned()));
            assert_eq!(line, json!({"level": level, "message": message, "target": "quorate"}));
            assert_eq!(LogFormat::Text.note(note.to_owned()), note);
        }
    }
}

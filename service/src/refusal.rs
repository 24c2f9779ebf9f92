//! Refusals, and the texts that explain them.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

/// Maximum length of a parameter after [`Refusal::abridge`], in bytes.
const MAX_PARAMETER: usize = 16 << 10;

/// The answer to a command or query that the service does not allow. It is a normal result, not a
/// failure of the server.
///
/// Sessions remember refusals for retries, but without their texts. Otherwise, two builds that word
/// a refusal differently would have different states.
///
/// ```
/// use quorate_service::Refusal;
///
/// let refusal = Refusal::of("sold_out").with("show", "Hamlet");
/// // Servers do this with `Service::refusal_text`.
/// let refusal = refusal.rendered(|_| Some("{show} is sold out"));
/// assert_eq!(refusal.detail, "Hamlet is sold out");
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Refusal {
    /// A stable code for programs, such as `overflow` or `compare_failed`.
    pub code: String,
    /// A message for people: the cause and the remedy.
    pub detail: String,
    /// The HTTP status of the response; 409 by default.
    pub status: u16,
    /// The current value as JSON text, for example after a failed compare.
    pub current: Option<String>,
    /// What `detail` is rendered from. Servers send each other only the text.
    #[serde(skip)]
    pub reason: Option<Box<Reason>>,
}

/// The key of a refusal's text, and the parameters to insert.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reason {
    key: String,
    parameters: Vec<(String, String)>,
}

impl Refusal {
    /// Creates a refusal with status 409, whose text is
    /// [`Service::refusal_text`](crate::Service::refusal_text) for `key`. The key is the code. If
    /// a code has several texts, append a dot and a word: `bad_name.empty` has the code `bad_name`.
    pub fn of(key: &str) -> Self {
        let code = key.split_once('.').map_or(key, |(code, _)| code);
        let reason = Reason { key: key.to_owned(), parameters: Vec::new() };
        Self { reason: Some(Box::new(reason)), ..Self::new(code, "") }
    }

    /// Creates a refusal with status 409 and a finished text, for queries and hooks. In `apply`, use
    /// [`Self::of`]: a retry would not get this text.
    pub fn new(code: impl Into<String>, detail: impl Into<String>) -> Self {
        Self { code: code.into(), detail: detail.into(), status: 409, current: None, reason: None }
    }

    /// Adds a parameter to a refusal from [`Self::of`]. Parameters are part of the state, so pass
    /// names and numbers, not sentences.
    #[must_use]
    pub fn with(mut self, name: &str, value: impl Display) -> Self {
        if let Some(reason) = &mut self.reason {
            reason.parameters.push((name.to_owned(), value.to_string()));
        }
        self
    }

    /// Sets the HTTP status.
    #[must_use]
    pub fn with_status(mut self, status: u16) -> Self {
        self.status = status;
        self
    }

    /// Sets the current value.
    #[must_use]
    pub fn with_current(mut self, current: impl Serialize) -> Self {
        self.current = serde_json::to_string(&current).ok();
        self
    }

    /// Cuts very long parameters, such as an invalid name. Every server renders them, and sessions store them.
    #[doc(hidden)]
    pub fn abridge(&mut self) {
        let Some(reason) = &mut self.reason else { return };
        for (_, value) in &mut reason.parameters {
            if value.len() > MAX_PARAMETER {
                *value = value[..value.floor_char_boundary(MAX_PARAMETER)].to_owned();
            }
        }
    }

    /// Fills in `detail`, if it is empty, with the text for the key. Without a text, it is the code.
    #[must_use]
    pub fn rendered(mut self, text: impl FnOnce(&str) -> Option<&'static str>) -> Self {
        if self.detail.is_empty() {
            let detail = self.reason.as_ref().and_then(|reason| Some(reason.fill(text(&reason.key)?)));
            self.detail = detail.unwrap_or_else(|| self.code.clone());
        }
        self
    }
}

impl Reason {
    /// Replaces each `{name}` in one pass, so that braces in a parameter stay as they are.
    fn fill(&self, text: &str) -> String {
        let mut parts = text.split('{');
        let mut filled = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let known = part.split_once('}').and_then(|(name, rest)| {
                let quoted = name.strip_suffix(":?");
                let (_, value) = self.parameters.iter().find(|(known, _)| known == quoted.unwrap_or(name))?;
                Some(if quoted.is_some() { format!("{value:?}{rest}") } else { format!("{value}{rest}") })
            });
            filled += &known.unwrap_or_else(|| format!("{{{part}"));
        }
        filled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_placeholders_of_the_text_are_replaced() {
        let refusal = Refusal::of("bad.case").with("a", "{b}").with("b", 2);
        assert_eq!(refusal.clone().rendered(|_| Some("{a} {b} {c} {")).detail, "{b} 2 {c} {");
        assert_eq!(refusal.rendered(|_| None).detail, "bad");
    }
}

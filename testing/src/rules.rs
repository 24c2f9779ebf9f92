//! The rules that every service must follow, and the checks of a single command.

use std::fmt;

use quorate_machine::ErasedService;
use quorate_machine::delta::DeltaResult;
use quorate_service::{Service, codec};

/// A rule that a service must follow. `Display` states it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// No method panics, or loops over the tables without end.
    NeverPanic,
    /// The same commands always give the same results.
    Deterministic,
    /// All state is in the tables.
    StateInTables,
    /// Each refusal of a command has a text.
    RefusalsHaveTexts,
    /// Commands, replies, rows, queries and answers can be encoded and decoded.
    Serializable,
    /// A new build stores the same bytes as the old one.
    SameFormat,
    /// A new build behaves differently only with a new version.
    NewVersion,
    /// The test's own invariant holds.
    Invariant,
}

impl fmt::Display for Rule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NeverPanic => "Never panic. Validate the input, and return a refusal.",
            Self::Deterministic => {
                "Keep it deterministic. Use no system clock, random number, order of a HashMap or static variable."
            }
            Self::StateInTables => {
                "Keep all state in tables. The fields of a service do not survive a restart or a snapshot."
            }
            Self::RefusalsHaveTexts => "Give each refusal of a command a key and a text.",
            Self::Serializable => "Use only types that can be decoded again, and written as JSON.",
            Self::SameFormat => {
                "Keep the stored format. Do not add, remove or reorder the fields of a command, a reply or a row."
            }
            Self::NewVersion => {
                "Change what a command does only with a new VERSION, and keep the old behaviour for the old one."
            }
            Self::Invariant => "The invariant of the test must hold.",
        })
    }
}

/// A rule that a service has broken, and how.
#[derive(Debug, Clone)]
pub(crate) struct Breach {
    pub(crate) rule: Rule,
    pub(crate) detail: String,
}

impl Rule {
    pub(crate) fn broken(self, detail: impl ToString) -> Breach {
        Breach { rule: self, detail: detail.to_string() }
    }
}

/// Checks that a server can read an encoded command.
pub(crate) fn check_command<S: Service>(body: &[u8]) -> Result<(), Breach> {
    if codec::decode::<S::Command>(body).is_ok_and(|read| codec::encode(&read) == body) {
        return Ok(());
    }
    Err(Rule::Serializable.broken(
        "the command cannot be decoded after it was encoded; serde's `untagged`, `flatten` and \
         `skip_serializing_if` cause this",
    ))
}

/// Checks the result of a command. Returns the reply as JSON text, which is empty for other results.
pub(crate) fn check_result(
    service: &dyn ErasedService,
    result: &DeltaResult,
    has_written: bool,
) -> Result<Vec<u8>, Breach> {
    let mut json = Vec::new();
    match result {
        // Servers roll back only the refusals of users' services.
        DeltaResult::Refused(_) if has_written && service.is_built_in() => {
            Err(Rule::Invariant.broken("a built-in service changed rows before it refused the command"))
        }
        DeltaResult::Refused(refusal) if refusal.reason.is_none() || refusal.detail == refusal.code => {
            Err(Rule::RefusalsHaveTexts.broken(format_args!(
                "a retry would get no text for {:?}: use `Refusal::of` and `Service::refusal_text`",
                refusal.code
            )))
        }
        DeltaResult::Reply(reply) => match service.reply_to_json(reply, &mut json) {
            Ok(()) => Ok(json),
            Err(error) => {
                Err(Rule::Serializable.broken(format_args!("a server could not send the reply: {error}")))
            }
        },
        _ => Ok(json),
    }
}

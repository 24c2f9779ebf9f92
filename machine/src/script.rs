//! Writes logged commands as the requests of a golden script, which `quorate_testing::Script` runs.

use std::fmt;

use quorate_service::codec;
use serde_json::Value;

use crate::delta::{SESSION_SERVICE, SYSTEM_SERVICE};
use crate::envelope::{Envelope, Part};
use crate::{Registry, SessionCommand, SystemCommand};

/// A request of a golden script. `Display` writes its line, without the leading `> `.
#[derive(Debug)]
pub enum Request {
    /// One command.
    Post(Call),
    /// An atomic batch.
    Atomic(Vec<Call>),
    /// Closes this session.
    Close(u64),
    /// Runs the services' scheduled work.
    Tick,
}

/// A command of a service, with its fields as JSON.
#[derive(Debug)]
pub struct Call {
    service: String,
    name: String,
    fields: Value,
}

/// Decodes a command. `None` if this build does not know it, or if scripts have no such request.
pub fn request(registry: &Registry, service: &str, body: &[u8]) -> Option<Request> {
    if let Some(envelope) = Envelope::open(service, body) {
        return match envelope {
            Envelope::Fenced { part, .. } => Call::decode(registry, part).map(Request::Post),
            Envelope::Atomic { parts, .. } | Envelope::Idempotent { parts, .. } => {
                let calls = parts.into_iter().map(|part| Call::decode(registry, part));
                calls.collect::<Option<_>>().map(Request::Atomic)
            }
        };
    }
    match service {
        SYSTEM_SERVICE => matches!(codec::decode(body), Ok(SystemCommand::Tick)).then_some(Request::Tick),
        SESSION_SERVICE => match codec::decode(body) {
            Ok(SessionCommand::Close { session }) => Some(Request::Close(session)),
            _ => None,
        },
        _ => Call::decode(registry, Part { service, body }).map(Request::Post),
    }
}

impl Call {
    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    fn decode(registry: &Registry, Part { service, body }: Part<'_>) -> Option<Self> {
        let (name, fields) = match registry.get(service)?.command_to_json(body).ok()? {
            Value::Object(tagged) if tagged.len() == 1 => tagged.into_iter().next()?,
            Value::String(name) => (name, Value::Object(serde_json::Map::new())),
            _ => return None,
        };
        Some(Self { service: registry.short_name(service).to_owned(), name, fields })
    }
}

impl fmt::Display for Request {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Post(call) => write!(f, "POST {call}"),
            Self::Atomic(calls) => {
                write!(f, "ATOMIC {}", Vec::from_iter(calls.iter().map(Call::to_string)).join(" ; "))
            }
            Self::Close(session) => write!(f, "CLOSE {session}"),
            Self::Tick => f.write_str("TICK"),
        }
    }
}

impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{} ", self.service, self.name)?;
        // These characters have a meaning in a script. In JSON, they occur only inside strings.
        self.fields.to_string().chars().try_for_each(|character| match character {
            '$' | '<' | ';' => write!(f, "\\u{:04x}", u32::from(character)),
            _ => write!(f, "{character}"),
        })
    }
}

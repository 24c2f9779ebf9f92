//! The three forms in which commands are sent, and where each form has its fences.

use bytes::Bytes;
use quorate_api::batch::{Item, MAX_ATOMIC_COMMANDS, MAX_IDEMPOTENCY_KEY_BYTES, is_idempotency_key};
use quorate_api::paths;

use crate::request::{Path, Repeat, Request};
use crate::{BatchCommand, Result, WINDOW, bad_request, encode};

/// The commands of one request.
pub(crate) enum Commands<'a> {
    Single { service: &'a str, command: &'a str, fields: Bytes },
    Batch(&'a [BatchCommand]),
    Atomic { commands: &'a [BatchCommand], idempotency_key: Option<&'a str> },
}

impl Commands<'_> {
    /// The number of sequences that the request uses: one for each delta.
    pub(crate) fn sequences(&self) -> u32 {
        match self {
            Self::Single { .. } | Self::Atomic { .. } => 1,
            Self::Batch(commands) => commands.len() as u32,
        }
    }

    /// Creates the request, without a session.
    pub(crate) fn request<'r>(&'r self, fences: &'r [u64]) -> Result<Request<'r>> {
        let (commands, is_atomic, max) = match self {
            Self::Single { service, command, fields } => {
                let request = Request::post(Path::service(service, command), fields.clone(), Repeat::Harmful);
                return Ok(Request { fences, ..request });
            }
            Self::Batch(commands) => (commands, false, WINDOW),
            Self::Atomic { commands, .. } => (commands, true, MAX_ATOMIC_COMMANDS),
        };
        let count = commands.len();
        if (count == 0 && !is_atomic) || count > max {
            return Err(bad_request(format!(
                "a batch must have 1 to {max} commands, but this one has {count}"
            )));
        }
        let items = commands.iter().enumerate().map(|(index, command)| match (is_atomic, index) {
            (false, _) => Item::new(command, fences),
            (true, 0) => Item::new(command, fences).atomic(),
            (true, _) => Item::new(command, &[]),
        });
        let body = encode(&items.collect::<Vec<_>>())?;
        let idempotency_key =
            if let Self::Atomic { idempotency_key, .. } = self { *idempotency_key } else { None };
        if idempotency_key.is_some_and(|key| !is_idempotency_key(key)) {
            return Err(bad_request(format!(
                "an idempotency key must have 1 to {MAX_IDEMPOTENCY_KEY_BYTES} printable ASCII characters, and no \
                 space at either end"
            )));
        }
        Ok(Request { is_atomic, idempotency_key, ..Request::post(paths::BATCH, body, Repeat::Harmful) })
    }
}

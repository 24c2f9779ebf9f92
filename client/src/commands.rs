//! The three forms in which commands are sent, and where each form has its fences.

use bytes::Bytes;
use quorate_api::batch::{Item, MAX_ATOMIC_COMMANDS};
use quorate_api::paths;

use crate::request::{Path, Repeat, Request};
use crate::{BatchCommand, Result, WINDOW, bad_request, encode};

/// The commands of one request.
pub(crate) enum Commands<'a> {
    Single { service: &'a str, command: &'a str, fields: Bytes },
    Batch(&'a [BatchCommand]),
    Atomic(&'a [BatchCommand]),
}

impl Commands<'_> {
    /// The number of sequences that the request uses: one for each delta.
    pub(crate) fn sequences(&self) -> u32 {
        match self {
            Self::Single { .. } | Self::Atomic(_) => 1,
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
            Self::Atomic(commands) => (commands, true, MAX_ATOMIC_COMMANDS),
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
        Ok(Request { is_atomic, ..Request::post(paths::BATCH, body, Repeat::Harmful) })
    }
}

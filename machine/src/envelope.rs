//! Envelopes: deltas that enclose commands of services. They need cluster version 4.
//!
//! An envelope is an atomic batch, or one command with several fences. To the log, the peers and the
//! sessions it is an ordinary command of the service [`BATCH_SERVICE`].

use std::borrow::Cow;

use quorate_service::Refusal;
use quorate_service::codec::{self, CodecError};
use serde::{Deserialize, Serialize, Serializer};

use crate::delta::{BATCH_SERVICE, Command, DeltaResult, EncodedReply};

/// The body of a command of [`BATCH_SERVICE`].
#[derive(Debug, Serialize, Deserialize)]
pub enum Envelope<'a> {
    /// Applies all commands or none. [`replies`] and [`split_refusal`] read the result.
    Atomic {
        /// The commands, in order.
        #[serde(borrow)]
        parts: Vec<Part<'a>>,
        /// The tokens that must be held before the first command.
        fences: Vec<u64>,
    },
    /// Applies one command, and has that command's result.
    Fenced {
        /// The command.
        #[serde(borrow)]
        part: Part<'a>,
        /// The tokens that must be held.
        fences: Vec<u64>,
    },
    /// An atomic batch that is applied once for its key. It needs cluster version 5.
    Idempotent {
        /// The commands, in order.
        #[serde(borrow)]
        parts: Vec<Part<'a>>,
        /// The tokens that must be held before the first command, unless this is a repeat.
        fences: Vec<u64>,
        /// The idempotency key, which belongs to the sender's principal.
        key: &'a str,
    },
}

/// The numbers of the variants of [`Envelope`] in the log.
const ATOMIC_VARIANT: u32 = 0;
const IDEMPOTENT_VARIANT: u32 = 2;

/// A command in an envelope.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Part<'a> {
    /// See [`Command::service`].
    pub service: &'a str,
    /// See [`Command::body`].
    #[serde(serialize_with = "as_bytes")]
    pub body: &'a [u8],
}

fn as_bytes<S: Serializer>(body: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(body)
}

impl<'a> From<&'a Command> for Part<'a> {
    fn from(command: &'a Command) -> Self {
        Self { service: &command.service, body: &command.body }
    }
}

impl<'a> Envelope<'a> {
    /// Decodes a command if it is a valid envelope.
    #[inline]
    pub fn open(service: &str, body: &'a [u8]) -> Option<Self> {
        if service == BATCH_SERVICE { codec::decode(body).ok() } else { None }
    }

    /// The enclosed commands.
    pub fn parts(&self) -> &[Part<'a>] {
        match self {
            Self::Atomic { parts, .. } | Self::Idempotent { parts, .. } => parts,
            Self::Fenced { part, .. } => std::slice::from_ref(part),
        }
    }

    /// The tokens that must be held.
    pub fn fences(&self) -> &[u64] {
        let (Self::Atomic { fences, .. } | Self::Fenced { fences, .. } | Self::Idempotent { fences, .. }) =
            self;
        fences
    }

    /// The envelope as a command with the session, the sequence and the author of `sender`.
    fn seal(&self, sender: &Command) -> Command {
        Command { service: BATCH_SERVICE.into(), body: codec::encode(self).into(), ..*sender }
    }
}

/// Combines commands to an atomic batch, with the session, the sequence and the author of the first.
///
/// # Panics
/// If there is no command, or if one has a fence of its own.
pub fn atomic(commands: &[Command], fences: &[u64]) -> Command {
    Envelope::Atomic { parts: parts_of(commands), fences: fences.to_vec() }.seal(&commands[0])
}

/// Like [`atomic`], with an idempotency key.
///
/// # Panics
/// As [`atomic`].
pub fn idempotent(commands: &[Command], fences: &[u64], key: &str) -> Command {
    Envelope::Idempotent { parts: parts_of(commands), fences: fences.to_vec(), key }.seal(&commands[0])
}

/// Release 0.6.0 has put this before the keys that newer ones could evict. No key of a client has it.
pub(crate) const EVICTABLE: char = '\0';

/// The tag of the extension of [`Envelope::Idempotent`] that contains a [`Form`].
const FORM: u32 = 1;

/// What a request is without its idempotency key. Stored by position: append new variants.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Form {
    /// A single command.
    Command,
    /// An atomic batch.
    Batch,
}

impl Form {
    /// Marks an [`idempotent`] batch whose key a proxy may have added, a new one for each attempt. Its session
    /// then sees the request without the key. This needs cluster version 7.
    pub fn mark(self, batch: Command) -> Command {
        let mut body = batch.body.to_vec();
        codec::extend(&mut body, FORM, &self);
        Command { body: body.into(), ..batch }
    }

    /// The form of a [marked](Self::mark) envelope.
    pub(crate) fn of(body: &[u8]) -> Option<Self> {
        if !has_key(body) {
            return None;
        }
        codec::decode_extended::<Envelope<'_>, Self>(body, FORM).ok()?.1
    }

    /// The command that a server logs for the same request without a key.
    pub(crate) fn without_key(self, envelope: &Envelope<'_>) -> Command {
        let open = |part: &Part<'_>| Command::sessionless(part.service.to_owned(), part.body.to_vec());
        match (self, envelope.parts()) {
            (Self::Command, [part]) => fenced(open(part), envelope.fences()),
            (_, parts) => atomic(&Vec::from_iter(parts.iter().map(open)), envelope.fences()),
        }
    }

    /// Turns the result of the envelope into that of the request without a key.
    pub(crate) fn unwrap_result(self, result: &DeltaResult) -> DeltaResult {
        let unwrapped = match (self, result) {
            (Self::Command, DeltaResult::Reply(reply)) => {
                replies(reply).ok().and_then(|mut replies| replies.pop()).map(DeltaResult::Reply)
            }
            (Self::Command, DeltaResult::Refused(refusal)) => {
                split_refusal(refusal).map(|(_, own)| DeltaResult::Refused(own.into()))
            }
            _ => None,
        };
        unwrapped.unwrap_or_else(|| result.clone())
    }

    /// The inverse of [`Self::unwrap_result`].
    pub(crate) fn wrap_result(self, result: DeltaResult) -> DeltaResult {
        match (self, result) {
            (Self::Command, DeltaResult::Reply(reply)) => {
                DeltaResult::Reply(codec::encode(&vec![reply])[..].into())
            }
            (Self::Command, DeltaResult::Refused(own)) => DeltaResult::Refused(refusal_at(0, *own).into()),
            (_, result) => result,
        }
    }
}

fn parts_of(commands: &[Command]) -> Vec<Part<'_>> {
    assert!(commands.iter().all(|command| command.fence.is_none()), "fences belong to the whole batch");
    commands.iter().map(Part::from).collect()
}

/// Whether the body of an envelope has an idempotency key. This reads only its first bytes.
pub(crate) fn has_key(body: &[u8]) -> bool {
    matches!(codec::body(body).and_then(|mut body| codec::take::<u32>(&mut body)), Ok(IDEMPOTENT_VARIANT))
}

/// Gives fences to a command that has none. A single one needs no envelope.
#[inline]
pub fn fenced(command: Command, fences: &[u64]) -> Command {
    match *fences {
        [] => command,
        [token] => Command { fence: Some(token), ..command },
        _ => Envelope::Fenced { part: Part::from(&command), fences: fences.to_vec() }.seal(&command),
    }
}

/// The command as its service sees it: without the envelope that [`fenced`] may have added.
#[inline]
pub fn unwrapped(command: &Command) -> Cow<'_, Command> {
    let Some(Envelope::Fenced { part, .. }) = Envelope::open(&command.service, &command.body) else {
        return Cow::Borrowed(command);
    };
    let service = part.service.to_owned().into();
    let body = command.body.slice_ref(part.body);
    Cow::Owned(Command { service, body, ..*command })
}

/// The command itself or, if it is an envelope, the commands in it.
pub fn opened(command: &Command) -> Vec<Command> {
    let Some(envelope) = Envelope::open(&command.service, &command.body) else {
        return vec![command.clone()];
    };
    let open = |part: &Part<'_>| Command {
        service: part.service.to_owned().into(),
        body: command.body.slice_ref(part.body),
        ..*command
    };
    envelope.parts().iter().map(open).collect()
}

/// Whether `test` accepts a command or, if that is an envelope, each command in it.
pub fn all_parts(service: &str, body: &[u8], mut test: impl FnMut(Part<'_>) -> bool) -> bool {
    match Envelope::open(service, body) {
        Some(envelope) => envelope.parts().iter().all(|part| test(*part)),
        None => test(Part { service, body }),
    }
}

/// How many commands of services a command runs. This reads only the first bytes of an envelope.
#[inline]
pub fn count_parts(command: &Command) -> usize {
    if command.service != BATCH_SERVICE {
        return 1;
    }
    match codec::body(&command.body).and_then(|mut body| codec::take::<(u32, u32)>(&mut body)) {
        Ok((ATOMIC_VARIANT | IDEMPOTENT_VARIANT, count)) => count.max(1) as usize,
        _ => 1,
    }
}

/// Splits the reply of an atomic batch into those of its commands.
///
/// # Errors
/// If the bytes are no such reply.
pub fn replies(reply: &[u8]) -> Result<Vec<EncodedReply>, CodecError> {
    codec::decode(reply)
}

/// The tag of the extension that marks the reply to a repeated idempotency key, from cluster version 6.
const REPLAY: u32 = 1;

pub(crate) fn as_replay(reply: &[u8]) -> EncodedReply {
    let mut marked = reply.to_vec();
    codec::extend(&mut marked, REPLAY, &());
    marked[..].into()
}

/// Whether the reply of an atomic batch is a copy of the first one with its idempotency key.
pub fn is_replay(reply: &[u8]) -> bool {
    matches!(codec::decode_extended::<Vec<&[u8]>, ()>(reply, REPLAY), Ok((_, Some(()))))
}

/// Turns the refusal of the command at `index` into that of its atomic batch. The fields of a refusal
/// are fixed, so the index shares the JSON of `current`, which sessions store and peers pass on.
pub(crate) fn refusal_at(index: usize, mut refusal: Refusal) -> Refusal {
    let current = refusal.current.take();
    refusal.with_current((index, current))
}

/// Splits the refusal of an atomic batch into the index of a command and that command's own refusal.
/// `None` if the batch was refused as a whole, such as by a fence.
pub fn split_refusal(refusal: &Refusal) -> Option<(usize, Refusal)> {
    let (index, current) = serde_json::from_str(refusal.current.as_ref()?).ok()?;
    Some((index, Refusal { current, ..refusal.clone() }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_envelopes_is_pinned() {
        let command = Command { session: 3, sequence: 4, ..Command::sessionless("ab", vec![7]) };
        let batch = atomic(&[command.clone(), command.clone()], &[5]);
        assert_eq!(&batch.body[..], b"\x01\x00\x02\x02ab\x01\x07\x02ab\x01\x07\x01\x05");
        let single = fenced(command.clone(), &[5, 9]);
        assert_eq!(&single.body[..], b"\x01\x01\x02ab\x01\x07\x02\x05\x09");
        let keyed = idempotent(&[command.clone(), command.clone()], &[5], "k");
        assert_eq!(&keyed.body[..], b"\x01\x02\x02\x02ab\x01\x07\x02ab\x01\x07\x01\x05\x01k");
        assert_eq!([&batch, &single, &keyed, &command].map(count_parts), [2, 1, 2, 1]);
        assert_eq!([&batch, &single, &keyed].map(|command| has_key(&command.body)), [false, false, true]);
        assert_eq!(*unwrapped(&single), command);
    }

    #[test]
    fn a_refusal_keeps_its_current_value() {
        let plain = Refusal::of("no");
        assert_eq!(split_refusal(&plain), None);
        for own in [plain.clone().with_current(()), plain.clone().with_current("x"), plain] {
            assert_eq!(split_refusal(&refusal_at(3, own.clone())), Some((3, own)));
        }
    }
}

//! Deltas, which are commands as stored in the log, and their outcomes.

use std::borrow::Cow;

use bytes::Bytes;
use quorate_service::Millis;
use quorate_service::Refusal;
use quorate_service::codec::{self, CodecError, SmallBytes};
use serde::{Deserialize, Serialize};

/// Maximum number of deltas in a log entry.
pub const MAX_DELTAS_PER_ENTRY: usize = 4096;

/// A command that is not in the log yet. Gateways pass it to the proposer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Command {
    /// The session; 0 for a request without one.
    pub session: u64,
    /// The number of the request in its session, from 1; 0 without a session.
    pub sequence: u64,
    /// The client has received all replies up to this sequence.
    pub acked: u64,
    /// The name of the service, or of a built-in one, such as [`SESSION_SERVICE`].
    pub service: Cow<'static, str>,
    /// The service's command, encoded by [`codec`].
    pub body: Bytes,
    /// Who the command acts for. Requests to peers carry it separately.
    #[serde(skip)]
    pub author: Author,
}

/// Who a command acts for. The default stands for nobody: the cluster has no authority, or a server
/// acts by itself.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Author {
    /// The id of the principal; 0 for nobody.
    pub principal: u64,
    /// The revision of the permissions under which the command was checked.
    pub checked: u64,
}

impl Command {
    /// Creates a command without a session. If its reply is lost, the outcome is unknown.
    pub fn sessionless(service: impl Into<Cow<'static, str>>, body: impl Into<Bytes>) -> Self {
        let author = Author::default();
        Self { session: 0, sequence: 0, acked: 0, service: service.into(), body: body.into(), author }
    }

    /// The approximate size of the command in a log entry, in bytes. Queues use it for their
    /// limits.
    pub fn size(&self) -> usize {
        self.body.len() + self.service.len() + 32
    }

    /// Whether `next` can be the `nth` command (from 0) of the run that begins with this one.
    fn is_followed_by(&self, next: &Self, nth: u64) -> bool {
        next.session == self.session
            && Some(next.sequence) == sequence_in_run(self.session, self.sequence, nth)
            && next.acked == self.acked
            && next.author == self.author
            && next.service == self.service
    }
}

/// The built-in service that opens, keeps alive and closes sessions.
pub const SESSION_SERVICE: &str = "session";
/// The built-in service for the cluster's authority and for tokens.
pub const ACCESS_SERVICE: &str = "access";
/// The built-in service for ticks, node ids and settings.
pub const SYSTEM_SERVICE: &str = "system";

/// A command as stored in the log. Borrows from the encoded entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Delta<'a> {
    /// See [`Command::session`].
    pub session: u64,
    /// See [`Command::sequence`].
    pub sequence: u64,
    /// See [`Command::acked`].
    pub acked: u64,
    /// The primary's time when it proposed the delta, in milliseconds since the Unix epoch. The
    /// machine ignores a time that is older than the logged time.
    pub time: Millis,
    /// See [`Command::service`].
    pub service: &'a str,
    /// See [`Command::body`].
    pub body: &'a [u8],
    /// See [`Command::author`].
    pub author: Author,
    /// Whether the delta begins a run. All deltas of a run have the same session, `acked` and
    /// service.
    pub begins: bool,
}

/// Encodes `commands` as one log entry with the primary's `time`.
///
/// Consecutive commands of one session, such as those of a batch, form a run, which stores their
/// common fields once. An entry contains a version, the time, the number of deltas, and the runs. A
/// run contains the session, the first sequence, acked, the service, the number of deltas, and the
/// bodies.
///
/// If the author of a run differs from that of the run before it (nobody, for the first run), a mark
/// precedes it: a run without a service and without deltas, whose first two fields are the author's.
pub fn encode_entry<'a, I>(time: Millis, commands: I) -> Bytes
where
    I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
{
    let mut commands = commands.into_iter();
    let mut entry = Vec::with_capacity(commands.clone().map(Command::size).sum());
    let mut author = Author::default();
    codec::encode_into(&(time, commands.clone().count()), &mut entry);
    while let Some(first) = commands.next() {
        let more = commands.clone().zip(1..).take_while(|(command, nth)| first.is_followed_by(command, *nth));
        let more = more.count();
        let Command { session, sequence, acked, ref service, ref body, .. } = *first;
        if first.author != author {
            author = first.author;
            let mark: Head<'_> = (author.principal, author.checked, 0, "", 0);
            codec::push_item(&mark, &mut entry);
        }
        let head: Head<'_> = (session, sequence, acked, service, more + 1);
        codec::push_item(&head, &mut entry);
        codec::push_item(&codec::Raw(body), &mut entry);
        for command in commands.by_ref().take(more) {
            codec::push_item(&codec::Raw(&command.body), &mut entry);
        }
    }
    entry.into()
}

/// The common fields of a run: session, first sequence, acked, service, number of deltas.
type Head<'a> = (u64, u64, u64, &'a str, usize);

/// The sequence of the `nth` delta (from 0) of a run.
fn sequence_in_run(session: u64, first: u64, nth: u64) -> Option<u64> {
    if session == 0 { Some(first) } else { first.checked_add(nth) }
}

/// Iterates over the deltas of an encoded log entry. Ends after an error.
pub struct EntryReader<'a> {
    rest: &'a [u8],
    time: Millis,
    /// The number of remaining deltas.
    left: usize,
    head: Head<'a>,
    /// The number of deltas already read from the run.
    nth: usize,
    author: Author,
}

impl<'a> EntryReader<'a> {
    /// Reads the header of `entry`.
    ///
    /// # Errors
    /// [`CodecError`] if the entry is damaged or has another version.
    pub fn new(entry: &'a [u8]) -> Result<Self, CodecError> {
        let mut rest = codec::body(entry)?;
        let (time, left) = codec::take(&mut rest)?;
        Ok(Self { rest, time, left, head: (0, 0, 0, "", 0), nth: 0, author: Author::default() })
    }

    /// The number of remaining deltas according to the header, which may be damaged.
    pub fn left(&self) -> usize {
        self.left
    }

    fn read(&mut self) -> Result<Delta<'a>, CodecError> {
        let begins = self.nth == self.head.4;
        if begins {
            self.head = codec::take(&mut self.rest)?;
            self.nth = 0;
            if let (principal, checked, 0, "", 0) = self.head {
                self.author = Author { principal, checked };
                self.head = codec::take(&mut self.rest)?;
            }
        }
        let (session, first, acked, service, length) = self.head;
        let sequence = sequence_in_run(session, first, self.nth as u64);
        let possible = self.nth < length && length - self.nth <= self.left;
        let (Some(sequence), true) = (sequence, possible) else {
            return Err(CodecError::Malformed("a run of deltas is longer than its entry".to_owned()));
        };
        let body = codec::take(&mut self.rest)?;
        self.nth += 1;
        self.left -= 1;
        if self.left == 0 && codec::extensions(self.rest).is_err() {
            return Err(CodecError::Malformed("the entry continues after its last delta".to_owned()));
        }
        Ok(Delta { session, sequence, acked, time: self.time, service, body, author: self.author, begins })
    }
}

impl<'a> Iterator for EntryReader<'a> {
    type Item = Result<Delta<'a>, CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.left == 0 {
            return None;
        }
        let delta = self.read();
        if delta.is_err() {
            self.left = 0;
        }
        Some(delta)
    }
}

/// Decodes all deltas of a log entry.
///
/// # Errors
/// As [`EntryReader::new`], and if a delta does not decode.
pub fn decode_entry(entry: &[u8]) -> Result<Vec<Delta<'_>>, CodecError> {
    EntryReader::new(entry)?.collect()
}

/// The outcome of one delta.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The revision of the delta. For a retry, the revision at which the command was applied.
    pub revision: u64,
    /// The reply, or the reason why there is none.
    pub result: DeltaResult,
}

/// An encoded reply. Short ones, which are most, need no allocation.
pub type EncodedReply = SmallBytes<24>;

/// The result of one delta. New variants must be appended, because results are stored and sent to
/// peers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeltaResult {
    /// The service's reply, encoded by [`codec`].
    Reply(EncodedReply),
    /// The service's refusal, which is remembered like a reply. Boxed to keep outcomes small.
    Refused(Box<Refusal>),
    /// The session is unknown or has expired. *This delta* applied nothing, but an earlier attempt
    /// may have.
    SessionExpired,
    /// The sequence was already used with another body.
    SequenceReused,
    /// The client has already acknowledged the reply to this sequence, so it is no longer stored.
    SequenceAcked,
    /// The session has too many unacknowledged replies. Nothing was applied.
    SessionFull,
    /// The command is newer than the cluster's version, so nothing was applied. Sessions do not
    /// remember this result.
    Unsupported(String),
    /// The permissions have changed since the command was checked. Nothing was applied, and the
    /// session does not remember it. The gateway has to check the command again.
    PermissionsChanged,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn command(session: u64, sequence: u64, acked: u64, body: u8) -> Command {
        Command { session, sequence, acked, ..Command::sessionless("counter", vec![body]) }
    }

    #[test]
    fn the_encoding_of_an_entry_is_pinned() {
        let entry = encode_entry(250, &[command(3, 2, 1, 7), command(3, 3, 1, 8), command(4, 4, 1, 9)]);
        let wanted = [
            &[1, 250, 3][..],
            b"\x03\x02\x01\x07counter\x02\x01\x07\x01\x08",
            b"\x04\x04\x01\x07counter\x01\x01\x09",
        ];
        assert_eq!(entry.as_ref(), wanted.concat(), "the log format has changed, so old logs cannot be read");
        let deltas = decode_entry(&entry).unwrap();
        assert_eq!(deltas.iter().map(|delta| delta.begins).collect::<Vec<_>>(), [true, false, true]);
        assert!(
            deltas.iter().all(|delta| delta.service == "counter" && delta.time == 250 && delta.acked == 1)
        );
    }

    #[test]
    fn the_encoding_of_authors_is_pinned() {
        let of = |principal, body| Command {
            author: Author { principal, checked: 5 * u64::from(principal > 0) },
            ..command(3, u64::from(body), 1, body)
        };
        let commands = [of(0, 2), of(7, 3), of(7, 4), of(8, 5), of(0, 6)];
        let entry = encode_entry(250, &commands);
        let wanted = [
            &[1, 250, 5][..],
            b"\x03\x02\x01\x07counter\x01\x01\x02",
            b"\x07\x05\x00\x00\x00\x03\x03\x01\x07counter\x02\x01\x03\x01\x04",
            b"\x08\x05\x00\x00\x00\x03\x05\x01\x07counter\x01\x01\x05",
            b"\x00\x00\x00\x00\x00\x03\x06\x01\x07counter\x01\x01\x06",
        ];
        assert_eq!(entry.as_ref(), wanted.concat(), "the log format has changed, so old logs cannot be read");
        let authors: Vec<_> = decode_entry(&entry).unwrap().iter().map(|delta| delta.author).collect();
        assert_eq!(authors, commands.map(|command| command.author));
        for length in 1..entry.len() {
            assert!(decode_entry(&entry[..length]).is_err(), "cut at {length}");
        }
    }

    #[test]
    fn a_run_contains_consecutive_sequences_of_one_session() {
        let other = Command { service: "register".into(), ..command(3, 7, 1, 0) };
        let commands = [
            command(0, 0, 0, 1),
            command(0, 0, 0, 2),
            command(3, 1, 0, 3),
            command(3, 2, 0, 4),
            command(3, 4, 0, 5),
            command(3, 5, 1, 6),
            command(3, 6, 1, 7),
            other,
            command(3, u64::MAX, 1, 8),
            command(3, 0, 1, 9),
        ];
        let entry = encode_entry(1, &commands);
        let deltas = decode_entry(&entry).unwrap();
        let begins: Vec<u8> =
            deltas.iter().filter(|d| d.begins).map(|d| d.body.first().copied().unwrap_or(0)).collect();
        assert_eq!(begins, [1, 3, 5, 6, 0, 8, 9]);
        let read: Vec<_> =
            deltas.iter().map(|d| (d.session, d.sequence, d.acked, d.service, d.body)).collect();
        let made = commands.iter().map(|c| (c.session, c.sequence, c.acked, &*c.service, &*c.body));
        assert_eq!(read, made.collect::<Vec<_>>());
    }

    #[test]
    fn a_damaged_entry_is_refused() {
        let good = encode_entry(250, &[command(3, 2, 1, 7), command(3, 3, 1, 8)]);
        assert!(decode_entry(&[]).is_err());
        for length in 1..good.len() {
            assert!(decode_entry(&good[..length]).is_err(), "cut at {length}");
        }
        assert!(decode_entry(&[&good[..], &[0]].concat()).is_err());
        // A run that is longer than the entry, an empty run, and a count that is too low.
        for (at, byte) in [(14, 3), (14, 0), (2, 1)] {
            let mut bad = good.to_vec();
            bad[at] = byte;
            assert!(decode_entry(&bad).is_err(), "{byte} at {at}");
        }
    }

    #[test]
    fn outcome_variants_keep_their_numbers() {
        let numbers: Vec<u8> = [
            DeltaResult::Reply(EncodedReply::default()),
            DeltaResult::Refused(Refusal::new("c", "d").into()),
            DeltaResult::SessionExpired,
            DeltaResult::SequenceReused,
            DeltaResult::SequenceAcked,
            DeltaResult::SessionFull,
            DeltaResult::Unsupported(String::new()),
            DeltaResult::PermissionsChanged,
        ]
        .iter()
        .map(|result| codec::encode(result)[1])
        .collect();
        assert_eq!(numbers, [0, 1, 2, 3, 4, 5, 6, 7]);
    }
}

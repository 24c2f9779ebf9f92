//! Deltas, which are commands as stored in the log, and their outcomes.
//!
//! Raft replicates opaque entries, and each one costs every server a sync. So an entry holds many deltas: the
//! primary's time, the number of deltas, and then *runs*. A run has consecutive commands of one session and
//! one service, so a batch states those only once. A run without deltas is a *mark*, which carries something
//! else, such as the uptime, or the author or the fence of what follows:
//!
//! ```text
//! time, 3 deltas
//! mark  uptime
//! run   session 7, sequence 3, "counter", 2 deltas   [add 5] [add 1]
//! mark  fence 19
//! run   session 9, sequence 1, "register", 1 delta   [set "done"]
//! ```
//!
//! A new fact becomes a new kind of mark, so the bytes of old entries keep their meaning.

#[cfg(any(test, fuzzing))]
pub mod fuzz;

use std::borrow::Cow;

use bytes::Bytes;
use quorate_service::codec::{self, CodecError, SmallBytes};
use quorate_service::{Millis, POSTPONED, Refusal};
use serde::{Deserialize, Serialize};

use crate::KeyClock;
use crate::bounds::{Bounds, Room};
use crate::marks::Marks;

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
    /// The command is applied only while the grant with this fencing token is held. Requests to peers
    /// carry it separately. Needs cluster version 3.
    #[serde(skip)]
    pub fence: Option<u64>,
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
        let service = service.into();
        let body = body.into();
        Self { session: 0, sequence: 0, acked: 0, service, body, author: Author::default(), fence: None }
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
            && next.fence == self.fence
            && next.service == self.service
    }
}

/// The built-in service that opens, keeps alive and closes sessions.
pub const SESSION_SERVICE: &str = "session";
/// The built-in service for the cluster's authority and for tokens.
pub const ACCESS_SERVICE: &str = "access";
/// The built-in service for ticks, node ids and settings.
pub const SYSTEM_SERVICE: &str = "system";
/// The built-in service for [envelopes](crate::envelope): atomic batches and lists of fences.
pub const BATCH_SERVICE: &str = "batch";

/// Begins the names of the services that ship with Quorate since cluster version 3. Users' services
/// have only letters in their names, so a new service never collides with one of them.
pub(crate) const RESERVED_PREFIX: &str = "quorate-";

/// Whether a service can have this name.
pub(crate) fn is_service_name(name: &str) -> bool {
    let word = name.strip_prefix(RESERVED_PREFIX).unwrap_or(name);
    !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase())
}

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
    /// See [`Command::fence`].
    pub fence: Option<u64>,
}

/// Encodes `commands` as one log entry with the primary's `time`, and without an uptime.
pub fn encode_entry<'a, I>(time: Millis, commands: I) -> Bytes
where
    I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
{
    encode_entry_with_uptime(time, None, commands)
}

/// Encodes `commands` as one log entry with the primary's `time` and `uptime`, and without bounds.
pub fn encode_entry_with_uptime<'a, I>(time: Millis, uptime: Option<Millis>, commands: I) -> Bytes
where
    I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
{
    encode_entry_with(Header { time, uptime, ..Header::default() }, commands)
}

/// What the primary adds to the commands of an entry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Header {
    /// See [`Delta::time`].
    pub time: Millis,
    /// The primary's uptime; `None` before cluster version 3.
    pub uptime: Option<Millis>,
    /// `None` before cluster version 7.
    pub key_clock: Option<KeyClock>,
    /// `None` before cluster version 5.
    pub bounds: Option<Bounds>,
}

/// Encodes `commands` as one log entry.
///
/// Consecutive commands of one session, such as those of a batch, form a run, which stores their
/// common fields once. An entry contains a version, the time, the number of deltas, and the runs. A
/// run contains the session, the first sequence, acked, the service, the number of deltas, and the
/// bodies.
///
/// A *mark* is a run without a service and without deltas. Its third field is its kind, and the first
/// two are its values:
///
/// | mark | precedes |
/// |---|---|
/// | uptime | the first run |
/// | key clock | the first run, after the uptime |
/// | bounds | the first run, after the clocks |
/// | dry run | the first run, after the bounds. The list of its failed calls follows it |
/// | author | a run whose author differs from that of the run before it (nobody, for the first run) |
/// | fence | each run with a fence |
///
/// Release 0.2.0 knows only authors, and stops at the other marks. So they need cluster version 3, and
/// the bounds need version 5. Their room, the key clock and the dry run need version 7.
pub fn encode_entry_with<'a, I>(header: Header, commands: I) -> Bytes
where
    I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
{
    encode_marked_entry(header, None, commands)
}

/// Like [`encode_entry_with`], with the result of a dry run.
pub fn encode_marked_entry<'a, I>(header: Header, dry_run: Option<&Marks>, commands: I) -> Bytes
where
    I: IntoIterator<Item = &'a Command, IntoIter: Clone>,
{
    let Header { time, uptime, key_clock, bounds } = header;
    let mut commands = commands.into_iter();
    let mut entry = Vec::with_capacity(HEADER_BYTES + commands.clone().map(Command::size).sum::<usize>());
    let mut author = Author::default();
    codec::encode_into(&(time, commands.clone().count()), &mut entry);
    if let Some(uptime) = uptime {
        push_mark(UPTIME_MARK, (uptime, 0), &mut entry);
    }
    if let Some(KeyClock { downtime, origin }) = key_clock {
        push_mark(KEY_CLOCK_MARK, (downtime, 0), &mut entry);
        if let Some(origin) = origin {
            push_mark(ORIGIN_MARK, (origin.cast_unsigned(), 0), &mut entry);
        }
    }
    if let Some(Bounds { entry_bytes, full_at, limits_replies, is_disk_overgrown, is_nearly_full, room }) =
        bounds
    {
        push_mark(BOUNDS_MARK, (entry_bytes, full_at.unwrap_or(0)), &mut entry);
        if limits_replies {
            push_mark(REPLY_QUOTA_MARK, (0, 0), &mut entry);
        }
        if is_disk_overgrown {
            push_mark(DISK_MARK, (0, 0), &mut entry);
        }
        if is_nearly_full {
            push_mark(NEARLY_FULL_MARK, (0, 0), &mut entry);
        }
        if let Some(Room { limit, free }) = room {
            push_mark(ROOM_MARK, (limit, free), &mut entry);
        }
    }
    if let Some(Marks { revision, failed }) = dry_run {
        push_mark(DRY_RUN_MARK, (*revision, 0), &mut entry);
        codec::push_item(failed, &mut entry);
    }
    while let Some(first) = commands.next() {
        let more = commands.clone().zip(1..).take_while(|(command, nth)| first.is_followed_by(command, *nth));
        let more = more.count();
        let Command { session, sequence, acked, ref service, ref body, .. } = *first;
        if first.author != author {
            author = first.author;
            push_mark(AUTHOR_MARK, (author.principal, author.checked), &mut entry);
        }
        if let Some(token) = first.fence {
            push_mark(FENCE_MARK, (token, 0), &mut entry);
        }
        push_head((session, sequence, acked, service, more as u64 + 1), &mut entry);
        codec::push_bytes(body, &mut entry);
        for command in commands.by_ref().take(more) {
            codec::push_bytes(&command.body, &mut entry);
        }
    }
    entry.into()
}

/// The common fields of a run: session, first sequence, acked, service, number of deltas.
type Head<'a> = (u64, u64, u64, &'a str, u64);

fn push_head((session, sequence, acked, service, deltas): Head<'_>, entry: &mut Vec<u8>) {
    [session, sequence, acked].into_iter().for_each(|number| codec::push_number(number, entry));
    codec::push_bytes(service.as_bytes(), entry);
    codec::push_number(deltas, entry);
}

/// Takes a head from the front of `rest`. If it has the service `known`, its UTF-8 needs no check.
#[inline]
fn take_head<'a>(rest: &mut &'a [u8], known: &'a str) -> Result<Head<'a>, CodecError> {
    let mut number = || codec::take_number(rest);
    let session = number()?;
    let sequence = number()?;
    let acked = number()?;
    let service = match codec::take_bytes(rest)? {
        name if name == known.as_bytes() => known,
        name => str::from_utf8(name).map_err(|e| CodecError::Malformed(e.to_string()))?,
    };
    Ok((session, sequence, acked, service, codec::take_number(rest)?))
}

/// Room for what precedes the first run of an entry.
const HEADER_BYTES: usize = 96;

const AUTHOR_MARK: u64 = 0;
const FENCE_MARK: u64 = 1;
const UPTIME_MARK: u64 = 2;
const BOUNDS_MARK: u64 = 3;
const REPLY_QUOTA_MARK: u64 = 4;
const DISK_MARK: u64 = 5;
const NEARLY_FULL_MARK: u64 = 6;
const ROOM_MARK: u64 = 7;
const KEY_CLOCK_MARK: u64 = 8;
const ORIGIN_MARK: u64 = 9;
const DRY_RUN_MARK: u64 = 10;

fn push_mark(kind: u64, values: (u64, u64), entry: &mut Vec<u8>) {
    push_head((values.0, values.1, kind, "", 0), entry);
}

/// Takes a mark of this kind from the front of `rest`, if there is one, and returns its values.
fn take_mark(kind: u64, rest: &mut &[u8]) -> Option<(u64, u64)> {
    let mut after = *rest;
    let Ok((first, second, found, "", 0)) = take_head(&mut after, "") else { return None };
    (found == kind).then(|| {
        *rest = after;
        (first, second)
    })
}

/// The sequence of the `nth` delta (from 0) of a run.
fn sequence_in_run(session: u64, first: u64, nth: u64) -> Option<u64> {
    if session == 0 { Some(first) } else { first.checked_add(nth) }
}

/// Iterates over the deltas of an encoded log entry. Ends after an error.
pub struct EntryReader<'a> {
    rest: &'a [u8],
    header: Header,
    dry_run: Option<Marks>,
    /// The number of remaining deltas.
    left: usize,
    head: Head<'a>,
    /// The number of deltas already read from the run.
    nth: u64,
    author: Author,
    fence: Option<u64>,
}

impl<'a> EntryReader<'a> {
    /// Reads the header of `entry`.
    ///
    /// # Errors
    /// [`CodecError`] if the entry is damaged or has another version.
    pub fn new(entry: &'a [u8]) -> Result<Self, CodecError> {
        let mut rest = codec::body(entry)?;
        let (time, left) = codec::take(&mut rest)?;
        let uptime = take_mark(UPTIME_MARK, &mut rest).map(|(uptime, _)| uptime);
        let key_clock = take_mark(KEY_CLOCK_MARK, &mut rest).map(|(downtime, _)| KeyClock {
            downtime,
            origin: take_mark(ORIGIN_MARK, &mut rest).map(|(origin, _)| origin.cast_signed()),
        });
        let bounds = take_mark(BOUNDS_MARK, &mut rest).map(|(entry_bytes, full_at)| Bounds {
            entry_bytes,
            full_at: (full_at > 0).then_some(full_at),
            limits_replies: take_mark(REPLY_QUOTA_MARK, &mut rest).is_some(),
            is_disk_overgrown: take_mark(DISK_MARK, &mut rest).is_some(),
            is_nearly_full: take_mark(NEARLY_FULL_MARK, &mut rest).is_some(),
            room: take_mark(ROOM_MARK, &mut rest).map(|(limit, free)| Room { limit, free }),
        });
        let dry_run = match take_mark(DRY_RUN_MARK, &mut rest) {
            Some((revision, _)) => Some(Marks { revision, failed: codec::take(&mut rest)? }),
            None => None,
        };
        let header = Header { time, uptime, key_clock, bounds };
        let head = (0, 0, 0, "", 0);
        let author = Author::default();
        Ok(Self { rest, header, dry_run, left, head, nth: 0, author, fence: None })
    }

    /// See [`Delta::time`].
    pub fn time(&self) -> Millis {
        self.header.time
    }

    /// What the primary has added to the commands.
    pub fn header(&self) -> Header {
        self.header
    }

    /// What the dry run of the entry has found, if it had one.
    pub fn dry_run(&self) -> Option<&Marks> {
        self.dry_run.as_ref()
    }

    /// The number of remaining deltas according to the header, which may be damaged.
    pub fn left(&self) -> usize {
        self.left
    }

    /// Reads the marks and the common fields of the next run.
    fn begin_run(&mut self) -> Result<(), CodecError> {
        (self.nth, self.fence) = (0, None);
        loop {
            self.head = take_head(&mut self.rest, self.head.3)?;
            match self.head {
                (principal, checked, AUTHOR_MARK, "", 0) => self.author = Author { principal, checked },
                (token, 0, FENCE_MARK, "", 0) => self.fence = Some(token),
                _ => return Ok(()),
            }
        }
    }

    #[inline]
    fn read(&mut self) -> Result<Delta<'a>, CodecError> {
        if self.nth == self.head.4 {
            self.begin_run()?;
        }
        let (session, first, acked, service, length) = self.head;
        let sequence = sequence_in_run(session, first, self.nth);
        let possible = self.nth < length && length - self.nth <= self.left as u64;
        let (Some(sequence), true) = (sequence, possible) else {
            return Err(CodecError::Malformed("a run of deltas is longer than its entry".to_owned()));
        };
        let body = codec::take_bytes(&mut self.rest)?;
        self.nth += 1;
        self.left -= 1;
        if self.left == 0 && codec::extensions(self.rest).is_err() {
            return Err(CodecError::Malformed("the entry continues after its last delta".to_owned()));
        }
        let Self { header: Header { time, .. }, author, fence, .. } = *self;
        Ok(Delta { session, sequence, acked, time, service, body, author, fence })
    }
}

impl<'a> Iterator for EntryReader<'a> {
    type Item = Result<Delta<'a>, CodecError>;

    #[inline]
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

/// Encodes the first `count` deltas of an entry as an entry of their own, with the same header and marks.
///
/// # Errors
/// As [`decode_entry`].
pub fn shorten_entry(entry: &[u8], count: usize) -> Result<Bytes, CodecError> {
    let deltas = EntryReader::new(entry)?;
    let header = deltas.header();
    let dry_run = deltas.dry_run().cloned();
    let mut commands = Vec::new();
    for delta in deltas.take(count) {
        let Delta { session, sequence, acked, service, body, author, fence, .. } = delta?;
        let service = service.to_owned().into();
        let body = Bytes::copy_from_slice(body);
        commands.push(Command { session, sequence, acked, service, body, author, fence });
    }
    Ok(encode_marked_entry(header, dry_run.as_ref(), &commands))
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

impl DeltaResult {
    /// Whether the entry had no room for the command. Nothing was applied, and the session does not
    /// remember it.
    #[inline]
    pub fn is_postponed(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == POSTPONED)
    }

    /// The result of a repeated command if the entry has no room for its stored reply.
    pub(crate) fn withheld_reply() -> Self {
        let text =
            "the command was applied earlier, but its reply has no room. Repeat it with the same sequence";
        Self::Refused(Refusal::new(POSTPONED, text).with_status(503).with_current(true).into())
    }

    /// Whether the command [is postponed](Self::is_postponed), although an earlier attempt has applied it.
    pub fn is_withheld_reply(&self) -> bool {
        matches!(self, Self::Refused(refusal) if refusal.code == POSTPONED && refusal.current.is_some())
    }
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
        assert_eq!(deltas.iter().map(|delta| delta.sequence).collect::<Vec<_>>(), [2, 3, 4]);
        assert!(
            deltas.iter().all(|delta| delta.service == "counter" && delta.time == 250 && delta.acked == 1)
        );
    }

    #[test]
    fn the_encoding_of_bounds_is_pinned_and_survives_shortening() {
        for (full_at, limits_replies, is_disk_overgrown, is_nearly_full, mark) in [
            (None, false, false, false, &b"\x09\x00\x03\x00\x00"[..]),
            (None, false, false, true, b"\x09\x00\x03\x00\x00\x00\x00\x06\x00\x00"),
            (Some(7), false, false, false, b"\x09\x07\x03\x00\x00"),
            (Some(7), true, false, false, b"\x09\x07\x03\x00\x00\x00\x00\x04\x00\x00"),
            (None, true, true, false, b"\x09\x00\x03\x00\x00\x00\x00\x04\x00\x00\x00\x00\x05\x00\x00"),
        ] {
            let header = Header {
                time: 250,
                uptime: Some(40),
                key_clock: None,
                bounds: Some(Bounds {
                    entry_bytes: 9,
                    full_at,
                    limits_replies,
                    is_disk_overgrown,
                    is_nearly_full,
                    room: None,
                }),
            };
            let entry = encode_entry_with(header, &[command(3, 2, 1, 7), command(3, 3, 1, 8)]);
            let wanted = [&[1, 250, 1, 40, 0, 2, 0, 0][..], mark, b"\x03\x02\x01\x07counter\x01\x01\x07"];
            let short = shorten_entry(&entry, 1).unwrap();
            assert_eq!(
                short.as_ref(),
                wanted.concat(),
                "the log format has changed, so old logs cannot be read"
            );
            assert_eq!(EntryReader::new(&short).unwrap().header(), header);
        }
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
    fn the_encoding_of_the_key_clock_is_pinned() {
        let key_clock = Some(KeyClock { downtime: 3, origin: Some(9) });
        let header = Header { time: 250, uptime: Some(40), key_clock, bounds: None };
        let entry = encode_entry_with(header, &[]);
        assert_eq!(entry.as_ref(), [1, 250, 0, 40, 0, 2, 0, 0, 3, 0, 8, 0, 0, 9, 0, 9, 0, 0]);
        assert_eq!(EntryReader::new(&entry).unwrap().header(), header);
    }

    #[test]
    fn the_encoding_of_a_dry_run_is_pinned_and_survives_shortening() {
        use crate::marks::{Cause, Mark};
        let undecodable = Cause::Undecodable { table: String::from("t"), message: "m".to_owned() };
        let causes = [Cause::Panic("p".to_owned()), Cause::Runaway, undecodable];
        let failed = causes.into_iter().zip(4..).map(|(cause, call)| Mark { call, cause }).collect();
        let marks = Marks { revision: 9, failed };
        let commands = [command(3, 2, 1, 7), command(3, 3, 1, 8)];
        let entry = encode_marked_entry(Header { time: 250, ..Header::default() }, Some(&marks), &commands);
        let short = shorten_entry(&entry, 1).unwrap();
        let wanted = [
            &[1, 250, 1, 9, 0, 10, 0, 0][..],
            b"\x03\x04\x00\x01p\x05\x01\x06\x02\x01t\x01m",
            b"\x03\x02\x01\x07counter\x01\x01\x07",
        ];
        assert_eq!(short.as_ref(), wanted.concat(), "the log format has changed, so old logs cannot be read");
        assert_eq!(EntryReader::new(&short).unwrap().dry_run(), Some(&marks));
    }

    #[test]
    fn the_encoding_of_the_uptime_and_of_fences_is_pinned() {
        let fenced = |fence, body: u8| Command { fence, ..command(3, u64::from(body), 1, body) };
        let commands = [fenced(Some(9), 2), fenced(Some(9), 3), fenced(None, 4), fenced(Some(0), 5)];
        let entry = encode_entry_with_uptime(250, Some(40), &commands);
        let wanted = [
            &[1, 250, 4][..],
            b"\x28\x00\x02\x00\x00",
            b"\x09\x00\x01\x00\x00\x03\x02\x01\x07counter\x02\x01\x02\x01\x03",
            b"\x03\x04\x01\x07counter\x01\x01\x04",
            b"\x00\x00\x01\x00\x00\x03\x05\x01\x07counter\x01\x01\x05",
        ];
        assert_eq!(entry.as_ref(), wanted.concat(), "the log format has changed, so old logs cannot be read");
        assert_eq!(EntryReader::new(&entry).unwrap().header().uptime, Some(40));
        let fences: Vec<_> = decode_entry(&entry).unwrap().iter().map(|delta| delta.fence).collect();
        assert_eq!(fences, commands.map(|command| command.fence));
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
        let mut reader = EntryReader::new(&entry).unwrap();
        let mut begins = Vec::new();
        while let Some(delta) = reader.next() {
            begins.extend((reader.nth == 1).then_some(delta.unwrap().body[0]));
        }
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
}

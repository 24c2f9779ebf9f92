//! Sessions, which make retries harmless. This module opens, expires and closes them; [`replies`](super::replies)
//! stores their replies. Their deadlines are on the uptime, so an outage ends no session.
//!
//! A client that gets no reply cannot know whether its command was applied. So it opens a session, numbers
//! its commands from 1, and repeats a command with the same number. The session is part of the replicated
//! state, so a new primary recognises the repeat too. Each command also says up to which number the client
//! has its replies, and the session forgets those:
//!
//! ```text
//! sequence 1, acked 0   applied; the session stores reply 1
//! sequence 2, acked 0   applied; it stores replies 1 and 2
//! sequence 1, acked 0   a repeat, which gets the stored reply
//! sequence 3, acked 2   applied; it stores only reply 3
//! sequence 1, acked 0   a late copy, which is refused
//! ```
//!
//! A session that has expired refuses all commands. It cannot tell any more which ones it has applied.
//!
//! A client of the text port knows only its name, so it cannot notice that it has got a new session. Its
//! session is therefore *shared*: it serves the tokens of all text ports, and outlasts them and a restore.

use std::ops::{Bound, ControlFlow};

use quorate_service::codec::SmallBytes;
use quorate_service::tables::{Table, Tables, View};
use quorate_service::{Millis, Refusal};
use serde::{Deserialize, Serialize};

use super::reply_rows;
use super::session_row::{OWNERS, SESSIONS, Session};
use super::uptime::Clocks;

/// The namespace of the sessions' tables.
pub(super) const NAMESPACE: &str = crate::delta::SESSION_SERVICE;

/// Maximum number of open sessions.
pub const MAX_SESSIONS: u64 = 100_000;
/// Number of sessions that administrators can open beyond [`MAX_SESSIONS`].
pub const RESERVED_SESSIONS: u64 = 1_000;
/// The default time to live of a session without requests, in milliseconds.
pub const DEFAULT_TTL: Millis = 60_000;
/// The shortest and longest time to live, in milliseconds. Other values are clamped to this range.
pub const TTL_BOUNDS: (Millis, Millis) = (1_000, 24 * 3_600_000);
/// Maximum number of sessions that one tick expires. The next tick continues.
const EXPIRIES_PER_TICK: usize = 128;
const NAMES: Table<String, u64> = Table::new("names");
/// The sessions of principals by name. Each principal has names of its own.
const OWNED_NAMES: Table<(u64, String), u64> = Table::new("owned_names");
const SHARED_NAMES: Table<String, u64> = Table::new("shared_names");
/// The last principals that have opened each shared session. Only they and its owner may use it.
const USERS: Table<u64, Vec<u64>> = Table::new("users");
const MAX_USERS: usize = 32;
/// The uptime of each session's next check. Requests do not change it: if a tick finds that the
/// session was used meanwhile, it sets a new deadline. Each open session has exactly one row here.
const DEADLINES: Table<(u64, u64), ()> = Table::new("deadlines");
const COUNTS: Table<(), Counts> = Table::new("counts");

/// A command to the built-in service "session". New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SessionCommand {
    /// Opens a session, or returns the open one with this name.
    Open {
        /// An optional name, with which a client can find its session again.
        name: Option<String>,
        /// The time to live without requests, in milliseconds. The default is [`DEFAULT_TTL`].
        ttl_ms: Option<Millis>,
    },
    /// Keeps a session alive.
    KeepAlive {
        /// The number of the session.
        session: u64,
    },
    /// Closes a session and removes its replies.
    Close {
        /// The number of the session.
        session: u64,
    },
    /// Opens a shared session with the longest time to live, or returns the open one with this name.
    /// Only text ports may send this. Needs cluster version 5.
    OpenShared {
        /// The name of the client.
        name: String,
    },
}

/// The reply to a [`SessionCommand`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionReply {
    /// The number of the session.
    pub session: u64,
    /// The sequence for the next request.
    pub next_sequence: u64,
    /// The time to live without requests, in milliseconds.
    pub ttl_ms: Millis,
    /// True if `Open` created a new session.
    pub created: bool,
}

/// An open session, for administrators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionInfo {
    /// The number of the session.
    pub session: u64,
    /// The name that its client gave it.
    pub name: Option<String>,
    /// The id of the principal that opened it; 0 for nobody.
    pub owner: u64,
    /// The time to live without requests, in milliseconds.
    pub ttl_ms: Millis,
    /// The logged time of its last request.
    pub last_used: Millis,
}

/// Who sends a session command, and how many sessions it may have.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sender {
    /// 0 stands for nobody in particular: a cluster without an authority, or a server.
    pub(super) principal: u64,
    /// Whether it may use the reserve.
    pub(super) is_admin: bool,
    /// Its share of the sessions, if it holds that many already.
    pub(super) exhausted_share: Option<usize>,
}

#[derive(Debug, Default, Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Counts {
    /// The number of the last session, without the base of the cluster's ids.
    last_id: u64,
    live: u64,
}

/// The number of open sessions.
pub(super) fn count(tables: &View<'_>) -> u64 {
    tables.get(&COUNTS, &()).unwrap_or_default().live
}

/// The numbers of up to `limit` sessions after `after`.
pub(super) fn ids(tables: &View<'_>, after: u64, limit: usize) -> Vec<u64> {
    let mut ids = Vec::new();
    tables.range(&SESSIONS, (Bound::Excluded(&after), Bound::Unbounded), |id, _| {
        if ids.len() == limit {
            return ControlFlow::Break(());
        }
        ids.push(id);
        ControlFlow::Continue(())
    });
    ids
}

/// The name of a session.
pub(super) fn name(tables: &View<'_>, session: u64) -> Option<String> {
    Session::read(tables, session)?.name
}

/// The principal that opened a session; 0 for nobody.
fn owner(tables: &Tables<'_>, session: u64) -> u64 {
    tables.get(&OWNERS, &session).unwrap_or(0)
}

/// Returns a session for `principal`, which sees only its own. 0 stands for nobody in particular:
/// a cluster without an authority, or a server.
fn find(tables: &Tables<'_>, id: u64, principal: u64) -> Result<Session, Refusal> {
    match Session::read(tables, id) {
        Some(session) if principal == 0 || owner(tables, id) == principal => Ok(session),
        _ => Err(expired(id)),
    }
}

/// Applies a session command.
pub(super) fn apply(
    tables: &mut Tables<'_>,
    command: SessionCommand,
    sender: Sender,
    now: Clocks,
    id_base: u64,
) -> Result<SessionReply, Refusal> {
    let principal = sender.principal;
    match command {
        SessionCommand::Open { name, ttl_ms } => open(tables, name, ttl_ms, sender, now, id_base),
        SessionCommand::OpenShared { name } => open_shared(tables, &name, sender, now, id_base),
        SessionCommand::KeepAlive { session: id } => keep_alive(tables, id, principal, now),
        SessionCommand::Close { session: id } => {
            let session = find(tables, id, principal)?;
            let reply = reply(id, &session, false);
            end(tables, id, session);
            Ok(reply)
        }
    }
}

fn keep_alive(
    tables: &mut Tables<'_>,
    id: u64,
    principal: u64,
    now: Clocks,
) -> Result<SessionReply, Refusal> {
    let mut session = find(tables, id, principal)?;
    session.touch(now);
    session.write(tables, id);
    Ok(reply(id, &session, false))
}

fn open_shared(
    tables: &mut Tables<'_>,
    name: &String,
    sender: Sender,
    now: Clocks,
    id_base: u64,
) -> Result<SessionReply, Refusal> {
    let reply = match tables.get(&SHARED_NAMES, name) {
        Some(id) => keep_alive(tables, id, 0, now)?,
        // This also finds the session that the client had before cluster version 5.
        None => open(tables, Some(name.clone()), Some(TTL_BOUNDS.1), sender, now, id_base)?,
    };
    let others = users(tables, reply.session).into_iter().filter(|user| *user != sender.principal);
    let latest = Vec::from_iter(std::iter::once(sender.principal).chain(others).take(MAX_USERS));
    tables.put(&USERS, &reply.session, &latest);
    tables.put(&SHARED_NAMES, name, &reply.session);
    Ok(reply)
}

/// The principals that share a session. There are none unless it is shared.
pub(super) fn users(tables: &Tables<'_>, id: u64) -> Vec<u64> {
    tables.get(&USERS, &id).unwrap_or_default()
}

pub(super) fn is_shared(tables: &Tables<'_>, id: u64) -> bool {
    !users(tables, id).is_empty()
}

fn open(
    tables: &mut Tables<'_>,
    name: Option<String>,
    ttl_ms: Option<Millis>,
    Sender { principal, is_admin, exhausted_share }: Sender,
    now: Clocks,
    id_base: u64,
) -> Result<SessionReply, Refusal> {
    let ttl_ms = ttl_ms.unwrap_or(DEFAULT_TTL).clamp(TTL_BOUNDS.0, TTL_BOUNDS.1);
    if let Some(name) = &name
        && let Some(id) = named(tables, name, principal)
    {
        if let Some(mut session) = Session::read(tables, id) {
            session.touch(now);
            session.write(tables, id);
            return Ok(reply(id, &session, false));
        }
        tables.check(false, "every name has a session");
    }
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    let too_many = |cause: String| {
        let detail = format!("{cause}; close some, or wait until unused ones expire");
        Err(Refusal::new("too_many_sessions", detail).with_status(429))
    };
    if counts.live >= MAX_SESSIONS + if is_admin { RESERVED_SESSIONS } else { 0 } {
        return too_many(format!("{} sessions are open", counts.live));
    }
    if let Some(share) = exhausted_share {
        return too_many(format!("this token has its share of {share} sessions (setting principal-share)"));
    }
    counts.last_id += 1;
    counts.live += 1;
    tables.put(&COUNTS, &(), &counts);
    let id = id_base + counts.last_id;
    match (&name, principal) {
        (None, _) => {}
        (Some(name), 0) => tables.put(&NAMES, name, &id),
        (Some(name), _) => tables.put(&OWNED_NAMES, &(principal, name.clone()), &id),
    }
    if principal != 0 {
        tables.put(&OWNERS, &id, &principal);
    }
    let deadline = now.uptime.saturating_add(ttl_ms);
    let session = Session {
        name,
        ttl_ms,
        last_used: now.time,
        last_used_uptime: now.uptime,
        deadline,
        acked: 0,
        max_sequence: 0,
        replies: 0,
        reply_bytes: 0,
        inline: SmallBytes::default(),
        rows: 0,
        blocks: 0,
    };
    session.write(tables, id);
    tables.put(&DEADLINES, &(deadline, id), &());
    Ok(reply(id, &session, true))
}

/// The session with which `principal` uses a name.
fn named(tables: &Tables<'_>, name: &String, principal: u64) -> Option<u64> {
    match principal {
        0 => tables.get(&NAMES, name),
        _ => tables.get(&OWNED_NAMES, &(principal, name.clone())),
    }
}

fn reply(id: u64, session: &Session, created: bool) -> SessionReply {
    // A client may have used the highest possible sequence.
    let next_sequence = session.max_sequence.saturating_add(1);
    SessionReply { session: id, next_sequence, ttl_ms: session.ttl_ms, created }
}

fn expired(id: u64) -> Refusal {
    Refusal::new("session_expired", format!("session {id} is unknown or has expired; open a new one"))
        .with_status(410)
}

/// Takes a session and its name from its owner.
fn disown(tables: &mut Tables<'_>, id: u64, session: &Session) {
    match (&session.name, owner(tables, id)) {
        // A shared session that has outlasted its owner has no such row.
        (Some(name), 0) if tables.get(&NAMES, name) != Some(id) => {}
        (Some(name), 0) => tables.remove(&NAMES, name),
        (Some(name), principal) => tables.remove(&OWNED_NAMES, &(principal, name.clone())),
        (None, _) => {}
    }
    tables.remove(&OWNERS, &id);
}

fn end(tables: &mut Tables<'_>, id: u64, session: Session) {
    reply_rows::remove_all(tables, id, &session);
    disown(tables, id, &session);
    if let Some(name) = &session.name
        && is_shared(tables, id)
    {
        tables.remove(&SHARED_NAMES, name);
        tables.remove(&USERS, &id);
    }
    tables.remove(&DEADLINES, &(session.deadline, id));
    tables.remove(&SESSIONS, &id);
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    tables.count_down("the number of sessions", &mut counts.live, 1);
    tables.put(&COUNTS, &(), &counts);
}

/// Ends a session whose token has ended, and returns true. A shared one only loses its owner.
pub(super) fn end_orphan(tables: &mut Tables<'_>, id: u64) -> bool {
    let ends = !is_shared(tables, id);
    match Session::read(tables, id) {
        Some(session) if ends => end(tables, id, session),
        Some(session) => disown(tables, id, &session),
        None => tables.check(false, "every owner has a session"),
    }
    ends
}

/// Ends all sessions but the shared ones, and returns their numbers.
pub(super) fn end_all(tables: &mut Tables<'_>) -> Vec<u64> {
    let mut ended = Vec::new();
    tables.range(&DEADLINES, (Bound::Unbounded, Bound::Unbounded), |(_, id), ()| {
        ended.push(id);
        ControlFlow::Continue(())
    });
    ended.retain(|id| !is_shared(tables, *id));
    for &id in &ended {
        match Session::read(tables, id) {
            Some(session) => end(tables, id, session),
            None => tables.check(false, "every deadline has a session"),
        }
    }
    ended
}

/// The earliest uptime at which a session can expire.
pub(super) fn next_deadline(tables: &View<'_>) -> Option<Millis> {
    let mut first = None;
    tables.range(&DEADLINES, (Bound::Unbounded, Bound::Unbounded), |(deadline, _), ()| {
        first = Some(deadline);
        ControlFlow::Break(())
    });
    first
}

/// The sessions that a tick at `uptime` looks at, each after its deadline.
pub(super) fn due(tables: &Tables<'_>, uptime: Millis) -> Vec<(Millis, u64)> {
    let mut due = Vec::new();
    let last = (uptime, u64::MAX);
    tables.range(&DEADLINES, (Bound::Unbounded, Bound::Included(&last)), |key, ()| {
        due.push(key);
        if due.len() < EXPIRIES_PER_TICK { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    due
}

/// Ends a session that is [`due`], and returns true. One that was used meanwhile gets a new deadline.
pub(super) fn expire(tables: &mut Tables<'_>, key @ (_, id): (Millis, u64), uptime: Millis) -> bool {
    tables.remove(&DEADLINES, &key);
    let Some(mut session) = Session::read(tables, id) else {
        tables.check(false, "every deadline has a session");
        return false;
    };
    session.deadline = session.last_used_uptime.saturating_add(session.ttl_ms);
    if session.deadline <= uptime {
        end(tables, id, session);
        return true;
    }
    tables.put(&DEADLINES, &(session.deadline, id), &());
    session.write(tables, id);
    false
}

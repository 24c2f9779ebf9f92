//! The built-in service "access": the cluster's authority, and the tokens of callers and of servers
//! that join.
//!
//! A cluster with an authority is *secured*: its servers do only what the caller's token permits. A
//! server checks the permission before it proposes a command. If a token has ended since then, the
//! machine refuses the command, and the server checks it again.
//!
//! Invariants:
//! - The state has hashes of secrets, never a secret.
//! - The id of a principal is the revision of the command that created it. So a principal that is
//!   created again inherits nothing from the earlier one.
//! - The *revision of the permissions* is that of the last command that ended or updated a token. So it
//!   increases whenever a token may do less.

mod grace;
mod grant;
mod join_tokens;

use std::collections::BTreeMap;
use std::ops::{Bound, ControlFlow};

use quorate_service::tables::{Key, Table, Tables, View};
use quorate_service::{Millis, Readable, Refusal, principals};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

pub use self::grant::{CLUSTER, Grant, Level, Principal};
use self::join_tokens::CREATORS;
pub(super) use self::join_tokens::join_tokens;
pub use self::join_tokens::{JoinToken, join_token_name};

/// The namespace of the tables.
pub(super) const NAMESPACE: &str = crate::delta::ACCESS_SERVICE;

/// Maximum number of tokens, those of joining servers included.
const MAX_TOKENS: u64 = 10_000;
/// From version 7, this many more administrators can log in, so that somebody can revoke the other tokens.
const RESERVED_TOKENS: u64 = 100;
/// Maximum number of permissions of a token.
const MAX_GRANTS: usize = 64;
/// Maximum length of the name of a token, in bytes.
const MAX_NAME_BYTES: usize = 64;
/// Maximum length of the names in a permission, in bytes.
const MAX_PREFIX_BYTES: usize = 256;
/// Number of administrative acts to keep.
const KEPT_ACTS: u64 = 1_000;
/// Number of former principals whose names are kept. `quorate cluster log` shows them.
const KEPT_NAMES: u64 = 1_000;
/// Maximum number of tokens that one tick expires. The next tick continues.
const EXPIRIES_PER_TICK: usize = 128;
/// How long a server may repeat its request to join. After a lost reply, it does so within seconds.
const ADMISSION_MS: Millis = 60_000;

const AUTHORITY: Table<(), Authority> = Table::new("authority");
/// The revision of the permissions: that of the last command that ended or updated a token.
const CHANGED: Table<(), u64> = Table::new("changed");
const TOKENS: Table<Hash, Token> = Table::new("tokens");
const PRINCIPALS: Table<u64, Row> = principals::table();
/// The principal of each name.
const NAMES: Table<String, u64> = Table::new("names");
/// The names of the last principals that have ended.
const FORMER: Table<u64, String> = Table::new("former");
const DEADLINES: Table<(u64, Hash), ()> = Table::new("deadlines");
/// The node ids that have ever been members, except that of the first server.
const JOINED: Table<u64, ()> = Table::new("joined");
/// The servers that have lately used a token, by the hash of their request.
const ADMISSIONS: Table<Hash, Admission> = Table::new("admissions");
const ACTS: Table<u64, Act> = Table::new("acts");
const COUNTS: Table<(), Counts> = Table::new("counts");

/// A command to the built-in service "access". New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessCommand {
    /// Sets the cluster's authority. From then on, callers need tokens.
    SetAuthority(Authority),
    /// Creates a token for callers.
    CreateToken {
        /// The name of its principal.
        name: String,
        /// The hash of its secret.
        hash: [u8; 32],
        /// What its holder may do.
        allow: Vec<Grant>,
        /// The time until it expires, in milliseconds; `None` if it does not.
        ttl_ms: Option<Millis>,
    },
    /// Replaces the secret of a token. The old one stops working at once.
    RotateToken {
        /// The name of its principal.
        name: String,
        /// The hash of the new secret.
        hash: [u8; 32],
    },
    /// Ends a token.
    RevokeToken {
        /// The name of its principal.
        name: String,
    },
    /// Creates a token with which servers can join the cluster.
    CreateServerToken {
        /// The hash of its secret.
        hash: [u8; 32],
        /// How many servers can join with the token.
        uses: u32,
        /// The time until it expires, in milliseconds.
        ttl_ms: Millis,
    },
    /// Like [`Self::AdmitServer`], but each attempt uses the token. Only old logs contain it.
    UseServerToken {
        /// The hash of its secret.
        hash: [u8; 32],
    },
    /// Records an administrative act that is not a command, such as a change of the membership.
    Note {
        /// The kind of the act, such as `remove`.
        act: String,
        /// What it concerned, such as the name of a server.
        subject: String,
    },
    /// Records that a server has become a member. If a later membership lacks it, it was removed.
    Joined {
        /// The server's Raft node id.
        node_id: u64,
        /// The server's name, for the audit.
        name: String,
    },
    /// Uses a token to join. Refused with `token_unknown` or `token_expired`.
    ///
    /// The reply may be lost, so a server may repeat its request. It then gets the same node id, and does
    /// not use the token again. This ends after a minute, or when the server has joined.
    AdmitServer {
        /// The hash of the token's secret.
        hash: [u8; 32],
        /// A hash of the whole request, with the secret and the server's public key.
        request: [u8; 32],
        /// An unused node id. A repeated request ignores it.
        node_id: u64,
    },
    /// Ends a token with which servers can join. Needs cluster version 3.
    RevokeServerToken {
        /// The hash of its secret.
        hash: [u8; 32],
    },
    /// Like [`Self::RotateToken`], but the old secret works for a while. Needs cluster version 4.
    RotateWithGrace {
        /// The name of its principal.
        name: String,
        /// The hash of the new secret.
        hash: [u8; 32],
        /// How long the old secret works, in milliseconds.
        grace_ms: Millis,
    },
    /// Replaces the permissions of a token. Its principal and its secrets stay. Needs cluster version 6.
    UpdateToken {
        /// The name of its principal.
        name: String,
        /// What its holder may do from now on.
        allow: Vec<Grant>,
    },
}

/// The cluster's certificate authority.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Authority {
    /// Its certificates in DER, the current one first.
    pub certificates: Vec<Vec<u8>>,
    /// Its private key, sealed by a key that only servers have.
    pub sealed_key: Vec<u8>,
}

/// The reply to an [`AccessCommand`]. New variants must be appended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccessReply {
    /// The command was executed.
    Done,
    /// The server may join with this node id.
    Admitted(u64),
}

/// An administrative act.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Act {
    /// The revision at which it was recorded.
    pub revision: u64,
    /// The logged time, in milliseconds since the Unix epoch.
    pub time: Millis,
    /// The name of the principal; empty if a server acted by itself.
    pub by: String,
    /// The kind of the act, such as `revoke_token`.
    pub act: String,
    /// What it concerned, such as the name of a token.
    pub subject: String,
}

impl Act {
    /// Whether it changed the permissions of the token with this name.
    pub fn updates_token(&self, name: &str) -> bool {
        self.act == "update_token" && self.subject.split(' ').next() == Some(name)
    }
}

/// The hash of a secret, as a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Hash([u8; 32]);

impl Key for Hash {
    fn encode_into(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.0);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok().map(Self)
    }
}

/// What the secret of a token permits.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
enum Token {
    /// Its holder acts for the principal with this id.
    Caller(u64),
    /// Servers can join the cluster with it.
    Server {
        /// How many more servers can join.
        uses: u32,
        expires: Millis,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
struct Admission {
    node_id: u64,
    expires: Millis,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Row {
    name: String,
    hash: [u8; 32],
    allow: Vec<Grant>,
    created: Millis,
    expires: Option<Millis>,
}

impl Row {
    /// Whether the token can create and revoke tokens.
    fn is_admin(&self) -> bool {
        self.clone().into_principal(0).is_admin()
    }

    /// The number of tokens from which the cluster refuses a new secret for this one.
    fn token_limit(&self, at: &At) -> u64 {
        if at.is_version_7 && self.is_admin() { MAX_TOKENS + RESERVED_TOKENS } else { MAX_TOKENS }
    }

    fn into_principal(self, id: u64) -> Principal {
        let Self { name, allow, created, expires, .. } = self;
        Principal { id, name, allow, created, expires }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Counts {
    tokens: u64,
    /// The number of rows in [`FORMER`].
    former: u64,
    /// The number of the last row in [`ACTS`].
    last_act: u64,
}

impl AccessCommand {
    /// The kind of the act and what it concerns, for people who read the log and the audit.
    fn describe(&self) -> (&str, String) {
        let with_grants = |name: &str, allow: &[Grant]| {
            allow.iter().fold(name.to_owned(), |text, grant| format!("{text} {grant}"))
        };
        match self {
            Self::SetAuthority(_) => ("set_authority", String::new()),
            Self::CreateToken { name, allow, .. } => ("create_token", with_grants(name, allow)),
            Self::UpdateToken { name, allow } => ("update_token", with_grants(name, allow)),
            Self::RotateToken { name, .. } => ("rotate_token", name.clone()),
            Self::RotateWithGrace { name, grace_ms, .. } => {
                ("rotate_token", format!("{name} (grace {grace_ms} ms)"))
            }
            Self::RevokeToken { name } => ("revoke_token", name.clone()),
            Self::CreateServerToken { uses, .. } => ("create_server_token", format!("for {uses}")),
            Self::UseServerToken { .. } | Self::AdmitServer { .. } => ("use_server_token", String::new()),
            Self::RevokeServerToken { hash } => ("revoke_server_token", join_token_name(hash)),
            Self::Note { act, subject } => (act, subject.clone()),
            Self::Joined { node_id, name } => ("join", format!("{name} (node {node_id})")),
        }
    }

    /// The name of the token whose secret or permissions the command may end, at once or after a grace period.
    pub fn ended_token(&self) -> Option<&str> {
        match self {
            Self::RevokeToken { name }
            | Self::UpdateToken { name, .. }
            | Self::RotateToken { name, .. }
            | Self::RotateWithGrace { name, .. } => Some(name),
            _ => None,
        }
    }

    /// The command as JSON, without hashes and keys.
    pub fn to_json(&self) -> Value {
        let (act, subject) = self.describe();
        json!({ act: subject })
    }
}

/// The revision and the time at which a command is applied, and the id of the principal that sent it
/// (0: nobody).
pub(super) struct At {
    pub(super) revision: u64,
    pub(super) time: Millis,
    pub(super) principal: u64,
    /// Whether the cluster has finalized version 3.
    pub(super) is_version_3: bool,
    pub(super) is_version_4: bool,
    pub(super) is_version_7: bool,
}

/// Applies a command.
pub(super) fn apply(
    tables: &mut Tables<'_>,
    command: AccessCommand,
    at: &At,
) -> Result<AccessReply, Refusal> {
    if tables.get(&CHANGED, &()).is_none() && !matches!(command, AccessCommand::SetAuthority(_)) {
        let text = "the cluster is not secured, so everybody may do everything, and tokens have no effect";
        return Err(Refusal::new("not_secured", text));
    }
    let (act, subject) = command.describe();
    let act = act.to_owned();
    let by = name_of(tables, at.principal).unwrap_or_default();
    let mut reply = AccessReply::Done;
    let is_new = match command {
        AccessCommand::SetAuthority(authority) => {
            if tables.get(&CHANGED, &()).is_none() {
                tables.put(&CHANGED, &(), &at.revision);
            }
            let mut earlier = tables.get(&AUTHORITY, &()).into_iter().flat_map(|old| old.certificates);
            if at.is_version_3 && earlier.any(|old| !authority.certificates.contains(&old)) {
                // A join token names an authority, but its holder can put in the new one.
                join_tokens::end_of(tables, None, at);
                forget_admissions(tables, Millis::MAX);
            }
            tables.put(&AUTHORITY, &(), &authority);
            true
        }
        AccessCommand::CreateToken { name, hash, allow, ttl_ms } => {
            let expires = ttl_ms.map(|ttl| at.time.saturating_add(ttl));
            create(tables, Row { name, hash, allow, created: at.time, expires }, at)?
        }
        AccessCommand::RotateToken { name, hash } => rotate(tables, &name, hash, 0, at)?,
        AccessCommand::RotateWithGrace { name, hash, grace_ms } => rotate(tables, &name, hash, grace_ms, at)?,
        AccessCommand::UpdateToken { name, allow } => update(tables, &name, allow, at)?,
        AccessCommand::RevokeToken { name } => {
            let (id, row) = find(tables, &name)?;
            check_other_admin(tables, id, &row)?;
            end(tables, Hash(row.hash), at);
            true
        }
        AccessCommand::RevokeServerToken { hash } => {
            let Some(Token::Server { expires, .. }) = tables.get(&TOKENS, &Hash(hash)) else {
                return Err(unknown_token(&subject));
            };
            forget(tables, Hash(hash), Some(expires));
            true
        }
        AccessCommand::CreateServerToken { hash, uses, ttl_ms } => {
            if uses == 0 {
                return Err(Refusal::new("bad_token", "`uses` must be at least 1").with_status(400));
            }
            let expires = at.time.saturating_add(ttl_ms);
            let is_new =
                add(tables, Hash(hash), &Token::Server { uses, expires }, Some(expires), MAX_TOKENS)?;
            if is_new && at.is_version_3 && at.principal != 0 {
                tables.put(&CREATORS, &Hash(hash), &at.principal);
            }
            is_new
        }
        AccessCommand::UseServerToken { hash } => {
            join(tables, Hash(hash), at)?;
            true
        }
        AccessCommand::AdmitServer { hash, request, node_id } => {
            let earlier = admitted(tables, &request, at.time);
            if earlier.is_none() {
                join(tables, Hash(hash), at)?;
                forget_admissions(tables, at.time);
                let expires = at.time.saturating_add(ADMISSION_MS);
                tables.put(&ADMISSIONS, &Hash(request), &Admission { node_id, expires });
            }
            reply = AccessReply::Admitted(earlier.unwrap_or(node_id));
            earlier.is_none()
        }
        AccessCommand::Note { .. } => true,
        AccessCommand::Joined { node_id, .. } => {
            let is_new = !has_joined(tables, node_id);
            tables.put(&JOINED, &node_id, &());
            is_new
        }
    };
    if is_new {
        record(tables, Act { revision: at.revision, time: at.time, by, act, subject });
    }
    Ok(reply)
}

fn create(tables: &mut Tables<'_>, row: Row, at: &At) -> Result<bool, Refusal> {
    let plain = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '@');
    if !(1..=MAX_NAME_BYTES).contains(&row.name.len()) || !row.name.chars().all(plain) {
        return Err(bad_token(format!(
            "{:?} is not a valid name: use 1 to {MAX_NAME_BYTES} letters, digits, '-', '_', '.' and '@'",
            row.name
        )));
    }
    check_grants(&row.allow)?;
    if let Some(id) = tables.get(&NAMES, &row.name) {
        // The reply to an earlier attempt may have been lost.
        let same = |old: Row| old.hash == row.hash && old.allow == row.allow;
        return if tables.get(&PRINCIPALS, &id).is_some_and(same) {
            Ok(false)
        } else {
            let text = format!("there is already a token {}: rotate or revoke it", row.name);
            Err(Refusal::new("token_exists", text))
        };
    }
    add(tables, Hash(row.hash), &Token::Caller(at.revision), row.expires, row.token_limit(at))?;
    tables.put(&NAMES, &row.name, &at.revision);
    tables.put(&PRINCIPALS, &at.revision, &row);
    Ok(true)
}

fn bad_token(text: String) -> Refusal {
    Refusal::new("bad_token", text).with_status(400)
}

fn check_grants(allow: &[Grant]) -> Result<(), Refusal> {
    let is_valid =
        |grant: &Grant| grant.prefix.len() <= MAX_PREFIX_BYTES && !grant.prefix.contains(char::is_control);
    if (1..=MAX_GRANTS).contains(&allow.len()) && allow.iter().all(is_valid) {
        return Ok(());
    }
    Err(bad_token(format!(
        "a token has 1 to {MAX_GRANTS} permissions, for names of up to {MAX_PREFIX_BYTES} bytes without \
         control characters"
    )))
}

fn update(tables: &mut Tables<'_>, name: &String, allow: Vec<Grant>, at: &At) -> Result<bool, Refusal> {
    let (id, old) = find(tables, name)?;
    check_grants(&allow)?;
    let new = Row { allow, ..old.clone() };
    if new == old {
        return Ok(false);
    }
    if old.is_admin() && !new.is_admin() {
        check_other_admin(tables, id, &old)?;
        join_tokens::end_of(tables, Some(id), at);
    }
    tables.put(&PRINCIPALS, &id, &new);
    tables.put(&CHANGED, &(), &at.revision);
    Ok(true)
}

fn rotate(
    tables: &mut Tables<'_>,
    name: &String,
    hash: [u8; 32],
    grace_ms: Millis,
    at: &At,
) -> Result<bool, Refusal> {
    let (id, row) = find(tables, name)?;
    if row.hash == hash {
        return Ok(false);
    }
    add(tables, Hash(hash), &Token::Caller(id), row.expires, row.token_limit(at))?;
    match grace_ms {
        0 => end_secrets(tables, id, &row, at),
        _ => grace::begin(tables, id, &row, at.time.saturating_add(grace_ms)),
    }
    tables.put(&PRINCIPALS, &id, &Row { hash, ..row });
    Ok(true)
}

/// Ends the secret in `row`, and all earlier ones.
fn end_secrets(tables: &mut Tables<'_>, id: u64, row: &Row, at: &At) {
    forget(tables, Hash(row.hash), row.expires);
    grace::end_all(tables, id);
    secret_ended(tables, id, row, at);
}

/// Ends the join tokens that the secret's holder may know, and makes servers check their callers again.
fn secret_ended(tables: &mut Tables<'_>, id: u64, row: &Row, at: &At) {
    if row.is_admin() {
        join_tokens::end_of(tables, Some(id), at);
    }
    tables.put(&CHANGED, &(), &at.revision);
}

fn find(tables: &Tables<'_>, name: &String) -> Result<(u64, Row), Refusal> {
    let found = tables.get(&NAMES, name).and_then(|id| Some((id, tables.get(&PRINCIPALS, &id)?)));
    found.ok_or_else(|| unknown_token(name))
}

/// The refusal of a change to a token that does not exist.
pub fn unknown_token(name: &str) -> Refusal {
    let text = format!("there is no token {}; `quorate token list` shows all", crate::secrets::redact(name));
    Refusal::new("token_unknown", text).with_status(404)
}

/// Refuses to end the last token that can create others. A token that expires does not replace one
/// that does not.
fn check_other_admin(tables: &Tables<'_>, id: u64, row: &Row) -> Result<(), Refusal> {
    let mut is_needed = row.is_admin();
    tables.range(&PRINCIPALS, (Bound::Unbounded, Bound::Unbounded), |other, found| {
        let lasts = found.expires.is_none() || row.expires.is_some();
        is_needed &= other == id || !lasts || !found.is_admin();
        if is_needed { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    if !is_needed {
        return Ok(());
    }
    let text = format!(
        "without the token {}, nobody could create tokens later: rotate it, or first create another one with \
         cluster=admin that does not expire",
        row.name
    );
    Err(Refusal::new("last_admin", text))
}

/// Adds the hash of a token. Returns false if it is there already.
fn add(
    tables: &mut Tables<'_>,
    hash: Hash,
    token: &Token,
    expires: Option<Millis>,
    limit: u64,
) -> Result<bool, Refusal> {
    if let Some(old) = tables.get(&TOKENS, &hash) {
        // The same token for servers, after a retry. Its number of uses may be lower by now.
        return match (old, token) {
            (Token::Server { .. }, Token::Server { .. }) => Ok(false),
            _ => Err(Refusal::new("token_exists", "another token has this secret: create a new one")),
        };
    }
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    if counts.tokens >= limit {
        let text = format!("there are {limit} tokens: revoke some that are no longer used");
        return Err(Refusal::new("too_many_tokens", text).with_status(429));
    }
    counts.tokens += 1;
    tables.put(&COUNTS, &(), &counts);
    tables.put(&TOKENS, &hash, token);
    if let Some(expires) = expires {
        tables.put(&DEADLINES, &(expires, hash), &());
    }
    Ok(true)
}

/// Removes the hash of a token.
fn forget(tables: &mut Tables<'_>, hash: Hash, expires: Option<Millis>) {
    tables.remove(&TOKENS, &hash);
    tables.remove(&CREATORS, &hash);
    if let Some(expires) = expires {
        tables.remove(&DEADLINES, &(expires, hash));
    }
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    tables.count_down("the number of tokens", &mut counts.tokens, 1);
    tables.put(&COUNTS, &(), &counts);
}

/// Ends a secret. If it is the current one of a principal, ends that too, and returns its name.
fn end(tables: &mut Tables<'_>, hash: Hash, at: &At) -> Option<String> {
    match tables.get(&TOKENS, &hash) {
        Some(Token::Caller(id)) => {
            let row = tables.get(&PRINCIPALS, &id);
            tables.check(row.is_some(), "every token has a principal");
            let row = row?;
            if row.hash != hash.0 {
                grace::end(tables, id, hash);
                secret_ended(tables, id, &row, at);
                return None;
            }
            end_secrets(tables, id, &row, at);
            tables.remove(&PRINCIPALS, &id);
            tables.remove(&NAMES, &row.name);
            if at.is_version_4 {
                tables.put(&principals::LAST_END, &(), &at.revision);
            }
            keep_name(tables, id, &row.name);
            Some(row.name)
        }
        Some(Token::Server { expires, .. }) => {
            forget(tables, hash, Some(expires));
            None
        }
        None => {
            tables.check(false, "every deadline has a token");
            None
        }
    }
}

/// Keeps the name of a principal that has ended.
fn keep_name(tables: &mut Tables<'_>, id: u64, name: &String) {
    tables.put(&FORMER, &id, name);
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    counts.former += 1;
    if counts.former > KEPT_NAMES {
        let mut first = None;
        tables.range(&FORMER, (Bound::Unbounded, Bound::Unbounded), |id, _| {
            first = Some(id);
            ControlFlow::Break(())
        });
        first.into_iter().for_each(|id| tables.remove(&FORMER, &id));
        counts.former -= 1;
    }
    tables.put(&COUNTS, &(), &counts);
}

/// Takes one use of a server's token.
fn join(tables: &mut Tables<'_>, hash: Hash, at: &At) -> Result<(), Refusal> {
    let Some(Token::Server { uses, expires }) = tables.get(&TOKENS, &hash) else {
        let text = "the token is unknown, was used up or has expired: create one with `quorate token create \
                    --server`";
        return Err(Refusal::new("token_unknown", text).with_status(401));
    };
    if expires <= at.time {
        let text = "the token has expired: create one with `quorate token create --server`";
        return Err(Refusal::new("token_expired", text).with_status(401));
    }
    match uses {
        1 => forget(tables, hash, Some(expires)),
        _ => tables.put(&TOKENS, &hash, &Token::Server { uses: uses - 1, expires }),
    }
    Ok(())
}

/// The node id that an earlier attempt of a request got, if the request may still be repeated.
pub(super) fn admitted(tables: &impl Readable, request: &[u8; 32], time: Millis) -> Option<u64> {
    let Admission { node_id, expires } = tables.get(&ADMISSIONS, &Hash(*request))?;
    // A member's public key is no secret, so an attacker with its used token could repeat its request.
    (time < expires && !has_joined(tables, node_id)).then_some(node_id)
}

/// Removes the admissions that have expired at `time`.
fn forget_admissions(tables: &mut Tables<'_>, time: Millis) {
    let mut expired = Vec::new();
    tables.range(&ADMISSIONS, (Bound::Unbounded, Bound::Unbounded), |request, admission| {
        expired.extend((admission.expires <= time).then_some(request));
        ControlFlow::Continue(())
    });
    for request in expired {
        tables.remove(&ADMISSIONS, &request);
    }
}

fn record(tables: &mut Tables<'_>, act: Act) {
    let mut counts = tables.get(&COUNTS, &()).unwrap_or_default();
    counts.last_act += 1;
    tables.put(&ACTS, &counts.last_act, &act);
    if let Some(old) = counts.last_act.checked_sub(KEPT_ACTS) {
        tables.remove(&ACTS, &old);
    }
    tables.put(&COUNTS, &(), &counts);
}

/// Ends the tokens that have expired.
pub(super) fn tick(tables: &mut Tables<'_>, at: &At) {
    let revision = at.revision;
    let time = at.time;
    let mut due = Vec::new();
    let last = (time, Hash([u8::MAX; 32]));
    tables.range(&DEADLINES, (Bound::Unbounded, Bound::Included(&last)), |key, ()| {
        due.push(key);
        if due.len() < EXPIRIES_PER_TICK { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });
    for key in due {
        // A join token or an old secret may have ended with its principal in this tick.
        if tables.get(&DEADLINES, &key).is_some()
            && let Some(subject) = end(tables, key.1, at)
        {
            record(
                tables,
                Act { revision, time, by: String::new(), act: "expire_token".to_owned(), subject },
            );
        }
    }
}

/// Ends the token with this name. Returns whether there was one.
pub(super) fn end_token(tables: &mut Tables<'_>, name: &String, at: &At) -> bool {
    find(tables, name).is_ok_and(|(_, row)| end(tables, Hash(row.hash), at).is_some())
}

/// Ends the tokens of joining servers, and those of callers unless `keep_callers` is set.
pub(super) fn end_tokens(tables: &mut Tables<'_>, keep_callers: bool, at: &At) {
    forget_admissions(tables, Millis::MAX);
    join_tokens::end_of(tables, None, at);
    let mut ending = Vec::new();
    tables.range(&TOKENS, (Bound::Unbounded, Bound::Unbounded), |hash, token| {
        if !(keep_callers && matches!(token, Token::Caller(_))) {
            ending.push(hash);
        }
        ControlFlow::Continue(())
    });
    for hash in ending {
        // An old secret may have ended with its principal.
        if tables.get(&TOKENS, &hash).is_some() {
            end(tables, hash, at);
        }
    }
}

/// The earliest time at which a token expires.
pub(super) fn next_deadline(view: &View<'_>) -> Option<Millis> {
    let mut first = None;
    view.range(&DEADLINES, (Bound::Unbounded, Bound::Unbounded), |(deadline, _), ()| {
        first = Some(deadline);
        ControlFlow::Break(())
    });
    first
}

/// The revision of the permissions; 0 if the cluster has no authority.
pub(super) fn permissions(tables: &impl Readable) -> u64 {
    tables.get(&CHANGED, &()).unwrap_or(0)
}

pub(super) fn has_joined(tables: &impl Readable, node_id: u64) -> bool {
    node_id == crate::FIRST_NODE_ID || tables.get(&JOINED, &node_id).is_some()
}

pub(super) fn server_token_expiry(view: &View<'_>, hash: &[u8; 32]) -> Option<Millis> {
    match view.get(&TOKENS, &Hash(*hash))? {
        Token::Server { expires, .. } => Some(expires),
        Token::Caller(_) => None,
    }
}

pub(super) fn authority(view: &View<'_>) -> Option<Authority> {
    view.get(&AUTHORITY, &())
}

/// The principal whose token has this hash. `None` if there is no such token, or if it is for
/// servers. The old secret of a rotated token expires at the end of its grace period.
pub(super) fn principal(view: &View<'_>, hash: &[u8; 32]) -> Option<Principal> {
    match view.get(&TOKENS, &Hash(*hash))? {
        Token::Caller(id) => {
            let principal = principal_by_id(view, id)?;
            let expires = grace::deadline(view, id, Hash(*hash)).or(principal.expires);
            Some(Principal { expires, ..principal })
        }
        Token::Server { .. } => None,
    }
}

/// The principal with this id, unless its token has ended.
pub(super) fn principal_by_id(tables: &impl Readable, id: u64) -> Option<Principal> {
    Some(tables.get(&PRINCIPALS, &id)?.into_principal(id))
}

/// All principals, in the order of their creation.
pub(super) fn principals(view: &View<'_>) -> Vec<Principal> {
    let mut found = Vec::new();
    view.range(&PRINCIPALS, (Bound::Unbounded, Bound::Unbounded), |id, row| {
        found.push(row.into_principal(id));
        ControlFlow::Continue(())
    });
    found
}

pub(super) fn token_hashes(view: &View<'_>) -> BTreeMap<String, [u8; 32]> {
    let mut found = BTreeMap::new();
    view.range(&PRINCIPALS, (Bound::Unbounded, Bound::Unbounded), |_, row| {
        found.insert(row.name, row.hash);
        ControlFlow::Continue(())
    });
    found
}

/// The name of a principal. Also finds principals that have ended recently.
pub(super) fn name_of(tables: &impl Readable, id: u64) -> Option<String> {
    if id == 0 {
        return None;
    }
    tables.get(&PRINCIPALS, &id).map(|row| row.name).or_else(|| tables.get(&FORMER, &id))
}

/// The administrative acts that are kept, oldest first.
pub(super) fn acts(view: &View<'_>) -> Vec<Act> {
    let mut found = Vec::new();
    view.range(&ACTS, (Bound::Unbounded, Bound::Unbounded), |_, act| {
        found.push(act);
        ControlFlow::Continue(())
    });
    found
}

#[cfg(test)]
mod tests {
    use quorate_service::codec;

    use super::*;

    #[test]
    fn the_encoding_of_commands_is_pinned() {
        let name = "ada".to_owned();
        let hash = [7; 32];
        let allow: Vec<Grant> = vec!["counter:a*=write".parse().unwrap()];
        let authority = Authority { certificates: vec![vec![1, 2]], sealed_key: vec![3] };
        let note = AccessCommand::Note { act: "x".to_owned(), subject: "y".to_owned() };
        let commands: [(AccessCommand, &[&[u8]]); 12] = [
            (AccessCommand::SetAuthority(authority), &[b"\x00\x01\x02\x01\x02\x01\x03"]),
            (
                AccessCommand::CreateToken {
                    name: name.clone(),
                    hash,
                    allow: allow.clone(),
                    ttl_ms: Some(5),
                },
                &[b"\x01\x03ada", &hash, b"\x01\x01\x07counter\x01a\x01\x01\x05"],
            ),
            (AccessCommand::RotateToken { name: name.clone(), hash }, &[b"\x02\x03ada", &hash]),
            (AccessCommand::RevokeToken { name }, &[b"\x03\x03ada"]),
            (AccessCommand::CreateServerToken { hash, uses: 2, ttl_ms: 5 }, &[b"\x04", &hash, b"\x02\x05"]),
            (AccessCommand::UseServerToken { hash }, &[b"\x05", &hash]),
            (note, &[b"\x06\x01x\x01y"]),
            (AccessCommand::Joined { node_id: 2, name: "S2".to_owned() }, &[b"\x07\x02\x02S2"]),
            (
                AccessCommand::AdmitServer { hash, request: [8; 32], node_id: 2 },
                &[b"\x08", &hash, &[8; 32], b"\x02"],
            ),
            (AccessCommand::RevokeServerToken { hash }, &[b"\x09", &hash]),
            (
                AccessCommand::RotateWithGrace { name: "ada".to_owned(), hash, grace_ms: 5 },
                &[b"\x0a\x03ada", &hash, b"\x05"],
            ),
            (
                AccessCommand::UpdateToken { name: "ada".to_owned(), allow },
                &[b"\x0b\x03ada\x01\x01\x07counter\x01a\x01"],
            ),
        ];
        for (command, bytes) in commands {
            let wanted = [&[1][..], &bytes.concat()].concat();
            assert_eq!(codec::encode(&command), wanted, "old logs cannot be read: {command:?}");
        }
    }

    #[test]
    fn the_log_shows_no_hashes() {
        let create = AccessCommand::CreateToken {
            name: "ada".to_owned(),
            hash: [7; 32],
            allow: vec![Grant::everything()],
            ttl_ms: None,
        };
        assert_eq!(create.to_json(), json!({ "create_token": "ada *=admin" }));
    }
}

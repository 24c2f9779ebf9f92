//! The list of open connections, and `CLIENT`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_machine::secrets;
use quorate_ports::shares::TokenHash;
use quorate_redis::{Database, Protocol, Reply};
use tokio::time::Instant;

use super::command::subcommand;
use super::errors::unknown_subcommand;

/// The user that Redis clients name if they only have a password.
pub(super) const DEFAULT_USER: &str = "default";
/// Maximum length of a name or a version that a client gives, in bytes.
const MAX_NAME: usize = 256;

/// The open connections.
#[derive(Default)]
pub(super) struct Clients(Mutex<List>);

#[derive(Default)]
struct List {
    /// The number of connections so far, which is the id of the latest.
    opened: i64,
    open: BTreeMap<i64, Arc<Mutex<Profile>>>,
}

/// What `CLIENT LIST` shows of a connection.
pub(super) struct Profile {
    address: Option<SocketAddr>,
    /// Where its port listens.
    local: SocketAddr,
    opened: Instant,
    /// When its latest requests arrived.
    pub(super) active: Instant,
    /// The latest command, unless it was unknown.
    pub(super) command: Option<&'static str>,
    /// The number of commands in the open transaction.
    pub(super) queued: Option<usize>,
    pub(super) channels: usize,
    pub(super) patterns: usize,
    library: String,
    library_version: String,
    pub(super) name: String,
    pub(super) database: Database,
    pub(super) protocol: Protocol,
    /// The name and the hash of the connection's token.
    pub(super) user: Option<(String, TokenHash)>,
}

/// A connection's entry in the list. Dropping it removes the entry.
pub(super) struct Client<'a> {
    clients: &'a Clients,
    /// It has its own lock, because each round of requests changes it.
    profile: Arc<Mutex<Profile>>,
    pub(super) id: i64,
}

impl Clients {
    pub(super) fn add(&self, address: Option<SocketAddr>, local: SocketAddr) -> Client<'_> {
        let profile = Profile {
            address,
            local,
            opened: Instant::now(),
            active: Instant::now(),
            command: None,
            queued: None,
            channels: 0,
            patterns: 0,
            library: String::new(),
            library_version: String::new(),
            name: String::new(),
            database: 0,
            protocol: Protocol::default(),
            user: None,
        };
        let profile = Arc::new(Mutex::new(profile));
        let mut list = self.0.lock();
        list.opened += 1;
        let id = list.opened;
        list.open.insert(id, Arc::clone(&profile));
        Client { clients: self, profile, id }
    }

    /// The number of connections since the start.
    pub(super) fn opened(&self) -> i64 {
        self.0.lock().opened
    }
}

impl Client<'_> {
    pub(super) fn profile(&self) -> MutexGuard<'_, Profile> {
        self.profile.lock()
    }

    /// Answers `CLIENT`. Unless the client `sees_all`, its list has only the connections of its token.
    pub(super) fn answer(&self, arguments: &[&[u8]], sees_all: bool) -> Result<Reply, Reply> {
        let (name, rest) = subcommand(arguments);
        Ok(match (&*name, rest) {
            (b"ID", []) => Reply::Integer(self.id),
            (b"GETNAME", []) => match self.profile().name.clone() {
                name if name.is_empty() => Reply::Null,
                name => Reply::bulk(name),
            },
            (b"SETNAME", [name]) => {
                self.profile().name = client_name(name)?;
                Reply::OK
            }
            (b"SETINFO", [what, text]) => {
                let text = client_name(text)?;
                match &*what.to_ascii_uppercase() {
                    b"LIB-NAME" => self.profile().library = text,
                    b"LIB-VER" => self.profile().library_version = text,
                    _ => return Err(Reply::error("CLIENT SETINFO takes LIB-NAME or LIB-VER")),
                }
                Reply::OK
            }
            (b"INFO", []) => Reply::Verbatim(self.profile().line(self.id)),
            (b"LIST", []) => {
                let token = self.profile().token();
                let list = self.clients.0.lock();
                let all = list.open.iter().map(|(id, other)| (*id, other.lock()));
                let seen = all.filter(|(_, other)| sees_all || other.token() == token);
                Reply::Verbatim(seen.map(|(id, other)| other.line(id)).collect())
            }
            _ => unknown_subcommand("CLIENT", arguments, "GETNAME, ID, INFO, LIST, SETINFO and SETNAME"),
        })
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.clients.0.lock().open.remove(&self.id);
    }
}

impl Profile {
    /// Forgets what `RESET` undoes.
    pub(super) fn reset(&mut self) {
        (self.protocol, self.database, self.name, self.user) = Default::default();
    }

    fn token(&self) -> Option<TokenHash> {
        self.user.as_ref().map(|(_, token)| *token)
    }

    /// Libraries expect all fields of Redis. Those for its buffers are 0 here.
    fn line(&self, id: i64) -> String {
        let Self { local, name, database, channels, patterns, library, library_version, .. } = self;
        let flags = match (channels + patterns, self.queued) {
            (0, None) => "N",
            (0, Some(_)) => "x",
            (_, None) => "P",
            (_, Some(_)) => "Px",
        };
        let (idle, queued) = (self.active.elapsed().as_secs(), self.queued.map_or(-1, usize::cast_signed));
        let command = self.command.map_or_else(|| "NULL".to_owned(), str::to_ascii_lowercase);
        format!(
            "id={id} addr={} laddr={local} fd=-1 name={name} age={} idle={idle} flags={flags} db={database} \
             sub={channels} psub={patterns} ssub=0 multi={queued} qbuf=0 qbuf-free=0 argv-mem=0 multi-mem=0 \
             rbs=0 rbp=0 obl=0 oll=0 omem=0 tot-mem=0 events=r cmd={command} user={} redir=-1 resp={} \
             lib-name={library} lib-ver={library_version}\n",
            self.address.map(|address| address.to_string()).unwrap_or_default(),
            self.opened.elapsed().as_secs(),
            self.user.as_ref().map_or(DEFAULT_USER, |(name, _)| name),
            version_of(self.protocol),
        )
    }
}

pub(super) fn version_of(protocol: Protocol) -> i64 {
    if protocol == Protocol::Resp3 { 3 } else { 2 }
}

/// Checks a name that a client gives itself. Other clients can see it, so tokens in it are redacted.
pub(super) fn client_name(word: &[u8]) -> Result<String, Reply> {
    if word.len() > MAX_NAME {
        return Err(Reply::error(format!("a client's name has at most {MAX_NAME} bytes")));
    }
    match std::str::from_utf8(word) {
        Ok(name) if word.iter().all(u8::is_ascii_graphic) => Ok(secrets::redact(name).into_owned()),
        _ => Err(Reply::error("Client names cannot contain spaces, newlines or special characters.")),
    }
}

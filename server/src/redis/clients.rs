//! The list of open connections, and `CLIENT`.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Mutex, MutexGuard, PoisonError};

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
    open: BTreeMap<i64, Profile>,
}

/// What `CLIENT LIST` shows of a connection.
pub(super) struct Profile {
    address: Option<SocketAddr>,
    opened: Instant,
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
    pub(super) id: i64,
}

impl Clients {
    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add(&self, address: Option<SocketAddr>) -> Client<'_> {
        let profile = Profile {
            address,
            opened: Instant::now(),
            library: String::new(),
            library_version: String::new(),
            name: String::new(),
            database: 0,
            protocol: Protocol::default(),
            user: None,
        };
        let mut list = self.list();
        list.opened += 1;
        let id = list.opened;
        list.open.insert(id, profile);
        Client { clients: self, id }
    }

    /// The number of connections since the start.
    pub(super) fn opened(&self) -> i64 {
        self.list().opened
    }
}

impl Client<'_> {
    /// Reads or changes the profile of this connection.
    pub(super) fn profile<R: Default>(&self, visit: impl FnOnce(&mut Profile) -> R) -> R {
        self.clients.list().open.get_mut(&self.id).map(visit).unwrap_or_default()
    }

    /// Answers `CLIENT`. Unless the client `sees_all`, its list has only the connections of its token.
    pub(super) fn answer(&self, arguments: &[&[u8]], sees_all: bool) -> Result<Reply, Reply> {
        let (name, rest) = subcommand(arguments);
        Ok(match (&*name, rest) {
            (b"ID", []) => Reply::Integer(self.id),
            (b"GETNAME", []) => match self.profile(|own| own.name.clone()) {
                name if name.is_empty() => Reply::Null,
                name => Reply::bulk(name),
            },
            (b"SETNAME", [name]) => {
                let name = client_name(name)?;
                self.profile(|own| own.name = name);
                Reply::OK
            }
            (b"SETINFO", [what, text]) => {
                let text = client_name(text)?;
                match &*what.to_ascii_uppercase() {
                    b"LIB-NAME" => self.profile(|own| own.library = text),
                    b"LIB-VER" => self.profile(|own| own.library_version = text),
                    _ => return Err(Reply::error("CLIENT SETINFO takes LIB-NAME or LIB-VER")),
                }
                Reply::OK
            }
            (b"INFO", []) => Reply::bulk(self.profile(|own| own.line(self.id))),
            (b"LIST", []) => {
                let token = self.profile(|own| own.token());
                let list = self.clients.list();
                let seen = list.open.iter().filter(|(_, other)| sees_all || other.token() == token);
                Reply::bulk(seen.map(|(id, other)| other.line(*id)).collect::<String>())
            }
            _ => unknown_subcommand("CLIENT", arguments, "GETNAME, ID, INFO, LIST, SETINFO and SETNAME"),
        })
    }
}

impl Drop for Client<'_> {
    fn drop(&mut self) {
        self.clients.list().open.remove(&self.id);
    }
}

impl Profile {
    fn token(&self) -> Option<TokenHash> {
        self.user.as_ref().map(|(_, token)| *token)
    }

    fn line(&self, id: i64) -> String {
        let Self { name, database, library, library_version, .. } = self;
        format!(
            "id={id} addr={} name={name} age={} db={database} user={} resp={} lib-name={library} \
             lib-ver={library_version}\n",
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

//! Looks up host names, and keeps their last good addresses.
//!
//! The system's resolver blocks a thread, cannot be cancelled, and takes 5 s for each dead name server.
//! That is longer than any attempt to connect. So:
//!
//! - A name has at most one look-up at a time, on its own thread. It outlives its callers.
//! - Callers wait only for the first look-up of a name. If a later one is slow, they get the previous
//!   result.
//! - A failed look-up removes no address.
//!
//! An address may therefore be stale, and callers must check who answers there.
//!
//! This crate is internal to Quorate, and its API can change in any release.

pub mod hosts;
#[cfg(feature = "http")]
pub mod http;

#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, ToSocketAddrs as _};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use std::{fmt, io};

use parking_lot::{Condvar, Mutex};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::timeout;

/// The first words of the error for a name without an address.
pub const UNRESOLVED: &str = "cannot resolve";

/// How long callers wait for the first look-up of a name, from its start.
const FIRST_WAIT: Duration = Duration::from_secs(30);
/// The same for later look-ups. It is well below an election timeout.
const LATER_WAIT: Duration = Duration::from_millis(50);
/// [`Resolver::resolve`] reuses a result for this time, because callers retry a dead host much faster.
const REUSE: Duration = Duration::from_secs(1);
/// [`Resolver::refresh`] repeats a look-up after this time.
const REFRESH: Duration = Duration::from_secs(10);
/// A look-up that takes this long has probably asked a dead name server.
const SLOW: Duration = Duration::from_secs(1);
/// With more names, the resolver forgets the one that it has not looked up for the longest time.
const MAX_NAMES: usize = 1024;

/// A cache of addresses in front of a blocking resolver. Clones share it.
///
/// A `host` is a name or an IP address. An IPv6 address may have brackets.
#[derive(Clone)]
pub struct Resolver(Arc<Shared>);

type Query = dyn Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync;
/// By the name in lower case.
type Entries = BTreeMap<String, Entry>;

struct Shared {
    query: Box<Query>,
    entries: Mutex<Entries>,
    /// Wakes blocked threads at the end of each look-up.
    finished: Condvar,
}

#[derive(Default)]
struct Entry {
    /// The last good answer.
    addresses: Vec<IpAddr>,
    /// Why the last look-up failed, if it did.
    error: Option<String>,
    /// Whether the last look-up took at least [`SLOW`].
    was_slow: bool,
    /// The start of the newest look-up.
    began: Option<Instant>,
    /// Exists while that look-up runs. Tasks wait until it is dropped.
    running: Option<watch::Sender<()>>,
}

impl Entry {
    fn has_result(&self) -> bool {
        !self.addresses.is_empty() || self.error.is_some()
    }

    /// How much longer callers wait for the running look-up.
    fn remaining_wait(&self) -> Option<Duration> {
        let limit = if self.has_result() { LATER_WAIT } else { FIRST_WAIT };
        limit.checked_sub(self.running.as_ref().and(self.began)?.elapsed())
    }

    fn is_pending(&self) -> bool {
        !self.has_result() && self.remaining_wait().is_some()
    }

    fn is_overdue(&self) -> bool {
        self.running.is_some() && self.began.is_some_and(|began| began.elapsed() >= SLOW)
    }

    fn finish(&mut self, name: &str, answer: io::Result<Vec<IpAddr>>) {
        self.was_slow = self.is_overdue();
        self.running = None;
        match answer {
            Ok(addresses) if !addresses.is_empty() => (self.addresses, self.error) = (addresses, None),
            failed => {
                let error = failed.map_or_else(|error| error.to_string(), |_| "it has no address".to_owned());
                if let (None, Some(address)) = (&self.error, self.addresses.first()) {
                    tracing::warn!(name, %address, error, "DNS look-up failed, using the last good address");
                }
                self.error = Some(error);
            }
        }
    }
}

impl Resolver {
    /// The resolver of this process. It asks the system, so `/etc/hosts` and `/etc/resolv.conf` apply.
    pub fn system() -> &'static Self {
        static SYSTEM: LazyLock<Resolver> = LazyLock::new(|| {
            Resolver::new(|name| Ok((name, 0).to_socket_addrs()?.map(|address| address.ip()).collect()))
        });
        &SYSTEM
    }

    /// Creates a resolver that looks up names with `query`, which may block.
    pub fn new(query: impl Fn(&str) -> io::Result<Vec<IpAddr>> + Send + Sync + 'static) -> Self {
        Self(Arc::new(Shared { query: Box::new(query), entries: Mutex::default(), finished: Condvar::new() }))
    }

    /// Looks up `host`, and returns at least one address. Cancelling this loses no answer.
    ///
    /// # Errors
    /// If no look-up of this name has succeeded yet.
    pub async fn resolve(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let running = name_of(host).and_then(|name| {
            let mut entries = self.0.entries.lock();
            let entry = self.begin(&mut entries, name, REUSE);
            Some((entry.remaining_wait()?, entry.running.as_ref()?.subscribe()))
        });
        if let Some((wait, mut running)) = running {
            // Either way, the entry has the best result that there is.
            let _ = timeout(wait, running.changed()).await;
        }
        self.cached(host)
    }

    /// [`Self::resolve`] for a `HOST:PORT`.
    ///
    /// # Errors
    /// As there, or if the port is missing.
    pub async fn socket_addresses(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = address.parse() {
            return Ok(vec![address]);
        }
        let parts = address.rsplit_once(':').and_then(|(host, port)| Some((host, port.parse().ok()?)));
        let (host, port) =
            parts.ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, "expected HOST:PORT"))?;
        Ok(self.resolve(host).await?.into_iter().map(|ip| SocketAddr::new(ip, port)).collect())
    }

    /// Connects to a `HOST:PORT`.
    ///
    /// # Errors
    /// That of the look-up, or of the connection to the last address.
    pub async fn connect(&self, address: &str) -> io::Result<TcpStream> {
        TcpStream::connect(&*self.socket_addresses(address).await?).await
    }

    /// Looks up `host` in the background, unless that was done recently.
    pub fn refresh(&self, host: &str) {
        if let Some(name) = name_of(host) {
            self.begin(&mut self.0.entries.lock(), name, REFRESH);
        }
    }

    /// Returns the last good addresses of `host`, without a look-up.
    ///
    /// # Errors
    /// If there are none.
    pub fn cached(&self, host: &str) -> io::Result<Vec<IpAddr>> {
        let Some(name) = name_of(host) else { return Ok(Vec::from_iter(literal(host))) };
        let entries = self.0.entries.lock();
        let cause = match entries.get(&name) {
            Some(entry) if !entry.addresses.is_empty() => return Ok(entry.addresses.clone()),
            entry => entry.and_then(|entry| entry.error.as_deref()).unwrap_or("no name server has answered"),
        };
        Err(io::Error::other(unresolved(&name, cause)))
    }

    /// The error of the last look-up of `host`, even if an earlier one has left an address. A slow
    /// look-up counts too, also before its end, because a dead name server causes an error only after 10 s.
    pub fn failure(&self, host: &str) -> Option<String> {
        let (name, entries) = (name_of(host)?, self.0.entries.lock());
        let entry = entries.get(&name)?;
        match &entry.error {
            Some(error) => Some(unresolved(&name, error)),
            None if entry.was_slow || entry.is_overdue() => {
                Some(format!("cannot resolve {name} within {SLOW:?}"))
            }
            None => None,
        }
    }

    /// Whether connections to `host` still wait for its first look-up.
    pub fn is_pending(&self, host: &str) -> bool {
        name_of(host).is_some_and(|name| self.0.entries.lock().get(&name).is_some_and(Entry::is_pending))
    }

    /// Looks up all `hosts` at once. Blocks until one has an address, or all have failed, and then
    /// gives the others a moment.
    pub fn wait_for_any(&self, hosts: &[&str]) {
        hosts.iter().for_each(|host| self.refresh(host));
        let names: Vec<String> = hosts.iter().filter_map(|host| name_of(host)).collect();
        let any = |entries: &Entries, test: fn(&Entry) -> bool| {
            names.iter().filter_map(|name| entries.get(name)).any(test)
        };
        let wait_while = |limit, test: &dyn Fn(&Entries) -> bool| {
            self.0.finished.wait_while_for(&mut self.0.entries.lock(), |entries| test(entries), limit);
        };
        if names.len() == hosts.len() {
            wait_while(FIRST_WAIT, &|entries| {
                any(entries, Entry::is_pending) && !any(entries, |entry| !entry.addresses.is_empty())
            });
        }
        wait_while(LATER_WAIT, &|entries| any(entries, Entry::is_pending));
    }

    /// Starts a look-up, unless one runs or has begun within `interval`.
    fn begin<'a>(&self, entries: &'a mut Entries, name: String, interval: Duration) -> &'a Entry {
        let entry = entry_of(entries, &name);
        if entry.running.is_some() || entry.began.is_some_and(|began| began.elapsed() < interval) {
            return entry;
        }
        (entry.began, entry.running) = (Some(Instant::now()), Some(watch::Sender::new(())));
        let (resolver, asked) = (self.clone(), name.clone());
        let spawned = std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
            let answer = (resolver.0.query)(&asked);
            entry_of(&mut resolver.0.entries.lock(), &asked).finish(&asked, answer);
            resolver.0.finished.notify_all();
        });
        if let Err(error) = spawned {
            entry.finish(&name, Err(error));
        }
        entry
    }
}

impl fmt::Debug for Resolver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Resolver").finish_non_exhaustive()
    }
}

fn entry_of<'a>(entries: &'a mut Entries, name: &str) -> &'a mut Entry {
    if entries.len() >= MAX_NAMES && !entries.contains_key(name) {
        let idle = entries.iter().filter(|(_, entry)| entry.running.is_none());
        if let Some(oldest) = idle.min_by_key(|(_, entry)| entry.began).map(|(name, _)| name.clone()) {
            entries.remove(&oldest);
        }
    }
    entries.entry(name.to_owned()).or_default()
}

fn unresolved(name: &str, cause: &str) -> String {
    format!("{UNRESOLVED} {name}: {cause}")
}

fn literal(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

/// The key of a name in [`Entries`]; `None` for an IP address.
fn name_of(host: &str) -> Option<String> {
    literal(host).is_none().then(|| host.to_ascii_lowercase())
}

/// Returns the host of a URL, or of a `HOST:PORT`.
pub fn host_of(address: &str) -> &str {
    let rest = address.split_once("://").map_or(address, |(_, rest)| rest);
    let authority = rest.split_once('/').map_or(rest, |(authority, _)| authority);
    authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).map_or(authority, |(host, _)| host)
}

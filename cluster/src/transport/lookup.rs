//! Looks up the addresses of peers.
//!
//! A lookup blocks a thread, and cannot be cancelled. If each attempt to connect started one, a silent
//! name server would use up the threads that the disk needs. So attempts share the lookup that is in
//! progress. If they all give up, the next attempt gets the answer. Otherwise a name server that is
//! slower than an attempt could prevent every connection.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::broadcast;
use tokio::sync::broadcast::error::SendError;

/// The error is a text, because `io::Error` cannot be cloned.
type Found = Result<Vec<SocketAddr>, String>;

enum Lookup {
    Running(broadcast::Sender<Found>),
    /// The answer came when no attempt waited for it.
    Late(Vec<SocketAddr>),
}

/// The lookups of this process, by `host:port`.
fn all_lookups() -> MutexGuard<'static, BTreeMap<String, Lookup>> {
    static LOOKUPS: Mutex<BTreeMap<String, Lookup>> = Mutex::new(BTreeMap::new());
    LOOKUPS.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the addresses of `peer`, a `host:port`.
pub(super) async fn addresses(peer: &str) -> io::Result<Vec<SocketAddr>> {
    if let Ok(address) = peer.parse() {
        return Ok(vec![address]);
    }
    let look_up = |peer: &str| peer.to_socket_addrs().map(Vec::from_iter).map_err(|error| error.to_string());
    share(peer, look_up)?.recv().await.map_err(io::Error::other)?.map_err(io::Error::other)
}

/// Joins the lookup of `peer`, or starts one.
fn share(
    peer: &str,
    look_up: impl FnOnce(&str) -> Found + Send + 'static,
) -> io::Result<broadcast::Receiver<Found>> {
    let mut lookups = all_lookups();
    if let Some(Lookup::Running(lookup)) = lookups.get(peer) {
        return Ok(lookup.subscribe());
    }
    let (lookup, found) = broadcast::channel(1);
    if let Some(Lookup::Late(addresses)) = lookups.remove(peer) {
        lookup.send(Ok(addresses)).map_err(io::Error::other)?;
        return Ok(found);
    }
    let name = peer.to_owned();
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let found = look_up(&name);
        let mut lookups = all_lookups();
        if let Some(Lookup::Running(lookup)) = lookups.remove(&name)
            && let Err(SendError(Ok(addresses))) = lookup.send(found)
        {
            lookups.insert(name, Lookup::Late(addresses));
        }
    })?;
    lookups.insert(peer.to_owned(), Lookup::Running(lookup));
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn attempts_share_a_lookup_only_while_it_runs() {
        let (answer, answered) = std::sync::mpsc::channel();
        let lookup = |_: &str| Err("a new lookup".to_owned());
        drop(share("slow:1", move |_| answered.recv().unwrap()).unwrap());
        let mut second = share("slow:1", lookup).unwrap();
        answer.send(Ok(Vec::new())).unwrap();
        assert_eq!(second.recv().await.unwrap(), Ok(Vec::new()));
        assert_eq!(share("slow:1", lookup).unwrap().recv().await.unwrap(), lookup(""));
    }

    #[tokio::test]
    async fn a_late_answer_serves_one_attempt() {
        let (answer, answered) = std::sync::mpsc::channel();
        let lookup = |_: &str| Err("a new lookup".to_owned());
        drop(share("late:1", move |_| answered.recv().unwrap()).unwrap());
        answer.send(Ok(Vec::new())).unwrap();
        while matches!(all_lookups().get("late:1"), Some(Lookup::Running(_))) {
            std::thread::yield_now();
        }
        assert_eq!(share("late:1", lookup).unwrap().recv().await.unwrap(), Ok(Vec::new()));
        assert_eq!(share("late:1", lookup).unwrap().recv().await.unwrap(), lookup(""));
    }
}

//! Looks up the addresses of peers.
//!
//! A lookup blocks a thread, and cannot be cancelled. If each attempt to connect started one, a silent
//! name server would use up the threads that the disk needs. So attempts share the lookup that is in
//! progress.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::{Mutex, MutexGuard, PoisonError};

use tokio::sync::broadcast;

/// The error is a text, because `io::Error` cannot be cloned.
type Found = Result<Vec<SocketAddr>, String>;

/// The lookups that are in progress in this process, by `host:port`.
fn running() -> MutexGuard<'static, BTreeMap<String, broadcast::Sender<Found>>> {
    static RUNNING: Mutex<BTreeMap<String, broadcast::Sender<Found>>> = Mutex::new(BTreeMap::new());
    RUNNING.lock().unwrap_or_else(PoisonError::into_inner)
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
    let mut lookups = running();
    if let Some(lookup) = lookups.get(peer) {
        return Ok(lookup.subscribe());
    }
    let name = peer.to_owned();
    std::thread::Builder::new().name("lookup".to_owned()).spawn(move || {
        let found = look_up(&name);
        if let Some(lookup) = running().remove(&name) {
            // An error means that all attempts have given up.
            let _ = lookup.send(found);
        }
    })?;
    let (lookup, found) = broadcast::channel(1);
    lookups.insert(peer.to_owned(), lookup);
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
}

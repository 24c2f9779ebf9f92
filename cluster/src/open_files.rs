//! Divides the process's limit of open files between the server's own files, peers and clients.
//!
//! A server that reaches the limit fails wherever it opens the next file. So the server's own files
//! come first, then connections of the other servers, because nothing is committed without them.
//! Clients get the rest.

use quorate_storage::ram::Memory;
use rustix::process::{Resource, getrlimit};

/// The server's own files: its tables (78 files), the log, the runtimes, and connections to the
/// other servers.
const OWN: u64 = 120;
/// The tables of a snapshot, which are open in addition while it is installed.
const INSTALL: u64 = 80;
/// The minimum number of connections for the other servers: about six from each.
const PEERS: u64 = 24;
const MAX_PEERS: u64 = 512;
/// The minimum number of connections for clients.
const CLIENTS: u64 = 6;
/// A server allows one client connection per this many bytes of memory. With TLS, one takes a third of that.
const MEMORY_PER_CLIENT: u64 = 64 << 10;
/// The minimum limit. Below it, a server does not start, because it would soon fail to open a file.
const LEAST: u64 = OWN + PEERS + CLIENTS;
/// The recommended limit. Below it, a server may be unable to install a snapshot.
const ENOUGH: u64 = OWN + INSTALL + 2 * PEERS;

/// The limit of open files of this process, and its division.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Budget {
    /// The limit of open files; `None` if there is none.
    pub limit: Option<u64>,
    /// Maximum number of connections from other servers.
    pub peers: usize,
    /// Maximum number of connections from clients, on all ports together.
    pub clients: usize,
}

impl Budget {
    /// Divides the limit of the process. If several servers share a process, each one assumes the
    /// whole limit.
    pub fn of_process() -> Self {
        Self::of(getrlimit(Resource::Nofile).current).within(Memory::of_process())
    }

    /// Allows only as many connections from clients as fit into the memory.
    fn within(self, memory: Memory) -> Self {
        let fit = memory.limit().and_then(|bytes| usize::try_from(bytes / MEMORY_PER_CLIENT).ok());
        Self { clients: self.clients.min(fit.unwrap_or(usize::MAX)), ..self }
    }

    fn of(limit: Option<u64>) -> Self {
        let total = limit.unwrap_or(u64::MAX);
        let own = if total >= ENOUGH { OWN + INSTALL } else { OWN };
        let free = total.saturating_sub(own);
        let peers = (free / 3).clamp(PEERS, MAX_PEERS);
        let clients = free.saturating_sub(peers).max(CLIENTS);
        let whole = |n| usize::try_from(n).unwrap_or(usize::MAX);
        Self { limit, peers: whole(peers), clients: whole(clients) }
    }

    /// An error with the remedy, if the limit is too low for a server.
    pub fn too_few(&self) -> Option<String> {
        let limit = self.limit.filter(|limit| *limit < LEAST)?;
        Some(format!(
            "this process may open {limit} files, but a server needs at least {LEAST}. Run `ulimit -n 1024` \
             in the same shell and try again, or set LimitNOFILE=1024 in the systemd unit. Only root can \
             raise a hard limit"
        ))
    }

    /// A warning with the remedy, if the limit is below the recommended one.
    pub fn shortage(&self) -> Option<String> {
        let limit = self.limit.filter(|limit| *limit < ENOUGH)?;
        Some(format!(
            "this process may open {limit} files, but a server needs {ENOUGH}. It accepts only {} \
             connections from clients and {} from other servers, and may be unable to install a snapshot. \
             Raise the limit with ulimit -n, or with LimitNOFILE= in the systemd unit",
            self.clients, self.peers
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_small_memory_lowers_the_number_of_clients() {
        let clients = |memory| Budget::of(Some(20_000)).within(memory).clients;
        assert_eq!(clients(Memory::of(256 << 20)), 4_096);
        assert_eq!(clients(Memory::of(2 << 30)), clients(Memory::default()));
    }

    #[test]
    fn peers_come_before_clients_and_the_budget_stays_within_the_limit() {
        for limit in [0, 64, 150, 247, 248, 400, 1024, 1 << 20] {
            let budget = Budget::of(Some(limit));
            let peers = budget.peers as u64;
            let clients = budget.clients as u64;
            assert!(peers >= PEERS && clients >= CLIENTS, "{budget:?}");
            assert!(peers + clients <= limit.saturating_sub(OWN).max(PEERS + CLIENTS), "{budget:?}");
            assert_eq!(budget.shortage().is_some(), limit < ENOUGH, "{budget:?}");
            assert_eq!(budget.too_few().is_some(), limit < 150, "{budget:?}");
        }
        let most = Budget::of(None);
        assert!(most.shortage().is_none() && most.peers == 512 && most.clients > 1 << 30, "{most:?}");
    }
}

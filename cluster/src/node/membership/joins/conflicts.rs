//! Servers that were refused because another one has the same name, address or node id. This limits
//! how often a refusal is logged.

use std::collections::BTreeMap;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_storage::raft_types::NodeInfo;
use tokio::time::Instant;

/// A continuing conflict is logged again after this time. A refused server repeats its request
/// several times a second.
const LOG_AGAIN: Duration = Duration::from_secs(60);
/// After this time without a request, a refused server has given up, and its next request is a new
/// conflict.
const GIVEN_UP: Duration = Duration::from_secs(3);
/// Maximum number of refused servers that are remembered.
const MAX_REFUSED: usize = 64;

/// The recently refused servers, by name and peer address.
#[derive(Default)]
pub(super) struct Conflicts(Mutex<BTreeMap<(String, String), Refused>>);

/// The requests of one refused server.
struct Refused {
    since: Instant,
    last: Instant,
    logged: Option<Instant>,
}

impl Conflicts {
    /// Returns whether to log the refusal of this server: when it has lasted for `patience`, and
    /// not too often.
    pub(super) fn should_log(&self, info: &NodeInfo, patience: Duration, now: Instant) -> bool {
        let mut refused = self.0.lock();
        refused.retain(|_, refused| now - refused.last < LOG_AGAIN);
        let key = (info.name.clone(), info.peer.clone());
        if refused.len() == MAX_REFUSED && !refused.contains_key(&key) {
            return false;
        }
        let refused = refused.entry(key).or_insert(Refused { since: now, last: now, logged: None });
        if now - refused.last >= GIVEN_UP {
            refused.since = now;
        }
        refused.last = now;
        let log = now - refused.since >= patience && refused.logged.is_none_or(|at| now - at >= LOG_AGAIN);
        if log {
            refused.logged = Some(now);
        }
        log
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_continuing_refusal_is_logged_once_a_minute() {
        let info =
            NodeInfo { name: "S2".to_owned(), url: String::new(), peer: "h:1".to_owned(), witness: false };
        let refused = Conflicts::default();
        let begin = Instant::now();
        let second = Duration::from_secs(1);
        let news = |at: u32| refused.should_log(&info, second * 2, begin + second * at);
        // A server that was wiped twice: it is accepted a moment later each time.
        assert!([0, 1, 10, 11].into_iter().all(|at| !news(at)));
        let logged: Vec<u32> = (20..100).filter(|at| news(*at)).collect();
        assert_eq!(logged, [22, 82]);
        assert!(refused.should_log(
            &NodeInfo { name: "S3".to_owned(), ..info },
            Duration::ZERO,
            begin + second * 100
        ));
    }
}

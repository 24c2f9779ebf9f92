//! Nothing expires early: a key, lease or session lives for its TTL from the call of its last
//! renewal. An outage counts only for a key with a TTL of its own.
//!
//! Once a client has seen it gone, it never reappears. So a key must not vanish between two entries:
//! a failover at that moment would bring it back. The exception is a key that is so long past its own TTL that
//! no primary can see it again. A read reports that one as gone even if the primary cannot log.

use std::time::Duration;

use super::uptime::Uptime;
use crate::ledger::{Finding, Ledger, Life, Probe};
use crate::world::Broken;

/// As in `quorate_service::tables`.
const UNLOGGED_EXPIRY: Duration = Duration::from_secs(2);

pub(super) fn check(ledger: &Ledger, uptime: &Uptime) -> Result<(), Broken> {
    ledger.lives.iter().try_for_each(|life| check_life(life, uptime))
}

fn check_life(life: &Life, uptime: &Uptime) -> Result<(), Broken> {
    let Life { subject, ttl, counts_outages, probes } = life;
    let Some(end) = probes.iter().position(|probe| probe.finding == Finding::Gone) else { return Ok(()) };
    let (before, gone, after) = (&probes[..end], &probes[end], &probes[end + 1..]);
    let broken = |rule, why: String| {
        Err(Broken::new(rule, format!("{subject} is gone at {:?}, but {why}", gone.time.end)))
    };

    let renewal = before.iter().rfind(|probe| probe.finding == Finding::Renewed);
    let renewed = renewal.map_or(Duration::ZERO, |probe| probe.time.start);
    let lived = if *counts_outages {
        uptime.on_a_fast_clock(gone.time.end - renewed)
    } else {
        uptime.most(renewed..gone.time.end)
    };
    if lived < *ttl {
        return broken(
            "nothing expires early",
            format!("it got {ttl:?} at {renewed:?}, and only {lived:?} count"),
        );
    }
    let needs_entry = !*counts_outages || lived < *ttl + UNLOGGED_EXPIRY;
    if needs_entry
        && let Some(revision) = gone.revision
        && before.iter().any(|probe| probe.revision >= Some(revision))
    {
        return broken(
            "only an entry ends a key",
            format!("it was present at the same revision, {revision}"),
        );
    }
    match after.iter().find(|probe| probe.finding != Finding::Gone) {
        Some(Probe { time, .. }) => broken("nothing reappears", format!("it is back after {:?}", time.start)),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use Finding::{Gone, Present, Renewed};

    use super::*;
    use crate::ledger::examples::millis;

    /// The rule that these probes break. Each has a time and a revision, and takes 10 ms. The TTL is 1 s.
    fn broken(probes: &[(u64, u64, Finding)]) -> Option<&'static str> {
        let probe =
            |&(at, revision, finding)| Probe { time: millis(at..at + 10), revision: Some(revision), finding };
        let probes = probes.iter().map(probe).collect();
        let life =
            Life { subject: "key".to_owned(), ttl: Duration::from_secs(1), counts_outages: false, probes };
        check_life(&life, &Uptime::default()).err().map(|broken| broken.rule)
    }

    #[test]
    fn a_ttl_counts_from_the_call_of_the_last_renewal() {
        assert_eq!(broken(&[(0, 1, Renewed), (500, 2, Present), (990, 3, Gone)]), None);
        assert_eq!(
            broken(&[(0, 1, Renewed), (500, 2, Renewed), (1_400, 3, Gone)]),
            Some("nothing expires early")
        );
    }

    #[test]
    fn an_outage_uses_up_only_a_ttl_that_counts_it() {
        let mut uptime = Uptime::default();
        uptime.note_primary(Duration::from_secs(5));
        let is_early = |counts_outages, gone_at| {
            let probe = |at, finding| Probe { time: millis(at..at + 10), revision: None, finding };
            let probes = vec![probe(0, Renewed), probe(gone_at, Gone)];
            let life =
                Life { subject: "key".to_owned(), ttl: Duration::from_secs(1), counts_outages, probes };
            check_life(&life, &uptime).is_err()
        };
        assert!(is_early(false, 5_000));
        assert!(!is_early(true, 5_000));
        assert!(is_early(true, 900));
    }

    #[test]
    fn what_is_gone_stays_gone() {
        assert_eq!(
            broken(&[(0, 1, Renewed), (1_000, 2, Gone), (1_100, 3, Present)]),
            Some("nothing reappears")
        );
    }

    #[test]
    fn a_key_cannot_be_present_and_gone_at_one_revision() {
        assert_eq!(
            broken(&[(0, 1, Renewed), (900, 2, Present), (1_000, 2, Gone)]),
            Some("only an entry ends a key")
        );
    }
}

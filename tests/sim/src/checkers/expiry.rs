//! Nothing expires early: a key, lease or session lives for its TTL from the call of its last
//! renewal, whatever the wall clocks show. Once a client has seen it gone, it never reappears.

use std::time::Duration;

use crate::ledger::{Finding, Ledger, Life};
use crate::world::Broken;

/// The log has whole milliseconds.
const ROUNDING: Duration = Duration::from_millis(1);

pub(super) fn check(ledger: &Ledger, drift: f64) -> Result<(), Broken> {
    ledger.lives.iter().try_for_each(|life| check_life(life, drift))
}

fn check_life(Life { subject, ttl, probes }: &Life, drift: f64) -> Result<(), Broken> {
    // The primary's clock may be fast.
    let shortest = (*ttl - ROUNDING).div_f64(1.0 + drift);
    let (mut renewed, mut gone) = (Duration::ZERO, None);
    for (time, finding) in probes {
        match (finding, gone) {
            (Finding::Renewed, None) => renewed = time.start,
            (Finding::Present, None) | (Finding::Gone, Some(_)) => {}
            (Finding::Gone, None) if time.end >= renewed + shortest => gone = Some(time.end),
            (Finding::Gone, None) => {
                let detail =
                    format!("{subject} got {ttl:?} after {renewed:?}, and is gone at {:?}", time.end);
                return Err(Broken::new("nothing expires early", detail));
            }
            (Finding::Renewed | Finding::Present, Some(gone)) => {
                let detail = format!("{subject} was gone at {gone:?}, and is back after {:?}", time.start);
                return Err(Broken::new("nothing reappears", detail));
            }
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use Finding::{Gone, Present, Renewed};

    use super::*;
    use crate::ledger::examples::millis;

    /// The rule that these probes break. Each takes 10 ms, and the TTL is 1 s.
    fn broken(probes: &[(u64, Finding)], drift: f64) -> Option<&'static str> {
        let probes = probes.iter().map(|&(at, finding)| (millis(at..at + 10), finding)).collect();
        let life = Life { subject: "key".to_owned(), ttl: Duration::from_secs(1), probes };
        check_life(&life, drift).err().map(|broken| broken.rule)
    }

    #[test]
    fn a_ttl_counts_from_the_call_of_the_last_renewal() {
        assert_eq!(broken(&[(0, Renewed), (500, Present), (990, Gone)], 0.0), None);
        assert_eq!(
            broken(&[(0, Renewed), (500, Renewed), (1_400, Gone)], 0.0),
            Some("nothing expires early")
        );
        assert_eq!(broken(&[(0, Renewed), (500, Renewed), (1_400, Gone)], 0.2), None);
    }

    #[test]
    fn what_is_gone_stays_gone() {
        assert_eq!(broken(&[(0, Renewed), (1_000, Gone), (1_100, Present)], 0.0), Some("nothing reappears"));
    }
}

//! No two grants of a lock conflict: neither in the log, nor by the timers of their holders.

use crate::ledger::{Grant, Ledger};
use crate::world::Broken;

/// A holder's timer is only promised while the clocks run at "about the same speed".
const MAX_TIMER_DRIFT: f64 = 0.001;

pub(super) fn check(ledger: &Ledger, drift: f64) -> Result<(), Broken> {
    check_log(ledger)?;
    if drift <= MAX_TIMER_DRIFT { check_timers(ledger) } else { Ok(()) }
}

fn check_log(ledger: &Ledger) -> Result<(), Broken> {
    for (index, grant) in ledger.grants.iter().enumerate() {
        let held =
            ledger.grants[..index].iter().filter(|earlier| earlier.revisions.end > grant.revisions.start);
        if let Some(conflict) = conflict(grant, held) {
            return Err(Broken::new("no conflicting grants", conflict));
        }
    }
    Ok(())
}

fn check_timers(ledger: &Ledger) -> Result<(), Broken> {
    let holds = ledger.holds.iter().filter_map(|hold| Some((&hold.time, ledger.grant(hold.token)?)));
    // A holder learns of a forced release only afterwards.
    let holds: Vec<_> = holds.filter(|(time, grant)| !time.is_empty() && !grant.was_forced).collect();
    for (time, grant) in &holds {
        let held =
            holds.iter().filter(|(during, other)| other.token != grant.token && during.contains(&time.start));
        if let Some(conflict) = conflict(grant, held.map(|(_, other)| *other)) {
            return Err(Broken::new(
                "a holder's timer ends first",
                format!("at {:?}, {conflict}", time.start),
            ));
        }
    }
    Ok(())
}

/// Describes why `grant` cannot begin while the grants `held` last.
fn conflict<'a>(grant: &Grant, held: impl Iterator<Item = &'a Grant>) -> Option<String> {
    let rivals: Vec<&Grant> = held.filter(|other| other.lock == grant.lock).collect();
    if rivals.len() < grant.permits as usize && rivals.iter().all(|rival| rival.permits == grant.permits) {
        return None;
    }
    let rivals: Vec<String> = rivals.iter().map(ToString::to_string).collect();
    Some(format!("{grant} begins during {}", rivals.join(" and ")))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Hold;
    use crate::ledger::examples::{grant, millis};

    #[test]
    fn grants_overlap_only_within_equal_permits() {
        let overlap = |permits: &[u32]| {
            let grants = permits.iter().zip(1..).map(|(permits, token)| grant(token, *permits, token..9));
            check(&Ledger { grants: grants.collect(), ..Ledger::default() }, 0.0).is_ok()
        };
        assert!(overlap(&[1]) && overlap(&[2, 2]));
        for wrong in [&[1, 1][..], &[2, 2, 2], &[2, 3], &[1, 2]] {
            assert!(!overlap(wrong), "{wrong:?}");
        }
    }

    #[test]
    fn a_timer_may_only_outlast_a_forced_release_or_a_fast_clock() {
        let passes = |end, was_forced, drift| {
            let grants = vec![Grant { was_forced, ..grant(1, 1, 1..5) }, grant(2, 1, 5..9)];
            let holds =
                vec![Hold { token: 1, time: millis(0..end) }, Hold { token: 2, time: millis(50..90) }];
            check(&Ledger { grants, holds, ..Ledger::default() }, drift).is_ok()
        };
        assert!(passes(50, false, 0.0));
        assert!(!passes(51, false, 0.0));
        assert!(passes(51, true, 0.0) && passes(51, false, 0.2));
    }
}

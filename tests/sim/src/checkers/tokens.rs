//! Each fencing token is larger than all earlier ones. A client gets only tokens that the log has, and
//! never sees an earlier leader after a later one.

use crate::ledger::Ledger;
use crate::world::Broken;

const RULE: &str = "fencing tokens grow";

pub(super) fn check(ledger: &Ledger) -> Result<(), Broken> {
    let granted: Vec<u64> = ledger.grants.iter().map(|grant| grant.token).collect();
    for (what, tokens) in [("grant", &granted), ("leader", &ledger.leaders)] {
        if let Some([earlier, later]) = tokens.windows(2).find(|pair| pair[0] >= pair[1]) {
            return Err(Broken::new(RULE, format!("{what} {later} follows {what} {earlier}")));
        }
    }
    match ledger.holds.iter().find(|hold| ledger.grant(hold.token).is_none()) {
        Some(hold) => Err(Broken::new(RULE, format!("no event has granted {hold:?}"))),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ledger::Hold;
    use crate::ledger::examples::{grant, millis};

    #[test]
    fn a_token_that_repeats_returns_or_was_never_granted_is_rejected() {
        let passes = |granted: [u64; 2], leaders: [u64; 2], token| {
            let grants = granted.map(|token| grant(token, 2, 1..9)).into();
            let holds = vec![Hold { token, time: millis(0..9) }];
            check(&Ledger { grants, holds, leaders: leaders.into(), ..Ledger::default() }).is_ok()
        };
        assert!(passes([1, 2], [1, 2], 1));
        assert!(!passes([1, 1], [1, 2], 1));
        assert!(!passes([1, 2], [2, 1], 1));
        assert!(!passes([1, 2], [1, 2], 3));
    }
}

//! Transactions are all or nothing, and bounds hold: the sum of the accounts stays 0, and none falls
//! below the floor.

use crate::ledger::{FLOOR, Ledger};
use crate::world::Broken;

pub(super) fn check(ledger: &Ledger) -> Result<(), Broken> {
    for balances in &ledger.balances {
        let rule = if balances.iter().sum::<i64>() != 0 {
            "the sum of transfers is constant"
        } else if balances.iter().any(|balance| *balance < FLOOR) {
            "bounds hold"
        } else {
            continue;
        };
        return Err(Broken::new(rule, format!("a transaction has read the balances {balances:?}")));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_a_transfer_and_an_overdraft_are_rejected() {
        let passes = |balances| check(&Ledger { balances: vec![balances], ..Ledger::default() }).is_ok();
        assert!(passes(vec![FLOOR, -FLOOR]));
        assert!(!passes(vec![0, 1]));
        assert!(!passes(vec![FLOOR - 1, 1 - FLOOR]));
    }
}

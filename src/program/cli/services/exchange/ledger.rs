//! The trader's own record of its orders, and the comparison with the cluster's log.

use std::collections::BTreeMap;

use quorate_services::exchange::{Order, Side};

/// The orders of a trader, as far as it knows their outcome.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// Orders that the cluster acknowledged, by number.
    own: BTreeMap<u64, Order>,
    /// Acknowledged orders whose number the cluster later gave to another order, so it has lost
    /// them.
    overwritten: Vec<Order>,
    /// Orders with an unknown outcome.
    unknown: Vec<(Side, String, u64)>,
}

/// The result of the comparison for one order.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct OrderAudit {
    pub(super) text: String,
    pub(super) wrong: bool,
}

impl OrderAudit {
    fn wrong(number: u64, what: &str) -> Self {
        Self { text: format!("order {number}: {what}"), wrong: true }
    }
}

impl Ledger {
    pub(super) fn carried_out(&mut self, order: Order) {
        self.overwritten.extend(self.own.insert(order.number, order));
    }

    pub(super) fn maybe_carried_out(&mut self, side: Side, stock: &str, quantity: u64) {
        self.unknown.push((side, stock.to_owned(), quantity));
    }

    pub(super) fn orders(&self) -> usize {
        self.own.len() + self.overwritten.len()
    }

    /// Returns the number of orders whose outcome is still unknown.
    pub(super) fn unknown(&self) -> usize {
        self.unknown.len()
    }

    /// Compares the record with the cluster's log for the trader's account. The log must contain
    /// every acknowledged order unchanged, and no others except those with an unknown outcome.
    pub(super) fn compare(&mut self, logged: &[Order]) -> Vec<OrderAudit> {
        let mut missing = self.own.clone();
        let mut verdicts: Vec<OrderAudit> =
            logged.iter().map(|order| self.judge(order, missing.remove(&order.number))).collect();
        let lost = |number| OrderAudit::wrong(number, "acknowledged, but missing in the cluster's log");
        verdicts.extend(missing.into_keys().map(lost));
        let twice = |order: &Order| {
            OrderAudit::wrong(
                order.number,
                &format!("acknowledged, but its number was used again: {order:?}"),
            )
        };
        verdicts.extend(self.overwritten.iter().map(twice));
        verdicts
    }

    fn judge(&mut self, logged: &Order, own: Option<Order>) -> OrderAudit {
        let number = logged.number;
        let ok = |what: &str| OrderAudit { text: format!("order {number}: {what}"), wrong: false };
        match own {
            Some(own) if own == *logged => ok("ok"),
            Some(own) => {
                OrderAudit::wrong(number, &format!("differs: here {own:?}, in the cluster's log {logged:?}"))
            }
            None => {
                let found = (logged.side, logged.stock.clone(), logged.quantity);
                match self.unknown.iter().position(|unknown| *unknown == found) {
                    Some(at) => {
                        self.unknown.swap_remove(at);
                        ok("ok; its reply was lost")
                    }
                    None => OrderAudit::wrong(number, &format!("not sent by this trader: {logged:?}")),
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn order(number: u64, quantity: u64) -> Order {
        let (stock, client) = ("GameStart".to_owned(), "ada".to_owned());
        Order { number, stock, side: Side::Buy, quantity, price: 10_000, client, time_ms: 7 }
    }

    fn ledger(own: &[Order]) -> Ledger {
        let mut ledger = Ledger::default();
        own.iter().for_each(|order| ledger.carried_out(order.clone()));
        ledger
    }

    fn wrong(ledger: &mut Ledger, logged: &[Order]) -> Vec<String> {
        let verdicts = ledger.compare(logged);
        verdicts.into_iter().filter(|verdict| verdict.wrong).map(|verdict| verdict.text).collect()
    }

    #[test]
    fn accepts_equal_logs() {
        let all = [order(0, 3), order(4, 1)];
        let verdicts = ledger(&all).compare(&all);
        assert_eq!(verdicts.len(), 2);
        assert!(
            verdicts.iter().all(|verdict| !verdict.wrong && verdict.text.ends_with("ok")),
            "{verdicts:?}"
        );
    }

    #[test]
    fn finds_each_difference() {
        let one = |own: &[Order], logged: &[Order], what: &str| {
            let found = wrong(&mut ledger(own), logged);
            assert!(found.len() == 1 && found[0].contains(what), "{found:?}, expected {what}");
        };
        one(&[order(0, 3)], &[], "order 0: acknowledged, but missing in the cluster's log");
        one(&[order(0, 3)], &[order(0, 4)], "order 0: differs");
        one(&[], &[order(0, 3)], "order 0: not sent by this trader");
        // A failover lost the order, and the next order got its number.
        one(
            &[order(5, 3), order(5, 1)],
            &[order(5, 1)],
            "order 5: acknowledged, but its number was used again",
        );
    }

    #[test]
    fn an_order_with_unknown_outcome_may_be_in_the_log() {
        let mut own = ledger(&[]);
        own.maybe_carried_out(Side::Buy, "GameStart", 3);
        assert_eq!(own.unknown(), 1);
        let found = wrong(&mut own, &[order(0, 3), order(1, 3)]);
        assert!(found.len() == 1 && found[0].contains("order 1: not sent by this trader"), "{found:?}");
        assert_eq!(own.unknown(), 0);
    }
}

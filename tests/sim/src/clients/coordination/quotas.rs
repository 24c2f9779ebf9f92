//! Clients that use up what is limited: the balances of accounts, and the tokens of a rate limit.

use std::rc::Rc;
use std::time::Duration;

use quorate_services::keys::{Amount, Condition, Key, Operation, Transaction};
use quorate_services::limits::Take;
use rand::random_range;

use super::super::mix::pick;
use super::Coordination;
use crate::ledger::{ACCOUNTS, BURST, FLOOR, REFILL};
use crate::world::{self, trace};

/// The longest time between two requests.
const PAUSE: Duration = Duration::from_millis(800);

pub(super) async fn transfer(shared: Rc<Coordination>) {
    let client = shared.client();
    while shared.pause(PAUSE).await {
        match client.transaction(&draw_transfer()).await {
            Ok(reply) => {
                let reads = reply.results.iter().rev().take(ACCOUNTS.len()).rev();
                let balances: Option<Vec<i64>> = reads.map(|read| read.value.as_ref()?.as_number()).collect();
                shared.ledger.borrow_mut().balances.push(balances.expect("a counter has a number"));
            }
            Err(error) => trace!("a transfer fails: {error}"),
        }
    }
}

/// A transfer that then reads all accounts. A condition keeps the floor, or else a bound, whose refusal
/// must undo the first half.
fn draw_transfer() -> Transaction {
    let (from, to, amount) = (*pick(&ACCOUNTS), *pick(&ACCOUNTS), random_range(1..=-FLOOR));
    let credit = Transaction::new().then(Operation::add(to, amount));
    let transfer = if rand::random() {
        credit.when(Condition::at_least(from, FLOOR + amount)).then(Operation::minus(from, amount))
    } else {
        credit.then(Operation::minus(from, Amount::new(amount).min(FLOOR)))
    };
    let reads = ACCOUNTS.into_iter().map(|account| Operation::get(Key::counter(account)));
    reads.fold(transfer, |transfer, read| transfer.then(read.clone()).otherwise(read))
}

/// Asks for more tokens than the rate limit gives.
pub(super) async fn take(shared: Rc<Coordination>) {
    let (client, take) = (shared.client(), Take::new("api", 1, REFILL).burst(BURST));
    while shared.pause(PAUSE).await {
        let called = world::now();
        match client.take(&take).await {
            Ok(_) => shared.ledger.borrow_mut().takes.push(called..world::now()),
            Err(error) => trace!("a take fails: {error}"),
        }
    }
}

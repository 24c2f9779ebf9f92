//! A client that changes a few keys in random transactions, many of which are refused half way, and
//! clients that record the events of these keys.

use std::rc::Rc;
use std::time::Duration;

use quorate_client::{Client, Event, Position};
use quorate_services::keys::{self, Amount, Expiry, Key, Keys, OnError, Operation, Outcome, Transaction};
use quorate_services::locks::{Command, Locks};
use rand::{random_bool, random_range};
use serde::Deserialize;
use tokio::time::sleep;

use super::super::POLL;
use super::super::mix::pick;
use super::Coordination;
use super::expiry::Leased;
use crate::ledger::KeyEvent;

const PREFIX: &str = "key/";
const COUNTERS: [&str; 2] = ["key/a", "key/b"];
const REGISTER: &str = "key/text";
/// The longest time between two transactions.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Deserialize)]
struct Transacted {
    revision: u64,
    results: Vec<Outcome>,
}

fn all_keys() -> [Key; 3] {
    [Key::counter(COUNTERS[0]), Key::counter(COUNTERS[1]), Key::register(REGISTER)]
}

pub(super) async fn change(shared: Rc<Coordination>) {
    let (client, mut lease) = (shared.client(), 0);
    while shared.pause(PAUSE).await {
        let locks = client.service::<Locks>();
        if random_bool(0.2) {
            let created = locks.call::<Leased>(&Command::CreateLease { ttl_ms: 1_000 }).await;
            lease = created.map_or(lease, |created| created.lease);
        } else if random_bool(0.1) {
            _ = locks.call::<serde_json::Value>(&Command::RevokeLease { lease }).await;
        }
        let operations = (0..random_range(1..=4)).map(|_| draw_operation(lease));
        transact(&shared, &client, operations, *pick(&[OnError::Abort, OnError::Continue])).await;
    }
    let expire = all_keys().map(|key| Operation::expire(key, Expiry::ttl(POLL)));
    while transact(&shared, &client, expire.clone(), OnError::Continue).await != Some(0) {
        sleep(PAUSE).await;
    }
    shared.keys_have_expired.set(true);
}

/// It is refused if it exceeds its bound, if its key is absent, or if the lease has ended.
fn draw_operation(lease: u64) -> Operation {
    let (key, counter) = (pick(&all_keys()).clone(), *pick(&COUNTERS));
    let end = *pick(&[Expiry::ttl(random_range(POLL..2 * PAUSE)), Expiry::lease(lease)]);
    let expiry = *pick(&[end, end, Expiry::NONE]);
    match random_range(0..8) {
        0 => Operation::set(Key::counter(counter), random_range(0..3_i64), expiry),
        1 => Operation::set(Key::register(REGISTER), *pick(&["", "x"]), expiry),
        2 => Operation::append(REGISTER, "y"),
        3 => Operation::delete(key),
        4 => Operation::expire(key, end),
        5 => Operation::persist(key),
        _ => Operation::add(counter, Amount::new(random_range(-1..3)).max(2).expiry(expiry)),
    }
}

/// Records all keys before and after the `operations`. Returns how many exist afterwards.
async fn transact(
    shared: &Coordination,
    client: &Client,
    operations: impl IntoIterator<Item = Operation>,
    on_error: OnError,
) -> Option<usize> {
    let reads = || all_keys().into_iter().map(Operation::get);
    let transaction = reads().chain(operations).chain(reads()).fold(Transaction::new(), Transaction::then);
    let command = keys::Command::Transaction(transaction.on_error(on_error));
    let Transacted { revision, results } = client.service::<Keys>().call(&command).await.ok()?.data;
    let after = &results[results.len() - reads().len()..];
    for (revision, outcomes) in [(revision - 1, &results[..]), (revision, after)] {
        for (key, outcome) in all_keys().into_iter().zip(outcomes) {
            let value = outcome.value.clone().filter(|_| outcome.exists);
            shared.ledger.borrow_mut().keys.entry(key.name).or_default().reads.push((revision, value));
        }
    }
    Some(after.iter().filter(|outcome| outcome.exists).count())
}

/// Records the events of `service`, which have the new value in `field`, until the process is killed.
pub(super) async fn follow(shared: Rc<Coordination>, service: &str, field: &str) {
    let mut watch = shared.client().watch_prefix(service, PREFIX, Some(Position::after(0)));
    loop {
        while let Ok(Event { position, topic, data }) = watch.next().await {
            let value =
                Option::deserialize(&data[field]).expect("a value").filter(|_| data["deleted"] != true);
            let event = KeyEvent { revision: position.revision, value, is_expiry: data["expired"] == true };
            shared.ledger.borrow_mut().keys.entry(topic).or_default().events.push(event);
        }
        sleep(POLL).await;
    }
}

//! Keys expire, but never early, and transfers keep their sum.

use std::time::Duration;

use quorate_client::{Client, CounterRows, Error, ListQuery, ReadLevel, Reply};
use quorate_services::keys::{Condition, Expiry, Key, Operation, Transaction};

use super::Verdict;
use super::actor::Actor;

const ACCOUNTS: &str = "transfers/";
/// Accounts begin at 0, and may be overdrawn to this balance.
const FLOOR: i64 = -100;

/// Only a key's end counts as progress, so a key that stays is a stall.
pub(super) async fn expire(actor: &Actor) -> Verdict {
    let (key, ttl) = (Key::counter(actor.key()), Duration::from_millis(rand::random_range(200..3_000)));
    let written = actor.now();
    actor.insist(|| actor.client.change_key(Operation::set(key.clone(), 1, Expiry::ttl(ttl)))).await?;
    while actor.insist(|| actor.client.key(&key, ReadLevel::Linearizable)).await?.exists {
        actor.pace(100).await;
    }
    let age = actor.now() - written;
    if age < ttl {
        return Err(format!("a key with a TTL of {ttl:?} is gone after {age:?}"));
    }
    match actor.send(actor.client.key(&key, ReadLevel::Linearizable)).await? {
        Ok(reply) if reply.exists => Err(format!("an expired key is back: {:?}", reply.data)),
        _ => Ok(()),
    }
}

/// Reads all accounts while two transfers run.
pub(super) async fn transfer(actor: &Actor) -> Verdict {
    actor.pace(400).await;
    let [first, second] = [(); 2].map(|()| {
        let [from, to] = [(); 2].map(|()| format!("{ACCOUNTS}{}", rand::random_range(0..5)));
        let amount: i64 = rand::random_range(1..100);
        let if_covered = Transaction::new().when(Condition::at_least(&from, FLOOR + amount));
        if_covered.then(Operation::minus(from, amount)).then(Operation::add(to, amount))
    });
    let send = |transfer| actor.send(actor.client.transaction(transfer));
    let (_, rows, _) =
        tokio::try_join!(send(&first), actor.insist(|| accounts(&actor.client)), send(&second))?;
    check_sum(&rows)
}

pub(super) async fn accounts(client: &Client) -> Result<Reply<CounterRows>, Error> {
    let query = ListQuery { prefix: ACCOUNTS.to_owned(), ..ListQuery::default() };
    client.counters(&query, ReadLevel::Linearizable).await
}

pub(super) fn check_sum(rows: &CounterRows) -> Verdict {
    let balances = || rows.counters.iter().map(|row| row.value);
    if balances().sum::<i64>() != 0 || balances().any(|balance| balance < FLOOR) {
        return Err(format!("the sum is not 0, or a balance is below {FLOOR}: {rows:?}"));
    }
    Ok(())
}

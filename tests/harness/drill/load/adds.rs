//! Counters: no add is lost or applied twice, "not applied" is true, and a watch sees each add once.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_client::{CounterValue, Position, ReadLevel};
use quorate_harness::checkers::Tally;
use quorate_harness::driver::{Driver, Outcome, Request, Settings};
use quorate_harness::load::Ledger;

use super::Verdict;
use super::actor::{Actor, pause};
use super::probe::{COUNTER, read_probe};

pub(super) async fn probe(actor: &Actor) -> Verdict {
    pause(50).await;
    let (begin, client) = (actor.now(), actor.client.with_timeout(Duration::from_secs(10)));
    let outcome = actor.send(client.counter(COUNTER).add(1)).await?;
    let mut probe = actor.shared.probe();
    match outcome {
        Ok(reply) => {
            probe.latency = actor.now() - begin;
            probe.replies.push(reply.data);
            probe.tally.check(1, reply.value)?;
        }
        Err(error) => probe.tally.unknown += i64::from(error.is_unknown()),
    }
    Ok(())
}

/// Bursts of adds. The client combines larger ones into batches.
pub(super) async fn concurrent<const BURST: usize>(actor: &Actor) -> Verdict {
    let (counter, mut ledger) = (actor.client.counter(actor.key()), Ledger::default());
    while actor.goes_on() && ledger.acknowledged.len() < 200 {
        let amounts = [(); BURST].map(|()| rand::random_range(1..1_000_000));
        let outcomes = try_join_all(amounts.map(|amount| actor.send(counter.add(amount)))).await?;
        amounts.into_iter().zip(outcomes).for_each(|(amount, outcome)| ledger.record(amount, &outcome));
        actor.pace(500).await;
    }
    ledger.check(actor.insist(|| counter.get(ReadLevel::Linearizable)).await?.value)?;
    actor.insist(|| counter.delete()).await.map(drop)
}

/// Adds and reads by the client after which the load is named.
pub(super) async fn driven(actor: &Actor) -> Verdict {
    let (ca, token) = (Some(actor.access.ca.clone()), Some(actor.access.token.clone()));
    let settings = Settings { name: actor.key(), ca, token, ..Settings::at(actor.access.urls[0].clone()) };
    let mut driver = Driver::start(actor.name, &Settings { servers: actor.access.urls.clone(), ..settings });
    let (mut tally, timeout_ms) = (Tally::default(), 10_000);
    while actor.goes_on() {
        let (begin, added) = (actor.now(), i64::from(rand::random_bool(0.8)));
        let request = match added {
            0 => Request::Get { timeout_ms },
            _ if actor.name == "typescript" && rand::random_bool(0.5) => Request::AddAmongGets { timeout_ms },
            _ => Request::Add { timeout_ms },
        };
        let outcome = driver.call(request).await;
        actor.sample(begin, (!matches!(outcome, Outcome::Ok(_))).then_some(&driver.said));
        match outcome {
            Outcome::Ok(value) => tally.check(added, value.as_i64().expect("a number"))?,
            Outcome::Unknown => tally.unknown += added,
            Outcome::NotApplied => {}
            Outcome::Refused(_) => return Err(driver.said),
        }
        actor.pace(250).await;
    }
    Ok(())
}

/// Any server refuses an add to a counter that the token may only read.
pub(super) async fn forbidden(actor: &Actor) -> Verdict {
    actor.pace(250).await;
    let begin = actor.now();
    match actor.at_any_server().counter(COUNTER).add(1).await {
        Ok(reply) => return Err(format!("an add without permission returned {:?}", reply.data)),
        Err(error) => actor.sample(begin, (error.code() != Some("forbidden")).then_some(error)),
    }
    Ok(())
}

/// Follows the probe's counter. The cluster keeps the events of minutes at the usual pace, so the watch
/// must not be compacted.
pub(super) async fn watch(actor: &Actor) -> Verdict {
    let CounterValue { mut value, revision } = actor.insist(|| read_probe(&actor.client)).await?.data;
    let mut watch = actor.client.watch("counter", &[COUNTER], Some(Position::after(revision)));
    let mut stop = actor.shared.stop.subscribe();
    while actor.goes_on() {
        let outcome = tokio::select! {
            outcome = actor.send(watch.next()) => outcome?,
            _ = stop.changed() => break,
        };
        match outcome {
            Ok(event) if event.data["value"] == value + 1 => value += 1,
            Ok(event) => return Err(format!("after the value {value}, the watch returned {event:?}")),
            Err(_) => pause(200).await,
        }
    }
    Ok(())
}

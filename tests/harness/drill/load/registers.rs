//! Registers are linearizable, and keep every byte. A number stands for each text; 0 is none.

use std::ops::Range;
use std::sync::LazyLock;
use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_client::{Client, Error, ReadLevel, RegisterText, Reply};
use quorate_harness::linearizable::{Action, Step, is_linearizable};
use rand::distr::{Alphanumeric, SampleString as _};

use super::Verdict;
use super::actor::{Actor, pause};

/// Registers that are written only once, so they must survive in tables, snapshots and backups.
pub(super) const COLD: Range<u64> = 1..65;
const COLD_BYTES: usize = 32 << 10;

/// The text is random, so that compression does not make it small.
fn text(number: u64, bytes: usize) -> String {
    static NOISE: LazyLock<String> = LazyLock::new(|| Alphanumeric.sample_string(&mut rand::rng(), 1 << 20));
    let start = number as usize * bytes % (NOISE.len() - bytes);
    format!("{number} {}", &NOISE[start..][..bytes])
}

fn number_of(read: &RegisterText, bytes: usize) -> Verdict<u64> {
    let Some(found) = &read.text else { return Ok(0) };
    let number = found.split_once(' ').and_then(|(number, _)| number.parse().ok());
    number.filter(|number| *found == text(*number, bytes)).ok_or(format!("nobody wrote `{found:.40}…`"))
}

/// Three callers write and read one register. A round ends before unknown outcomes slow the checker.
pub(super) async fn race(actor: &Actor, bytes: usize, pause_ms: u64) -> Verdict {
    let mut history: Vec<Step<u64>> = Vec::new();
    let unknown = |history: &[Step<u64>]| history.iter().filter(|step| step.returned.is_none()).count();
    while actor.goes_on() && history.len() < 100 && unknown(&history) < 4 {
        history.extend(try_join_all([(); 3].map(|()| step(actor, bytes))).await?.into_iter().flatten());
        actor.pace(pause_ms).await;
    }
    let (called, register) = (micros(actor), actor.client.register(actor.key()));
    let found = Some(number_of(&actor.insist(|| register.get(ReadLevel::Linearizable)).await?.data, bytes)?);
    history.push(Step { called, returned: Some(micros(actor)), found, action: Action::Read });
    if !is_linearizable(&history) {
        history.iter().for_each(|step| actor.log(format_args!("{step:?}")));
        return Err("the history is not linearizable; see loads.log".to_owned());
    }
    actor.insist(|| register.delete()).await.map(drop)
}

/// Returns nothing if the operation has neither an effect nor an answer.
async fn step(actor: &Actor, bytes: usize) -> Verdict<Option<Step<u64>>> {
    pause(rand::random_range(0..10)).await;
    let called = micros(actor);
    if rand::random_bool(0.4) {
        let number = rand::random_range(1..1_000_000_000);
        let returned = match actor.send(actor.client.register(actor.key()).set(&text(number, bytes))).await? {
            Ok(_) => Some(micros(actor)),
            Err(error) if error.is_unknown() => None,
            Err(_) => return Ok(None),
        };
        return Ok(Some(Step { called, returned, found: None, action: Action::Write(number) }));
    }
    let level = if rand::random() { ReadLevel::Linearizable } else { ReadLevel::Lease };
    let outcome = actor.at_any_server().register(actor.key()).get(level).await;
    actor.sample(Duration::from_micros(called), outcome.as_ref().err());
    let (returned, Ok(read)) = (Some(micros(actor)), outcome) else { return Ok(None) };
    Ok(Some(Step { called, returned, found: Some(number_of(&read, bytes)?), action: Action::Read }))
}

fn micros(actor: &Actor) -> u64 {
    actor.now().as_micros() as u64
}

pub(super) async fn fill(client: &Client) {
    for number in COLD {
        let register = client.register(format!("cold-registers/{number}"));
        register.set(&text(number, COLD_BYTES)).await.expect("a healthy cluster");
    }
}

pub(super) async fn reread(actor: &Actor) -> Verdict {
    actor.pace(500).await;
    let number = rand::random_range(COLD);
    actor.send(read_cold(&actor.client, number)).await?.map_or(Ok(()), |read| check_cold(number, &read))
}

pub(super) async fn read_cold(client: &Client, number: u64) -> Result<Reply<RegisterText>, Error> {
    client.register(format!("cold-registers/{number}")).get(ReadLevel::Linearizable).await
}

pub(super) fn check_cold(number: u64, read: &RegisterText) -> Verdict {
    if number_of(read, COLD_BYTES)? == number { Ok(()) } else { Err(format!("register {number} is lost")) }
}

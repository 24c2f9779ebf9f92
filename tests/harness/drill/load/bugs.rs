//! The service of `tests/programs/buggy.rs`: one command in a hundred fails, and changes nothing.

use futures_util::future::try_join_all;
use quorate_client::{Error, ReadLevel};
use rand::seq::IndexedRandom as _;
use serde::Deserialize;
use serde_json::json;

use super::Verdict;
use super::actor::Actor;

pub(super) const NAME: &str = "buggy";
const BUGS: [&str; 3] = ["panic", "loop", "changed_row"];
const BURST: usize = 10;
/// Each round leaves one row.
const ROUND: usize = 2_000;

#[derive(Deserialize)]
struct Count {
    value: usize,
}

#[derive(PartialEq)]
enum Effect {
    Counted,
    Unknown,
    None,
}

pub(super) async fn run(actor: &Actor) -> Verdict {
    let mut effects = Vec::new();
    while actor.goes_on() && effects.len() < ROUND {
        effects.extend(try_join_all((0..BURST).map(|_| count(actor))).await?);
        actor.pace(100).await;
    }
    let name = actor.key();
    let params = [("name", &*name)];
    let read = || actor.client.query::<Count>(NAME, "count", &params, ReadLevel::Linearizable);
    let value = actor.insist(read).await?.value;
    let number = |wanted| effects.iter().filter(|effect| **effect == wanted).count();
    let expected = number(Effect::Counted)..=number(Effect::Counted) + number(Effect::Unknown);
    if expected.contains(&value) { Ok(()) } else { Err(format!("the count is {value}, not in {expected:?}")) }
}

async fn count(actor: &Actor) -> Verdict<Effect> {
    let bug = if rand::random_ratio(1, 100) { BUGS.choose(&mut rand::rng()) } else { None };
    let fields = json!({ "name": actor.key(), "bug": bug });
    let request = actor.client.command::<Count>(NAME, "count", &fields);
    if let Some(bug) = bug {
        return match request.await {
            Ok(_) => Err(format!("a command with the bug {bug} was applied")),
            Err(error @ Error::Refused(_)) if error.code() != Some("panicked") => Err(error.to_string()),
            Err(_) => Ok(Effect::None),
        };
    }
    Ok(match actor.send(request).await? {
        Ok(_) => Effect::Counted,
        Err(error) if error.is_unknown() => Effect::Unknown,
        Err(_) => Effect::None,
    })
}

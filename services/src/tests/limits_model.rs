//! Checks a bucket whose rate changes against a model that counts the used tokens.

use std::time::Duration;

use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;
use proptest::test_runner::RngSeed;
use quorate_machine::delta::Command as Delta;
use quorate_machine::versions::{VERSION_3, Versions};
use quorate_machine::{Registry, SystemCommand};
use quorate_service::{Millis, Service as _, codec};
use quorate_testing::Replicas;

use super::{decoded, system, tick};
use crate::limits::{Command, Limits, Take, Taken};

/// The model counts a token as this many parts. Each rate returns whole parts in a millisecond.
const PARTS: u64 = 100_000;

#[derive(Debug, Clone)]
enum Step {
    Take { token_ms: Millis, burst: u64, amount: u64 },
    Reset,
    Advance(Millis),
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        8 => (select(vec![10, 1_000, PARTS]), 3..9_u64, 1..4_u64)
            .prop_map(|(token_ms, burst, amount)| Step::Take { token_ms, burst, amount }),
        1 => Just(Step::Reset),
        4 => select(vec![1_u64, 15, 999, 2_500, 150_000]).prop_map(Step::Advance),
    ]
}

/// Returns the tokens that are left, or `None` after a refusal.
fn send(replicas: &mut Replicas, time: Millis, command: &Command) -> Option<u64> {
    let outcomes = replicas.apply(time, &[Delta::sessionless(Limits::NAME, codec::encode(command))]);
    decoded::<Taken>(&outcomes[0].result).ok().map(|taken| taken.remaining)
}

fn take(token_ms: Millis, burst: u64, amount: u64) -> Command {
    Command::Take(Take::new("a", 1, Duration::from_millis(token_ms)).burst(burst).amount(amount))
}

fn reset() -> Command {
    Command::Reset { name: "a".to_owned() }
}

fn assert_is_swept(replicas: &mut Replicas, time: Millis) {
    replicas.apply(time, &[tick()]);
    let mut keys = replicas.rows().iter().map(|(key, _)| key.escape_ascii().to_string());
    assert_eq!(keys.find(|key| key.starts_with(Limits::NAME) && !key.contains("cursor")), None);
}

fn run(steps: &[Step]) {
    let mut replicas = Replicas::new(Registry::new().with(Limits));
    let (mut time, mut used, mut parts_per_ms) = (0, 0_u64, 1);
    for step in steps {
        match *step {
            Step::Take { token_ms, burst, amount } => {
                let left = ((burst - amount) * PARTS).checked_sub(used).map(|left| left / PARTS);
                assert_eq!(send(&mut replicas, time, &take(token_ms, burst, amount)), left);
                used += left.map_or(0, |_| amount * PARTS);
                parts_per_ms = PARTS / token_ms;
            }
            Step::Reset => {
                send(&mut replicas, time, &reset()).unwrap();
                used = 0;
            }
            Step::Advance(length) => {
                time += length;
                used = used.saturating_sub(length * parts_per_ms);
                replicas.apply(time, &[tick()]);
            }
        }
    }
    assert_is_swept(&mut replicas, time + used.div_ceil(parts_per_ms) + 1_000);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 48, failure_persistence: None, rng_seed: RngSeed::Fixed(1), ..Default::default()
    })]

    #[test]
    fn a_bucket_agrees_with_a_model(steps in vec(step(), 1..40)) {
        run(&steps);
    }
}

#[test]
fn a_bucket_from_version_3_is_at_worst_empty_after_the_upgrade() {
    let registry = Registry::new().with(Limits);
    let newest = registry.versions().clone();
    let mut replicas = Replicas::with_versions(registry, &Versions { cluster: VERSION_3, ..newest.clone() });
    assert_eq!(send(&mut replicas, 0, &take(100_000, 5, 1)), Some(4));
    assert_eq!(send(&mut replicas, 0, &take(10, 5, 1)), None);
    assert_eq!(send(&mut replicas, 10, &take(10, 5, 1)), None, "as in release 0.3.0");
    replicas.apply(10, &[system(SystemCommand::Finalize(newest))]);
    assert_eq!(send(&mut replicas, 10, &take(10, 5, 1)), None);
    assert_eq!(send(&mut replicas, 20, &take(10, 5, 1)), Some(0));
    send(&mut replicas, 20, &reset()).unwrap();
    assert_eq!(send(&mut replicas, 20, &take(10, 5, 1)), Some(4));
    assert_is_swept(&mut replicas, 100_000);
}

//! Runs the simulator's program: a seed replays, and a search passes.

use std::process::Command;

/// Returns the output of a run that passes.
fn simulate(arguments: &[&str]) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(arguments).output().expect("a program");
    let output = String::from_utf8_lossy(&run.stdout).into_owned();
    assert!(run.status.success(), "{arguments:?} failed:\n{output}{}", String::from_utf8_lossy(&run.stderr));
    output
}

#[test]
fn a_seed_always_gives_the_same_trace() {
    let seed = "2";
    let [first, again] = [(); 2].map(|()| simulate(&["--seed", seed, "--trace"]));
    assert!(first.contains("leader elected"), "the product's logs are missing:\n{first}");
    let differs = first.lines().zip(again.lines()).find(|(first, again)| first != again);
    assert_eq!(differs, None, "seed {seed} gave two different runs");
    let [plain, other] = [seed, "9"].map(|seed| simulate(&["--seed", seed]));
    assert!(first.ends_with(&plain), "--trace changed the run of seed {seed}");
    assert_ne!(plain.split_once("digest").unwrap().1, other.split_once("digest").unwrap().1);
}

#[test]
fn a_search_runs_each_seed_of_its_range() {
    let output = simulate(&["--seeds", "3..4"]);
    assert!(output.ends_with("2 seeds, 0 failed\n"), "{output}");
}

#[test]
fn a_second_cluster_does_not_harm_the_original() {
    let output = simulate(&["--seeds", "18..18"]);
    assert!(output.ends_with(" 0 failed\n"), "{output}");
}

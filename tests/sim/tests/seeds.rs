//! Runs the simulator's program: the seeds of `seeds.txt` pass, and a seed replays.

use std::process::Command;

/// Returns the output of a run that passes.
fn simulate(arguments: &[&str]) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(arguments).output().expect("a program");
    let output = String::from_utf8_lossy(&run.stdout).into_owned();
    assert!(run.status.success(), "{arguments:?} failed:\n{output}{}", String::from_utf8_lossy(&run.stderr));
    output
}

#[test]
fn the_listed_seeds_pass() {
    let lines = include_str!("../seeds.txt").lines().filter_map(|line| line.split('#').next());
    let seeds: Vec<&str> = lines.map(str::trim).filter(|seeds| !seeds.is_empty()).collect();
    let output = simulate(&["--seeds", &seeds.join(",")]);
    assert!(output.ends_with(" seeds, 0 failed\n"), "{output}");
}

#[test]
fn the_same_seed_gives_the_same_trace() {
    let mut digests = Vec::new();
    for seed in ["1", "2"] {
        let [first, again] = [(); 2].map(|()| simulate(&["--seed", seed, "--trace"]));
        assert!(first.contains("leader elected"), "the product's logs are missing:\n{first}");
        let differs = first.lines().zip(again.lines()).find(|(first, again)| first != again);
        assert_eq!(differs, None, "seed {seed} gave two different runs");
        let untraced = simulate(&["--seed", seed]);
        assert!(first.ends_with(&untraced), "--trace changed the run of seed {seed}");
        digests.extend(untraced.split_once("digest").map(|(_, digest)| digest.to_owned()));
    }
    assert_ne!(digests[0], digests[1], "different seeds gave the same run");
}

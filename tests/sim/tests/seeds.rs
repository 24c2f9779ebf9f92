//! Runs the simulator's program: the listed seeds pass, and a seed replays.

use std::process::Command;

/// Returns the output of a run that passes.
fn simulate(arguments: &[&str]) -> String {
    let run = Command::new(env!("CARGO_BIN_EXE_quorate-sim")).args(arguments).output().expect("a program");
    let output = String::from_utf8_lossy(&run.stdout).into_owned();
    assert!(run.status.success(), "{arguments:?} failed:\n{output}{}", String::from_utf8_lossy(&run.stderr));
    output
}

/// Makes one test of each seed, so that a longer list brings no test nearer to its time limit.
macro_rules! seeds {
    ($($name:ident)*) => {$(
        #[test]
        fn $name() {
            let output = simulate(&["--seed", stringify!($name).trim_start_matches("seed_")]);
            assert!(output.ends_with("1 seeds, 0 failed\n"), "{output}");
        }
    )*};
}

// Add each seed that finds a bug, with its story. A change of the code can give a seed another run, so each
// bug also needs a direct test. The seeds 1 to 4 run below, and 5 to 14 in `scripts/test.sh extra`.
seeds! {
    // A disk was lost between the check of a membership change and its log entry.
    seed_505
    // Two servers whose tables hung passed leadership to each other.
    seed_1111
    // A primary whose sync hung stayed, because its quorum needed a snapshot or a cut link.
    seed_2049
    seed_2137
    // The heartbeats of a primary with slow links prevented every election.
    seed_287
    // A primary waited five minutes for a server that lost power while it installed a snapshot.
    seed_382
    // A learner was promoted just after it came back with an older copy of its disk.
    seed_8977
    // A slow primary committed, but later than the liveness check waited for one write.
    seed_8782
    seed_9194
    // A voter was removed just after another one came back with an older copy of its disk.
    seed_6709
    // A replaced primary told a wiped server for good that its old replica was alive.
    seed_6695
    // A fenced server came back with an older copy of its disk, and was never fenced again.
    seed_6377
    // A primary that was elected again still shunned a server that had caught up under another one.
    seed_9234
    // Own and forwarded commands never shared an entry, so the queue of a slow primary kept growing.
    seed_52
    // After a failed write, a server said that somebody had deleted a file of its log.
    seed_5350
    // Candidates with slow disks gave up each election just as they asked for the votes.
    seed_6506
}

#[test]
fn a_seed_always_gives_the_same_trace() {
    let seed = "2";
    let [first, again] = [(); 2].map(|()| simulate(&["--seed", seed, "--trace"]));
    assert!(first.contains("leader elected"), "the product's logs are missing:\n{first}");
    let differs = first.lines().zip(again.lines()).find(|(first, again)| first != again);
    assert_eq!(differs, None, "seed {seed} gave two different runs");
    let [plain, other] = [seed, "1"].map(|seed| simulate(&["--seed", seed]));
    assert!(first.ends_with(&plain), "--trace changed the run of seed {seed}");
    assert_ne!(plain.split_once("digest").unwrap().1, other.split_once("digest").unwrap().1);
}

#[test]
fn a_search_runs_each_seed_of_its_range() {
    let output = simulate(&["--seeds", "3..4"]);
    assert!(output.ends_with("2 seeds, 0 failed\n"), "{output}");
}

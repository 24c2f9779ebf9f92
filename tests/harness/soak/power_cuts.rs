//! Repeats the test in `storage/tests/it/power_cut/`. Each batch that passes leaves a line in a file.

use std::time::Duration;

use quorate_harness::{cli, root, story};

use crate::report::{Record, read};

const TEST: &str = "test --workspace --locked --test storage -- --ignored power_cut::root:: --nocapture";

pub(crate) async fn run(cuts: u32) {
    // A shorter batch could miss some kinds of operations, which fails the test.
    let size: usize = if story::quick() { 25 } else { 50 };
    let mut record = Record::begin("power-cuts");
    let file = record.file.with_file_name(format!("power-cuts-{}.log", record.commit));
    for done in (read(&file).lines().count() * size..cuts as usize).step_by(size) {
        println!("power cuts at commit {}: {done} of {cuts}", record.commit);
        let mut cargo = cli::command("cargo");
        cargo.current_dir(root()).args(TEST.split(' ')).env("QUORATE_CUTS", size.to_string());
        cargo.envs(std::env::var("QUORATE_SEED").map(|seed| ("QUORATE_SEED", seed)));
        let run = cli::run_within(Duration::from_hours(2), cargo).await;
        assert!(run.code == 0, "{}\nThe disk's files are in target/tmp/power-cut-failed.", run.text());
        let result = run.stdout.lines().find(|line| line.starts_with("power cuts: ")).expect("a result");
        std::fs::write(&file, read(&file) + result + "\n").expect("a writable file");
    }
    read(&file).lines().for_each(|batch| record.note(batch.to_owned()));
    record.finish();
}

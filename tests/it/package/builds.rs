//! Which libraries, with which features, each kind of build contains.

use std::collections::BTreeSet;

use crate::architecture::cargo;

/// The features of `scripts/lib/features.sh`. The crates that other features need may not be downloaded.
const FEATURES: &str = "--no-default-features --features quorate/scripts";

/// Returns `NAME VERSION [FEATURES]` for each crate that `cargo tree` lists with these flags.
fn built(flags: &str) -> BTreeSet<String> {
    let words = ["tree", "--prefix", "none", "--format", "{p} [{f}]"].into_iter().chain(flags.split(' '));
    cargo(&Vec::from_iter(words)).lines().map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

fn package(line: &str) -> &str {
    line.split_once(" [").map_or(line, |(package, _)| package)
}

#[test]
fn the_tests_compile_no_library_of_the_demo_again() {
    let program = built(&format!("--package quorate --edges no-dev {FEATURES}"));
    let demo = built(&format!("--workspace --edges no-dev {FEATURES}"));
    let tests = built(&format!("--workspace {FEATURES}"));
    let is_in_program = |line: &&String| program.iter().any(|other| package(other) == package(line));
    let again = Vec::from_iter(demo.difference(&tests).filter(is_in_program));
    assert!(again.is_empty(), "a dev-dependency adds features to {again:?}; add them in tests/harness");
}

#[test]
fn neither_a_release_nor_a_bench_has_the_test_clock_of_tokio() {
    let crates = built(&format!("--package quorate {FEATURES}"));
    let tokio = crates.iter().find(|line| line.starts_with("tokio v")).unwrap();
    assert!(!tokio.contains("test-util"), "{tokio}");
}

#[test]
fn these_tests_link_no_server_code() {
    let crates = built("--package quorate-it");
    let machine = crates.iter().find(|line| line.starts_with("quorate-machine "));
    assert_eq!(machine, None, "move the test that needs it to tests/linked");
}

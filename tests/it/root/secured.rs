//! The commands of the book's chapter "Security", on three simulated machines.

use std::process::Command;

#[test]
#[ignore = "needs root, for namespaces"]
fn a_cluster_that_is_set_up_as_in_the_book_survives_the_exercises() {
    let mut scenario = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/scenarios/secured.sh"));
    let output = scenario.env("QUORATE_BIN", env!("CARGO_BIN_EXE_quorate")).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

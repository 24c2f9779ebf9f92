//! The commands of the book's chapter "Deploying", on three simulated machines.

use std::process::Command;

#[test]
#[ignore = "needs root, for namespaces"]
fn nodes_that_are_set_up_as_in_the_book_repair_their_cluster() {
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/scenarios/nodes.sh"))
        .env("QUORATE_BIN", env!("CARGO_BIN_EXE_quorate"))
        .env("QUORATE_TEST_QUICK", "1")
        .output()
        .expect("bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

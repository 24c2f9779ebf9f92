//! Holders of a lock on simulated machines, through each kind of fault.

use std::process::Command;

#[test]
#[ignore = "needs root, for namespaces"]
fn faults_lose_no_update_and_an_outage_ends_no_lease() {
    let output = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/scenarios/locks.sh"))
        .env("QUORATE_BIN", env!("CARGO_BIN_EXE_quorate"))
        .env("QUORATE_TEST_QUICK", "1")
        .output()
        .expect("bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

//! What a release consists of: the crates, their public paths, and the Debian package.
//! `scripts/scenarios/install.sh` also installs from the crates, which takes too long for a test.

mod crates;
mod send;

use std::process::Command;

/// Runs a script of `scripts/scenarios/` with the binary as its argument.
fn run_with_binary(script: &str) {
    let output = Command::new(format!("{}/scripts/scenarios/{script}", env!("CARGO_MANIFEST_DIR")))
        .arg(env!("CARGO_BIN_EXE_quorate"))
        .output()
        .expect("bash");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
#[ignore = "needs root on Debian, and cargo-deb"]
fn the_debian_package_never_restarts_a_server_or_deletes_data() {
    run_with_binary("deb.sh");
}

#[test]
#[ignore = "needs root, docker-compose and jq"]
fn the_compose_file_gives_three_voters() {
    run_with_binary("compose.sh");
}

//! The checks that `scripts/pgo.sh` makes before its first build.

use quorate_harness::cli::{self, Run};
use quorate_harness::{root, temp_dir};

/// The exit code of the mock micromamba, which the script starts after its checks.
const CHECKS_PASSED: i32 = 42;

/// Runs the script with a rustc that has LLVM 22, and an `llvm-profdata` that prints this banner.
fn run_with_profdata(banner: &str) -> Run {
    let dir = temp_dir("pgo-");
    let mut script = cli::command(root().join("scripts/pgo.sh"));
    script.arg(dir.path().join("quorate")).env("CARGO_TARGET_DIR", dir.path());
    // Exported functions take precedence over the programs in the PATH.
    for (name, body) in [
        ("rustc", "echo 'LLVM version: 22.1.2'".to_owned()),
        ("llvm-profdata", format!("echo '{banner}'")),
        ("redis-benchmark", "true".to_owned()),
        ("micromamba", format!("exit {CHECKS_PASSED}")),
    ] {
        script.env(format!("BASH_FUNC_{name}%%"), format!("() {{ {body}; }}"));
    }
    cli::blocking(&mut script)
}

#[test]
fn a_profdata_of_another_llvm_is_refused_before_the_build() {
    run_with_profdata("Debian LLVM version 14.0.6").expect(1).complains(&["LLVM 14", "LLVM 22"]);
}

#[test]
fn a_profdata_with_the_major_version_of_rustc_is_accepted() {
    for banner in ["  LLVM version 22.1.2-rust-1.95.0-stable", "Debian LLVM version 22.1.0"] {
        run_with_profdata(banner).expect(CHECKS_PASSED);
    }
}

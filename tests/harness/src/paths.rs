//! Where the checkout, the built programs and temporary files are.

use std::path::{Path, PathBuf};

use tempfile::TempDir;

/// The checkout.
pub fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).ancestors().nth(2).expect("the crate is in tests/harness")
}

/// `target/PROFILE`. Tests, benches and examples run from a directory in it.
fn built() -> PathBuf {
    let running = std::env::current_exe().expect("the path of this program");
    running.ancestors().nth(2).expect("a program below target/").to_owned()
}

/// The binary under test: `QUORATE_BIN`, or the one that was built with the running program.
pub fn program() -> PathBuf {
    let named = std::env::var_os("QUORATE_BIN").and_then(|path| std::path::absolute(path).ok());
    named.unwrap_or_else(|| built().join("quorate"))
}

pub fn example(name: &str) -> PathBuf {
    let program = built().join("examples").join(name);
    assert!(program.exists(), "{} is not built: `cargo build --examples`", program.display());
    program
}

/// `target/tmp`, which is on a disk. `/tmp` may be in memory.
pub(crate) fn scratch() -> PathBuf {
    let dir = built().with_file_name("tmp");
    std::fs::create_dir_all(&dir).expect("target/tmp");
    dir
}

/// Creates a directory in `target/tmp`.
pub fn temp_dir(prefix: &str) -> TempDir {
    tempfile::Builder::new().prefix(prefix).tempdir_in(scratch()).expect("a directory in target/tmp")
}

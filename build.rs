//! Puts the git commit into the binary, for `quorate --version`. A source tree without git is no error.

use std::path::Path;
use std::process::Command;

/// The number of digits of the commit that `--version` prints.
const DIGITS: usize = 12;

fn main() {
    let commit = packaged_commit().or_else(checked_out_commit);
    let commit = commit.as_deref().and_then(|commit| commit.get(..DIGITS)).unwrap_or("unknown");
    println!("cargo::rustc-env=QUORATE_COMMIT={commit}");
    println!("cargo::rerun-if-changed=build.rs");
}

/// The commit that `cargo package` recorded, as `"sha1": "…"`.
fn packaged_commit() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    info.split('"').skip_while(|part| *part != "sha1").nth(2).map(str::to_owned)
}

fn checked_out_commit() -> Option<String> {
    // Otherwise, git would answer for another repository that contains this directory.
    if !Path::new(".git").exists() {
        return None;
    }
    // A commit or a checkout changes one of these; in a worktree git knows where they are.
    for name in ["HEAD", "logs/HEAD"] {
        if let Some(path) = git(&["rev-parse", "--git-path", name]).filter(|path| Path::new(path).exists()) {
            println!("cargo::rerun-if-changed={path}");
        }
    }
    git(&["rev-parse", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

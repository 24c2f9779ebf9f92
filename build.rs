//! Finds the git commit for `quorate --version`. A source tree without git is no error.
//!
//! Each run of this script recompiles the library. So in its own checkout, it only says where git
//! logs the commits, and `main.rs` reads that file.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    println!("cargo::rustc-check-cfg=cfg(reflog)");
    let is_dependency = option_env!("CARGO_PRIMARY_PACKAGE").is_none();
    let (commit, watched) = match git_file("logs/HEAD") {
        Some(reflog) if !is_dependency => {
            println!("cargo::rustc-cfg=reflog");
            println!("cargo::rustc-env=REFLOG={}", Path::new("..").join(reflog).display());
            // This file changes rarely, and goes away with the repository.
            (None, [git_file("config"), None])
        }
        reflog => (packaged_commit().or_else(|| git(&["rev-parse", "HEAD"])), [git_file("HEAD"), reflog]),
    };
    println!("cargo::rustc-env=QUORATE_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    for path in watched.into_iter().flatten() {
        println!("cargo::rerun-if-changed={path}");
    }
}

/// The commit that `cargo package` recorded, as `"sha1": "…"`.
fn packaged_commit() -> Option<String> {
    let info = std::fs::read_to_string(".cargo_vcs_info.json").ok()?;
    info.split('"').skip_while(|part| *part != "sha1").nth(2).map(str::to_owned)
}

/// The path of a file of git, unless it is missing or empty. In a worktree, only git knows it.
fn git_file(name: &str) -> Option<String> {
    git(&["rev-parse", "--git-path", name])
        .filter(|path| std::fs::metadata(path).is_ok_and(|it| it.len() > 0))
}

fn git(arguments: &[&str]) -> Option<String> {
    // Otherwise, git would answer for another repository that contains this directory.
    if !Path::new(".git").exists() {
        return None;
    }
    let output =
        Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    let text = String::from_utf8(output.stdout).ok()?;
    Some(text.trim().to_owned()).filter(|text| !text.is_empty())
}

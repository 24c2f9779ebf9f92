//! Refuses other systems than Linux, and finds the git commit for `quorate --version`. A source tree without
//! git is no error.

use std::path::Path;
use std::process::Command;

fn main() {
    println!("cargo::rerun-if-changed=build.rs");
    if std::env::var("CARGO_CFG_TARGET_OS").is_ok_and(|system| system != "linux") {
        println!(
            "cargo::error=Quorate's server runs only on Linux: use its container on macOS, or WSL 2 on Windows \
             (see docs/book/src/install.md)"
        );
        return;
    }
    let commit = packaged_commit().or_else(|| git(&["rev-parse", "HEAD"]));
    println!("cargo::rustc-env=QUORATE_COMMIT={}", commit.as_deref().unwrap_or("unknown"));
    for path in ["HEAD", "logs/HEAD"].into_iter().filter_map(git_file) {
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

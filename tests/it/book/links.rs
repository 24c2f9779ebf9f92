//! Links between the pages, and to files in the repository.

use std::path::Path;
use std::sync::LazyLock;

use quorate_harness::cli;
use regex::Regex;

use super::{SOURCES, pages, read, root};

/// The anchor that mdBook and GitHub derive from a heading.
fn anchor(heading: &str) -> String {
    let kept = heading.trim().to_lowercase();
    let kept = kept.chars().filter(|char| char.is_alphanumeric() || matches!(char, ' ' | '-' | '_'));
    kept.map(|char| if char == ' ' { '-' } else { char }).collect()
}

/// The page without its code blocks.
fn prose(page: &str) -> String {
    let mut within_code = false;
    let lines = page.lines().filter(|line| {
        let fence = line.trim_start().starts_with("```");
        within_code ^= fence;
        !fence && !within_code
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn has_anchor(page: &Path, wanted: &str) -> bool {
    let text = prose(&read(page));
    let mut headings = text.lines().filter_map(|line| line.strip_prefix('#'));
    headings.any(|heading| anchor(heading.trim_start_matches('#')) == wanted)
}

#[test]
fn no_link_is_broken() {
    static LINK: LazyLock<Regex> = LazyLock::new(|| Regex::new(r"\]\(([^)\s]+)\)").expect("a pattern"));
    let mut broken = Vec::new();
    for page in pages() {
        for link in LINK.captures_iter(&prose(&read(&page))).map(|link| link[1].to_owned()) {
            if link.contains("://") || link.starts_with("mailto:") {
                continue;
            }
            let (file, anchor) = link.split_once('#').unwrap_or((&link, ""));
            let target = if file.is_empty() { page.clone() } else { page.with_file_name("").join(file) };
            if !target.exists() || !anchor.is_empty() && !has_anchor(&target, anchor) {
                broken.push(format!("{}: {link}", page.display()));
            }
        }
    }
    assert!(broken.is_empty(), "{broken:#?}");
}

#[test]
fn messages_and_alerts_name_only_pages_that_exist() {
    let folders = "design|guides|operations|reference";
    let link = format!(r"\b({folders})/[a-z-]+\.md(#[a-z0-9-]+)?");
    let mut grep = cli::command("grep");
    grep.current_dir(root()).args(["-rhoE", &link]);
    grep.args(["agent", "api", "backup", "client/src", "cluster", "deploy", "lib", "server/src", "src"]);
    let found = cli::blocking(&mut grep).expect(0).stdout;
    for link in found.lines() {
        let (file, anchor) = link.split_once('#').unwrap_or((link, ""));
        let page = root().join(SOURCES).join(file);
        assert!(page.exists() && (anchor.is_empty() || has_anchor(&page, anchor)), "{link}");
    }
}

#[test]
fn the_summary_lists_every_page() {
    let sources = root().join(SOURCES);
    let summary = read(&sources.join("SUMMARY.md"));
    for page in pages() {
        let Ok(name) = page.strip_prefix(&sources) else { continue };
        let name = name.display().to_string();
        assert!(
            name == "SUMMARY.md" || summary.contains(&format!("({name})")),
            "SUMMARY.md does not list {name}"
        );
    }
}

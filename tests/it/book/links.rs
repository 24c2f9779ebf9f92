//! Links between the pages, and to files in the repository.

use std::path::Path;
use std::sync::LazyLock;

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
        || text.contains(&format!("<a id=\"{wanted}\">"))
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

/// The redirects of `book.toml`: an old page, its anchor or "", and the link that replaces them.
fn redirects() -> Vec<[String; 3]> {
    let line = Regex::new(r#"(?m)^"/(.+?)\.html#?(.*?)" = "(.+)"$"#).expect("a pattern");
    let config = read(&root().join("docs/book/book.toml"));
    let found = line.captures_iter(&config);
    found.map(|it| [format!("{}.md", &it[1]), it[2].to_owned(), it[3].replace(".html", ".md")]).collect()
}

/// The built book follows the redirect. A reader of the sources finds a stub with the same link.
#[test]
fn a_merged_page_leads_to_its_new_place() {
    let redirects = redirects();
    assert!(!redirects.is_empty());
    for [name, anchor, link] in redirects {
        let stub = root().join(SOURCES).join(&name);
        assert!(read(&stub).contains(&format!("]({link})")), "{name} has no link to {link}");
        assert!(anchor.is_empty() || has_anchor(&stub, &anchor), "{name} lacks #{anchor}");
    }
}

#[test]
fn the_summary_lists_every_page() {
    let sources = root().join(SOURCES);
    let summary = read(&sources.join("SUMMARY.md"));
    let redirects = redirects();
    for page in pages() {
        let Ok(name) = page.strip_prefix(&sources) else { continue };
        let name = name.display().to_string();
        let is_stub = redirects.iter().any(|[old, anchor, _]| *old == name && anchor.is_empty());
        assert!(
            name == "SUMMARY.md" || is_stub || summary.contains(&format!("({name})")),
            "SUMMARY.md does not list {name}"
        );
    }
}

//! Tests of the README and the book: the console blocks run, the links work, and the reference
//! pages are complete.
//!
//! After an intended change of `--help`, the API or the metrics, run
//! `UPDATE_GOLDENFILES=1 scripts/test.sh it::book`.

mod cli;
mod console;
mod http;
mod links;
mod metrics;

use std::path::{Path, PathBuf};

use quorate_harness::root;

const SOURCES: &str = "docs/book/src";

fn read(path: &Path) -> String {
    std::fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

/// The README and all pages of the book.
fn pages() -> Vec<PathBuf> {
    let mut pages = vec![root().join("README.md")];
    let mut folders = vec![root().join(SOURCES)];
    while let Some(folder) = folders.pop() {
        for entry in folder.read_dir().expect("the book's sources") {
            let path = entry.expect("an entry").path();
            match path.extension() {
                _ if path.is_dir() => folders.push(path),
                Some(extension) if extension == "md" => pages.push(path),
                _ => {}
            }
        }
    }
    pages.sort();
    pages
}

/// Compares a generated page with the one in the book. With `UPDATE_GOLDENFILES`, writes it
/// instead.
fn check_page(name: &str, expected: &str) {
    let path = root().join(SOURCES).join("reference").join(name);
    if std::env::var_os("UPDATE_GOLDENFILES").is_some() {
        std::fs::write(&path, expected).expect("the page can be written");
    }
    assert!(
        read(&path) == expected,
        "{} is out of date. Run: UPDATE_GOLDENFILES=1 scripts/test.sh it::book",
        path.display()
    );
}

#[test]
fn the_first_program_of_the_guide_is_the_example_and_stays_short() {
    let program = read(&root().join("examples/hello/src/main.rs"));
    assert!(program.lines().count() <= 50);
    for page in [&format!("{SOURCES}/guides/writing-a-service.md"), "src/README.md"] {
        assert!(read(&root().join(page)).contains(&format!("\n{program}```")), "{page} has another program");
    }
}

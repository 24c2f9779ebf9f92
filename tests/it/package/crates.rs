//! The metadata and the files of the crates that can be published.

use std::fs;
use std::path::Path;

use quorate_harness::root;
use serde_json::Value;

use crate::architecture::{cargo, packages};

/// The crates whose API follows semantic versioning. All others are internal.
const STABLE: [&str; 7] = [
    "quorate",
    "quorate-api",
    "quorate-client",
    "quorate-server",
    "quorate-service",
    "quorate-services",
    "quorate-testing",
];

fn published() -> Vec<Value> {
    let published: Vec<Value> =
        packages().into_iter().filter(|package| package["publish"].is_null()).collect();
    assert!(published.len() > STABLE.len(), "{published:?}");
    published
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a text"))
}

fn list(value: &Value) -> &[Value] {
    value.as_array().unwrap_or_else(|| panic!("{value} is not a list"))
}

fn read(path: &Path) -> String {
    fs::read_to_string(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()))
}

fn files(name: &str) -> Vec<String> {
    cargo(&["package", "--list", "--allow-dirty", "--package", name]).lines().map(str::to_owned).collect()
}

#[test]
fn every_crate_has_its_licences_readme_and_metadata() {
    for package in published() {
        let name = text(&package["name"]);
        for key in ["description", "license", "readme", "rust_version"] {
            assert!(package[key].is_string(), "{name} has no {key}");
        }
        for key in ["keywords", "categories"] {
            assert!(!list(&package[key]).is_empty(), "{name} has no {key}");
        }
        let files = files(name);
        for file in ["LICENSE-APACHE", "LICENSE-MIT", "README.md"] {
            assert!(files.iter().any(|packaged| packaged == file), "{name} does not package {file}");
        }
        for licence in ["LICENSE-APACHE", "LICENSE-MIT"] {
            let own = read(&Path::new(text(&package["manifest_path"])).with_file_name(licence));
            assert!(own == read(&root().join(licence)), "{name} has another text in {licence}");
        }
    }
}

#[test]
fn the_server_packages_the_dashboard() {
    let files = files("quorate-server");
    for needed in ["ui/index.html", "ui/app.js", "ui/app.css", "ui/icon.svg"] {
        assert!(files.iter().any(|file| file == needed), "{needed} is missing in {files:?}");
    }
}

#[test]
fn the_main_crate_packages_only_its_sources() {
    let files = files("quorate");
    for needed in ["build.rs", "src/main.rs", "Cargo.lock"] {
        assert!(files.iter().any(|file| file == needed), "{needed} is missing in {files:?}");
    }
    let others: Vec<_> =
        files.iter().filter(|file| file.contains('/') && !file.starts_with("src/")).collect();
    assert!(others.is_empty(), "{others:?}");
}

#[test]
fn internal_crates_say_so_in_their_readme_and_documentation() {
    for package in published() {
        let name = text(&package["name"]);
        let manifest = Path::new(text(&package["manifest_path"]));
        for page in ["README.md", text(&package["targets"][0]["src_path"])] {
            let says = read(&manifest.with_file_name(page)).contains("This crate is internal to Quorate");
            assert_eq!(says, !STABLE.contains(&name), "whether {page} of {name} calls the crate internal");
        }
    }
}

#[test]
fn the_crates_require_exactly_their_own_version_of_each_other() {
    for package in published() {
        let exact = format!("={}", text(&package["version"]));
        for dependency in list(&package["dependencies"]) {
            if dependency["path"].is_string() && dependency["kind"] != "dev" {
                assert_eq!(dependency["req"], exact, "{} on {}", package["name"], dependency["name"]);
            }
        }
    }
}

/// A program that depends on Quorate does not use our `Cargo.lock`.
#[test]
fn all_crates_of_openraft_are_pinned() {
    let lock = read(&root().join("Cargo.lock"));
    let lock: toml::Table = lock.parse().expect("TOML");
    let locked = lock["package"].as_array().expect("a list").iter();
    let mut family =
        locked.filter(|one| one["name"].as_str().is_some_and(|name| name.starts_with("openraft")));
    assert!(family.clone().count() > 1);
    let storage = published().into_iter().find(|one| one["name"] == "quorate-storage").expect("the crate");
    let unpinned = family.find(|one| {
        let exact = format!("={}", one["version"].as_str().expect("a version"));
        let pins = |used: &Value| used["name"].as_str() == one["name"].as_str() && used["req"] == exact;
        !list(&storage["dependencies"]).iter().any(pins)
    });
    assert!(unpinned.is_none(), "storage/Cargo.toml does not pin {unpinned:?}");
}

//! The architecture: which folder and which crate may depend on which, and no cycles between
//! sibling modules.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::LazyLock;

use quorate_harness::root;
use regex::Regex;
use serde_json::Value;

/// A crate of this workspace.
struct Layer {
    /// The crate's name, without `quorate-`.
    name: &'static str,
    /// Crates of this workspace that it may depend on. Their dependencies are allowed too.
    below: &'static [&'static str],
    /// External crates that it must not build, directly or through another crate.
    without: &'static [&'static str],
}

/// Forbidden in crates that must be deterministic and free of IO.
const PURE: &[&str] = &["tokio", "sled", "openraft", "rand"];

/// The top-level folders from the bottom up. The root crate counts as `src`.
const FOLDERS: &str = "api lib service tls machine services testing client backup storage cluster server agent src examples benches tests";

/// The crates from the bottom up.
const LAYERS: [Layer; 28] = [
    Layer { name: "api", below: &[], without: &["tokio", "sled", "openraft", "rand", "axum", "clap"] },
    Layer { name: "text", below: &[], without: PURE },
    Layer { name: "resolver", below: &["text"], without: &["sled", "openraft"] },
    Layer { name: "standby", below: &[], without: &["sled", "openraft"] },
    Layer { name: "service", below: &[], without: PURE },
    Layer { name: "machine", below: &["service"], without: PURE },
    Layer { name: "testing", below: &["machine"], without: &[] },
    Layer { name: "redis", below: &[], without: PURE },
    Layer { name: "lua", below: &["redis"], without: &["tokio", "sled", "openraft"] },
    Layer { name: "services", below: &["service", "redis"], without: PURE },
    Layer { name: "storage", below: &["machine", "standby", "text"], without: &[] },
    Layer { name: "tls", below: &["text"], without: &["tokio", "sled", "openraft", "aws-lc-rs"] },
    Layer { name: "policy", below: &["api"], without: PURE },
    Layer { name: "cluster", below: &["storage", "policy", "tls", "resolver"], without: &["aws-lc-rs"] },
    Layer {
        name: "client",
        below: &["api", "service", "services", "tls", "resolver"],
        without: &["openraft", "sled", "axum", "clap"],
    },
    Layer {
        name: "backup",
        below: &["api", "policy", "tls", "resolver"],
        without: &["openraft", "sled", "aws-lc-rs"],
    },
    Layer { name: "ports", below: &["cluster", "policy", "api"], without: &["clap"] },
    Layer { name: "agent", below: &["client", "ports"], without: &["clap"] },
    // Only the feature `scripts` adds Lua.
    Layer { name: "server", below: &["backup", "ports", "services", "lua"], without: &["clap", "mlua"] },
    Layer { name: "program", below: &["agent", "server"], without: &[] },
    // The harness, these tests, the simulator, a test stub and an example.
    Layer { name: "harness", below: &["client"], without: &["openraft", "sled"] },
    Layer { name: "it", below: &[], without: &[] },
    Layer { name: "sim", below: &["agent", "harness", "server"], without: &[] },
    Layer { name: "stub", below: &[], without: &[] },
    Layer { name: "tickets", below: &["server"], without: &[] },
    Layer { name: "quorate", below: &["program"], without: &[] },
    Layer { name: "hello", below: &["quorate"], without: &[] },
    Layer { name: "own-service", below: &["quorate", "tickets"], without: &[] },
];

fn layer(name: &str) -> &'static Layer {
    let found = LAYERS.iter().find(|layer| layer.name == name);
    found.unwrap_or_else(|| panic!("the crate {name} is missing in LAYERS"))
}

/// All crates of this workspace that a layer may depend on.
fn allowed(layer: &Layer) -> BTreeSet<&'static str> {
    let below = layer.below.iter().map(|name| self::layer(name));
    below.flat_map(|below| allowed(below).into_iter().chain([below.name])).collect()
}

/// Runs cargo without the network.
pub(crate) fn cargo(words: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    command.current_dir(root()).args(words).args(["--locked", "--offline"]);
    let output = command.output().expect("cargo can be run");
    assert!(output.status.success(), "{words:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("cargo prints UTF-8")
}

/// The crates of this workspace, as described by cargo.
pub(crate) fn packages() -> Vec<Value> {
    let metadata = cargo(&["metadata", "--format-version", "1", "--no-deps"]);
    let mut metadata: Value = serde_json::from_str(&metadata).expect("JSON");
    let packages = metadata["packages"].take();
    let Value::Array(packages) = packages else { panic!("no packages in {metadata}") };
    packages
}

fn short(name: &Value) -> &str {
    let name = name.as_str().expect("a name");
    name.strip_prefix("quorate-").unwrap_or(name)
}

#[test]
fn a_crate_depends_only_on_crates_below_it() {
    let packages = packages();
    let ours: BTreeSet<&str> = packages.iter().map(|package| short(&package["name"])).collect();
    for package in &packages {
        let layer = layer(short(&package["name"]));
        let dependencies = package["dependencies"].as_array().expect("a list");
        let used = dependencies.iter().filter(|dependency| dependency["kind"] != "dev");
        let used: BTreeSet<&str> =
            used.map(|used| short(&used["name"])).filter(|name| ours.contains(name)).collect();
        let above: Vec<_> = used.difference(&allowed(layer)).copied().collect();
        assert!(above.is_empty(), "{} must not depend on {above:?}", layer.name);
    }
}

#[test]
fn no_arrow_between_folders_points_up() {
    let folder_of = |path: &Value| {
        let path = Path::new(path.as_str()?).strip_prefix(root()).expect("in this tree");
        let top = path.iter().next().filter(|top| *top != "Cargo.toml").unwrap_or("src".as_ref());
        let found = FOLDERS.split(' ').enumerate().find(|(_, folder)| top == *folder);
        Some(found.unwrap_or_else(|| panic!("{top:?} is missing in FOLDERS")))
    };
    for package in packages() {
        let (height, folder) = folder_of(&package["manifest_path"]).expect("a path");
        for dependency in package["dependencies"].as_array().expect("a list") {
            let Some((used_height, used)) = folder_of(&dependency["path"]) else { continue };
            // Tests may use any folder, but lib/ knows nothing of the rest.
            let is_free = dependency["kind"] == "dev" && folder != "lib";
            assert!(used_height <= height || is_free, "{} in {folder}/ uses {used}/", package["name"]);
        }
    }
}

#[test]
fn a_crate_builds_no_forbidden_crate() {
    for package in packages() {
        let layer = layer(short(&package["name"]));
        if layer.without.is_empty() {
            continue;
        }
        let name = package["name"].as_str().expect("a name");
        let tree = cargo(&["tree", "--package", name, "--edges", "normal", "--prefix", "none"]);
        let built: BTreeSet<&str> = tree.lines().filter_map(|line| line.split(' ').next()).collect();
        for unwanted in layer.without {
            assert!(
                !built.contains(unwanted),
                "{name} builds {unwanted}: cargo tree -p {name} -e normal -i {unwanted}"
            );
        }
    }
}

#[test]
fn the_client_without_tls_builds_at_most_110_packages() {
    let client = ["tree", "--package", "quorate-client", "--no-default-features"];
    let tree = cargo(&[&client[..], &["--edges", "normal", "--prefix", "none", "--no-dedupe"]].concat());
    let built: BTreeSet<&str> = tree.lines().collect();
    assert!(built.len() <= 110, "it builds {} packages: {built:#?}", built.len());
}

#[test]
fn a_cycle_is_found_also_after_code_for_tests() {
    let source = "
        mod a { struct A { #[cfg(test)] field: u8 } use super::b::B; }
        mod b { fn f() { match 1 { #[cfg(test)] 0 => 0, _ => crate::a::one() } } }
        mod c { use super::a::A; }
        mod d { #[cfg(test)] fn f<A, B>() { super::e::f() } }
        mod e { use super::d::f; }
    ";
    let mut modules = Modules::default();
    modules.places.extend(["a", "b", "c", "d", "e"].map(|name| vec![name.to_owned()]));
    modules.scan(&tokens(source), Path::new(""), &[]);
    let found: Vec<_> = modules.uses().values().flat_map(cycles).collect();
    assert_eq!(found, [BTreeSet::from(["a", "b"])]);
}

#[test]
fn sibling_modules_form_no_cycles() {
    let (mut found, mut reasons) = (Vec::new(), String::new());
    for package in packages() {
        let targets = package["targets"].as_array().expect("a list").iter();
        let of_kind = |kind: &str| targets.clone().find(|target| target["kind"][0] == kind);
        let Some(main) = of_kind("lib").or_else(|| of_kind("bin")) else {
            assert_eq!(package["name"], env!("CARGO_PKG_NAME"), "it has no library and no program");
            continue;
        };
        let root = Path::new(main["src_path"].as_str().expect("a path"));
        let mut modules = Modules::default();
        modules.read(root, &root.with_file_name(""), Vec::new());
        for (parent, uses) in modules.uses() {
            for cycle in cycles(&uses) {
                let above = parent.iter().map(String::as_str);
                let parent: Vec<&str> = [short(&package["name"])].into_iter().chain(above).collect();
                let parent = parent.join("::");
                found.push(format!("{parent}: {}", cycle.iter().copied().collect::<Vec<_>>().join(" ")));
                let within = |(from, to): &(&str, &str)| cycle.contains(from) && cycle.contains(to);
                for ((from, to), path) in uses.iter().filter(|(edge, _)| within(edge)) {
                    reasons += &format!("{parent}: {from} uses {to}: {path}\n");
                }
            }
        }
    }
    assert!(found.is_empty(), "sibling modules form cycles: {found:?}\n{reasons}");
}

/// A property that draws new cases in each run fails on a day when nobody has changed it.
#[test]
fn every_property_test_has_a_seed() {
    let mut paths =
        Vec::from_iter(packages().iter().map(|package| {
            Path::new(package["manifest_path"].as_str().expect("a path")).with_file_name("src")
        }));
    let mut seeded = 0;
    while let Some(path) = paths.pop() {
        paths.extend(path.read_dir().into_iter().flatten().map(|entry| entry.expect("an entry").path()));
        let text = fs::read_to_string(&path).unwrap_or_default();
        if text.contains("proptest! {") {
            assert!(text.contains("RngSeed::Fixed"), "{} sets no rng_seed", path.display());
            seeded += 1;
        }
    }
    assert!(seeded > 0, "no property test was found");
}

/// The path of a module within its crate.
type Place = Vec<String>;
/// Pairs of sibling modules of which the first uses the second, each with an example of a path.
type Uses<'a> = BTreeMap<(&'a str, &'a str), String>;

/// The modules of a crate, without its tests.
#[derive(Default)]
struct Modules {
    places: BTreeSet<Place>,
    /// Every path in the source: the module that contains it, and the module or item that it names.
    paths: Vec<(Place, Place)>,
}

impl Modules {
    /// Reads the module at `place` from `file`, and its children from `dir`.
    fn read(&mut self, file: &Path, dir: &Path, place: Place) {
        let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
        self.places.insert(place.clone());
        self.scan(&tokens(&source), dir, &place);
    }

    fn scan(&mut self, tokens: &[&str], dir: &Path, place: &[String]) {
        let mut at = 0;
        while at < tokens.len() {
            at = match &tokens[at..] {
                // Skip only whole items. The end of a field, variant or match arm is hard to find.
                ["#", "[", "cfg", "(", "test", ")", "]", item @ ..]
                | ["#", "[", "cfg", "(", "any", "(", "test", ",", "fuzzing", ")", ")", "]", item @ ..]
                    if is_item(item) =>
                {
                    tokens.len() - item.len() + end_of_item(item)
                }
                // Re-exports do not count.
                ["pub", "use", ..] => at + end_of_item(&tokens[at..]),
                ["pub", "(", _, ")", "use", ..] => at + end_of_item(&tokens[at..]),
                ["mod", name, ";", ..] => {
                    let (beside, dir) = (dir.join(format!("{name}.rs")), dir.join(name));
                    let file = if beside.exists() { beside } else { dir.join("mod.rs") };
                    self.read(&file, &dir, [place, &[(*name).to_owned()]].concat());
                    at + 3
                }
                ["mod", name, "{", ..] => {
                    let end = at + end_of_item(&tokens[at..]);
                    let place = [place, &[(*name).to_owned()]].concat();
                    self.scan(&tokens[at + 3..end], &dir.join(name), &place);
                    end
                }
                // Other paths start at an external crate or at an import, which is recorded itself.
                ["crate" | "self" | "super", "::", ..] => self.note_paths(place, &[], tokens, at),
                _ => at + 1,
            };
        }
    }

    /// Records the path that starts at `tokens[at]`, or all paths of a tree such as `a::{b, c::d}`.
    /// Returns the index after it.
    fn note_paths(&mut self, place: &[String], before: &[&str], tokens: &[&str], mut at: usize) -> usize {
        let mut path = before.to_vec();
        while tokens[at].starts_with(|first: char| first.is_alphabetic() || first == '_') {
            path.push(tokens[at]);
            at += 1;
            if tokens[at] != "::" {
                break;
            }
            at += 1;
        }
        if tokens[at] != "{" || tokens[at - 1] != "::" {
            self.note(place, &path);
            return at;
        }
        while tokens[at] != "}" {
            at = self.note_paths(place, &path, tokens, at + 1);
            // `*` or `as NAME`.
            at += tokens[at..].iter().take_while(|token| !matches!(**token, "," | "}")).count();
        }
        at + 1
    }

    fn note(&mut self, place: &[String], path: &[&str]) {
        let mut to = if path.first() == Some(&"crate") { Place::new() } else { place.to_owned() };
        for name in path {
            match *name {
                "crate" | "self" => {}
                "super" => drop(to.pop()),
                name => to.push(name.to_owned()),
            }
        }
        self.paths.push((place.to_owned(), to));
    }

    /// For each module, which of its children use each other. Uses between parent and child do not
    /// count.
    fn uses(&self) -> BTreeMap<&[String], Uses<'_>> {
        let mut uses = BTreeMap::<_, Uses<'_>>::new();
        for (from, to) in &self.paths {
            let shared = from.iter().zip(to).take_while(|(from, to)| from == to).count();
            let (Some(user), Some(used)) = (from.get(shared), to.get(shared)) else { continue };
            if self.places.contains(&to[..=shared]) {
                let edge = (user.as_str(), used.as_str());
                uses.entry(&from[..shared]).or_default().entry(edge).or_insert_with(|| to.join("::"));
            }
        }
        uses
    }
}

/// The names and punctuation of a source file, without comments, literals and lifetimes.
fn tokens(source: &str) -> Vec<&str> {
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
        let skipped = [
            r"//[^\n]*",
            r"/\*.*?\*/",
            r##"(?-u:\b)b?r"[^"]*""##,
            r###"(?-u:\b)b?r#".*?"#"###,
            r#""(?:[^"\\]|\\.)*""#,
            r"'(?:\\[^']*.|[^\\'])'",
            r"'\w+",
        ];
        Regex::new(&format!(r"(?s){}|\w+|::|\S", skipped.join("|"))).expect("a pattern")
    });
    // A capture group or a Unicode word boundary would need a much slower engine of `regex`.
    let is_skipped = |token: &str| token.len() > 1 && token.contains(['/', '"', '\'']);
    TOKEN.find_iter(source).map(|found| found.as_str()).filter(|token| !is_skipped(token)).collect()
}

/// Whether the tokens begin with an item, such as a module or a function.
fn is_item(tokens: &[&str]) -> bool {
    match tokens {
        ["#", "[", ..] => {
            tokens.iter().position(|token| *token == "]").is_some_and(|at| is_item(&tokens[at + 1..]))
        }
        ["pub", "(", _, ")", rest @ ..] | ["pub" | "async", rest @ ..] => is_item(rest),
        [word, ..] => ["const", "enum", "fn", "impl", "mod", "struct", "type", "use"].contains(word),
        [] => false,
    }
}

/// Returns the number of tokens of the first item, up to its `;` or the `}` of its body.
fn end_of_item(tokens: &[&str]) -> usize {
    let (mut depth, mut is_use) = (0, false);
    for (at, token) in tokens.iter().enumerate() {
        match *token {
            "use" if depth == 0 => is_use = true,
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        if depth == 0 && (*token == ";" || *token == "}" && !is_use) {
            return at + 1;
        }
    }
    tokens.len()
}

/// Returns the groups of modules that use each other, directly or indirectly.
fn cycles<'a>(uses: &Uses<'a>) -> Vec<BTreeSet<&'a str>> {
    let reached = |from: &'a str| {
        let (mut reached, mut open) = (BTreeSet::new(), vec![from]);
        while let Some(name) = open.pop() {
            let next = uses.keys().filter(|(user, _)| *user == name).map(|(_, used)| *used);
            open.extend(next.filter(|next| reached.insert(*next)));
        }
        reached
    };
    let reach: BTreeMap<&str, BTreeSet<&str>> = uses.keys().map(|(user, _)| (*user, reached(user))).collect();
    let mut cycles = BTreeSet::new();
    for (name, reached) in &reach {
        let back = |other: &&&str| reach.get(**other).is_some_and(|reached| reached.contains(name));
        let cycle: BTreeSet<&str> = reached.iter().filter(back).copied().collect();
        if cycle.len() > 1 {
            cycles.insert(cycle);
        }
    }
    cycles.into_iter().collect()
}

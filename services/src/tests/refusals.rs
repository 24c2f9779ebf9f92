//! Finds refusals without a text in the sources, because the scripts do not reach all refusals.

use std::fs;
use std::path::Path;

use super::registry;

/// The source of a module of this crate, with its submodules.
fn source(module: &str) -> String {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(module);
    match fs::read_dir(&path) {
        Ok(files) => files.map(|file| fs::read_to_string(file.unwrap().path()).unwrap()).collect(),
        Err(_) => fs::read_to_string(path.with_extension("rs")).unwrap(),
    }
}

/// Each piece of `text` between `start` and the next `end`.
fn between<'a>(text: &'a str, start: &str, end: char) -> Vec<&'a str> {
    text.split(start).skip(1).map(|rest| rest.split_once(end).unwrap().0).collect()
}

#[test]
fn every_key_has_a_text_with_known_parameters() {
    for service in registry().iter() {
        let name = service.name();
        let own = source(name.trim_start_matches("quorate-"));
        let source = if own.contains("names::") { own + &source("names") } else { own };
        let keys = between(&source, "Refusal::of(\"", '"');
        assert_eq!(keys.len(), source.matches("Refusal::of(").count(), "{name}: a key is not a literal");
        let parameters = between(&source, ".with(\"", '"');
        for key in keys {
            let text = service.refusal_text(key).unwrap_or_else(|| panic!("{name}: {key} has no text"));
            for parameter in between(text, "{", '}') {
                assert!(
                    parameters.contains(&parameter.trim_end_matches(":?")),
                    "{name}: nothing sets {parameter} for {key}"
                );
            }
        }
    }
}

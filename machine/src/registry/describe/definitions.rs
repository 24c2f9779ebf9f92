//! The named schemas of one service, and the references to them.

use std::collections::BTreeMap;

use percent_encoding::percent_decode_str;
use serde_json::{Map, Value, json};

/// Where an OpenAPI document keeps its named schemas.
const COMPONENTS: &str = "#/components/schemas/";

/// Merges the definitions of several schemas. Invariant: each reference in them has its target here.
pub(super) struct Definitions {
    service: String,
    schemas: Map<String, Value>,
}

impl Definitions {
    pub(super) fn new(service: &str) -> Self {
        Self { service: service.to_owned(), schemas: Map::new() }
    }

    /// Takes the definitions out of `root`, and returns a reference to the rest. Different definitions
    /// with the same name get a suffix.
    pub(super) fn import(&mut self, root: Value) -> Value {
        let Value::Object(mut root) = root else { return json!({}) };
        root.shift_remove("$schema");
        let mut own = Vec::new();
        if let Some(Value::Object(definitions)) = root.shift_remove("$defs") {
            for (name, schema) in definitions {
                let pointer = format!("#/$defs/{}", name.replace('~', "~0").replace('/', "~1"));
                own.push(Imported { pointer, name, copy: 1, schema });
            }
        }
        let name = root.get("title").and_then(Value::as_str).unwrap_or("Root").to_owned();
        own.push(Imported { pointer: "#".to_owned(), name, copy: 1, schema: root.into() });
        // A new suffix changes the schemas that refer to it, so these can need one too.
        loop {
            let keys: BTreeMap<&str, String> = own.iter().map(|it| (&*it.pointer, self.key(it))).collect();
            let mut merged = self.schemas.clone();
            let taken = own.iter().position(|it| {
                let schema = rewritten(it.schema.clone(), &keys);
                merged.insert(self.key(it), schema.clone()).is_some_and(|other| other != schema)
            });
            let Some(taken) = taken else {
                self.schemas = merged;
                return rewritten(json!({"$ref": "#"}), &keys);
            };
            own[taken].copy += 1;
        }
    }

    /// A name that OpenAPI allows for a component.
    fn key(&self, imported: &Imported) -> String {
        let name = imported.name.replace(|c: char| !c.is_ascii_alphanumeric(), "_");
        match imported.copy {
            1 => format!("{}.{name}", self.service),
            copy => format!("{}.{name}-{copy}", self.service),
        }
    }

    /// Follows references. References that form a circle are returned as they are.
    pub(super) fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        let targets =
            std::iter::successors(Some(schema), |schema| self.schemas.get(target(&schema["$ref"])?));
        targets.take(self.schemas.len() + 1).last().unwrap_or(schema)
    }

    /// The definitions that `schemas` need, ordered by name.
    pub(super) fn used_by<'a>(mut self, schemas: impl Iterator<Item = &'a mut Value>) -> Map<String, Value> {
        let mut wanted: Vec<String> = schemas.flat_map(targets).collect();
        let mut used = Map::new();
        while let Some(key) = wanted.pop() {
            if let Some(mut schema) = self.schemas.remove(&key) {
                wanted.extend(targets(&mut schema));
                used.insert(key, schema);
            }
        }
        used.sort_keys();
        used
    }
}

/// A definition on its way into [`Definitions`].
struct Imported {
    /// How its own document refers to it.
    pointer: String,
    name: String,
    /// Distinguishes definitions with the same name, from 1.
    copy: usize,
    schema: Value,
}

fn target(reference: &Value) -> Option<&str> {
    reference.as_str()?.strip_prefix(COMPONENTS)
}

fn targets(schema: &mut Value) -> Vec<String> {
    let mut found = Vec::new();
    walk(schema, &mut |schema| found.extend(schema.get("$ref").and_then(target).map(str::to_owned)));
    found
}

/// Points the references to `keys`, drops those without a target, and states the range of each integer.
fn rewritten(mut schema: Value, keys: &BTreeMap<&str, String>) -> Value {
    walk(&mut schema, &mut |schema| {
        if let Some(Value::String(pointer)) = schema.shift_remove("$ref")
            && let Some(key) = keys.get(&*percent_decode_str(&pointer).decode_utf8_lossy())
        {
            schema.insert("$ref".to_owned(), format!("{COMPONENTS}{key}").into());
        }
        if let Some((minimum, maximum)) = schema.get("format").and_then(Value::as_str).and_then(range) {
            schema.entry("minimum").or_insert(minimum.into());
            schema.entry("maximum").or_insert(maximum.into());
        }
    });
    schema
}

fn range(format: &str) -> Option<(i64, u64)> {
    let bits = match format.trim_start_matches('u').strip_prefix("int")? {
        "" => 64,
        bits => bits.parse().ok().filter(|bits: &u32| (8..=64).contains(bits))?,
    };
    let unused = 64 - bits;
    Some(if format.starts_with('u') {
        (0, u64::MAX >> unused)
    } else {
        (i64::MIN >> unused, u64::MAX >> (unused + 1))
    })
}

/// Calls `visit` for a schema and for each schema within it.
fn walk(schema: &mut Value, visit: &mut dyn FnMut(&mut Map<String, Value>)) {
    match schema {
        Value::Array(schemas) => schemas.iter_mut().for_each(|schema| walk(schema, visit)),
        Value::Object(schema) => {
            visit(schema);
            for (keyword, inner) in schema {
                match (keyword.as_str(), inner) {
                    ("const" | "default" | "enum" | "examples", _) => {}
                    ("properties" | "patternProperties" | "dependentSchemas", Value::Object(by_name)) => {
                        by_name.values_mut().for_each(|schema| walk(schema, visit));
                    }
                    (_, inner) => walk(inner, visit),
                }
            }
        }
        _ => {}
    }
}

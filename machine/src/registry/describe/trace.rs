//! Derives the JSON Schema of a type from its `Deserialize`, with one [probe] for each place in it.
//!
//! Some places lie behind other values: the second element of a tuple, the value of a map, the second
//! required field. So each place also yields a sample, such as 1 or `"a"`. If the type rejects a sample,
//! what lies behind it stays unknown: its schema is `{}`, or it does not count as required.

use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::probe::{Expected, Named, Step, Stop, probe};

/// Maximum number of probes for one type.
const MAX_PROBES: usize = 50_000;
/// Maximum number of steps to a place.
const MAX_STEPS: usize = 64;
/// Maximum number of steps after the last struct or enum. It ends `struct Tree(Vec<Tree>)`.
const MAX_UNNAMED_STEPS: usize = 12;

/// Whether the schema of a struct allows other fields.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fields {
    /// For requests, which are decoded strictly.
    Closed,
    /// For responses: `Serialize` may write fields that `Deserialize` does not know.
    Open,
}

/// Returns the schema of `T`, with its structs and enums in `$defs`.
pub(super) fn trace<T: DeserializeOwned>(fields: Fields) -> Value {
    Tracer {
        probe: probe::<T>,
        fields,
        probes_left: MAX_PROBES,
        path: Vec::new(),
        keys: BTreeMap::new(),
        definitions: Map::new(),
        samples: BTreeMap::new(),
        lacked_sample: false,
    }
    .run()
}

/// What is known about one place.
struct Traced {
    schema: Value,
    /// A value that the place probably accepts.
    sample: Option<Value>,
}

impl Traced {
    fn new(schema: Value, sample: impl Into<Value>) -> Self {
        Self { schema, sample: Some(sample.into()) }
    }

    fn unknown() -> Self {
        Self::new(json!({}), Value::Null)
    }
}

struct Tracer {
    probe: fn(&[Step], Option<&[Value]>) -> Stop,
    fields: Fields,
    probes_left: usize,
    /// The way to the current place.
    path: Vec<Step>,
    /// The key in `definitions` of each type that was met, by its id.
    keys: BTreeMap<&'static str, String>,
    definitions: Map<String, Value>,
    /// The samples of structs and enums, by their ids.
    samples: BTreeMap<&'static str, Value>,
    /// Whether a type was met again before it had a sample.
    lacked_sample: bool,
}

impl Tracer {
    fn run(mut self) -> Value {
        let mut root = self.place(0).schema;
        // Recursive types get their samples last. A second pass can use them.
        if self.lacked_sample && self.probes_left > MAX_PROBES / 2 {
            self.keys.clear();
            self.definitions.clear();
            root = self.place(0).schema;
        }
        root["$defs"] = self.definitions.into();
        root
    }

    fn ask(&mut self, entries: Option<&[Value]>) -> Stop {
        if self.probes_left == 0 || self.path.len() > MAX_STEPS {
            return Stop::Other;
        }
        self.probes_left -= 1;
        (self.probe)(&self.path, entries)
    }

    /// Runs `work` one step further.
    fn within<R>(&mut self, step: Step, work: impl FnOnce(&mut Self) -> R) -> R {
        self.path.push(step);
        let result = work(self);
        self.path.pop();
        result
    }

    /// Traces the place after `step`. `unnamed` counts the steps since the last struct or enum.
    fn inner(&mut self, step: Step, unnamed: usize) -> Traced {
        self.within(step, |tracer| tracer.place(unnamed + 1))
    }

    fn place(&mut self, unnamed: usize) -> Traced {
        match self.ask(None) {
            Stop::Expects(expected) if unnamed <= MAX_UNNAMED_STEPS => self.expected(expected, unnamed),
            _ => Traced::unknown(),
        }
    }

    fn expected(&mut self, expected: Expected, unnamed: usize) -> Traced {
        match expected {
            Expected::Unknown => Traced::unknown(),
            Expected::Bool => Traced::new(json!({"type": "boolean"}), true),
            // Not 0, which `NonZeroU32` and its relatives reject.
            Expected::Integer(format) => Traced::new(json!({"type": "integer", "format": format}), 1),
            Expected::Float => Traced::new(json!({"type": "number"}), 1.0),
            Expected::Char => Traced::new(json!({"type": "string", "minLength": 1, "maxLength": 1}), "a"),
            Expected::Text => Traced::new(json!({"type": "string"}), "a"),
            Expected::Bytes => {
                let byte = json!({"type": "integer", "format": "uint8"});
                Traced::new(json!({"type": ["string", "array"], "items": byte}), "a")
            }
            Expected::Unit | Expected::UnitVariant => Traced::new(json!({"type": "null"}), Value::Null),
            Expected::Option => Traced::new(nullable(self.inner(Vec::new(), unnamed).schema), Value::Null),
            Expected::Newtype => self.inner(Vec::new(), unnamed),
            Expected::List => {
                let items = self.inner(Vec::new(), unnamed).schema;
                Traced::new(json!({"type": "array", "items": items}), json!([]))
            }
            Expected::Tuple(len) => self.tuple(len, unnamed),
            Expected::Map => self.map(unnamed),
            Expected::StructVariant(fields) => self.structure(fields),
            Expected::Struct(named) => self.define(named, Self::structure),
            Expected::Enum(named) => self.define(named, Self::enumeration),
        }
    }

    fn tuple(&mut self, len: usize, unnamed: usize) -> Traced {
        let mut items = Vec::new();
        let mut samples = Vec::new();
        while items.len() < len && samples.len() == items.len() && self.probes_left > 0 {
            let item = self.inner(samples.clone(), unnamed);
            items.push(item.schema);
            samples.extend(item.sample);
        }
        let mut schema = json!({"type": "array", "minItems": len, "maxItems": len});
        if !items.is_empty() {
            schema["prefixItems"] = items.into();
        }
        Traced { schema, sample: (samples.len() == len).then(|| samples.into()) }
    }

    fn map(&mut self, unnamed: usize) -> Traced {
        let key = self.inner(Vec::new(), unnamed);
        let values = key.sample.map_or(json!({}), |key| self.inner(vec![key], unnamed).schema);
        let mut schema = json!({"type": "object", "additionalProperties": values});
        if key.schema["type"] == "integer" {
            schema["propertyNames"] = json!({"pattern": "^-?[0-9]+$"});
        }
        Traced::new(schema, json!({}))
    }

    /// Traces a struct or an enum when it is first met, and returns a reference to it.
    fn define(&mut self, named: Named, trace: fn(&mut Self, &'static [&'static str]) -> Traced) -> Traced {
        if self.keys.contains_key(named.id) {
            self.lacked_sample |= !self.samples.contains_key(named.id);
        } else {
            let name = named.name.replace(|c: char| !c.is_alphanumeric(), "_");
            let mut key = name.clone();
            for copy in 2.. {
                if !self.definitions.contains_key(&key) {
                    break;
                }
                key = format!("{name}{copy}");
            }
            self.keys.insert(named.id, key.clone());
            self.definitions.insert(key.clone(), json!({}));
            let Traced { schema, sample } = trace(self, named.members);
            self.definitions.insert(key, schema);
            self.samples.extend(sample.map(|sample| (named.id, sample)));
        }
        let schema = json!({"$ref": format!("#/$defs/{}", self.keys[named.id])});
        Traced { schema, sample: self.samples.get(named.id).cloned() }
    }

    fn structure(&mut self, fields: &'static [&'static str]) -> Traced {
        let mut properties = Map::new();
        let mut samples = BTreeMap::new();
        for &field in fields {
            let Traced { schema, sample } = self.inner(vec![field.into()], 0);
            if sample.as_ref().is_some_and(|sample| self.is_alias(field, sample)) {
                continue;
            }
            properties.insert(field.to_owned(), schema);
            samples.extend(sample.map(|sample| (field, sample)));
        }
        // A struct names its first missing field. Supply that one, and ask again.
        let mut required = Vec::new();
        let mut entries = Vec::new();
        let mut result = self.ask(Some(&entries));
        while let Stop::Missing(field) = result
            && properties.contains_key(field)
            && !required.contains(&field)
        {
            required.push(field);
            let Some(sample) = samples.get(field) else { break };
            entries.extend([field.into(), sample.clone()]);
            result = self.ask(Some(&entries));
        }
        let sample = matches!(result, Stop::Complete)
            .then(|| required.iter().map(|&field| (field, samples[field].clone())).collect());
        let has_aliases = properties.len() < fields.len();
        let mut schema = json!({"type": "object", "properties": properties});
        if !required.is_empty() {
            schema["required"] = required.into();
        }
        if self.fields == Fields::Closed && !has_aliases {
            schema["additionalProperties"] = false.into();
        }
        Traced { schema, sample }
    }

    /// A struct that gets a field twice reports it by its main name.
    fn is_alias(&mut self, field: &str, sample: &Value) -> bool {
        let twice = [field.into(), sample.clone(), field.into(), sample.clone()];
        matches!(self.ask(Some(&twice)), Stop::Repeated(main) if main != field)
    }

    fn enumeration(&mut self, variants: &'static [&'static str]) -> Traced {
        let mut options = Vec::new();
        let mut samples = Vec::new();
        for &variant in variants {
            let content = self.within(vec![variant.into()], |tracer| match tracer.ask(None) {
                Stop::Expects(Expected::UnitVariant) => None,
                Stop::Expects(expected) => Some(tracer.expected(expected, 0)),
                _ => Some(Traced::unknown()),
            });
            let Some(Traced { schema, sample }) = content else {
                options.push(json!({"type": "string", "const": variant}));
                samples.push(variant.into());
                continue;
            };
            options.push(json!({
                "type": "object",
                "properties": {variant: schema},
                "required": [variant],
                "additionalProperties": false,
            }));
            samples.extend(sample.map(|sample| json!({variant: sample})));
        }
        let schema = if variants.is_empty() {
            json!({"not": {}})
        } else if options.iter().all(|option| option["type"] == "string") {
            json!({"type": "string", "enum": variants})
        } else {
            json!({"oneOf": options})
        };
        // A unit variant is the sample that is surest to be accepted.
        let sample = samples.into_iter().min_by_key(|sample: &Value| !sample.is_string());
        Traced { schema, sample }
    }
}

/// The schema of `Option<T>`, given that of `T`.
fn nullable(mut schema: Value) -> Value {
    match schema["type"].as_str() {
        Some("null") => {}
        Some(only) => schema["type"] = json!([only, "null"]),
        None if schema == json!({}) => {}
        None => schema = json!({"anyOf": [schema, {"type": "null"}]}),
    }
    schema
}

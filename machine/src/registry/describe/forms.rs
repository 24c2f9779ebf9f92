//! Turns the schemas of Rust types into the schemas of requests and responses.
//!
//! These functions mirror what `params`, `reply` and the server's gateway do to values.

use serde_json::{Map, Value, json};

use super::definitions::Definitions;

type Object = Map<String, Value>;

/// The parameters of every query. They never reach the service.
const READ_LEVEL: [&str; 2] = ["read", "max_age_ms"];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Command,
    Query,
}

/// A variant of an enum, which JSON writes as `"name"` or `{"name":content}`.
pub(super) struct Variant<'a> {
    pub(super) name: &'a str,
    pub(super) description: Option<&'a str>,
    /// `None` for a unit variant.
    pub(super) content: Option<&'a Value>,
}

/// The variants, if this is the schema of an enum with serde's default representation.
pub(super) fn variants(schema: &Value) -> Option<Vec<Variant<'_>>> {
    let Some(options) = schema["oneOf"].as_array() else { return unit_variants(schema) };
    let options = options.iter().map(|option| unit_variants(option).or_else(|| Some(vec![tagged(option)?])));
    options.collect::<Option<Vec<_>>>().map(|lists| lists.into_iter().flatten().collect())
}

fn unit_variants(schema: &Value) -> Option<Vec<Variant<'_>>> {
    if let Some(name) = schema["const"].as_str() {
        return Some(vec![Variant { name, description: schema["description"].as_str(), content: None }]);
    }
    let names = schema["enum"].as_array()?.iter();
    names.map(|name| Some(Variant { name: name.as_str()?, description: None, content: None })).collect()
}

fn tagged(schema: &Value) -> Option<Variant<'_>> {
    let (name, content) = schema["properties"].as_object().filter(|tags| tags.len() == 1)?.iter().next()?;
    Some(Variant { name, description: schema["description"].as_str(), content: Some(content) })
}

/// The schema of the fields of a variant with this content. `None` if no request can express it.
pub(super) fn input(known: &Definitions, kind: Kind, content: Option<&Value>) -> Option<Object> {
    let Some(content) = content else {
        return Some(object(&json!({"type": "object", "properties": {}, "additionalProperties": false})));
    };
    let mut fields = object(known.resolve(&without_null(known.resolve(content))));
    if !fields.get("type").is_none_or(|only| types(only).contains(&"object")) {
        return None;
    }
    fields.insert("type".to_owned(), "object".into());
    if kind == Kind::Query {
        let required = fields.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
        if let Some(Value::Object(parameters)) = fields.get_mut("properties") {
            parameters.values_mut().for_each(|schema| *schema = without_null(schema));
            parameters
                .retain(|name, schema| !READ_LEVEL.contains(&&**name) && fits_url(known.resolve(schema)));
            required
                .iter()
                .filter_map(Value::as_str)
                .all(|name| parameters.contains_key(name))
                .then_some(())?;
        }
    }
    Some(fields)
}

fn fits_url(schema: &Value) -> bool {
    let types = types(&schema["type"]);
    types.is_empty() || types.iter().any(|name| !matches!(*name, "array" | "object" | "null"))
}

/// The schema of `T`, given that of `Option<T>`.
fn without_null(schema: &Value) -> Value {
    let mut rest = object(schema);
    rest.retain(|keyword, value| keyword != "default" || !value.is_null());
    if let [only, "null"] = types(&schema["type"])[..] {
        rest.insert("type".to_owned(), only.into());
    }
    if let Some([only, null]) = schema["anyOf"].as_array().map(Vec::as_slice)
        && is_null(null)
    {
        rest.shift_remove("anyOf");
        rest.extend(object(only));
    }
    rest.into()
}

/// The schema of a successful response. If `own` names variants of `response`, only those count.
pub(super) fn output(known: &Definitions, kind: Kind, response: &Value, own: &[&str]) -> Value {
    let mut bodies = Bodies { known, kind, seen: Vec::new(), found: Vec::new() };
    bodies.add(response, own);
    if bodies.found.is_empty() {
        bodies.push(&json!({}));
    }
    match <[Value; 1]>::try_from(bodies.found) {
        Ok([only]) => only,
        Err(several) => json!({"anyOf": several}),
    }
}

/// Collects the objects that HTTP sends for the values of a type.
struct Bodies<'a> {
    known: &'a Definitions,
    kind: Kind,
    /// The references that were followed. A variant can contain its own enum.
    seen: Vec<&'a Value>,
    found: Vec<Value>,
}

impl<'a> Bodies<'a> {
    fn add(&mut self, schema: &'a Value, own: &[&str]) {
        if let Some(reference) = schema.get("$ref") {
            if self.seen.contains(&reference) {
                return;
            }
            self.seen.push(reference);
        }
        let schema = self.known.resolve(schema);
        let is_own = |name: Option<&str>| own.is_empty() || name.is_some_and(|name| own.contains(&name));
        let options = schema["oneOf"].as_array().or(schema["anyOf"].as_array());
        if let (Kind::Command, Some(variants)) = (self.kind, variants(schema)) {
            variants.iter().filter(|it| is_own(Some(it.name))).for_each(|variant| self.add_reply(variant));
        } else if let (Some(options), None) = (options, schema.get("type")) {
            let name = |option: &'a Value| {
                let unit = option["const"].as_str();
                option["title"].as_str().or(unit).or_else(|| tagged(option).map(|variant| variant.name))
            };
            for option in options.iter().filter(|option| is_own(name(option))) {
                if is_null(option) { self.wrap(option) } else { self.add(option, &[]) }
            }
        } else {
            match types(&schema["type"])[..] {
                [] => self.push(&json!({})),
                ["null"] if self.kind == Kind::Command => self.push(&json!({})),
                ["object"] => self.push(schema),
                ref types if types.contains(&"object") => {
                    self.push(schema);
                    self.wrap(
                        &json!({"type": types.iter().filter(|it| **it != "object").collect::<Vec<_>>()}),
                    );
                }
                _ => self.wrap(schema),
            }
        }
    }

    /// A reply omits the name of its variant, except that of a tuple variant.
    fn add_reply(&mut self, variant: &Variant<'a>) {
        let Some(content) = variant.content else { return self.push(&json!({})) };
        // A tuple variant has the same schema as a variant with one tuple, so both forms are listed.
        if content.get("prefixItems").is_some() {
            self.push(&json!({"properties": {variant.name: content}, "required": [variant.name]}));
        }
        self.add(content, &[]);
    }

    /// What is no object becomes the field `value`.
    fn wrap(&mut self, value: &Value) {
        self.push(&json!({"properties": {"value": value}, "required": ["value"]}));
    }

    /// Adds an object with these fields, and with those that the server appends.
    fn push(&mut self, fields: &Value) {
        let whole = |text: &str| json!({"description": text, "type": "integer", "format": "uint64", "minimum": 0, "maximum": u64::MAX});
        let mut properties = object(&fields["properties"]);
        let revision = match self.kind {
            Kind::Command => "The revision at which the command was applied.",
            Kind::Query => "The revision of the state that was read.",
        };
        properties.insert("revision".to_owned(), whole(revision));
        if self.kind == Kind::Query {
            let age = whole("With `read=stale`: how old the state is at most, if the server knows it.");
            properties.insert("age_ms".to_owned(), age);
        }
        let mut required = fields["required"].as_array().cloned().unwrap_or_default();
        required.retain(|name| name != "revision");
        required.push("revision".into());
        let mut body = object(fields);
        body.retain(|keyword, _| keyword != "title" && keyword != "description");
        body.extend(object(&json!({"type": "object", "properties": properties, "required": required})));
        let body = Value::Object(body);
        if !self.found.contains(&body) {
            self.found.push(body);
        }
    }
}

/// The names in the keyword `type`.
fn types(keyword: &Value) -> Vec<&str> {
    let names = keyword.as_array().map_or(std::slice::from_ref(keyword), Vec::as_slice);
    names.iter().filter_map(Value::as_str).collect()
}

fn is_null(schema: &Value) -> bool {
    schema["type"] == "null"
}

/// The keywords of a schema. `true` has none.
fn object(schema: &Value) -> Object {
    schema.as_object().cloned().unwrap_or_default()
}

//! Collects the schemas of the API's types, and describes the bodies that have no such type.

use std::borrow::Cow;

use quorate_api::batch::{ATOMIC_KEY, FENCE_KEY};
use quorate_api::problem::Problem;
use quorate_api::service::MAX_FENCES;
use quorate_machine::delta::MAX_DELTAS_PER_ENTRY;
use schemars::generate::SchemaSettings;
use schemars::transform::RecursiveTransform;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde_json::{Map, Value, json};

use crate::http::route::MakeSchema;

/// A request may leave out a field that has a default, while a reply always has it. So there is
/// one generator for each direction.
pub(super) struct Schemas {
    requests: SchemaGenerator,
    replies: SchemaGenerator,
}

impl Schemas {
    pub(super) fn new() -> Self {
        let settings = SchemaSettings::draft2020_12()
            .with(|settings| settings.definitions_path = "/components/schemas".into());
        // The defaults of replies are only for reading those of other versions.
        let no_defaults = RecursiveTransform(|schema: &mut Schema| {
            if let Some(keywords) = schema.as_object_mut() {
                keywords.shift_remove("default");
            }
        });
        let mut replies = settings.clone().for_serialize().with_transform(no_defaults).into_generator();
        replies.subschema_for::<Problem>();
        Self { requests: settings.into_generator(), replies }
    }

    pub(super) fn request(&mut self, make: MakeSchema) -> Value {
        make(&mut self.requests).to_value()
    }

    pub(super) fn reply(&mut self, make: MakeSchema) -> Value {
        make(&mut self.replies).to_value()
    }

    /// Follows the reference in the schema of a request, if it is one.
    pub(super) fn resolve<'a>(&'a self, schema: &'a Value) -> &'a Value {
        let name = schema["$ref"].as_str().and_then(|target| target.rsplit('/').next());
        name.and_then(|name| self.requests.definitions().get(name)).unwrap_or(schema)
    }

    /// All types that the schemas refer to, sorted by name.
    pub(super) fn into_definitions(mut self) -> Map<String, Value> {
        let mut definitions = self.replies.take_definitions(true);
        for (name, schema) in self.requests.take_definitions(true) {
            let known = definitions.get(&name);
            debug_assert!(
                known.is_none_or(|known| *known == schema),
                "{name} differs in requests and replies"
            );
            definitions.insert(name, schema);
        }
        definitions.sort_keys();
        definitions
    }
}

/// Any JSON object.
pub(in crate::http) type Object = Map<String, Value>;

/// The parameters of a query whose fields are unknown.
pub(in crate::http) fn any_parameters(_: &mut SchemaGenerator) -> Schema {
    json_schema!({"type": "object"})
}

/// The body of a batch.
pub(in crate::http) enum Batch {}

impl JsonSchema for Batch {
    fn schema_name() -> Cow<'static, str> {
        "Batch".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let token = json!({"type": "integer", "minimum": 0});
        let list = json!({"type": "array", "items": token, "minItems": 1, "maxItems": MAX_FENCES});
        let fences = json!({"description": "The command's fencing tokens.", "anyOf": [token, list]});
        json_schema!({
            "type": "array",
            "maxItems": MAX_DELTAS_PER_ENTRY,
            "items": {
                "description": "One command, as `{SERVICE:{COMMAND:{FIELDS}}}`.",
                "type": "object",
                "minProperties": 1,
                "maxProperties": 3,
                "properties": {
                    (FENCE_KEY): fences,
                    (ATOMIC_KEY): {"description": "Makes the header `Quorate-Atomic` mandatory.", "type": "boolean"},
                },
                "additionalProperties": {
                    "type": "object",
                    "minProperties": 1,
                    "maxProperties": 1,
                    "additionalProperties": {"type": "object"},
                },
            },
            "examples": [[{"counter": {"add": {"name": "hits", "amount": 1}}}]],
        })
    }
}

/// The response to a batch.
pub(in crate::http) enum BatchReply {}

impl JsonSchema for BatchReply {
    fn schema_name() -> Cow<'static, str> {
        "BatchReply".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        json_schema!({
            "description": "One item for each command, in their order. A refused command does not undo the others, unless the batch is atomic.",
            "type": "array",
            "items": {"anyOf": [
                {
                    "description": "The command's reply.",
                    "type": "object",
                    "properties": {"revision": {"type": "integer", "minimum": 0}},
                    "required": ["revision"],
                },
                {
                    "description": "The command's error.",
                    "type": "object",
                    "properties": {"refused": generator.subschema_for::<Problem>()},
                    "required": ["refused"],
                },
            ]},
        })
    }
}

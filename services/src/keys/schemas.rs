//! The JSON Schemas of the types that implement `Serialize` and `Deserialize` by hand.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

use super::key::{Key, Keyed};
use super::value::Value;
use crate::{names, schemas};

impl JsonSchema for Key {
    fn schema_name() -> Cow<'static, str> {
        "Key".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        let name = |description: &str| {
            json_schema!({
                "description": description,
                "type": "string",
                "minLength": 1,
                "maxLength": names::MAX_NAME_BYTES,
            })
        };
        json_schema!({
            "type": "object",
            "properties": {
                "key": name("The name of a key of either kind."),
                "counter": name("The name of a counter, instead of `key`."),
                "register": name("The name of a register, instead of `key`."),
            },
            "oneOf": [{"required": ["key"]}, {"required": ["counter"]}, {"required": ["register"]}],
            "additionalProperties": false,
        })
    }
}

impl<T: JsonSchema> JsonSchema for Keyed<T> {
    fn inline_schema() -> bool {
        true
    }

    fn schema_name() -> Cow<'static, str> {
        format!("Keyed{}", T::schema_name()).into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let (mut schema, mut fields) = (Key::json_schema(generator), T::json_schema(generator));
        if let Some(required) = fields.remove("required") {
            schema.insert("required".to_owned(), required);
        }
        let own = schema.get_mut("properties").and_then(|own| own.as_object_mut());
        if let (Some(own), Some(more)) = (own, fields.get("properties").and_then(|more| more.as_object())) {
            own.extend(more.clone());
        }
        schema
    }
}

/// Narrows the schema of a [`Keyed`] to keys that can be counters.
pub(super) fn only_counter(schema: &mut Schema) {
    only(schema, "counter", "register");
}

/// Narrows the schema of a [`Keyed`] with a `value` to keys that can be registers.
pub(super) fn only_register(schema: &mut Schema) {
    only(schema, "register", "counter");
    if let Some(value) = schema.pointer_mut("/properties/value") {
        let binary = schemas::binary(&mut SchemaGenerator::default());
        *value =
            json_schema!({"description": "The text or bytes.", "anyOf": [{"type": "string"}, binary]}).into();
    }
}

fn only(schema: &mut Schema, kind: &str, other: &str) {
    schema.insert(
        "oneOf".to_owned(),
        ["key", kind].map(|field| json_schema!({"required": [field]}).to_value()).to_vec().into(),
    );
    if let Some(fields) = schema.get_mut("properties").and_then(|fields| fields.as_object_mut()) {
        fields.shift_remove(other);
    }
}

impl JsonSchema for Value {
    fn schema_name() -> Cow<'static, str> {
        "Value".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        // No limit on the length: a Redis client can store more than a command of this service.
        let text = String::json_schema(generator);
        json_schema!({
            "description": "The number of a counter, the text of a register, or bytes that are not UTF-8.",
            "anyOf": [i64::json_schema(generator), text, schemas::binary(generator)],
        })
    }
}

//! Shared by the services: the JSON Schemas of their types.
//!
//! The doc comments of commands, queries and their fields appear in the description of the API, so they
//! use the words of JSON, and have no links. A schema limits the characters of a text, where the service
//! limits its bytes.

use quorate_service::{Schemas, Service};
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};

/// The schemas of `S`, whose answers HTTP sends as `A`.
pub(crate) fn of<S, A>(summary: &str) -> Schemas
where
    S: Service<Command: JsonSchema, Reply: JsonSchema, Query: JsonSchema>,
    A: JsonSchema,
{
    let settings = || SchemaSettings::draft2020_12().with(|it| it.untagged_enum_variant_titles = true);
    let read = || settings().for_deserialize().into_generator();
    let written = || settings().for_serialize().into_generator();
    Schemas::new()
        .summary(summary)
        .command(read().into_root_schema_for::<S::Command>())
        .reply(written().into_root_schema_for::<S::Reply>())
        .query(read().into_root_schema_for::<S::Query>())
        .answer(written().into_root_schema_for::<A>())
}

/// For a field of the type `Option<String>` that is required.
pub(crate) fn text_or_null(generator: &mut SchemaGenerator) -> Schema {
    Option::<String>::json_schema(generator)
}

/// Bytes that are not UTF-8, as [`quorate_redis::readable`] writes them.
pub(crate) fn binary(_: &mut SchemaGenerator) -> Schema {
    json_schema!({
        "type": "object",
        "properties": {"base64": {"type": "string", "pattern": BASE64}},
        "required": ["base64"],
        "additionalProperties": false,
    })
}

/// Base64 with padding, in which the unused bits are 0.
const BASE64: &str = "^([A-Za-z0-9+/]{4})*([A-Za-z0-9+/][AQgw]==|[A-Za-z0-9+/]{2}[AEIMQUYcgkosw048]=)?$";

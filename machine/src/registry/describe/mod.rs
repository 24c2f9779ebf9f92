//! Describes the commands and queries of a service with JSON Schemas.
//!
//! The schema of each Rust type comes from [`Service::api_schemas`], or else from [`trace`]. [`forms`]
//! turns it into what HTTP accepts and sends.

mod definitions;
mod forms;
mod probe;
#[cfg(test)]
mod tests;
mod trace;

use std::any::TypeId;
use std::panic::catch_unwind;

use quorate_service::{Schemas, Service};
use serde_json::{Map, Value};

use self::definitions::Definitions;
use self::forms::{Kind, Variant};
use self::trace::{Fields, trace};
use super::params::is_path_word;

/// What a service offers over HTTP.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceDescription {
    /// The name in paths, such as `locks`.
    pub name: String,
    /// What the service is for.
    pub summary: Option<String>,
    /// The commands that `POST /v1/{service}/{command}` can express.
    pub commands: Vec<OperationDescription>,
    /// The queries that `GET /v1/{service}/{query}` can express.
    pub queries: Vec<OperationDescription>,
    /// The schemas to which others refer as `#/components/schemas/KEY`. Each key begins with the name of
    /// the service and a dot.
    pub definitions: Map<String, Value>,
}

/// A command or a query.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OperationDescription {
    /// The last segment of its path.
    pub name: String,
    /// The first sentence of `description`.
    pub summary: Option<String>,
    /// Its doc comment.
    pub description: Option<String>,
    /// The schema of an object: the body of a command, or the service's own parameters of a query.
    pub input: Value,
    /// The schema of a successful response, with the fields that the server adds.
    pub output: Value,
}

/// Describes `S` under the name `name`, unless it is internal.
pub(super) fn describe<S: Service>(name: &str) -> Option<ServiceDescription> {
    let mut schemas = catch_unwind(S::api_schemas).unwrap_or_default();
    if !S::HAS_ALL_API_SCHEMAS {
        schemas.command.get_or_insert_with(|| trace::<S::Command>(Fields::Closed));
        schemas.query.get_or_insert_with(|| trace::<S::Query>(Fields::Closed));
        let reply = schemas.reply.get_or_insert_with(|| trace::<S::Reply>(Fields::Open));
        // Answers need not implement `Deserialize`, so they cannot be traced themselves.
        if TypeId::of::<S::Answer>() == TypeId::of::<S::Reply>() {
            schemas.answer.get_or_insert_with(|| reply.clone());
        }
    }
    (!schemas.internal).then(|| from_schemas(name, schemas))
}

fn from_schemas(name: &str, schemas: Schemas) -> ServiceDescription {
    let mut known = Definitions::new(name);
    let [command, query, reply, answer] = [schemas.command, schemas.query, schemas.reply, schemas.answer]
        .map(|schema| known.import(schema.unwrap_or_default()));
    let mut commands = operations(&known, Kind::Command, &command, &reply, &schemas.reply_variants);
    let mut queries = operations(&known, Kind::Query, &query, &answer, &schemas.answer_variants);
    let used = commands.iter_mut().chain(&mut queries).flat_map(|it| [&mut it.input, &mut it.output]);
    let definitions = known.used_by(used);
    ServiceDescription { name: name.to_owned(), summary: schemas.summary, commands, queries, definitions }
}

/// Describes each variant of `request`. `pairs` names the variants of `response` that belong to it.
fn operations(
    known: &Definitions,
    kind: Kind,
    request: &Value,
    response: &Value,
    pairs: &[(String, String)],
) -> Vec<OperationDescription> {
    let operation = |variant: Variant<'_>| {
        if !is_path_word(variant.name) {
            return None;
        }
        let mut input = forms::input(known, kind, variant.content)?;
        input.shift_remove("title");
        let of_fields = input.shift_remove("description");
        let description = variant.description.or(of_fields.as_ref().and_then(Value::as_str));
        let own = pairs.iter().filter(|(name, _)| name == variant.name);
        let own: Vec<&str> = own.map(|(_, variant)| variant.as_str()).collect();
        Some(OperationDescription {
            name: variant.name.to_owned(),
            summary: description.map(first_sentence),
            description: description.map(str::to_owned),
            input: input.into(),
            output: forms::output(known, kind, response, &own),
        })
    };
    forms::variants(known.resolve(request)).into_iter().flatten().filter_map(operation).collect()
}

fn first_sentence(text: &str) -> String {
    let paragraph = text.split("\n\n").next().unwrap_or_default().replace('\n', " ");
    paragraph.split_once(". ").map_or_else(|| paragraph.clone(), |(first, _)| format!("{first}."))
}

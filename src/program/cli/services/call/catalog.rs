//! The services of a server, with the fields of their commands and queries, from its OpenAPI document.

use std::collections::BTreeSet;

use quorate_machine::Registry;
use quorate_machine::registry::OperationDescription;
use serde::Serialize;
use serde_json::{Map, Value, json};

use crate::cli::text::output::CliError;
use crate::nearest::nearest;

/// The types of JSON Schema. `number` includes `integer`.
const ALL_TYPES: [&str; 7] = ["string", "integer", "number", "boolean", "array", "object", "null"];
/// Maximum number of schemas that are read for one field. References can form a circle.
const MAX_SCHEMAS: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Command,
    Query,
}

impl Kind {
    pub(super) fn plural(self) -> &'static str {
        match self {
            Self::Command => "commands",
            Self::Query => "queries",
        }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Catalog {
    pub(super) services: Vec<Service>,
}

#[derive(Debug, Serialize)]
pub(super) struct Service {
    pub(super) name: String,
    pub(super) description: Option<String>,
    #[serde(skip)]
    commands: Vec<Operation>,
    #[serde(skip)]
    queries: Vec<Operation>,
}

/// A command or a query.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Operation {
    pub(super) name: String,
    pub(super) description: Option<String>,
    pub(super) fields: Vec<Field>,
    /// The types of any other fields; `None` if there can be none.
    #[serde(skip)]
    pub(super) others: Option<Types>,
    /// False if nothing but its name is known.
    #[serde(skip)]
    pub(super) is_described: bool,
}

#[derive(Debug, Clone, Serialize)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) description: Option<String>,
    pub(super) required: bool,
    pub(super) default: Option<Value>,
    #[serde(flatten)]
    pub(super) types: Types,
}

/// The values that a field takes.
#[derive(Debug, Clone, Default, Serialize)]
pub(super) struct Types {
    #[serde(rename = "types")]
    pub(super) names: BTreeSet<&'static str>,
    /// The texts that it takes, if it takes only some.
    pub(super) choices: Vec<String>,
}

impl Catalog {
    pub(super) fn read(document: &Value) -> Self {
        let definitions = document["components"]["schemas"].as_object().cloned().unwrap_or_default();
        let operations = |service: &str, method: &str| {
            let paths = document["paths"].as_object().into_iter().flatten();
            let own =
                paths.map(|(path, item)| (path, &item[method])).filter(|(_, it)| it["x-service"] == service);
            own.map(|(path, operation)| {
                let name = path.rsplit('/').next().unwrap_or_default();
                let description = text(&operation["description"]).or_else(|| text(&operation["summary"]));
                Operation::new(name, description, &input(operation), &definitions)
            })
            .collect()
        };
        let services = document["tags"].as_array().into_iter().flatten().filter_map(|tag| {
            let name = tag["x-service"].as_str()?;
            let (commands, queries) = (operations(name, "post"), operations(name, "get"));
            Some(Service { name: name.to_owned(), description: text(&tag["description"]), commands, queries })
        });
        Self { services: services.collect() }
    }

    /// The services of this program.
    pub(super) fn of(registry: &Registry) -> Self {
        let services = registry.describe().into_iter().map(|service| {
            let [commands, queries] = [service.commands, service.queries].map(|operations| {
                let operation = |it: OperationDescription| {
                    Operation::new(&it.name, text(&it.description.into()), &it.input, &service.definitions)
                };
                operations.into_iter().map(operation).collect()
            });
            Service { name: service.name, description: service.summary, commands, queries }
        });
        Self { services: services.collect() }
    }

    /// The service with this name. As in paths, `quorate-locks` means `locks`.
    pub(super) fn service(&self, name: &str) -> Result<&Service, CliError> {
        let find = |name: &str| self.services.iter().find(|service| service.name == name);
        find(name).or_else(|| find(name.strip_prefix("quorate-")?)).ok_or_else(|| {
            let known: Vec<&str> = self.services.iter().map(|service| &*service.name).collect();
            CliError::usage(format!("the server has no service `{name}`{}", suggestion(name, &known)))
        })
    }

    /// The operation with these names, or else one about which nothing is known.
    pub(super) fn guess(&self, service: &str, kind: Kind, name: &str) -> Operation {
        let known = self.service(service).and_then(|service| service.operation(kind, name));
        known.cloned().unwrap_or_else(|_| Operation {
            is_described: false,
            ..Operation::new(name, None, &json!({}), &Map::new())
        })
    }
}

impl Service {
    pub(super) fn operations(&self, kind: Kind) -> &[Operation] {
        match kind {
            Kind::Command => &self.commands,
            Kind::Query => &self.queries,
        }
    }

    pub(super) fn operation(&self, kind: Kind, name: &str) -> Result<&Operation, CliError> {
        let find = |kind| self.operations(kind).iter().find(|operation| operation.name == name);
        find(kind).ok_or_else(|| {
            let service = &self.name;
            let (noun, other, hint) = match kind {
                Kind::Command => ("command", Kind::Query, "a query: use `quorate query"),
                Kind::Query => ("query", Kind::Command, "a command: use `quorate call"),
            };
            if find(other).is_some() {
                return CliError::usage(format!("`{name}` is {hint} {service} {name}`"));
            }
            let known: Vec<&str> = self.operations(kind).iter().map(|operation| &*operation.name).collect();
            CliError::usage(format!("{service} has no {noun} `{name}`{}", suggestion(name, &known)))
        })
    }
}

/// The end of the error for an unknown name.
pub(super) fn suggestion(name: &str, known: &[&str]) -> String {
    match nearest(&name.to_lowercase().replace('-', "_"), known.iter().copied()) {
        Some(meant) => format!("; did you mean `{meant}`?"),
        None if known.is_empty() => "; it has none".to_owned(),
        None => format!("; it has: {}", known.join(", ")),
    }
}

/// The schema of the body of a command, or of the service's own parameters of a query.
fn input(operation: &Value) -> Value {
    if let Some(body) = operation.pointer("/requestBody/content/application~1json/schema") {
        return body.clone();
    }
    let (mut properties, mut required) = (Map::new(), Vec::new());
    // The parameters that all queries share are references, and so have no name.
    for parameter in operation["parameters"].as_array().into_iter().flatten() {
        let (Some(name), Some(schema)) = (parameter["name"].as_str(), parameter["schema"].as_object()) else {
            continue;
        };
        if parameter["explode"] == true {
            return schema.clone().into();
        }
        let mut schema = schema.clone();
        schema.insert("description".to_owned(), parameter["description"].clone());
        properties.insert(name.to_owned(), schema.into());
        required.extend((parameter["required"] == true).then_some(name));
    }
    json!({"properties": properties, "required": required, "additionalProperties": false})
}

impl Operation {
    pub(super) fn new(
        name: &str,
        description: Option<String>,
        input: &Value,
        known: &Map<String, Value>,
    ) -> Self {
        let field = |(name, schema): (&String, &Value)| Field {
            name: name.clone(),
            description: text(&schema["description"]),
            required: input["required"].as_array().is_some_and(|names| names.iter().any(|it| it == name)),
            default: schema.get("default").filter(|default| !default.is_null()).cloned(),
            types: Types::of(schema, known),
        };
        let fields = input["properties"].as_object().into_iter().flatten().map(field).collect();
        let others = &input["additionalProperties"];
        let others = (*others != false).then(|| Types::of(others, known));
        Self { name: name.to_owned(), description, fields, others, is_described: true }
    }
}

impl Types {
    fn of(schema: &Value, known: &Map<String, Value>) -> Self {
        let (mut types, mut takes_any_text, mut schemas) = (Self::default(), false, vec![schema]);
        for _ in 0..MAX_SCHEMAS {
            let Some(schema) = schemas.pop() else { break };
            let target =
                schema["$ref"].as_str().and_then(|reference| known.get(reference.rsplit('/').next()?));
            let options = schema["anyOf"].as_array().or(schema["oneOf"].as_array());
            if schema["type"].is_null() && (target.is_some() || options.is_some()) {
                schemas.extend(target.into_iter().chain(options.into_iter().flatten().rev()));
                continue;
            }
            let stated = one_or_more(&schema["type"]);
            let has = |name: &str| schema["type"].is_null() || stated.iter().any(|stated| stated == name);
            types.names.extend(ALL_TYPES.into_iter().filter(|name| has(name)));
            let choices = one_or_more(schema.get("enum").unwrap_or(&schema["const"]));
            let choices: Vec<String> = choices.iter().filter_map(Value::as_str).map(str::to_owned).collect();
            takes_any_text |= has("string") && choices.is_empty();
            types.choices.extend(choices);
        }
        if takes_any_text {
            types.choices.clear();
        }
        types
    }

    /// The types other than `null`.
    pub(super) fn of_values(&self) -> Vec<&'static str> {
        self.names.iter().copied().filter(|name| *name != "null").collect()
    }
}

fn one_or_more(value: &Value) -> &[Value] {
    value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice)
}

/// A description in one line.
fn text(value: &Value) -> Option<String> {
    value.as_str().map(|text| Vec::from_iter(text.split_whitespace()).join(" "))
}

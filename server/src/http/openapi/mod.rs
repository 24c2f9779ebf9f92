//! Builds the OpenAPI 3.1 description from the table of routes and the registered services.
//!
//! `quorate call`, the dashboard's forms and the HTTP reference read it. They rely on this: an
//! operation of a service has `x-service`; its own fields are inline; and the parameters that many
//! operations share are references.

mod parameters;
mod problems;
pub(super) mod schemas;

use quorate_api::{headers, paths};
use quorate_machine::Registry;
use quorate_machine::access::Level;
use quorate_machine::registry::{OperationDescription, ServiceDescription};
use quorate_service::Service as _;
use quorate_services::keys::Keys;
use quorate_services::kv::Kv;
use quorate_services::locks::Locks;
use quorate_services::queues::Queues;
use quorate_services::schedules::Schedules;
use serde_json::{Map, Value, json};

use self::schemas::Schemas;
use super::route::{About, Needs, Reply, Route};

const INTRODUCTION: &str = "The HTTP API of a Quorate server. A command is `POST /v1/SERVICE/COMMAND` with a \
    JSON body, and a query is `GET /v1/SERVICE/QUERY` with parameters. Unknown or repeated fields get 400. \
    `x-permission` says what an operation needs in a secured cluster; other clusters need no token. A \
    permission that is limited to some names is enough for requests about these names.";

/// Describes `routes`, and each command and query of the services.
pub(super) fn document(routes: &[Route], registry: &Registry) -> Value {
    let (mut schemas, mut items, mut tags) = (Schemas::new(), Paths::default(), Vec::new());
    for route in routes {
        tags.push(json!({"name": route.about.tag}));
        items.add(route.path, route.method_name(), route_operation(route, &mut schemas));
    }
    tags.dedup();
    let mut definitions = schemas.into_definitions();
    problems::list_codes(&mut definitions);
    for service in registry.describe() {
        let full_name = registry.resolve(&service.name).map_or(&*service.name, |found| found.name());
        for (method, operations) in [("POST", &service.commands), ("GET", &service.queries)] {
            for described in operations {
                let operation = service_operation(&service, full_name, described, method == "POST");
                items.add(&paths::service(&service.name, &described.name), method, operation);
            }
        }
        let tag = json!({"name": service.name, "description": service.summary, "x-service": service.name});
        tags.push(without_nulls(tag));
        definitions.extend(service.definitions);
    }
    json!({
        "openapi": "3.1.0",
        "info": {"title": "Quorate", "version": env!("CARGO_PKG_VERSION"), "description": INTRODUCTION},
        "security": [{"token": []}, {"certificate": []}],
        "tags": tags,
        "paths": items.0,
        "components": {
            "securitySchemes": {
                "token": {"type": "http", "scheme": "bearer", "description": "A token from `quorate token create`."},
                "certificate": {"type": "mutualTLS", "description": "A certificate of the cluster."},
            },
            "parameters": parameters::shared(),
            "headers": parameters::response_headers(),
            "responses": {"Problem": {
                "description": "An error. Its `outcome` says whether a command may have been applied.",
                "content": {(headers::PROBLEM_JSON): {"schema": {"$ref": "#/components/schemas/Problem"}}},
            }},
            "schemas": definitions,
        },
    })
}

/// The operations by path and method.
#[derive(Default)]
struct Paths(Map<String, Value>);

impl Paths {
    fn add(&mut self, path: &str, method: &str, mut operation: Value) {
        for statuses in ["4XX", "5XX"] {
            operation["responses"][statuses] = json!({"$ref": "#/components/responses/Problem"});
        }
        let item = self.0.entry(path).or_insert_with(|| json!({"parameters": parameters::of_path(path)}));
        item[method.to_lowercase()] = without_nulls(operation);
    }
}

fn route_operation(route: &Route, schemas: &mut Schemas) -> Value {
    let About { tag, id, text, guide, params, body, reply } = route.about;
    let shared: &[&str] = match (route.method_name(), route.path) {
        ("POST", paths::SERVICE) => parameters::OF_COMMAND,
        ("GET", paths::SERVICE) | (_, paths::KV_GET_MANY | paths::BATCH_READ) => parameters::OF_QUERY,
        (_, paths::BATCH) => parameters::OF_BATCH,
        (_, paths::WATCH) => parameters::OF_WATCH,
        _ => &[],
    };
    let fields = params.map(|make| schemas.request(make)).unwrap_or_default();
    let body = body.map(|make| {
        let schema = schemas.request(make);
        request_body(&schema, schemas.resolve(&schema))
    });
    let responses = match reply {
        Reply::Text => json!({"200": response("Success.", "text/plain", &json!({"type": "string"}), shared)}),
        Reply::Events => {
            let text = "A stream without an end. Each event has its position as `id`, its topic as `event`, and \
                        JSON as `data`. Without events, the server sends an `id` every 5 s.";
            json!({"200": response(text, "text/event-stream", &json!({"type": "string"}), shared)})
        }
        Reply::Lines => {
            json!({"200": response("One JSON object on each line.", quorate_api::headers::JSON_LINES, &json!({"type": "string"}), shared)})
        }
        Reply::Json(make) => json!({"200": response("Success.", JSON, &schemas.reply(make), shared)}),
        Reply::MaybeCreated(make) => json!({
            "200": response("It already exists.", JSON, &schemas.reply(make), shared),
            "201": response("It is new.", JSON, &schemas.reply(make), shared),
        }),
    };
    let permission = match route.needs {
        Needs::Nothing => "none",
        Needs::Token => "token",
        Needs::Write => "SERVICE=write",
        Needs::Checked if route.method_name() == "GET" => "SERVICE=read",
        Needs::Checked if [paths::KV_GET_MANY, paths::BATCH_READ].contains(&route.path) => "SERVICE=read",
        Needs::Checked => "SERVICE=write",
        Needs::Cluster(Level::Read) => "cluster=read",
        Needs::Cluster(Level::Write) => "cluster=write",
        Needs::Cluster(Level::Admin) => "cluster=admin",
    };
    json!({
        "operationId": id,
        "tags": [tag],
        "summary": text.find(". ").map_or(text, |end| &text[..=end]),
        "description": text.contains(". ").then_some(text),
        "x-guide": guide,
        "x-permission": permission,
        "security": (route.needs == Needs::Nothing).then(|| json!([{}, {"token": []}])),
        "parameters": parameters::list(&fields, shared),
        "requestBody": body,
        "responses": responses,
    })
}

fn service_operation(
    service: &ServiceDescription,
    full_name: &str,
    operation: &OperationDescription,
    is_command: bool,
) -> Value {
    let OperationDescription { name, summary, description, input, output, .. } = operation;
    let (shared, fields) =
        if is_command { (parameters::OF_COMMAND, &Value::Null) } else { (parameters::OF_QUERY, input) };
    // The names of services and of their operations have no capitals, so these ids are unique.
    let has_twin = !is_command && service.commands.iter().any(|command| command.name == *name);
    let suffix = if has_twin { "_Query" } else { "" };
    json!({
        "operationId": format!("{}_{name}{suffix}", service.name),
        "tags": [service.name],
        "summary": summary,
        "description": description.as_ref().filter(|_| description != summary),
        "x-service": service.name,
        "x-permission": service_permission(full_name, name, is_command),
        "parameters": parameters::list(fields, shared),
        "requestBody": is_command.then(|| request_body(input, input)),
        "responses": {"200": response("Success.", JSON, output, shared)},
    })
}

/// The permission for a command or a query. Only services with reserved names can state other
/// needs than the usual ones (`Service::command_needs`).
fn service_permission(service: &str, name: &str, is_command: bool) -> String {
    let level = match (service, name) {
        (Locks::NAME, "force_release" | "force_revoke") => "admin",
        (Locks::NAME, "lease_counters") => return "counter=read".to_owned(),
        (Locks::NAME, "lease_registers") => return "register=read".to_owned(),
        (Keys::NAME | Kv::NAME, "get") => "read",
        _ if is_command => "write",
        _ => "read",
    };
    match service {
        Keys::NAME => format!("counter={level} or register={level}"),
        Kv::NAME => format!("counter={level} and register={level}"),
        Queues::NAME | Schedules::NAME => format!("jobs={level}"),
        _ => format!("{service}={level}"),
    }
}

const JSON: &str = "application/json";

/// Describes a body. `target` is `schema`, or what it refers to. An empty body stands for `{}`.
fn request_body(schema: &Value, target: &Value) -> Value {
    let is_required = target["type"] != "object"
        || ["required", "oneOf", "anyOf"].iter().any(|key| target.get(key).is_some());
    json!({"required": is_required, "content": {(JSON): {"schema": schema}}})
}

/// Describes a successful response to a request with the `shared` parameters.
fn response(description: &str, content_type: &str, schema: &Value, shared: &[&str]) -> Value {
    let headers = parameters::headers_of_response(shared);
    json!({"description": description, "headers": headers, "content": {(content_type): {"schema": schema}}})
}

/// Removes the fields of an object that are `null`, which OpenAPI does not allow.
fn without_nulls(mut object: Value) -> Value {
    if let Some(fields) = object.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

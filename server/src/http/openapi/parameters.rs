//! The parameters in URLs and the headers.

use quorate_api::paths;
use quorate_api::service::FENCED_QUERY;
use serde_json::{Map, Value, json};

use crate::pipeline::MAX_SEQUENCE;

// Keys of `shared`.
pub(super) const OF_COMMAND: &[&str] = &[
    "Session",
    "Sequence",
    "Acked",
    "Copies",
    "Fence",
    "Fenced",
    "IdempotencyKey",
    "StandardIdempotencyKey",
];
pub(super) const OF_BATCH: &[&str] = &[
    "Session",
    "Sequences",
    "Acked",
    "Copies",
    "Fence",
    "Atomic",
    "IdempotencyKey",
    "StandardIdempotencyKey",
];
pub(super) const OF_QUERY: &[&str] = &["Read", "MaxAge"];
pub(super) const OF_WATCH: &[&str] = &["LastEventId", "Prefer"];

/// The server removes these from the URL, so a query's fields with the same names are never set.
const TAKEN: [&str; 3] = ["read", "max_age_ms", "ints"];
const CLUSTER_ID: &str = "^[0-9a-f]{32}$";

/// The parameters that many operations share, for `components`.
pub(super) fn shared() -> Value {
    let parameter = |place: &str, name: &str, schema: Value, description: &str| json!({"name": name, "in": place, "description": description, "schema": schema});
    let whole = |minimum: u64| json!({"type": "integer", "format": "uint64", "minimum": minimum, "maximum": u64::MAX});
    let text = |pattern: &str| json!({"type": "string", "pattern": pattern});
    json!({
        "Read": parameter("query", "read", json!({"enum": ["linearizable", "lease", "stale"]}),
            "How recent the answer must be. `linearizable`, the default: it includes every write that was \
             acknowledged before the request. For that, the primary asks a quorum (ReadIndex). `lease`: the same \
             without asking a quorum. This requires that the servers' clocks run at about the same speed. `stale`: \
             the state of this server, which may be old; `age_ms` in the answer says how old."),
        "MaxAge": parameter("query", "max_age_ms", whole(0),
            "With `read=stale`: if the state is older, the server asks the primary first."),
        "Ints": parameter("query", "ints", json!({"enum": ["number", "string"]}),
            "With `string`, the response contains strings where its schema says integers. This is for languages \
             such as JavaScript that round large integers."),
        "Fenced": parameter("query", FENCED_QUERY, json!({"type": "boolean", "const": true}),
            "Makes the header `Quorate-Fence` mandatory. The value may be left out, as in `?fenced`."),
        "Session": parameter("header", "Quorate-Session", whole(1),
            "The id of the session. It needs `Quorate-Sequence`, and makes the command safe to repeat."),
        "Sequence": parameter("header", "Quorate-Sequence",
            json!({"type": "integer", "format": "uint64", "minimum": 1, "maximum": MAX_SEQUENCE}),
            "The number of this command in its session, from 1."),
        "Sequences": parameter("header", "Quorate-Sequence", text("^([0-9]+|[0-9]+-[0-9]+(,[0-9]+-[0-9]+)*)$"),
            "A batch uses one number for each command. The header has the first one, or lists all as ranges, such \
             as `5-8,10-10`. With a list, the commands are independent. An atomic batch uses one number."),
        "Acked": parameter("header", "Quorate-Acked", whole(0),
            "The client has received all replies up to this number, so the servers can delete them. Without a \
             session, it has no effect."),
        "Copies": parameter("header", "Quorate-Copies", text("^(all|[1-9][0-9]*)$"),
            "A number, or `all`: the reply waits until that many voters have the command on disk."),
        "Fence": parameter("header", "Quorate-Fence", json!({"anyOf": [whole(0), text("^[0-9]+( *, *[0-9]+)+$")]}),
            "A fencing token, or up to 16 as in `5,9`: the command is applied only while all these grants are held."),
        "Atomic": parameter("header", "Quorate-Atomic", json!({"type": "boolean"}),
            "With `true`, the batch applies all its commands or none. It may have 1,024. A refusal is 409, and \
             names the command in `index`, `service` and `command`."),
        "IdempotencyKey": parameter("header", "Quorate-Idempotency-Key", text("^[!-~]([ -~]{0,254}[!-~])?$"),
            "For a command or an atomic batch: a repeat with this key gets the first replies, and changes nothing. \
             The key lasts for `idempotency-ttl`, by default 24 hours."),
        "StandardIdempotencyKey": parameter("header", "Idempotency-Key", text("^[!-~]([ -~]{0,254}[!-~])?$"),
            "The standard name of `Quorate-Idempotency-Key`. The key may be in quotes. A batch that is not atomic \
             gets 400 with it, unless it is in a session. A session's retry may have another key, or none."),
        "Cluster": parameter("header", "Quorate-Cluster", text(CLUSTER_ID),
            "The id of the cluster. Every response has it. If a request has the id of another cluster, the server \
             refuses it."),
        "LastEventId": parameter("header", "Last-Event-ID", json!({"$ref": "#/components/schemas/Position"}),
            "For a watch: the `id` of the last event that the client has received. It overrides `from`."),
        "Prefer": parameter("header", "Prefer", json!({"type": "string"}),
            "For a watch: `keep-alive=1` asks for a keep-alive every second. `Preference-Applied` confirms it."),
    })
}

/// The headers of responses, for `components`.
pub(super) fn response_headers() -> Value {
    json!({
        "Cluster": {
            "description": "The id of the cluster.",
            "required": true,
            "schema": {"type": "string", "pattern": CLUSTER_ID},
        },
        "Replayed": {
            "description": "Present if the response repeats the first replies of its idempotency key.",
            "schema": {"type": "boolean", "const": true},
        },
        "Copies": {
            "description": "If the request has this header: how many voters have the command on disk.",
            "schema": {"type": "integer", "minimum": 1},
        },
    })
}

/// The headers of the response to a request with the `shared` parameters.
pub(super) fn headers_of_response(shared: &[&str]) -> Map<String, Value> {
    let optional =
        [("Copies", "Quorate-Copies", "Copies"), ("IdempotencyKey", "Idempotent-Replayed", "Replayed")];
    let wanted = optional.into_iter().filter(|(parameter, ..)| shared.contains(parameter));
    let headers =
        [("Quorate-Cluster", "Cluster")].into_iter().chain(wanted.map(|(_, name, key)| (name, key)));
    headers
        .map(|(name, key)| (name.to_owned(), json!({"$ref": format!("#/components/headers/{key}")})))
        .collect()
}

/// The parameters that all methods of a path have.
pub(super) fn of_path(path: &str) -> Vec<Value> {
    let names = path.split('/').filter_map(|segment| segment.strip_prefix('{')?.strip_suffix('}'));
    let in_path = names.map(|name| {
        let schema = match name {
            "id" => json!({"type": "integer", "format": "uint64", "minimum": 1}),
            _ => json!({"type": "string"}),
        };
        json!({"name": name, "in": "path", "required": true, "schema": schema})
    });
    let ints = path.starts_with(paths::API).then(|| reference("Ints"));
    in_path.chain(ints).chain([reference("Cluster")]).collect()
}

/// The parameters of an operation: one for each property of the object `fields`, and then the
/// `shared` ones. `None` if there are none.
pub(super) fn list(fields: &Value, shared: &[&str]) -> Option<Vec<Value>> {
    let properties = fields["properties"].as_object().into_iter().flatten();
    let mut list = Vec::new();
    for (name, schema) in properties.filter(|(name, _)| !TAKEN.contains(&name.as_str())) {
        let is_required = fields["required"].as_array().is_some_and(|names| names.iter().any(|n| n == name));
        let (mut parameter, mut schema) =
            (json!({"name": name, "in": "query", "required": is_required}), schema.clone());
        if let Some(description) =
            schema.as_object_mut().and_then(|schema| schema.shift_remove("description"))
        {
            parameter["description"] = description;
        }
        parameter["schema"] = not_null(schema);
        list.push(parameter);
    }
    if fields["type"] == "object" && fields["properties"].is_null() && fields["additionalProperties"] != false
    {
        // The names are unknown. In OpenAPI, each field of an object is a parameter of its own.
        let schema = json!({"type": "object", "additionalProperties": {"type": "string"}});
        let description = "The fields of the query, each as a parameter.";
        list.push(json!({"name": "fields", "in": "query", "explode": true, "description": description, "schema": schema}));
    }
    list.extend(shared.iter().map(|key| reference(key)));
    (!list.is_empty()).then_some(list)
}

/// A URL has no `null`: an optional parameter is left out.
fn not_null(mut schema: Value) -> Value {
    if let Some([only, null]) = schema["type"].as_array().map(Vec::as_slice)
        && null == "null"
    {
        schema["type"] = only.clone();
    }
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|key, value| key != "default" || !value.is_null());
    }
    schema
}

fn reference(key: &str) -> Value {
    json!({"$ref": format!("#/components/parameters/{key}")})
}

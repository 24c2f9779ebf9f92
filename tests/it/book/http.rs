//! The checked-in OpenAPI description, and the tables of the HTTP reference that are made from it.

use std::collections::BTreeSet;

use quorate_harness::Cluster;
use regex::{Captures, Regex};
use serde_json::Value;

use super::{SOURCES, check_page, read, root};

#[tokio::test]
async fn the_openapi_description_and_the_http_reference_are_current() {
    let cluster = Cluster::start(1).await;
    let api = cluster.http.json(&format!("{}/v1/openapi.json", cluster.url("S1"))).await.expect("JSON");
    check_page("openapi.json", &(indented(&api, 0) + "\n"));
    let page = read(&root().join(SOURCES).join("reference/http.md"));
    let marked = Regex::new(r"(?s)(<!-- table: (.+?) -->\n).*?(<!-- end -->)").expect("a pattern");
    let page = marked.replace_all(&page, |found: &Captures<'_>| {
        format!("{}\n{}\n{}", &found[1], table(&api, &found[2]), &found[3])
    });
    check_page("http.md", &page);

    let mut ids = BTreeSet::new();
    for (request, operation) in operations(&api) {
        assert!(ids.insert(text(&operation["operationId"])), "{request} needs an id of its own");
        assert!(text(&operation["summary"]).ends_with('.'), "{request} needs a summary");
        assert!(page.contains(&format!("`{request}`")), "the reference needs a table with {request}");
    }
    let (all, source) = (api.to_string(), read(&root().join("api/src/problem.rs")));
    let found = |pattern: &str, text: &str| -> Vec<String> {
        Regex::new(pattern).expect("a pattern").captures_iter(text).map(|found| found[1].to_owned()).collect()
    };
    for target in found(r##""\$ref":"#?([^"]*)""##, &all) {
        assert!(api.pointer(&target).is_some(), "there is no {target}");
    }
    assert_eq!(found(r"(\[`[^`]*`\])", &all), [""; 0], "links to Rust items mean nothing in the description");
    let listed = list(&api["components"]["schemas"]["Problem"]["properties"]["code"]["oneOf"]);
    let listed: BTreeSet<String> = listed.map(|code| text(&code["const"])).collect();
    assert_eq!(listed, found(r#"pub const \w+: &str = "(\w+)""#, &source).into_iter().collect());
}

/// Formats JSON for readable diffs. A short value stays on one line.
fn indented(value: &Value, depth: usize) -> String {
    let (compact, inner) = (value.to_string(), |value| indented(value, depth + 1));
    let (open, close, items): (_, _, Vec<String>) = match value {
        _ if compact.len() <= 120 => return compact,
        Value::Array(items) => ('[', ']', items.iter().map(inner).collect()),
        Value::Object(fields) => {
            ('{', '}', fields.iter().map(|(key, value)| format!("{key:?}: {}", inner(value))).collect())
        }
        _ => return compact,
    };
    let margin = "  ".repeat(depth);
    format!("{open}\n{margin}  {}\n{margin}{close}", items.join(&format!(",\n{margin}  ")))
}

/// Makes the table that a marker names.
fn table(api: &Value, name: &str) -> String {
    let shared = entries(&api["components"]["parameters"]).map(|(_, parameter)| parameter);
    let problem = &api["components"]["schemas"]["Problem"]["properties"];
    match name.split_once(' ').unwrap_or((name, "")) {
        ("tag", tag) => requests(api, tag),
        ("services", _) => {
            let section = |tag: &Value| {
                let name = text(&tag["name"]);
                format!("### `{name}`\n\n{}\n\n{}", text(&tag["description"]), requests(api, &name))
            };
            Vec::from_iter(list(&api["tags"]).filter(|tag| tag["x-service"].is_string()).map(section))
                .join("\n")
        }
        ("shared", place) => parameters(place, shared.filter(|parameter| parameter["in"] == place)),
        ("parameters", path) => parameters("query", own_parameters(&api["paths"][path]["get"])),
        ("problem", _) => {
            let row = |(name, field): (&String, &Value)| [format!("`{name}`"), text(&field["description"])];
            markdown(["field", "meaning"], entries(problem).map(row))
        }
        ("codes", _) => {
            let row = |code: &Value| {
                let statuses = Vec::from_iter(list(&code["x-statuses"]).map(Value::to_string)).join(", ");
                [statuses, format!("`{}`", text(&code["const"])), text(&code["description"])]
            };
            markdown(["status", "code", "meaning"], list(&problem["code"]["oneOf"]).map(row))
        }
        _ => panic!("there is no table {name}"),
    }
}

fn requests(api: &Value, tag: &str) -> String {
    let tagged = operations(api).filter(|(_, operation)| operation["tags"][0] == tag);
    let rows = tagged.map(|(request, operation)| {
        let fields = match operation.pointer("/requestBody/content/application~1json/schema") {
            Some(body) => fields(api, body),
            None => names(
                own_parameters(operation).map(|field| (text(&field["name"]), field["required"] == true)),
            ),
        };
        let mut effect = text(operation.get("description").unwrap_or(&operation["summary"]));
        if let Some(page) = operation["x-guide"].as_str() {
            effect += &format!(" [Details](../{page})");
        }
        let permission = match text(&operation["x-permission"]) {
            permission if permission.contains('=') => format!("`{}`", permission.replace(" or ", "` or `")),
            word => word,
        };
        [format!("`{request}`"), fields, permission, effect]
    });
    markdown(["request", "fields", "needs", "effect"], rows)
}

fn parameters<'a>(place: &str, parameters: impl Iterator<Item = &'a Value>) -> String {
    let rows = parameters.map(|field| [format!("`{}`", text(&field["name"])), text(&field["description"])]);
    markdown([if place == "header" { "header" } else { "parameter" }, "meaning"], rows)
}

/// The fields of a body: those of an object, or those of each variant of an enum.
fn fields(api: &Value, schema: &Value) -> String {
    if let Some(target) = schema["$ref"].as_str() {
        return fields(api, api.pointer(&target[1..]).expect("a schema"));
    }
    if schema.get("properties").is_none() {
        let variants = list(&schema["oneOf"]).flat_map(|variant| entries(&variant["properties"]));
        let variants = variants.map(|(name, variant)| format!("`{name}` {{{}}}", fields(api, variant)));
        return Vec::from_iter(variants).join(" or ");
    }
    let is_required = |name: &String| list(&schema["required"]).any(|required| required == name);
    names(entries(&schema["properties"]).map(|(name, _)| (name.clone(), is_required(name))))
}

/// Joins the names of fields, and marks those that are not required.
fn names(fields: impl Iterator<Item = (String, bool)>) -> String {
    let names = fields.map(|(name, is_required)| format!("`{name}`{}", if is_required { "" } else { "?" }));
    Vec::from_iter(names).join(", ")
}

/// All operations, each with its method and path.
fn operations(api: &Value) -> impl Iterator<Item = (String, &Value)> {
    entries(&api["paths"]).flat_map(|(path, item)| {
        let methods = entries(item).filter(|(key, _)| *key != "parameters");
        methods.map(move |(method, operation)| (format!("{} {path}", method.to_uppercase()), operation))
    })
}

/// The parameters of an operation, without the shared ones and the placeholder for unknown ones.
fn own_parameters(operation: &Value) -> impl Iterator<Item = &Value> {
    list(&operation["parameters"]).filter(|field| field["name"].is_string() && field["explode"].is_null())
}

fn markdown<const N: usize>(head: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| format!("| {} |\n", row.map(|cell| cell.replace('|', "\\|")).join(" | ")));
    format!("| {} |\n|{}\n{}", head.join(" | "), "---|".repeat(N), String::from_iter(rows))
}

/// A string on one line; empty for other values.
fn text(value: &Value) -> String {
    Vec::from_iter(value.as_str().unwrap_or_default().split_whitespace()).join(" ")
}

fn list(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

fn entries(value: &Value) -> impl Iterator<Item = (&String, &Value)> {
    value.as_object().into_iter().flatten()
}

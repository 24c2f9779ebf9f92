//! Checks the description of the services against the requests and replies of the golden scripts.

use std::collections::BTreeSet;
use std::fs;

use quorate_machine::registry::{OperationDescription, ServiceDescription};
use quorate_service::Service as _;
use serde_json::{Map, Value, json};

use super::head_start::HeadStart;
use super::registry;

/// Whether `value` matches `schema`. Unlike a usual validator, this also rejects a field that the schema
/// allows but does not describe, and a keyword that it does not know.
fn fits(service: &ServiceDescription, schema: &Value, value: &Value) -> bool {
    let fits = |schema: &Value, value: &Value| fits(service, schema, value);
    let list = |list: &Value| list.as_array().cloned().unwrap_or_else(|| vec![list.clone()]);
    let whole = |number: &Value| number.as_number().and_then(serde_json::Number::as_i128);
    let length = value.as_str().map(|text| text.chars().count()).or(value.as_array().map(Vec::len));
    let length = length.map(|length| length as i128);
    let (mut fields, mut items) =
        (value.as_object().into_iter().flatten(), value.as_array().into_iter().flatten());
    schema.as_object().unwrap().iter().all(|(keyword, rule)| match keyword.as_str() {
        "$ref" => fits(&service.definitions[rule.as_str().unwrap().rsplit('/').next().unwrap()], value),
        "type" => list(rule).contains(&type_of(value).into()),
        "const" | "enum" => list(rule).contains(value),
        "anyOf" => list(rule).iter().any(|option| fits(option, value)),
        "oneOf" => list(rule).iter().filter(|option| fits(option, value)).count() == 1,
        "properties" => fields.all(|(name, field)| rule.get(name).is_some_and(|rule| fits(rule, field))),
        "required" => list(rule).iter().all(|name| value.get(name.as_str().unwrap()).is_some()),
        "items" => items.all(|item| fits(rule, item)),
        "prefixItems" => list(rule).iter().zip(&mut items).all(|(rule, item)| fits(rule, item)),
        "minimum" => whole(value).is_none_or(|number| Some(number) >= whole(rule)),
        "maximum" => whole(value).is_none_or(|number| Some(number) <= whole(rule)),
        "minLength" | "minItems" => length.is_none() || length >= whole(rule),
        "maxLength" | "maxItems" => length <= whole(rule),
        "additionalProperties" | "default" | "description" | "format" | "pattern" => true,
        other => panic!("unknown keyword {other} in {schema}"),
    })
}

fn type_of(value: &Value) -> &'static str {
    match value {
        Value::Null => "null",
        Value::Bool(_) => "boolean",
        Value::Number(number) if number.is_f64() => "number",
        Value::Number(_) => "integer",
        Value::String(_) => "string",
        Value::Array(_) => "array",
        Value::Object(_) => "object",
    }
}

/// The requests of all scripts, without `> `, each with the first line of its result.
fn exchanges() -> Vec<(String, String)> {
    let mut exchanges = Vec::new();
    for file in fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/src/testdata")).unwrap() {
        let text = fs::read_to_string(file.unwrap().path()).unwrap();
        for (script, results) in text.split("\n\n").filter_map(|block| block.split_once("\n---\n")) {
            let is_setting = |line: &&str| {
                ["SESSION", "PRINCIPAL", "FENCE", "TIME", "OUTAGE"].iter().any(|word| line.starts_with(word))
            };
            let requests =
                script.lines().filter_map(|line| line.strip_prefix("> ")).filter(|it| !is_setting(it));
            let results = results.lines().filter(|line| !line.starts_with(' '));
            exchanges
                .extend(requests.zip(results).map(|(request, result)| (expanded(request), expanded(result))));
        }
    }
    exchanges
}

/// Replaces `<x*3>` by `xxx`, and a number from an earlier reply, such as `$job/token`, by 1.
fn expanded(line: &str) -> String {
    if let Some((before, rest)) = line.split_once('<')
        && let Some((run, after)) = rest.split_once('>')
        && let Some((text, count)) = run.split_once('*')
    {
        return expanded(before) + &text.repeat(count.parse().unwrap()) + &expanded(after);
    }
    let Some((before, rest)) = line.split_once('$') else { return line.to_owned() };
    format!("{before}1{}", expanded(rest.trim_start_matches(|c: char| c.is_alphanumeric() || c == '/')))
}

/// The parameters of a URL as JSON. Those that are described as texts stay texts.
fn parameters(query: &OperationDescription, url: &str) -> Value {
    let typed = |(name, text): (&str, &str)| {
        let parsed = text.parse().ok().filter(|_| query.input["properties"][name]["type"] != "string");
        (name.to_owned(), parsed.unwrap_or_else(|| json!(text)))
    };
    url.split('&').filter_map(|pair| pair.split_once('=')).map(typed).collect::<Map<_, _>>().into()
}

#[test]
fn each_accepted_request_and_its_reply_match_their_schemas() {
    let services = registry().describe();
    let mut checked = BTreeSet::new();
    for (request, result) in exchanges() {
        let (Some((method @ ("POST" | "GET"), rest)), Some(reply)) =
            (request.split_once(' '), result.strip_prefix("200 "))
        else {
            continue;
        };
        let (path, fields) = rest.split_once([' ', '?']).unwrap_or((rest, ""));
        let (service, name) = path.split_once('/').unwrap();
        if service == HeadStart::NAME {
            continue;
        }
        let service = services.iter().find(|it| it.name == service.trim_start_matches("quorate-")).unwrap();
        let operations = if method == "GET" { &service.queries } else { &service.commands };
        let operation = operations.iter().find(|it| it.name == name).unwrap();
        let mut reply: Value = reply.parse().unwrap();
        let fields = if method == "GET" {
            // The scripts do not add it to answers.
            reply["revision"] = 1.into();
            parameters(operation, fields)
        } else if fields.is_empty() {
            json!({})
        } else {
            fields.parse().unwrap()
        };
        assert!(fits(service, &operation.input, &fields), "{request:.300}\n{}", operation.input);
        assert!(
            fits(service, &operation.output, &reply),
            "{request:.300}\n{result:.300}\n{}",
            operation.output
        );
        checked.insert(format!("{method} {}/{name}", service.name));
    }
    let mut unchecked = Vec::new();
    for service in &services {
        for (method, operations) in [("POST", &service.commands), ("GET", &service.queries)] {
            unchecked.extend(operations.iter().map(|it| format!("{method} {}/{}", service.name, it.name)));
        }
    }
    unchecked.retain(|operation| !checked.contains(operation));
    assert!(unchecked.is_empty(), "no script has a successful {unchecked:?}");
}

#[test]
fn the_schemas_reject_what_the_services_reject() {
    let services = registry().describe();
    for (service, command, fields) in [
        ("counter", "add", json!({"name": "hits"})),
        ("counter", "add", json!({"name": "", "amount": 1})),
        ("counter", "add", json!({"amount": u64::MAX})),
        ("register", "compare_and_set", json!({"text": "a"})),
        ("keys", "set", json!({"value": 1})),
        ("keys", "set", json!({"counter": "a", "register": "a", "value": 1})),
        ("keys", "add", json!({"register": "a", "amount": 1})),
        ("keys", "append", json!({"register": "a", "value": 1})),
        ("keys", "transaction", json!({"if": [{"deadline": {"counter": "a"}}]})),
        ("jobs", "submit", json!({"payload": "a", "priority": 10})),
        ("jobs", "acknowledge", json!({"member": 1, "epoch": 1, "phase": 4})),
        ("locks", "acquire", json!({"name": "a", "ttl_ms": 999})),
    ] {
        let service = services.iter().find(|it| it.name == service).unwrap();
        let command = service.commands.iter().find(|it| it.name == command).unwrap();
        assert!(!fits(service, &command.input, &fields), "{fields}\n{}", command.input);
    }
}

#[test]
fn each_command_is_described_for_users_of_http() {
    let registry = registry();
    for service in registry.describe() {
        let version = registry.resolve(&service.name).unwrap().service_version();
        assert_eq!(service.commands.len(), version.commands as usize, "{}", service.name);
        for operation in service.commands.iter().chain(&service.queries) {
            let name = format!("{}/{}", service.name, operation.name);
            assert!(operation.summary.is_some(), "{name}");
            assert_eq!(operation.input["additionalProperties"], false, "{name}");
            // Only this command has several replies.
            assert_eq!(operation.output.get("anyOf").is_some(), name == "redis/set", "{name}");
        }
        let text = format!("{service:?}");
        for rust in ["[`", "`None`", "Stored by position"] {
            assert_eq!(text.find(rust).map(|at| format!("{:.80}", &text[at..])), None, "{}", service.name);
        }
    }
}

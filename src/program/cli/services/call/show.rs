//! Prints services, their commands and queries, and replies. All these texts come from the server.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use serde_json::{Map, Value, json};

use super::catalog::{Catalog, Field, Kind, Operation, Service};
use crate::cli::text::output::Printed;
use crate::cli::text::terminal::line;

pub(super) fn services(catalog: &Catalog) -> Printed {
    let rows = catalog.services.iter().map(|it| (&*it.name, it.description.clone().unwrap_or_default()));
    Printed::local(columns("", rows.collect()).join("\n"), catalog)
}

pub(super) fn operations(service: &Service, kind: Kind) -> Printed {
    let operations = service.operations(kind);
    let texts: Vec<String> = operations.iter().map(operation).collect();
    let gap = if texts.iter().any(|text| text.contains('\n')) { "\n\n" } else { "\n" };
    let note =
        texts.is_empty().then(|| format!("{} has no {} that HTTP can send", service.name, kind.plural()));
    Printed { note, ..Printed::local(texts.join(gap), &json!({(kind.plural()): operations})) }
}

/// The usage line of an operation, and what its description says about it and its fields.
pub(super) fn operation(operation: &Operation) -> String {
    let mut usage = vec![operation.name.clone()];
    usage.extend(operation.fields.iter().map(|field| match field.required {
        true => format!("{}={}", field.name, placeholder(field)),
        false => format!("[{}={}]", field.name, placeholder(field)),
    }));
    if operation.fields.is_empty() && operation.others.is_some() {
        usage.push("[KEY=VALUE]…".to_owned());
    }
    let explained = operation.fields.iter().filter_map(|field| {
        let default = field.default.as_ref().map(|default| format!("[default: {default}]"));
        let parts: Vec<String> = field.description.clone().into_iter().chain(default).collect();
        (!parts.is_empty()).then(|| (&*field.name, parts.join(" ")))
    });
    let mut lines = vec![line(&usage.join(" "))];
    lines.extend(operation.description.iter().map(|text| format!("  {}", line(text))));
    lines.extend(columns("    ", explained.collect()));
    lines.join("\n")
}

fn placeholder(field: &Field) -> String {
    let name = match field.types.of_values()[..] {
        ["string"] if !field.types.choices.is_empty() => return field.types.choices.join("|"),
        ["string"] => "TEXT",
        ["integer"] => "INTEGER",
        ["number"] => "NUMBER",
        ["boolean"] => "true|false",
        ref types if types.contains(&"string") => "TEXT|JSON",
        _ => "JSON",
    };
    name.to_owned()
}

fn columns(indent: &str, rows: Vec<(&str, String)>) -> Vec<String> {
    let width = rows.iter().map(|(name, _)| name.chars().count()).max().unwrap_or(0).min(40);
    rows.into_iter().map(|(name, text)| line(format!("{indent}{name:width$}  {text}").trim_end())).collect()
}

/// One line for each field of a reply, and for each object in a list.
pub(super) fn reply(body: &str) -> String {
    // One has the order of the fields, and the other their exact numbers.
    let (Ok(fields), Ok(exact)) = (
        serde_json::from_str::<Map<String, Value>>(body),
        serde_json::from_str::<BTreeMap<String, &RawValue>>(body),
    ) else {
        return line(body);
    };
    let mut lines = Vec::new();
    for (name, value) in &fields {
        let json = exact[name].get();
        match (value, serde_json::from_str::<Vec<&RawValue>>(json)) {
            (Value::String(text), _) => lines.push(format!("{name}: {text}")),
            (_, Ok(items)) if value[0].is_object() => {
                lines.push(format!("{name}:"));
                lines.extend(items.iter().map(|item| format!("  {item}")));
            }
            _ => lines.push(format!("{name}: {json}")),
        }
    }
    Vec::from_iter(lines.iter().map(|text| line(text))).join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reply_keeps_its_order_and_its_numbers() {
        let body =
            r#"{"who":"a \"b\"","big":18446744073709551617,"rows":[{"a":1},{"a":2}],"ids":[1],"next":null}"#;
        let lines =
            "who: a \"b\"\nbig: 18446744073709551617\nrows:\n  {\"a\":1}\n  {\"a\":2}\nids: [1]\nnext: null";
        assert_eq!(reply(body), lines);
    }
}

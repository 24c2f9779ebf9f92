//! Turns the arguments `key=value` into the body of a command, or the parameters of a query.
//!
//! Values stay JSON text on their way, so that no number is rounded.

use std::collections::BTreeMap;

use quorate_text::FILE_LIMIT;
use serde::de::IgnoredAny;
use serde_json::value::{RawValue, to_raw_value};

use super::catalog::{Operation, Types, suggestion};
use crate::cli::text::lines::announce_stdin;
use crate::cli::text::output::CliError;

/// Replaces the only argument `-` by the JSON on stdin.
pub(super) fn or_stdin(arguments: Vec<String>) -> Result<Vec<String>, CliError> {
    if arguments != ["-"] {
        return Ok(arguments);
    }
    announce_stdin("a JSON object");
    match quorate_text::read_from(std::io::stdin().lock(), FILE_LIMIT) {
        Ok(text) if is_object(&text) => Ok(vec![text]),
        Ok(_) => Err(CliError::usage("stdin does not contain a JSON object with the fields")),
        Err(error) => Err(CliError::usage(format!("cannot read the fields from stdin: {error}"))),
    }
}

fn is_object(argument: &str) -> bool {
    argument.trim_start().starts_with('{')
}

/// The JSON object with the fields of `command`.
pub(super) fn body(command: &Operation, arguments: &[String]) -> Result<Box<RawValue>, String> {
    if let [json] = arguments
        && is_object(json)
    {
        let invalid = |error| format!("the fields are not valid JSON: {error}");
        let given: BTreeMap<String, IgnoredAny> = serde_json::from_str(json).map_err(invalid)?;
        check_names(command, &Vec::from_iter(given.keys().map(String::as_str)))?;
        return serde_json::from_str(json).map_err(invalid);
    }
    if !command.is_described && !arguments.is_empty() {
        return Err(
            "this server is too old to describe the types of fields; give them as one JSON object".to_owned()
        );
    }
    let typed = |(key, text)| Ok((key, value(command, key, text)?));
    let fields: Result<BTreeMap<_, _>, String> = pairs(command, arguments)?.into_iter().map(typed).collect();
    to_raw_value(&fields?).map_err(|error| error.to_string())
}

/// The URL parameters of `query`.
pub(super) fn params<'a>(
    query: &Operation,
    arguments: &'a [String],
) -> Result<Vec<(&'a str, &'a str)>, String> {
    let pairs = pairs(query, arguments)?;
    pairs.iter().try_for_each(|(key, text)| value(query, key, text).map(drop))?;
    Ok(pairs)
}

fn pairs<'a>(operation: &Operation, arguments: &'a [String]) -> Result<Vec<(&'a str, &'a str)>, String> {
    let (mut keys, mut texts) = (Vec::new(), Vec::new());
    for argument in arguments {
        let pair = argument.split_once('=').filter(|(key, _)| !key.is_empty() && !is_object(key));
        let (key, text) = pair.ok_or_else(|| format!("`{argument}` does not have the form key=value"))?;
        if keys.contains(&key) {
            return Err(format!("the field `{key}` is given twice"));
        }
        keys.push(key);
        texts.push(text);
    }
    check_names(operation, &keys)?;
    Ok(keys.into_iter().zip(texts).collect())
}

fn check_names(operation: &Operation, given: &[&str]) -> Result<(), String> {
    let known: Vec<&str> = operation.fields.iter().map(|field| &*field.name).collect();
    let missing = operation.fields.iter().find(|field| field.required && !given.contains(&&*field.name));
    match (given.iter().find(|key| !known.contains(key)), missing) {
        // It may be an alias of the missing field.
        (Some(_), _) if operation.others.is_some() => Ok(()),
        (Some(key), _) => Err(format!("{} has no field `{key}`{}", operation.name, suggestion(key, &known))),
        (None, Some(field)) => Err(format!("the field `{}` is missing", field.name)),
        (None, None) => Ok(()),
    }
}

/// The JSON for the value `text` of a field.
fn value(operation: &Operation, key: &str, text: &str) -> Result<Box<RawValue>, String> {
    let field = operation.fields.iter().find(|field| field.name == key).map(|field| &field.types);
    let none = Types::default();
    let types = field.or(operation.others.as_ref()).unwrap_or(&none);
    let takes =
        |name: &str| types.names.contains(name) || name == "integer" && types.names.contains("number");
    let json = serde_json::from_str::<Box<RawValue>>(text).ok().filter(|json| takes(type_of(json.get())));
    let expected = match (&types.of_values()[..], json) {
        (["string"], _) => None,
        (_, Some(json)) => return Ok(json),
        _ if takes("string") => None,
        (["integer"], _) => Some("a whole number"),
        (["number"], _) => Some("a number"),
        (["boolean"], _) => Some("true or false"),
        (["array"], _) => Some("a list in JSON, such as [1,2]"),
        (["object"], _) => Some(r#"an object in JSON, such as {"a":1}"#),
        _ => Some("JSON of the field's type"),
    };
    if let Some(expected) = expected {
        return Err(format!("{key}: `{text}` is not {expected}"));
    }
    let choices: Vec<&str> = types.choices.iter().map(String::as_str).collect();
    if !choices.is_empty() && !choices.contains(&text) {
        return Err(format!("{key} has no value `{text}`{}", suggestion(text, &choices)));
    }
    to_raw_value(text).map_err(|error| error.to_string())
}

/// The type of a valid JSON text.
fn type_of(json: &str) -> &'static str {
    match json.bytes().next() {
        Some(b'"') => "string",
        Some(b'[') => "array",
        Some(b'{') => "object",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ if json.contains(['.', 'e', 'E']) => "number",
        _ => "integer",
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn sent(arguments: &[&str]) -> Result<String, String> {
        let known =
            json!({"s.Side": {"type": "string", "enum": ["buy", "sell"]}, "s.Loop": {"$ref": "#/s.Loop"}});
        let input = json!({"additionalProperties": false, "required": ["id"], "properties": {
            "id": {"type": "integer"},
            "text": {"type": ["string", "null"]},
            "share": {"type": ["number", "null"]},
            "side": {"anyOf": [{"$ref": "#/components/schemas/s.Side"}, {"type": "null"}]},
            "list": {"type": "array"},
            "any": {},
            "loop": {"$ref": "#/s.Loop"},
        }});
        let command = Operation::new("run", None, &input, known.as_object().unwrap());
        let arguments: Vec<String> = arguments.iter().map(ToString::to_string).collect();
        body(&command, &arguments).map(|json| json.get().to_owned())
    }

    #[test]
    fn a_value_gets_the_type_of_its_field() {
        for (argument, json) in [
            ("text=007", r#""text":"007""#),
            ("text=null", r#""text":"null""#),
            (r#"text="a"=b"#, r#""text":"\"a\"=b""#),
            ("text=", r#""text":"""#),
            ("share=2", r#""share":2"#),
            ("share=null", r#""share":null"#),
            ("side=buy", r#""side":"buy""#),
            ("list=[340282366920938463463374607431768211455]", "[340282366920938463463374607431768211455]"),
            ("any=5", r#""any":5"#),
            ("any=007", r#""any":"007""#),
            (r#"any="5""#, r#""any":"5""#),
        ] {
            let body = sent(&["id=18446744073709551615", argument]).unwrap();
            assert!(
                body.contains(json) && body.contains(r#""id":18446744073709551615"#),
                "{argument}: {body}"
            );
        }
        assert_eq!(sent(&[r#" {"id": 1e400} "#]).unwrap(), r#"{"id": 1e400}"#);
    }

    #[test]
    fn a_mistake_is_explained() {
        for (arguments, cause) in [
            (&["id=1.5"][..], "id: `1.5` is not a whole number"),
            (&["id=1", "list=a,b"], "not a list in JSON"),
            (&["id=1", "loop=1"], "not JSON of the field's type"),
            (&["id=1", "side=sel"], "did you mean `sell`?"),
            (&["id=1", "txet=a"], "run has no field `txet`; did you mean `text`?"),
            (&[r#"{"id":1,"txet":"a"}"#], "did you mean `text`?"),
            (&["text=a"], "`id` is missing"),
            (&["id=1", "id=2"], "given twice"),
            (&["1"], "key=value"),
            (&["id=1", r#"{"text":"a=b"}"#], "key=value"),
            (&[r#"{"id":1"#], "not valid JSON"),
        ] {
            let error = sent(arguments).unwrap_err();
            assert!(error.contains(cause), "{arguments:?}: {error}");
        }
    }
}

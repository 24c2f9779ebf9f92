//! Tests of the description of services that give no schemas.

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::net::IpAddr;
use std::num::NonZeroU8;

use quorate_service::{Context, QueryContext, Refusal, Tables, View};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::json;

use super::*;
use crate::registry::reply;

type Types<C, R, Q> = fn() -> (C, R, Q);

/// A service with these commands, replies and queries. Its answers are its replies.
struct Of<C, R = (), Q = ()>(PhantomData<Types<C, R, Q>>);

impl<C, R, Q> Service for Of<C, R, Q>
where
    C: Serialize + DeserializeOwned + Send + 'static,
    R: Serialize + DeserializeOwned + Send + 'static,
    Q: Serialize + DeserializeOwned + Send + 'static,
{
    const NAME: &'static str = "s";
    type Command = C;
    type Reply = R;
    type Query = Q;
    type Answer = R;

    fn apply(&self, _: &mut Tables<'_>, _: &mut Context<'_>, _: C) -> Result<R, Refusal> {
        Err(Refusal::of("unused"))
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, _: Q) -> Result<R, Refusal> {
        Err(Refusal::of("unused"))
    }
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum One<T> {
    Run(T),
}

#[derive(Serialize, Deserialize)]
struct Place {
    x: u8,
    #[serde(default)]
    y: u8,
}

fn described<S: Service>() -> ServiceDescription {
    describe::<S>("s").unwrap()
}

/// The input of a command with the fields of `T`, and the definitions.
fn input<T: Serialize + DeserializeOwned + Send + 'static>() -> (Value, Value) {
    let mut service = described::<Of<One<T>>>();
    (service.commands.remove(0).input, service.definitions.into())
}

fn names(operations: &[OperationDescription]) -> Vec<&str> {
    operations.iter().map(|operation| operation.name.as_str()).collect()
}

fn byte() -> Value {
    json!({"type": "integer", "format": "uint8", "minimum": 0, "maximum": 255})
}

fn reference(name: &str) -> Value {
    json!({"$ref": format!("#/components/schemas/s.{name}")})
}

#[test]
fn only_commands_that_a_path_and_an_object_can_express_are_listed() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Command {
        Reset,
        MoveTo {
            place: Place,
        },
        #[serde(rename = "put")]
        Mark(Place),
        Rows(BTreeMap<u8, bool>),
        Count(u64),
        Pair(u8, u8),
        #[serde(rename = "Upper")]
        Upper {},
    }
    let service = described::<Of<Command>>();
    assert_eq!(names(&service.commands), ["reset", "move_to", "put", "rows"]);
    let [reset, move_to, put, rows] = [0, 1, 2, 3].map(|n| &service.commands[n].input);
    assert_eq!(*reset, json!({"type": "object", "properties": {}, "additionalProperties": false}));
    assert_eq!(move_to["properties"], json!({"place": reference("Place")}));
    let fields = json!({"x": byte(), "y": byte()});
    let place =
        json!({"type": "object", "properties": fields, "required": ["x"], "additionalProperties": false});
    assert_eq!(*put, place);
    assert_eq!(Value::from(service.definitions.clone()), json!({"s.Place": place}));
    assert_eq!(rows["additionalProperties"], json!({"type": "boolean"}));
    assert!(service.queries.is_empty());
}

#[test]
fn fields_have_their_names_in_json_and_are_required_without_a_default() {
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct Fields {
        first_name: String,
        note: Option<char>,
        #[serde(default)]
        tags: Vec<f32>,
        #[serde(alias = "amount")]
        count: NonZeroU8,
        pair: (Place, i64),
    }
    let (fields, _) = input::<Fields>();
    let signed = json!({"type": "integer", "format": "int64", "minimum": i64::MIN, "maximum": i64::MAX});
    let expected = json!({
        "firstName": {"type": "string"},
        "note": {"type": ["string", "null"], "minLength": 1, "maxLength": 1},
        "tags": {"type": "array", "items": {"type": "number"}},
        "count": byte(),
        "pair": {"type": "array", "minItems": 2, "maxItems": 2, "prefixItems": [reference("Place"), signed]},
    });
    assert_eq!(fields["properties"], expected);
    assert_eq!(fields["required"], json!(["firstName", "count", "pair"]));
    assert_eq!(fields.get("additionalProperties"), None, "the alias is allowed too");
}

#[test]
fn a_type_that_rejects_or_panics_hides_only_what_lies_behind_it() {
    fn panics<'de, D: Deserializer<'de>>(_: D) -> Result<u8, D::Error> {
        panic!("a bug in the service")
    }
    #[derive(Serialize, Deserialize)]
    struct Fields {
        before: u8,
        address: IpAddr,
        #[serde(deserialize_with = "panics")]
        broken: u8,
        anything: Value,
        by_address: BTreeMap<IpAddr, u8>,
        after: u8,
    }
    let (fields, _) = input::<Fields>();
    let expected = json!({
        "before": byte(),
        "address": {"type": "string"},
        "broken": {},
        "anything": {},
        "by_address": {"type": "object", "additionalProperties": {}},
        "after": byte(),
    });
    assert_eq!(fields["properties"], expected);
    assert_eq!(fields["required"], json!(["before", "address"]));
    assert_eq!(input::<Value>().0, json!({"type": "object"}));
}

#[test]
fn recursive_and_generic_types_get_a_definition_each() {
    #[derive(Serialize, Deserialize)]
    enum Term {
        Sum(Box<Term>, Box<Term>),
        Zero,
    }
    #[derive(Serialize, Deserialize)]
    struct Tree(Vec<Tree>);
    #[derive(Serialize, Deserialize)]
    struct Fields {
        term: Term,
        tree: Tree,
        number: Option<One<u8>>,
        text: One<String>,
    }
    let (fields, definitions) = input::<Fields>();
    assert_eq!(fields["required"], json!(["term", "tree", "text"]));
    let [sum, zero] = [0, 1].map(|n| &definitions["s.Term"]["oneOf"][n]);
    assert_eq!(sum["properties"]["Sum"]["prefixItems"], json!([reference("Term"), reference("Term")]));
    assert_eq!(zero["const"], "Zero");
    assert_eq!(fields["properties"]["tree"].to_string().matches("array").count(), 6);
    assert_eq!(fields["properties"]["number"], json!({"anyOf": [reference("One2"), {"type": "null"}]}));
    assert_eq!(definitions["s.One2"]["oneOf"][0]["properties"]["run"], byte());
    assert_eq!(definitions["s.One3"]["oneOf"][0]["properties"]["run"], json!({"type": "string"}));
}

#[test]
fn a_query_has_the_parameters_that_fit_a_url() {
    #[derive(Serialize, Deserialize)]
    enum Colour {
        Red,
        Blue,
    }
    #[derive(Serialize, Deserialize)]
    #[serde(rename_all = "snake_case")]
    enum Query {
        All,
        Find { limit: Option<u8>, colour: Option<Colour>, near: Option<Place>, read: Option<bool> },
        Many { names: Vec<String> },
    }
    let service = described::<Of<(), Option<u8>, Query>>();
    assert_eq!(names(&service.queries), ["all", "find"]);
    let find = &service.queries[1];
    assert_eq!(find.input["properties"], json!({"limit": byte(), "colour": reference("Colour")}));
    assert_eq!(service.definitions["s.Colour"], json!({"type": "string", "enum": ["Red", "Blue"]}));
    assert_eq!(find.output["required"], json!(["value", "revision"]));
    assert_eq!(find.output["properties"]["value"]["type"], json!(["integer", "null"]));
    assert_eq!(find.output["properties"]["age_ms"]["type"], "integer");
}

#[test]
fn each_reply_has_the_fields_of_one_of_the_described_objects() {
    #[derive(Serialize, Deserialize)]
    enum Reply {
        Done,
        Made { number: u8 },
        Found(Option<Place>),
        Pair(u8, u8),
        Again(Box<Reply>),
    }
    let output = described::<Of<One<Place>, Reply>>().commands.remove(0).output;
    let required: Vec<&Value> =
        output["anyOf"].as_array().unwrap().iter().map(|it| &it["required"]).collect();
    for (reply, sent, fields) in [
        (Reply::Done, "{}", json!(["revision"])),
        (Reply::Again(Reply::Made { number: 1 }.into()), r#"{"number":1}"#, json!(["number", "revision"])),
        (Reply::Found(Some(Place { x: 1, y: 2 })), r#"{"x":1,"y":2}"#, json!(["x", "revision"])),
        (Reply::Found(None), "null", json!(["value", "revision"])),
        (Reply::Pair(1, 2), r#"{"Pair":[1,2]}"#, json!(["Pair", "revision"])),
    ] {
        assert_eq!(serde_json::to_string(&reply::Fields(&reply)).unwrap(), sent);
        assert!(required.contains(&&fields), "{fields} is not in {required:?}");
    }
}

#[test]
fn given_schemas_keep_their_texts_and_their_definitions_apart() {
    let variant = |name: &str, content: Value| json!({"description": "Runs\nit. Twice.", "properties": {name: content}, "required": [name]});
    let fields =
        json!({"type": "object", "properties": {"id": {"$ref": "#/$defs/Id"}, "more": {"$ref": "#"}}});
    let command = json!({
        "title": "Command",
        "oneOf": [variant("run", fields)],
        "$defs": {"Id": {"type": "string"}},
    });
    let reply = json!({
        "oneOf": [variant("Ran", json!({"$ref": "#/$defs/Ids"})), variant("Other", json!({"type": "null"}))],
        "$defs": {"Ids": {"type": "array", "items": {"$ref": "#/$defs/Id"}}, "Id": {"type": "boolean"}},
    });
    let service = from_schemas("s", Schemas::new().command(command).reply(reply).reply_to(&["run"], "Ran"));
    let run = &service.commands[0];
    assert_eq!(run.summary.as_deref(), Some("Runs it."));
    assert_eq!(run.input["properties"], json!({"id": reference("Id"), "more": reference("Command")}));
    assert_eq!(run.output["properties"]["value"]["items"], reference("Id-2"));
    assert_eq!(service.definitions.keys().collect::<Vec<_>>(), ["s.Command", "s.Id", "s.Id-2"]);
    assert_eq!(service.definitions["s.Id-2"], json!({"type": "boolean"}));
}

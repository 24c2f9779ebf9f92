//! The names for which commands, queries and topics need a permission.

use quorate_service::Names;

use super::registry;

fn describe(names: Names<'_>) -> String {
    match names {
        Names::All => "all".to_owned(),
        Names::Any => "any".to_owned(),
        Names::Prefix(prefix) => prefix.to_owned(),
        Names::Each(names) => names.join("+"),
    }
}

#[test]
fn commands_concern_the_names_in_their_fields() {
    for (service, command, fields, names) in [
        ("counter", "add", r#"{"amount":1}"#, "default"),
        ("counter", "delete", r#"{"name":"a"}"#, "a"),
        ("register", "set", r#"{"name":"a","text":"b"}"#, "a"),
        ("chat", "login", r#"{"name":"ada"}"#, "ada"),
        ("chat", "say", r#"{"to":"bob","text":"a"}"#, "any"),
        ("chat", "delete", r#"{"name":"ada"}"#, "any"),
        ("chat", "delete", r#"{"name":"ada","admin":true}"#, "all"),
        ("exchange", "order", r#"{"stock":"a","side":"buy","quantity":1}"#, "a"),
        ("exchange", "load", r#"{"stocks":[]}"#, "all"),
        ("jobs", "submit", r#"{"queue":"mail","payload":"a"}"#, "mail"),
        ("jobs", "cancel", r#"{"id":1}"#, "all"),
        ("redis", "increase", r#"{"key":"a","by":1}"#, "a"),
        ("redis", "delete", r#"{"keys":["a","b"]}"#, "a+b"),
    ] {
        let registry = registry();
        let found = registry.get(service).unwrap();
        let body = found.command_from_json(command, fields.as_bytes()).unwrap();
        let mut concerned = String::new();
        found.check_command(&body, &mut |need| concerned = describe(need.names));
        assert_eq!(concerned, names, "{service} {command} {fields}");
    }
}

#[test]
fn queries_and_topics_concern_names_too() {
    for (service, query, params, names) in [
        ("counter", "get", "name=a%2F", "a/"),
        ("counter", "list", "", ""),
        ("register", "list", "prefix=a", "a"),
        ("chat", "inbox", "name=ada", "ada"),
        ("exchange", "orders", "client=ada", "all"),
        ("jobs", "list", "queue=mail", "mail"),
        ("jobs", "status", "id=1", "all"),
        ("redis", "keys", "prefix=a", "a"),
        // An invalid query concerns no names. It gets its own error.
        ("counter", "get", "nonsense=1", ""),
        ("counter", "nonsense", "", ""),
    ] {
        let mut concerned = String::new();
        registry()
            .get(service)
            .unwrap()
            .check_query(query, params, &mut |need| concerned = describe(need.names));
        assert_eq!(concerned, names, "{service} {query} {params}");
    }
    for (service, topic, names) in [
        ("counter", "a", "a"),
        ("chat", "@ada", "ada"),
        ("chat", "accounts", "any"),
        ("jobs", "mail", "mail"),
        ("jobs", "ready:mail", "mail"),
        ("redis", "a", "all"),
    ] {
        let concerned = describe(registry().get(service).unwrap().topic_names(topic));
        assert_eq!(concerned, names, "{service} {topic}");
    }
}

//! Features for programs in a browser: integers as strings, events without names, and unbuffered
//! streams.

use quorate_harness::Cluster;
use quorate_harness::wire::Connection;
use serde_json::json;

/// Opens a watch, and reads its head and events up to `until`.
async fn watch(cluster: &Cluster, path: &str, until: &str) -> String {
    let mut connection =
        Connection::open(&cluster.server("S1").listen.address()).await.expect("a connection");
    let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    connection.send(request.as_bytes()).await.expect("sent");
    connection.read_until(until).await.expect("events")
}

#[tokio::test]
async fn integers_and_events_can_have_forms_that_suit_javascript() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let large = 9_007_199_254_740_993_i64;
    let set = json!({"name": "large", "value": large});
    let reply = cluster.http.post(&format!("{url}/v1/counter/set?ints=string"), &set).await.expect("a reply");
    assert_eq!(reply.status, 200, "{reply:?}");
    assert_eq!(reply.json()["value"], large.to_string(), "{reply:?}");
    assert!(reply.json()["revision"].is_string(), "{reply:?}");
    let get = |more: &str| format!("{url}/v1/counter/get?{more}");
    let string = cluster.http.json(&get("ints=string&name=large")).await.expect("a value");
    assert_eq!(string["value"], large.to_string());
    assert_eq!(cluster.http.json(&get("name=large&ints=number")).await.expect("a value")["value"], large);
    assert_eq!(cluster.http.json(&get("name=large")).await.expect("a value")["value"], large);
    assert_eq!(cluster.http.get(&get("ints=text")).await.expect("an answer").status, 400);
    let batch = json!([{"counter": {"add": {"name": "large", "amount": 1}}}]);
    let reply = cluster.http.post(&format!("{url}/v1/batch?ints=string"), &batch).await.expect("a reply");
    assert_eq!(reply.json()[0]["value"], (large + 1).to_string());
    let refused = json!({"name": "large", "expect": 1, "value": 2});
    let command = format!("{url}/v1/counter/compare_and_set?ints=string");
    let reply = cluster.http.post(&command, &refused).await.expect("a refusal");
    assert_eq!((reply.status, &reply.json()["current"]), (409, &json!((large + 1).to_string())), "{reply:?}");
    for path in ["v1/status", "v1/cluster", "v1/log"] {
        let body = cluster.http.ok(&format!("{url}/{path}?ints=string")).await.expect("an answer");
        let numbers = serde_json::from_str::<serde_json::Value>(&body).expect("JSON");
        assert!(!has_number(&numbers), "{path}: {body}");
    }

    let events = watch(&cluster, "/v1/watch?service=counter&topic=large&from=0", "994}").await;
    assert!(events.to_ascii_lowercase().contains("x-accel-buffering: no\r\n"), "{events}");
    assert!(events.contains("\nevent: large\n"), "{events}");
    let path = "/v1/watch?service=counter&topic=large&from=0&events=message&ints=string";
    let events = watch(&cluster, path, "994\"}").await;
    assert!(!events.contains("\nevent:"), "{events}");
    let data = format!(r#"data: {{"service":"counter","topic":"large","name":"large","value":"{large}"}}"#);
    assert!(events.contains(&data), "{events}");
    for bad in ["events=all", "events=message&events=message", "ints=x"] {
        let answer = cluster.http.get(&format!("{url}/v1/watch?{bad}")).await.expect("an answer");
        assert_eq!(answer.status, 400, "{bad}");
    }

    // Names that could damage a terminal or a log are refused.
    for name in ["a\u{1b}[2Jb", "a\nb", "\u{7f}", "a\u{85}b", "\0"] {
        let reply = cluster.http.post(&format!("{url}/v1/sessions"), &json!({ "name": name })).await;
        let reply = reply.expect("an answer");
        assert_eq!((reply.status, reply.code()), (400, "bad_request".to_owned()), "{name:?}");
        assert!(!reply.body.contains(char::is_control), "{reply:?}");
    }
    let reply = cluster.http.post(&format!("{url}/v1/sessions"), &json!({ "name": "adá ☃" })).await;
    assert_eq!(reply.expect("an answer").status, 201);
}

fn has_number(value: &serde_json::Value) -> bool {
    match value {
        serde_json::Value::Number(_) => true,
        serde_json::Value::Array(all) => all.iter().any(has_number),
        serde_json::Value::Object(fields) => fields.values().any(has_number),
        _ => false,
    }
}

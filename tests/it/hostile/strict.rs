//! A malformed request is refused before any part of it is carried out. The tests send unknown,
//! repeated and misplaced parts to every HTTP port.

use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, Port, Setup, until, wire};
use serde_json::{Value, json};

use super::{check_all, check_problem, counter, get, malformed, post, post_with};
use crate::support::watched::Watched;

const ITEM: &str = r#"{"counter":{"add":{"amount":1}}}"#;

fn delete(path: &str) -> Vec<u8> {
    [b"DELETE", &get(path)[3..]].concat()
}

fn get_with(path: &str, headers: &str, body: &str) -> Vec<u8> {
    let length = if body.is_empty() { String::new() } else { format!("content-length: {}\r\n", body.len()) };
    let plain = get(path);
    [plain.strip_suffix(b"\r\n").expect("a head"), format!("{headers}{length}\r\n{body}").as_bytes()].concat()
}

async fn settings(cluster: &Cluster) -> Value {
    cluster.http.json(&format!("{}/v1/cluster", cluster.url("S1"))).await.expect("the cluster")["settings"]
        .clone()
}

#[tokio::test]
async fn a_server_carries_out_no_part_of_a_malformed_request() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let before = settings(&cluster).await;
    let id = cluster.http.session(&url, 60_000).await;
    let headers = |names: &[(&str, u64)]| -> String {
        names.iter().map(|(name, value)| format!("{name}: {value}\r\n")).collect()
    };
    let (session, sequence, acked) = (("Quorate-Session", id), ("Quorate-Sequence", 2), ("Quorate-Acked", 1));
    let command = |names: &[(&str, u64)]| post_with("/v1/counter/add", &headers(names), r#"{"amount":1}"#);
    let batch = |names: &[(&str, u64)]| post_with("/v1/batch", &headers(names), format!("[{ITEM}]"));
    let set = |body: &str| post("/v1/cluster/settings", body);
    let change = |body: &str| post("/v1/cluster/members", body);
    let transfer = |body: &str| post("/v1/cluster/transfer", body);
    let mut requests = Vec::new();
    for (what, body) in [
        ("a good setting before an unknown one", r#"{"mode":"passive","x":1}"#),
        ("an unknown setting before a good one", r#"{"a":1,"mode":"passive"}"#),
        ("a good setting before a bad value", r#"{"mode":"passive","target-size":0}"#),
        ("a setting twice", r#"{"mode":"passive","mode":"active"}"#),
        ("the same setting twice", r#"{"mode":"passive","mode":"passive"}"#),
        ("a setting in capitals", r#"{"MODE":"passive"}"#),
        ("a value in capitals", r#"{"mode":"PASSIVE"}"#),
        ("a list as a value", r#"{"mode":["passive"]}"#),
        ("an object as a value", r#"{"mode":{"passive":true}}"#),
        ("null as a value", r#"{"mode":null}"#),
        ("a boolean as a value", r#"{"target-size":true}"#),
        ("a fraction", r#"{"target-size":2.5}"#),
        ("a size with a sign", r#"{"target-size":"+2"}"#),
        ("a size with a leading zero", r#"{"target-size":"03"}"#),
        ("a time with a leading zero", r#"{"stabilization":"05s"}"#),
        ("a number of revisions with a leading zero", r#"{"checkpoint-interval":"0100"}"#),
        ("data after the settings", r#"{"mode":"passive"} {}"#),
        ("settings as a list", r#"["mode","passive"]"#),
        ("settings as a text", r#""mode""#),
    ] {
        requests.push(malformed(what, set(body)));
    }
    for (what, body) in [
        ("a transfer to an empty name", r#"{"to":""}"#),
        ("a transfer to a blank", r#"{"to":" "}"#),
        ("a transfer to a number", r#"{"to":1}"#),
        ("a transfer with a name", r#"{"name":"S1"}"#),
        ("a transfer to two servers", r#"{"to":"S1","to":"S2"}"#),
        ("a transfer as a list", r#"["S1",null,null]"#),
        ("data after a transfer", r#"{"to":"S1"}{"to":"S2"}"#),
        ("a transfer with an invalid condition", r#"{"to":"S1","if_membership":"1-+1"}"#),
    ] {
        requests.push(malformed(what, transfer(body)));
    }
    for (what, body) in [
        ("a change as a list", r#"["remove","S1",null,null,null,null]"#),
        ("a change without a name", r#"{"op":"remove"}"#),
        ("a change with an empty name", r#"{"op":"remove","name":""}"#),
        ("a change with null as the name", r#"{"op":"promote","name":null}"#),
        ("a change in capitals", r#"{"op":"Remove","name":"S1"}"#),
        ("finishing a change with a name", r#"{"op":"finish","name":"S1"}"#),
        ("finishing a change with a node id", r#"{"op":"finish","node_id":1}"#),
        ("taking back with a node id", r#"{"op":"take_back","name":"S1","node_id":1}"#),
        ("a promotion with a replacement", r#"{"op":"promote","name":"S1","by":2}"#),
        ("a replacement without a new node", r#"{"op":"replace","name":"S1"}"#),
        ("an operation twice", r#"{"op":"demote","op":"remove","name":"S1"}"#),
    ] {
        requests.push(malformed(what, change(body)));
    }
    for (what, names) in [
        ("two sessions", &[session, session, sequence][..]),
        ("two different sessions", &[("quorate-session", 1), session, sequence]),
        ("two sequences", &[session, sequence, sequence]),
        ("two acknowledgements", &[session, sequence, acked, acked]),
        ("a misspelt session", &[("Quorate-Sesion", id), ("Quorate-Sequnce", 2)]),
        ("an unknown header", &[session, sequence, ("Quorate-Timeout", 5)]),
        ("a session without a sequence", &[session]),
        ("a sequence without a session", &[sequence]),
    ] {
        requests.push(malformed(what, command(names)));
        requests.push(malformed(what, batch(names)));
    }
    let twice = get_with("/v1/counter/get", &headers(&[session, session]), "");
    requests.push(malformed("a header twice on a query", twice));
    // Session headers belong to commands. They would not make these requests safe to repeat.
    for header in [session, sequence, acked] {
        let request = post_with("/v1/cluster/backups", &headers(&[header]), r#"{"to":"/nowhere"}"#);
        requests.push(malformed(header.0, request));
    }
    for path in [
        "/v1/log?limit=-1",
        "/v1/log?limit=1&limit=2",
        "/v1/log?from=1&from=2",
        "/v1/log?limit=",
        "/v1/watch?from=+1",
        "/v1/watch?from=1.%2B1",
        "/v1/watch?from=1&from=2",
        "/v1/watch?from=x",
        "/v1/watch?topic=%ff",
        "/v1/watch?topic=%f",
        "/v1/counter/list?limit=0",
        "/v1/counter/list?limit=5&limit=5",
        "/v1/counter/get?read=stale&read=stale",
        "/v1/counter/get?read=stale&max_age_ms=1&max_age_ms=1",
        "/v1/counter/get?Name=a",
        "/v1/counter/get?name=%zz",
        "/v1/counter/get?name=100%",
        "/v1/jobs/list?limit=0",
        "/v1/exchange/orders?limit=0",
        "/v1/exchange/catalog?x=1",
        "/v1/chat/history?name=a&limit=0",
    ] {
        requests.push(malformed(path, get(path)));
    }
    for path in ["/v1/counter/get", "/v1/status", "/v1/cluster", "/v1/log", "/healthz", "/readyz"] {
        requests.push(malformed("a body of a GET", get_with(path, "", "{}")));
    }
    let keep = format!("/v1/sessions/{id}/keepalive");
    let items = |items: &[&str]| post("/v1/batch", format!("[{}]", items.join(",")));
    let stock = |stock: &str| post("/v1/exchange/load", format!(r#"{{"stocks":[{stock}]}}"#));
    let token = |body: &str| post("/v1/cluster/tokens", body);
    for (what, request) in [
        ("a session as a list", post("/v1/sessions", r#"["ada",5000]"#)),
        ("a session's name twice", post("/v1/sessions", r#"{"name":"a","name":"b"}"#)),
        ("a session with parameters", post("/v1/sessions?name=ada", "")),
        ("a keepalive with a body", post(&keep, r#"{"ttl_ms":5}"#)),
        ("a keepalive with parameters", post(&format!("{keep}?ttl_ms=5"), "")),
        ("a keepalive of session +1", post("/v1/sessions/+1/keepalive", "")),
        ("a keepalive of session 0", post("/v1/sessions/0/keepalive", "")),
        ("closing a session with parameters", delete(&format!("/v1/sessions/{id}?x=1"))),
        ("a batch with parameters", post("/v1/batch?x=1", format!("[{ITEM}]"))),
        ("queries with parameters", post("/v1/batch/read?x=1", r#"["counter/get"]"#)),
        ("a command among queries", post("/v1/batch/read", format!("[{ITEM}]"))),
        ("many keys with an unknown field", post("/v1/kv/get_many", r#"{"keys":[],"x":1}"#)),
        ("many keys by position", post("/v1/kv/get_many", r#"[["a"]]"#)),
        ("data after a batch", post("/v1/batch", format!("[{ITEM}][{ITEM}]"))),
        ("a batch item by position", post("/v1/batch", r#"[{"counter":{"add":["default",1]}}]"#)),
        ("an item of another service by position", items(&[ITEM, r#"{"register":{"set":["default","x"]}}"#])),
        ("a service twice", items(&[r#"{"counter":{"add":{"amount":1}},"counter":{"add":{"amount":1}}}"#])),
        ("an item's command twice", items(&[r#"{"counter":{"add":{"amount":1},"add":{"amount":1}}}"#])),
        ("an unknown field in an item", items(&[ITEM, r#"{"counter":{"add":{"amount":1,"x":1}}}"#])),
        ("a stock by position", stock(r#"["NoCo",100,1]"#)),
        ("an unknown field of a nested object", stock(r#"{"name":"NoCo","price":1,"quantity":1,"x":1}"#)),
        ("a snapshot with a body", post("/v1/cluster/snapshot", r#"{"to":"/tmp"}"#)),
        ("a snapshot with parameters", post("/v1/cluster/snapshot?to=x", "")),
        ("settings with parameters", post("/v1/cluster/settings?mode=passive", r#"{"mode":"passive"}"#)),
        ("a change of a token with an unknown field", token(r#"{"revoke":{"name":"ada","x":1}}"#)),
        ("an unknown step of a replacement", post("/v1/cluster/authority", r#"{"replace":"now"}"#)),
        ("a token whose hash is too short", token(r#"{"rotate":{"name":"ada","hash":"00"}}"#)),
        ("two positions of a watch", get_with("/v1/watch", "last-event-id: 1\r\nlast-event-id: 2\r\n", "")),
        ("a bad position beside a good one", get_with("/v1/watch?from=x", "last-event-id: 1\r\n", "")),
    ] {
        requests.push(malformed(what, request));
    }
    check_all(&cluster, requests).await;
    assert_eq!(settings(&cluster).await, before, "a malformed request changed a setting");
    assert_eq!(counter(&cluster).await, 0, "a malformed command was carried out");
    let stocks = cluster.http.ok(&format!("{url}/v1/exchange/catalog")).await.expect("a catalog");
    assert!(!stocks.contains("NoCo"), "{stocks}");
    // The session exists, and its sequence 1 is still unused.
    let first = cluster.http.numbered(&url, &Numbered::add(id, 1, "default", 1)).await.expect("an answer");
    assert_eq!(first.status, 200, "{first:?}");
    cluster.check_serves().await;
}

#[tokio::test]
async fn sessions_refuse_batches_like_single_commands() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let address = cluster.server("S1").listen.address();
    let id = cluster.http.session(&url, 60_000).await;
    let two = format!("[{ITEM},{ITEM}]");
    let send = async |session: u64, sequence: u64, acked: u64, body: &str| {
        let headers = format!(
            "quorate-session: {session}\r\nquorate-sequence: {sequence}\r\nquorate-acked: {acked}\r\n"
        );
        wire::exchange(&address, &post_with("/v1/batch", &headers, body)).await.expect("an answer")
    };
    check_problem("an unknown session", &send(id + 1_000, 1, 0, &two).await, 410, "session_expired");
    let first = send(id, 1, 0, &two).await;
    assert_eq!(first.status, 200, "{first:?}");
    assert_eq!(send(id, 1, 0, &two).await.body, first.body, "a retry gets the first reply");
    let other = send(id, 1, 0, &two.replace('1', "2")).await;
    assert_eq!((other.status, other.json()["code"].as_str()), (409, Some("sequence_reused")), "{other:?}");
    assert_eq!(send(id, 1, 0, &two).await.status, 200);
    assert_eq!(send(id, 5, 4, &two).await.status, 200);
    let acked = send(id, 1, 0, &two).await;
    assert_eq!((acked.status, acked.json()["code"].as_str()), (409, Some("sequence_acked")), "{acked:?}");
    // The batch before has used sequence 6, so only the second command is applied. Each command
    // gets its own result.
    let mixed = send(id, 6, 4, &two).await;
    assert_eq!(mixed.status, 200, "{mixed:?}");
    assert_eq!(counter(&cluster).await, 5, "two batches of two, and one command of the last batch");
    let closed = wire::exchange(&address, &delete(&format!("/v1/sessions/{id}"))).await.expect("an answer");
    assert_eq!(closed.status, 200, "{closed:?}");
    check_problem("a closed session", &send(id, 9, 4, &two).await, 410, "session_expired");
    assert_eq!(counter(&cluster).await, 5);
}

#[tokio::test]
async fn detectors_and_the_manager_carry_out_no_part_of_a_malformed_request() {
    let watched = Watched::start_managed(1).await;
    let [lfd, gfd, rm] = [&watched.lfds[0], &watched.gfd, &watched.rm].map(|role| role.listen.address());
    until("the manager answers", async || watched.manager().await).await;
    let report = |change: &dyn Fn(&mut Value)| {
        let mut report = json!({
            "lfd": "LFD9", "lfd_url": "http://127.0.0.1:1", "order": [1, 0], "name": "S9", "url": "http://127.0.0.1:1",
            "state": "alive", "incarnation": 1, "held": false,
        });
        change(&mut report);
        post("/v1/report", report.to_string())
    };
    let whole = report(&|_| {});
    let form = "content-type: application/x-www-form-urlencoded\r\n";
    let session = "quorate-session: 1\r\nquorate-sequence: 1\r\n";
    let list = r#"["LFD9","http://127.0.0.1:1",[1,0],"S9","http://127.0.0.1:1","alive",1,false]"#;
    let cases = [
        (&lfd, "a launch with an unknown field", post("/v1/launch", r#"{"incarnation":1}"#)),
        (&lfd, "a launch with a repeated field", post("/v1/launch", r#"{"after":1,"after":2}"#)),
        (&lfd, "a launch as a list", post("/v1/launch", "[1]")),
        (&lfd, "a launch as a form", post_with("/v1/launch", form, "after=1")),
        (&lfd, "data after a launch", post("/v1/launch", r#"{"after":1} x"#)),
        (&lfd, "a launch with parameters", post("/v1/launch?after=1", "")),
        (&lfd, "a stop with a body", post("/v1/stop", r#"{"after":1}"#)),
        (&lfd, "a stop with parameters", post("/v1/stop?name=S2", "")),
        (&lfd, "a hold with a body", post("/v1/hold", r#"{"for":"1h"}"#)),
        (&lfd, "a hold that is not JSON", post("/v1/hold", "now")),
        (&lfd, "a hold in a session", post_with("/v1/hold", session, "")),
        (&lfd, "a heartbeat without a number", get("/v1/heartbeat?from=GFD")),
        (&lfd, "a heartbeat that a web page could send", get("/v1/heartbeat?from=GFD&number=1")),
        (&lfd, "a heartbeat with two numbers", get("/v1/heartbeat?from=GFD&number=1&number=2")),
        (&lfd, "a heartbeat with an unknown parameter", get("/v1/heartbeat?from=GFD&number=1&x=1")),
        (&lfd, "a heartbeat without a sender", get("/v1/heartbeat?from=&number=1")),
        (&gfd, "a manager's watch that a web page could send", get("/v1/view/watch?from=RM")),
        (&gfd, "a watch with parameters", get("/v1/view/watch?from=1")),
        (&gfd, "a watch from a name that is not UTF-8", get("/v1/view/watch?from=%ff")),
        (&gfd, "a report with parameters", post("/v1/report?x=1", &whole[whole.len() - 150..])),
        (&gfd, "an unknown field", report(&|report| report["x"] = json!(1))),
        (&gfd, "a missing field", report(&|report| drop(report.as_object_mut().unwrap().remove("held")))),
        (&gfd, "an invalid URL", report(&|report| report["lfd_url"] = json!("nowhere"))),
        (&gfd, "a URL with another scheme", report(&|report| report["url"] = json!("file:///etc/passwd"))),
        (&gfd, "an empty name", report(&|report| report["name"] = json!(""))),
        (&gfd, "a name with a control sequence", report(&|report| report["lfd"] = json!("\u{1b}[2J"))),
        (&gfd, "a negative incarnation", report(&|report| report["incarnation"] = json!(-1))),
        (&gfd, "a report as a list", post("/v1/report", list)),
        (&rm, "the manager's status with a body", get_with("/v1/rm", "", "{}")),
    ];
    let pid = watched.http.json(&format!("http://{lfd}/v1/lfd")).await.expect("the detector")["pid"].clone();
    for (address, what, request) in cases {
        let answer = wire::exchange(address, &request).await.unwrap_or_else(|e| panic!("{what}: {e}"));
        assert_eq!(answer.status, 400, "{what}: {answer:?}");
    }
    for address in [&lfd, &gfd, &rm] {
        let answer = wire::exchange(address, &get("/healthz?x=1")).await.expect("an answer");
        assert_eq!(answer.status, 200, "a probe ignores parameters: {answer:?}");
    }
    let shown = watched.lfd(0).await.expect("the detector");
    assert!(shown["pid"] == pid && shown["server"]["held"] == false, "it was stopped or held: {shown}");
    let view = watched.view().await.expect("the view");
    let members = view["members"].as_array().expect("a list").iter();
    let names: Vec<_> = members.map(|member| (&member["name"], &member["lfd"])).collect();
    assert_eq!(names, [(&json!("S1"), &json!("LFD1"))], "{view}");
}

#[tokio::test]
async fn the_text_port_refuses_malformed_commands() {
    let port = Port::reserve();
    let address = port.address();
    let cluster = Cluster::with(Setup::bare(1).flags(&["--text-listen", &address])).await;
    cluster.until_logged("S1", "text port started").await;
    let mut number = 0;
    let mut say = async |body: &str| {
        number += 1;
        // A connection for each request, because the server may close it after a malformed line.
        let mut connection = wire::Connection::open(&address).await.expect("a connection");
        connection.send(format!("<C1, S1, {number}, {body}, request>\n").as_bytes()).await.expect("sent");
        connection.line().await.expect("an answer")
    };
    assert!(say("set kept").await.ends_with(", kept, reply>"));
    assert!(say("add 5").await.ends_with(", 5, reply>"));
    let too_large = ["add 99999999999999999999", "minus 9223372036854775809"];
    for body in too_large.into_iter().chain(["add", "ADD one", "add 1 2", " add 1.5", "SET"]) {
        let answer = say(body).await;
        assert!(answer.ends_with(", refused>"), "{body:?}: {answer}");
    }
    let url = cluster.url("S1");
    let register = cluster.http.json(&format!("{url}/v1/register/get")).await.expect("a register");
    assert_eq!((&register["text"], counter(&cluster).await), (&json!("kept"), json!(5)));
    assert!(say("set ADD 1").await.ends_with(", ADD 1, reply>"));
    assert!(say("set hello, world").await.ends_with(", hello, world, reply>"));
}

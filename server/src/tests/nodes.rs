//! The addresses of detectors, and what the keys of a former member still permit.

use quorate_machine::detectors;
use quorate_tls::{JoinToken, Keyring};

use super::*;

const PATH: &str = quorate_api::nodes::PATH;

fn keys(server: &Handle) -> Keyring {
    server.node().keyring().unwrap().clone()
}

fn publication(name: &str, host: &str) -> Value {
    let [lfd, gfd, rm] = [8201, 8101, 8102].map(|port| format!("https://{host}:{port}"));
    json!({ "name": name, "detectors": { "lfd": lfd, "gfd": gfd, "rm": rm } })
}

/// Publishes addresses as a node does: with its server's certificate, until that succeeds.
async fn publish(server: &Handle, host: &str) -> Value {
    let (http, body) = (client_with(&keys(server).caller_config()), publication(server.node().name(), host));
    let published = async {
        loop {
            match answer(http.post(format!("{}{PATH}", server.url())).body(body.to_string())).await {
                (200, nodes) => return nodes,
                (status, problem) => assert!(status >= 500, "{problem}"),
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(PATIENCE, published).await.expect("the addresses are published")
}

fn rows(server: &Handle) -> Vec<u64> {
    server.node().state().read(|reader| reader.detectors()).unwrap().unwrap().into_keys().collect()
}

/// Starts S1 with TLS, and the witness W.
async fn with_witness() -> (Secured, Handle) {
    let mut first = Secured::plain(|builder| builder.secured(true)).await;
    first.http = client_with(&keys(&first.server).caller_config());
    first.propose(AccessCommand::CreateServerToken { hash: hash("join"), uses: 1, ttl_ms: 600_000 }).await;
    let token = JoinToken { authority: keys(&first.server).fingerprint(), secret: secret("join") };
    let witness = builder("W", &first.dir).witness(true).join([first.server.peer()]).join_token(token);
    let witness = start_ready(witness).await;
    (first, witness)
}

async fn remove(first: &Secured, witness: Handle) {
    witness.shutdown(PATIENCE).await.unwrap();
    first.post("", "/v1/cluster/members", json!({ "op": "remove", "name": "W" })).await;
}

#[tokio::test]
async fn nodes_publish_their_addresses_and_a_removed_one_loses_its_row() {
    let (first, witness) = with_witness().await;
    let nodes = publish(&witness, "w").await;
    assert_eq!(nodes["nodes"][0].get("detectors"), None);
    assert_eq!(nodes["nodes"][1]["detectors"], publication("W", "w")["detectors"]);
    assert_eq!(publish(&first.server, "[::1]").await["nodes"][1], nodes["nodes"][1]);
    assert_eq!(rows(&first.server).len(), 2);

    remove(&first, witness).await;
    let (_, left) = first.get("", PATH).await;
    assert_eq!(left["nodes"].as_array().unwrap().len(), 1, "{left}");
    assert_eq!(publish(&first.server, "[::1]").await, left);
    assert_eq!(rows(&first.server), [first.server.node().node_id()]);

    // The same addresses again need no log entry.
    publish(&first.server, "[::1]").await;
    let (_, log) = first.get("", "/v1/log").await;
    assert_eq!(log.to_string().matches("set_detectors").count(), 3, "{log}");
}

#[tokio::test]
async fn the_keys_of_a_removed_server_show_the_status_and_nothing_else() {
    let (mut first, witness) = with_witness().await;
    let removed = keys(&witness);
    remove(&first, witness).await;
    first.http = client_with(&removed.administrator_config().unwrap());
    let reports = ["nodes", "version", "backups", "overview", "activity", "events"];
    for route in routes::all().into_iter().filter(|route| route.needs != Needs::Nothing) {
        let method = route.method_name();
        let path = route.path.replace("{id}", "1");
        let path =
            path.replace("{service}/{name}", if method == "GET" { "counter/get" } else { "counter/delete" });
        let body = if path == "/v1/batch" { json!([{ "counter": { "delete": {} } }]) } else { json!({}) };
        let is_shown = match (method, path.strip_prefix("/v1/cluster/")) {
            ("GET", None) => ["/v1/status", "/v1/cluster"].contains(&route.path),
            ("GET", Some(name)) => reports.contains(&name),
            (_, name) => matches!(name, Some("checkup" | "doctor")),
        };
        let (status, body) = first.ask("", method, &path, body).await;
        assert_eq!(status, if is_shown { 200 } else { 401 }, "{method} {path}: {body}");
    }
    first.http = client_with(&removed.caller_config());
    assert_eq!(first.get("", "/v1/cluster").await.0, 401);
}

#[tokio::test]
async fn an_address_that_is_no_origin_is_refused_and_not_repeated() {
    let plain = Secured::plain(|builder| builder).await;
    let long = "a".repeat(detectors::MAX_URL_BYTES);
    for host in ["", "a/b", "u:secret@a", "a?secret", "a\n", " a", "é", &long, &token("secret")] {
        let (status, problem) = plain.ask("", "POST", PATH, publication("S1", host)).await;
        assert_eq!(status, 400, "{host}: {problem}");
        assert!(!problem.to_string().contains("secret"), "{problem}");
    }
    assert!(rows(&plain.server).is_empty());
}

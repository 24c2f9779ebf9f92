//! The header `Quorate-Fence`, the permissions of the services for coordination, and their short names.

use quorate_machine::SystemCommand;
use quorate_machine::delta::SYSTEM_SERVICE;
use quorate_machine::versions::{FIRST_RELEASE, Versions};
use quorate_ports::origin::Allowed;
use quorate_service::{Context, QueryContext, Refusal, Service, Tables, View};
use quorate_storage::node_disk::{self, Founding};
use serde::{Deserialize, Serialize};

use super::*;

const ADD: &str = r#"{"amount":1}"#;

fn add_item(fence: Option<u64>) -> Value {
    let mut item = json!({ "counter": { "add": { "amount": 1 } } });
    if let Some(token) = fence {
        item["Quorate-Fence"] = token.into();
    }
    item
}

/// The values in the replies of a batch, and the codes of its refusals.
fn results(batch: &Value) -> Value {
    let result = |item: &Value| item.get("value").unwrap_or(&item["refused"]["refusal"]).clone();
    batch.as_array().unwrap().iter().map(result).collect()
}

#[tokio::test]
async fn a_fenced_command_needs_its_grant_but_a_retry_does_not() {
    let plain = Secured::plain(coordinating).await;
    let token = plain.acquire("", "x").await;
    let session = plain.post("", "/v1/sessions", json!({})).await["session"].to_string();
    let add = async |sequence: u64, fence: u64| {
        let request = plain.request("", "POST", "/v1/counter/add?fenced").header("Quorate-Fence", fence);
        answer(request.header("Quorate-Session", &session).header("Quorate-Sequence", sequence).body(ADD))
            .await
    };
    let first = add(1, token).await;
    assert_eq!((first.0, &first.1["value"]), (200, &json!(1)), "{first:?}");
    plain.post("", "/v1/locks/release", json!({ "name": "x", "token": token })).await;
    assert_eq!(add(1, token).await, first);
    assert_eq!(add(1, token + 1).await.1["code"], "sequence_reused");
    let (status, problem) = add(2, token).await;
    assert_eq!(
        (status, &problem["refusal"], &problem["outcome"]),
        (409, &json!("fenced"), &json!("not_applied"))
    );
    assert_eq!(plain.get("", "/v1/counter/get").await.1["value"], 1);
}

#[tokio::test]
async fn each_command_of_a_batch_has_its_own_fence() {
    let plain = Secured::plain(coordinating).await;
    let (held, lost) = (plain.acquire("", "x").await, 7);
    let session = plain.post("", "/v1/sessions", json!({})).await["session"].to_string();
    let batch = async |sequence: &str, header: Option<u64>, fences: [Option<u64>; 3]| {
        let mut request =
            plain.request("", "POST", "/v1/batch").body(json!(fences.map(add_item)).to_string());
        if let Some(token) = header {
            request = request.header("Quorate-Fence", token);
        }
        answer(request.header("Quorate-Session", &session).header("Quorate-Sequence", sequence)).await
    };
    let mixed = [Some(held), Some(lost), None];
    for (sequence, header, fences, wanted) in [
        ("1", None, mixed, json!([1, "fenced", 2])),
        ("4-6", None, mixed, json!([3, "fenced", 4])),
        ("7", Some(lost), [None; 3], json!(["fenced", "fenced", "fenced"])),
        ("10-12", Some(lost), [None; 3], json!(["fenced", "fenced", "fenced"])),
        ("13", Some(lost), [Some(lost), None, None], json!(["fenced", "fenced", "fenced"])),
        ("16", Some(held), [None; 3], json!([5, 6, 7])),
    ] {
        assert_eq!(results(&batch(sequence, header, fences).await.1), wanted, "{sequence}");
    }
    assert_eq!(batch("19", Some(held), mixed).await.0, 400, "two fences for one command");
}

#[tokio::test]
async fn a_fence_is_never_ignored_on_a_request_that_changes_something() {
    let plain = Secured::plain(coordinating).await;
    for (method, path, fence, body, wanted) in [
        ("POST", "/v1/counter/add", Some(""), ADD, 400),
        ("POST", "/v1/counter/add", Some("-1"), ADD, 400),
        ("POST", "/v1/counter/add", Some("0"), ADD, 409),
        ("POST", "/v1/counter/add?fenced", None, ADD, 400),
        ("POST", "/v1/%63ounter/add", Some("7"), ADD, 409),
        ("POST", "/v1/cluster/settings", Some("7"), r#"{"mode":"passive"}"#, 400),
        ("POST", "/v1/sessions", Some("7"), "{}", 400),
        ("POST", "/local/x", Some("7"), "{}", 400),
        ("GET", "/v1/counter/get", Some("7"), "", 200),
    ] {
        let mut request = plain.request("", method, path).body(body);
        if let Some(fence) = fence {
            request = request.header("Quorate-Fence", fence);
        }
        let (status, body) = answer(request).await;
        assert_eq!(status, wanted, "{path} with {fence:?}: {body}");
    }
    assert_eq!(plain.get("", "/v1/counter/get").await.1["value"], 0);
}

#[tokio::test]
async fn no_fence_is_logged_before_cluster_version_3() {
    let plain = Secured::plain(|builder| builder).await;
    let node = plain.server.node();
    let versions = Versions { cluster: FIRST_RELEASE, ..node.state().registry().versions().clone() };
    let init = codec::encode(&SystemCommand::Init { base: 0, versions });
    let identity = Identity::read(node.state().dir()).unwrap().unwrap();
    let dir = tempfile::tempdir().unwrap();
    let bound = builder("S1", &dir).bind().await.unwrap();
    let (url, peer) = (bound.url().to_owned(), bound.peer().to_owned());
    let info = NodeInfo { name: "S1".to_owned(), url, peer, witness: false };
    let founding = Founding { info, commands: vec![Command::sessionless(SYSTEM_SERVICE, init)] };
    node_disk::create(&dir.path().join("S1"), &identity, Some(founding)).await.unwrap();
    let old = Secured { server: bound.start().await.unwrap(), http: plain.http.clone(), dir };
    await_ready(&old.server).await;

    let single =
        answer(old.request("", "POST", "/v1/counter/add").header("Quorate-Fence", 7).body(ADD)).await;
    let batch = old.ask("", "POST", "/v1/batch", json!([add_item(None), add_item(Some(7))])).await;
    for (status, problem) in [single, batch] {
        assert_eq!((status, &problem["refusal"]), (409, &json!("fenced")), "{problem}");
        assert!(problem.to_string().contains("upgrade finalize"), "{problem}");
    }
    assert!(!old.get("", "/v1/log").await.1.to_string().contains("amount"));
}

#[tokio::test]
async fn a_page_of_another_origin_may_send_a_fence() {
    let origin = "http://app.example";
    let allowed = Allowed::parse(&[origin.to_owned()], &[]).unwrap();
    let plain = Secured::plain(|builder| builder.allowed(allowed)).await;
    let preflight = plain.request("", "OPTIONS", "/v1/counter/add?fenced").header("origin", origin);
    let preflight = preflight.header("access-control-request-method", "POST");
    let response = preflight.header("access-control-request-headers", "quorate-fence").send().await.unwrap();
    assert_eq!(response.headers()["access-control-allow-headers"], "quorate-fence");
}

#[tokio::test]
async fn a_transaction_needs_the_permission_for_each_key_and_the_log_hides_it_from_others() {
    let secured = Secured::start(coordinating).await;
    secured.create("ada", &["counter:a*=write", "counter:b*=read", "quorate-keys=write"], None).await;
    secured.create("bob", &["counter:b*=read", "quorate-keys=read"], None).await;
    let token = secured.acquire("admin", "x").await;
    let run = async |condition: &str, changed: &[&str]| {
        let then: Vec<_> =
            changed.iter().map(|name| json!({ "add": { "counter": name, "amount": 1 } })).collect();
        let body = json!({ "if": [{ "absent": { "counter": condition } }], "then": then }).to_string();
        let request = secured.request("ada", "POST", "/v1/keys/transaction").header("Quorate-Fence", token);
        answer(request.body(body)).await.0
    };
    assert_eq!(
        [run("c", &["a"]).await, run("b", &["b", "a"]).await, run("b", &["a"]).await],
        [403, 403, 200]
    );
    assert_eq!(secured.get("ada", "/v1/keys/get?counter=c").await.0, 403);
    let fences = async |caller: &str| {
        let log = secured.get(caller, "/v1/log").await.1;
        Value::from_iter(
            log["deltas"].as_array().unwrap().iter().filter_map(|delta| delta.get("fence").cloned()),
        )
    };
    assert_eq!([fences("ada").await, fences("bob").await], [json!([token]), json!([])]);
}

#[tokio::test]
async fn a_forced_release_needs_an_administrator_and_is_audited() {
    let secured = Secured::start(coordinating).await;
    let create = async |name: &str, allow: &str| {
        let create = json!({ "create": { "name": name, "hash": Hash(hash(name)), "allow": [allow] } });
        secured.ask("admin", "POST", "/v1/cluster/tokens", create).await.0
    };
    assert_eq!([create("ada", "locks=write").await, create("ops", "locks:x*=admin").await], [200, 200]);
    assert_eq!(create("bob", "keys=write").await, 400, "it would permit nothing");
    secured.acquire("ada", "x").await;
    let force = json!({ "name": "x" });
    assert_eq!(secured.ask("ada", "POST", "/v1/locks/force_release", force.clone()).await.0, 403);
    let batch = secured.post("ops", "/v1/batch", json!([{ "locks": { "force_release": force } }])).await;
    assert_eq!(batch[0]["released"], 1, "{batch}");
    let audit = secured.get("admin", "/v1/cluster/audit").await.1;
    let forced = audit["acts"].as_array().unwrap().iter().filter(|act| act["act"] == "force_release");
    let forced: Value = forced.map(|act| json!([act["by"], act["subject"]])).collect();
    assert_eq!(forced, json!([["ops", "x"]]));
}

/// A user's service with the short name of ours, and with a field that long polls have too.
struct OwnLocks;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Echo {
    Echo { wait_ms: u64 },
}

impl Service for OwnLocks {
    const NAME: &'static str = "locks";
    type Command = Echo;
    type Reply = u64;
    type Query = Echo;
    type Answer = u64;

    fn apply(
        &self,
        _: &mut Tables<'_>,
        _: &mut Context<'_>,
        Echo::Echo { wait_ms }: Echo,
    ) -> Result<u64, Refusal> {
        Ok(wait_ms)
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, Echo::Echo { wait_ms }: Echo) -> Result<u64, Refusal> {
        Ok(wait_ms)
    }
}

#[tokio::test]
async fn a_users_service_keeps_its_name_its_permissions_and_its_fields() {
    let secured = Secured::start(|builder| coordinating(builder).service(OwnLocks)).await;
    let create = json!({ "create": { "name": "ada", "hash": Hash(hash("ada")), "allow": ["locks=write"] } });
    secured.post("admin", "/v1/cluster/tokens", create).await;
    assert_eq!(secured.post("ada", "/v1/locks/echo", json!({ "wait_ms": 5 })).await["value"], 5);
    assert_eq!(secured.get("ada", "/v1/locks/echo?wait_ms=999999").await.1["value"], 999_999);
    for (caller, wanted) in [("ada", 403), ("admin", 200)] {
        let acquired = secured.ask(caller, "POST", "/v1/quorate-locks/acquire", json!({ "name": "x" })).await;
        assert_eq!(acquired.0, wanted, "{acquired:?}");
    }
}

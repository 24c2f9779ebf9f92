//! What a token holds and may do: join tokens, sessions, jobs by their ids, and room in the state.

use quorate_service::{Context, QueryContext, Refusal, Service, Tables, View};
use quorate_services::jobs::Jobs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Hash, Secured, detail, free_address, hash, lines, secret, token};

impl Secured {
    async fn create_join_token(&self, caller: &str, name: &str) {
        let create = json!({ "create_server": { "hash": Hash(hash(name)), "uses": 2, "ttl_ms": 3_600_000 } });
        self.post(caller, "/v1/cluster/tokens", create).await;
    }

    async fn join_tokens(&self) -> Vec<Value> {
        self.get("admin", "/v1/cluster/join-tokens").await.1["join_tokens"].as_array().unwrap().clone()
    }
}

fn join_token(name: &str) -> String {
    quorate_tls::JoinToken { authority: [7; 32], secret: secret(name) }.to_token().to_string()
}

#[tokio::test]
async fn a_join_token_is_listed_and_revoked_by_its_name_its_secret_or_its_creator() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ops", &["cluster=admin"], None).await;
    secured.create_join_token("admin", "kept").await;
    for way in 0..3 {
        secured.create_join_token("ops", "join").await;
        let listed =
            secured.join_tokens().await.into_iter().find(|token| token["created_by"] == "ops").unwrap();
        assert_eq!(listed["uses"], 2);
        let name = [listed["name"].clone(), join_token("join").into(), "ops".into()][way].clone();
        secured.post("admin", "/v1/cluster/tokens", json!({ "revoke": { "name": name } })).await;
        let left = secured.join_tokens().await;
        assert_eq!((left.len(), &left[0]["created_by"]), (1, &json!("admin")), "{name}");
    }
}

#[tokio::test]
async fn no_secret_reaches_the_log_the_audit_or_an_error() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter=write"], None).await;
    let (ada, other) = (token("ada"), Hash(hash("other")));
    let bare = ada.trim_start_matches("q1.");
    let tokens = "/v1/cluster/tokens";
    let mut shown = String::new();
    for (path, body, wanted) in [
        (tokens, json!({ "create": { "name": ada, "hash": other, "allow": ["*=read"] } }), 400),
        (
            tokens,
            json!({ "create": { "name": "bob", "hash": other, "allow": [format!("*:{ada}*=read")] } }),
            400,
        ),
        ("/v1/cluster/members", json!({ "op": "remove", "name": ada }), 400),
        ("/v1/cluster/transfer", json!({ "to": ada }), 400),
        ("/v1/cluster/backups", json!({ "to": format!("/{ada}") }), 400),
        ("/v1/cluster/settings", json!({ "backup-schedule": format!("every 1h keep 3 to /{ada}") }), 400),
        ("/v1/cluster/sessions", json!({ "close_all": { "owner": ada } }), 404),
        (tokens, json!({ "revoke": { "name": ada } }), 200),
        (tokens, json!({ "revoke": { "name": ada } }), 404),
        (tokens, json!({ "revoke": { "name": bare } }), 404),
        (tokens, json!({ "revoke": { "name": join_token("ada") } }), 404),
        (tokens, json!({ "rotate": { "name": ada, "hash": other } }), 404),
    ] {
        let (status, answer) = secured.ask("admin", "POST", path, body.clone()).await;
        assert_eq!(status, wanted, "{body}: {answer}");
        shown += &answer.to_string();
    }
    assert_eq!(secured.add("ada", "a").await.0, 401, "its secret has revoked the token");
    let stored = secured.server.node().log_page(1, 1_000, |_| true).await.unwrap();
    shown += &format!("{stored:?}");
    // The data of services is stored as it was sent, but the log does not show a token in it.
    secured.post("admin", "/v1/register/set", json!({ "text": ada })).await;
    assert_eq!(secured.get("admin", "/v1/register/get").await.1["text"], ada);
    for path in ["/v1/log", "/v1/cluster/audit"] {
        shown += &secured.get("admin", path).await.1.to_string();
    }
    assert!(shown.contains("revoke_token") && !shown.contains(bare), "{shown}");
}

#[tokio::test]
async fn an_administrator_lists_and_closes_the_sessions_of_others() {
    let secured = Secured::start(|builder| builder).await;
    let mut ids = Vec::new();
    for (owner, sessions) in [("bob", 1), ("ada", 4)] {
        secured.create(owner, &["counter=write"], None).await;
        for _ in 0..sessions {
            ids.push(
                secured.post(owner, "/v1/sessions", json!({ "ttl_ms": 3_600_000 })).await["session"].clone(),
            );
        }
    }
    let path = "/v1/cluster/sessions";
    let page = secured.get("admin", &format!("{path}?owner=ada&limit=2")).await.1;
    assert_eq!((&page["sessions"][0]["session"], &page["next"]), (&ids[1], &ids[2]), "{page}");
    assert_eq!((&page["open"], &page["owners"][0]), (&json!(5), &json!({ "name": "ada", "sessions": 4 })));
    let rest = secured.get("admin", &format!("{path}?after={}", ids[3])).await.1;
    assert_eq!((&rest["sessions"][0]["owner"], &rest["next"]), (&json!("ada"), &Value::Null), "{rest}");

    let unknown = secured.ask("admin", "POST", path, json!({ "close": { "sessions": [ids[1], 7] } })).await;
    assert_eq!(unknown.0, 404);
    assert_eq!(secured.post("admin", path, json!({ "close": { "sessions": [ids[1]] } })).await["closed"], 1);
    for (caller, status) in [("bob", 410), ("admin", 200), ("admin", 410)] {
        let delete = secured.ask(caller, "DELETE", &format!("/v1/sessions/{}", ids[2]), Value::Null).await;
        assert_eq!(delete.0, status, "{caller}");
    }
    let all = secured.post("admin", path, json!({ "close_all": { "owner": "ada" } })).await;
    assert_eq!(all, json!({ "closed": 2, "left": 0 }));
    assert_eq!(secured.get("admin", path).await.1["open"], 1);
    secured.revoke("bob").await;
    assert_eq!(secured.get("admin", path).await.1["open"], 0);
}

#[tokio::test]
async fn a_token_for_one_queue_does_all_the_work_of_that_queue_and_no_other() {
    let secured = Secured::start(|builder| builder.service(Jobs)).await;
    secured.create("ada", &["jobs:mail*=write"], None).await;
    secured.create("reader", &["jobs:mail*=read"], None).await;
    let jobs = async |caller: &str, name: &str, body: Value| {
        secured.post(caller, &format!("/v1/jobs/{name}"), body).await
    };
    let submit = |queue: &str| json!({ "queue": queue, "payload": "x" });
    let join = |queue: &str| json!({ "queue": queue, "worker": "w", "lease_ms": 3_600_000 });
    let foreign = jobs("admin", "submit", submit("pay")).await["id"].clone();
    let stranger = jobs("admin", "join", join("pay")).await["member"].clone();
    let id = jobs("ada", "submit", submit("mail")).await["id"].clone();
    for name in ["cancel", "retry"] {
        jobs("ada", name, json!({ "id": id })).await;
    }
    let member = jobs("ada", "join", join("mail")).await["member"].clone();
    jobs("ada", "heartbeat", json!({ "member": member })).await;
    let claim = jobs("ada", "claim", json!({ "member": member })).await;
    jobs("ada", "complete", json!({ "id": id, "token": claim["job"]["token"], "result": "sent" })).await;
    jobs("ada", "leave", json!({ "member": member })).await;
    assert_eq!(secured.get("reader", &format!("/v1/jobs/result?id={id}")).await.1["result"], "sent");
    assert_eq!(secured.get("ada", &format!("/v1/jobs/status?id={foreign}")).await.0, 403);
    let next = id.as_u64().unwrap() + 1;
    assert_eq!(secured.get("ada", &format!("/v1/jobs/status?id={next}")).await.0, 404);
    for (caller, name, body, wanted) in [
        // A worker that was evicted must learn that, so that it joins again.
        ("ada", "heartbeat", json!({ "member": member }), 404),
        ("ada", "claim", json!({ "member": stranger }), 403),
        ("ada", "cancel", json!({ "id": foreign }), 403),
        // This id may be that of another queue's job when the command is applied.
        ("ada", "cancel", json!({ "id": next }), 403),
        ("reader", "cancel", json!({ "id": id }), 403),
    ] {
        let (status, problem) = secured.ask(caller, "POST", &format!("/v1/jobs/{name}"), body.clone()).await;
        assert_eq!(status, wanted, "{name} {body}: {problem}");
        assert!(!problem.to_string().contains("pay"), "{problem}");
        let batch = secured.ask(caller, "POST", "/v1/batch", json!([{ "jobs": { name: body } }])).await;
        assert_eq!(batch.0 == 403, wanted == 403, "{name} {body}: {batch:?}");
    }
}

#[tokio::test]
async fn a_full_state_refuses_growth_on_every_port_until_data_is_deleted() {
    let (redis, text) = (free_address(), free_address());
    let secured =
        Secured::start(|builder| builder.redis(&redis).text_listen(&text).text_token(&secret("admin"))).await;
    let set = |name: &str| json!({ "name": name, "text": "x".repeat(3_000) });
    for name in ["a", "b"] {
        secured.post("admin", "/v1/register/set", set(name)).await;
    }
    secured.post("admin", "/v1/cluster/settings", json!({ "max-state-size": "4KiB" })).await;
    let (status, problem) = secured.ask("admin", "POST", "/v1/register/set", set("c")).await;
    assert_eq!(
        (status, &problem["refusal"], &problem["outcome"]),
        (507, &json!("state_full"), &json!("not_applied"))
    );
    assert_eq!(secured.get("admin", "/v1/register/get?name=a").await.0, 200);
    let missing = &secured.get("admin", "/v1/cluster").await.1["missing"];
    assert!(missing.as_array().unwrap().contains(&json!(crate::checkup::STATE_FULL)), "{missing}");
    let refused = lines(&text, "<C1, S1, 1, add 1, request>\n", 1).await;
    assert!(refused[0].contains("max-state-size") && refused[0].ends_with("refused>"), "{refused:?}");
    let requests = format!("AUTH {}\r\nSET c 1\r\nEXISTS a\r\nDEL a\r\nSET c 1\r\n", token("admin"));
    let answers = lines(&redis, &requests, 5).await;
    let words: Vec<&str> = answers.iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(words, ["+OK", "-OOM", ":1", ":1", "+OK"], "{answers:?}");
    assert_eq!(lines(&text, "<C1, S1, 2, add 1, request>\n", 1).await, ["<C1, S1, 2, 1, reply>"]);
}

/// A service that returns any JSON as its reply and its answer.
struct Echo;

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Ask {
    Echo { kind: usize },
}

#[derive(Serialize, Deserialize)]
enum Echoed {
    Count(u128),
    Text(String),
    List(Vec<u8>),
    Maybe(Option<bool>),
}

fn echoed(Ask::Echo { kind }: Ask) -> Echoed {
    match kind {
        0 => Echoed::Count(5),
        1 => Echoed::Text("{}".to_owned()),
        2 => Echoed::List(vec![1]),
        _ => Echoed::Maybe(None),
    }
}

impl Service for Echo {
    const NAME: &'static str = "echo";
    type Command = Ask;
    type Reply = Echoed;
    type Query = Ask;
    type Answer = usize;

    fn apply(&self, _: &mut Tables<'_>, _: &mut Context<'_>, ask: Ask) -> Result<Echoed, Refusal> {
        Ok(echoed(ask))
    }

    fn query(&self, _: &View<'_>, _: &QueryContext, Ask::Echo { kind }: Ask) -> Result<usize, Refusal> {
        Ok(kind)
    }
}

#[tokio::test]
async fn a_reply_that_is_no_object_is_sent_in_the_field_value() {
    let secured = Secured::start(|builder| builder.service(Echo)).await;
    for (kind, value) in [json!(5), json!("{}"), json!([1]), Value::Null].into_iter().enumerate() {
        let command = json!({ "echo": { "echo": { "kind": kind } } });
        let single = secured.post("admin", "/v1/echo/echo", json!({ "kind": kind })).await;
        let batch = secured.post("admin", "/v1/batch", json!([command, command])).await;
        for reply in [&single, &batch[0], &batch[1]] {
            assert_eq!(*reply, json!({ "value": value, "revision": reply["revision"].as_u64().unwrap() }));
        }
    }
    let answer = secured.get("admin", "/v1/echo/echo?kind=3&read=stale").await.1;
    assert!(answer["value"] == 3 && answer["revision"].is_u64(), "{answer}");
    let (status, problem) =
        secured.ask("admin", "POST", "/v1/echo/echo", json!({ "kind": 1, "hue": 2 })).await;
    assert!(status == 400 && detail(&problem).contains("unknown field `hue`"), "{problem}");
}

async fn rotate(secured: &Secured, caller: &str, secret: &str, grace_ms: u64) -> (u16, Value) {
    let body = json!({ "name": "ada", "hash": Hash(hash(secret)), "grace_ms": grace_ms });
    secured.ask(caller, "POST", "/v1/cluster/rotations", body).await
}

#[tokio::test]
async fn an_old_secret_works_until_its_grace_period_ends() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter=write"], None).await;
    assert_eq!(rotate(&secured, "ada", "second", 1).await.0, 403);
    assert_eq!(rotate(&secured, "admin", "second", u64::MAX).await.0, 400);
    assert_eq!(rotate(&secured, "admin", "second", 3_600_000).await.0, 200);
    assert_eq!((secured.add("ada", "a").await.0, secured.add("second", "a").await.0), (200, 200));
    assert_eq!(rotate(&secured, "admin", "third", 1).await.0, 200);
    let refused = async { while secured.add("ada", "a").await.0 != 401 {} };
    tokio::time::timeout(std::time::Duration::from_mins(1), refused).await.unwrap();
    assert_eq!((secured.add("second", "a").await.0, secured.add("third", "a").await.0), (401, 200));
}

#[tokio::test]
async fn a_setting_that_the_cluster_version_lacks_keeps_the_others_of_its_request_unchanged() {
    let old =
        Secured::with_versions(|versions| versions.cluster = 3, |builder| builder).await.with_admin().await;
    let change = json!({"checkpoint-interval": "5s", "remove-after": "1h"});
    assert_eq!(old.ask("admin", "POST", "/v1/cluster/settings", change).await.0, 400);
    let settings = old.server.node().state().read(|reader| reader.settings()).unwrap().unwrap();
    assert_eq!(settings.values["checkpoint-interval"], "60s");
}

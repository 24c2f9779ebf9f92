//! The service `kv`: its permissions and its watch.

use super::*;

async fn start() -> Secured {
    Secured::start(coordinating).await
}

pub(super) fn all(builder: crate::Builder) -> crate::Builder {
    builder.services(crate::built_in_services())
}

/// A watch of the service `kv`.
struct Stream {
    response: reqwest::Response,
    rest: String,
}

impl Stream {
    async fn open(secured: &Secured, params: &str) -> Self {
        let response =
            secured.request("admin", "GET", &format!("/v1/watch?service=kv&{params}")).send().await.unwrap();
        assert_eq!(response.status(), 200);
        Self { response, rest: String::new() }
    }

    /// Returns the id and the data of the next event.
    async fn part(&mut self) -> (String, Value) {
        loop {
            let Some((block, rest)) = self.rest.split_once("\n\n") else {
                let chunk = timeout(PATIENCE, self.response.chunk()).await.unwrap().unwrap().unwrap();
                self.rest += str::from_utf8(&chunk).unwrap();
                continue;
            };
            let field = |name| block.lines().find_map(|line| line.strip_prefix(name)).map(str::to_owned);
            let event = field("id: ").zip(field("data: "));
            self.rest = rest.to_owned();
            if let Some((id, data)) = event {
                return (id, data.parse().unwrap());
            }
        }
    }

    /// Returns the keys of the next group.
    async fn group(&mut self) -> Value {
        let mut keys = json!({});
        loop {
            let (_, part) = self.part().await;
            for row in part["keys"].as_array().unwrap() {
                keys[row["key"].as_str().unwrap()] = row["value"].clone();
            }
            if part["more"] == false {
                return keys;
            }
        }
    }
}

async fn atomic(secured: &Secured, commands: impl IntoIterator<Item = Value>) -> Answer {
    let items = Value::from_iter(commands.into_iter().map(|command| json!({ "kv": command })));
    let request = secured.request("admin", "POST", "/v1/batch").header("Quorate-Atomic", "true");
    answer(request.body(items.to_string())).await
}

fn set(key: impl ToString, value: impl ToString) -> Value {
    json!({ "set": { "key": key.to_string(), "value": value.to_string() } })
}

#[tokio::test]
async fn a_key_needs_the_permissions_of_both_kinds() {
    let secured = start().await;
    secured.create("both", &["counter:a*=write", "register:a*=write"], None).await;
    secured.create("one", &["register=write"], None).await;
    for (caller, key, status) in [("both", "a", 200), ("both", "b", 403), ("one", "a", 403)] {
        assert_eq!(
            secured.ask(caller, "POST", "/v1/kv/set", json!({ "key": key, "value": "x" })).await.0,
            status
        );
        for path in ["kv/get?key", "kv/list?prefix", "watch?service=kv&prefix", "watch?service=kv&topic"] {
            let response = secured.request(caller, "GET", &format!("/v1/{path}={key}")).send().await.unwrap();
            assert_eq!(response.status(), status, "{caller}: {path}={key}");
        }
    }
    let create = json!({ "create": { "name": "kv", "hash": Hash(hash("kv")), "allow": ["kv=write"] } });
    assert_eq!(secured.ask("admin", "POST", "/v1/cluster/tokens", create).await.0, 400);
}

#[tokio::test]
async fn only_a_value_that_is_not_utf_8_is_sent_as_bytes_and_only_on_request() {
    let secured = start().await;
    secured.create("other", &["counter:x*=read", "register:x*=read"], None).await;
    for (key, value) in [("bytes", json!({ "base64": "/wA=" })), ("text", json!("<b>")), ("number", json!(7))]
    {
        secured.post("admin", "/v1/kv/set", json!({ "key": key, "value": value })).await;
    }
    let get = async |caller, key: &str| {
        let request = secured.request(caller, "GET", &format!("/v1/kv/get?key={key}"));
        request.header("Accept", "application/json, application/octet-stream").send().await.unwrap()
    };
    let binary = get("admin", "bytes").await;
    assert_eq!(binary.headers()["x-content-type-options"], "nosniff");
    assert_eq!(binary.bytes().await.unwrap(), [255, 0][..]);
    for key in ["text", "number", "absent"] {
        assert_eq!(get("admin", key).await.headers()["content-type"], "application/json");
    }
    assert_eq!(get("other", "bytes").await.status(), 403);
    assert_eq!(secured.get("admin", "/v1/kv/get?key=bytes").await.1["value"]["base64"], "/wA=");
}

#[tokio::test]
async fn a_failed_condition_is_the_same_refusal_at_each_door() {
    let secured = start().await;
    let fields = json!({ "key": "k", "value": "x", "if_value": 7 });
    let (status, alone) = secured.ask("admin", "POST", "/v1/kv/set", fields.clone()).await;
    assert_eq!((status, &alone["refusal"]), (409, &json!("compare_failed")));
    let keyed = secured.request("admin", "POST", "/v1/kv/set").header("Idempotency-Key", "a");
    assert_eq!(answer(keyed.body(fields.to_string())).await.1, alone);
    let batch =
        secured.post("admin", "/v1/batch", json!([{ "kv": { "set": fields } }, { "kv": set("a", 1) }])).await;
    assert_eq!(
        [&batch[0]["refused"]["refusal"], &batch[1]["changed"]],
        [&json!("compare_failed"), &json!(true)]
    );
    let (_, whole) = atomic(&secured, [set("a", 2), json!({ "set": fields })]).await;
    assert_eq!(whole["refusal"], "compare_failed");
    assert_eq!(secured.get("admin", "/v1/kv/get?key=a").await.1["value"], "1");
    let both = json!({ "key": "k", "value": "x", "if_value": 7, "if_absent": true });
    assert_eq!(secured.ask("admin", "POST", "/v1/kv/set", both).await.0, 400);
}

#[tokio::test]
async fn a_watch_never_shows_half_of_a_batch() {
    const KEYS: usize = 600;
    let secured = start().await;
    let write = async |round: usize| {
        // The kind changes too.
        let value = if round.is_multiple_of(2) { round.to_string() } else { format!("v{round}") };
        assert_eq!(atomic(&secured, (0..KEYS).map(|key| set(format!("p/{key}"), &value))).await.0, 200);
    };
    write(0).await;
    let follow = async {
        let mut stream = Stream::open(&secured, "prefix=p/&from=0").await;
        loop {
            let keys = stream.group().await;
            let values = Vec::from_iter(keys.as_object().unwrap().values());
            assert!(
                values.len() == KEYS && values.iter().all(|value| value.is_string() && *value == values[0]),
                "{keys}"
            );
            if values[0] == "6" {
                break;
            }
        }
    };
    let writes = async {
        for round in 1..=6 {
            write(round).await;
        }
    };
    tokio::join!(follow, writes);
}

#[tokio::test]
async fn a_watch_that_broke_within_a_group_begins_that_group_again() {
    let secured = start().await;
    atomic(&secured, (0..300).map(|key| set(format!("p/{key}"), "old"))).await;
    let (id, first) = Stream::open(&secured, "prefix=p/&from=0").await.part().await;
    assert_eq!((&*id, &first["more"], &first["all"]), ("1.0", &json!(true), &json!(true)));
    let mut resumed = Stream::open(&secured, "prefix=p/&from=1.0").await;
    assert_eq!(resumed.part().await, ("1.1".to_owned(), first));
    let (id, last) = resumed.part().await;
    assert_eq!((&last["part"], &last["more"]), (&json!(1), &json!(false)));

    atomic(&secured, [json!({ "delete": { "key": "p/1" } }), set("p/2", 5), set("q", 1)]).await;
    let changes = json!({ "p/1": null, "p/2": "5" });
    assert_eq!(resumed.group().await, changes);
    assert_eq!(Stream::open(&secured, &format!("prefix=p/&from={id}")).await.group().await, changes);
    assert_eq!(
        Stream::open(&secured, "topic=q&topic=r&from=0").await.group().await,
        json!({ "q": "1", "r": null })
    );
}

#[tokio::test]
async fn a_watch_from_before_the_retained_events_gets_all_keys() {
    let secured = start().await;
    let revision = atomic(&secured, [set("p/a", 1), set("p/b", 1)]).await.1[0]["revision"].take();
    secured.post("admin", "/v1/kv/delete", json!({ "key": "p/a" })).await;
    secured.post("admin", "/v1/cluster/settings", json!({ "max-events-size": "16MiB" })).await;
    until("the events are deleted", async || {
        atomic(&secured, (0..800).map(|key| set(key, format!("{:x<1000}", rand::random::<u64>())))).await;
        let watch = secured.request("admin", "GET", &format!("/v1/watch?service=counter&from={revision}"));
        watch.send().await.unwrap().status() == 410
    })
    .await;
    let (_, part) = Stream::open(&secured, &format!("prefix=p/&from={revision}")).await.part().await;
    assert_eq!(
        [&part["all"], &part["keys"]],
        [&json!(true), &json!([{ "key": "p/b", "value": "1", "counter": true }])]
    );
}

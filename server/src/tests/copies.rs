//! The header `Quorate-Copies`, on three servers.

use reqwest::RequestBuilder;

use super::*;

const ADD: &str = r#"{"amount":1}"#;
const TWO_ADDS: &str = r#"[{"counter":{"add":{"amount":1}}},{"counter":{"add":{"amount":1}}}]"#;

/// Starts or restarts a server that looks for its cluster at `first`.
async fn start(first: &Secured, name: &str) -> Handle {
    let joining = builder(name, &first.dir).timing(first.server.node().timing()).join([first.server.peer()]);
    start_ready(joining).await
}

async fn voter(first: &Secured, name: &str) -> Handle {
    let server = start(first, name).await;
    let promote = json!({ "op": "promote", "name": name });
    first.post("", "/v1/cluster/members", promote).await;
    server
}

/// Returns the status, the number in the response's header, and the body.
async fn send(request: RequestBuilder, copies: &str) -> (u16, Option<u32>, Value) {
    let response = timeout(PATIENCE, request.header("Quorate-Copies", copies).send()).await.unwrap().unwrap();
    let count =
        response.headers().get("quorate-copies").map(|count| count.to_str().unwrap().parse().unwrap());
    (response.status().as_u16(), count, serde_json::from_str(&response.text().await.unwrap()).unwrap())
}

#[tokio::test]
async fn replies_wait_for_their_copies_and_so_do_retries() {
    let ms = Duration::from_millis;
    // No election disturbs the test.
    let timing = crate::Timing { heartbeat: ms(100), election: (ms(10_000), ms(15_000)) };
    let first = Secured::plain(|builder| builder.timing(timing)).await;
    let (second, third) = (voter(&first, "S2").await, voter(&first, "S3").await);
    let session = first.ask("", "POST", "/v1/sessions", json!({})).await.1["session"].to_string();
    let post = |path: &str, sequence: &str, body: &'static str| {
        let request = first.http.post(format!("{}/v1/{path}", second.url())).body(body);
        request.header("Quorate-Session", &session).header("Quorate-Sequence", sequence)
    };
    let (status, count, reply) = send(post("counter/add", "1", ADD), "all").await;
    assert_eq!((status, count, &reply["value"]), (200, Some(3), &json!(1)), "{reply}");
    for copies in ["1", "4", "0", "most", ""] {
        let (status, _, problem) = send(post("counter/add", "2", ADD), copies).await;
        assert_eq!((status, &problem["outcome"]), (400, &json!("not_applied")), "{copies}: {problem}");
    }

    third.shutdown(PATIENCE).await.unwrap();
    let requests = || {
        let requests =
            [post("counter/add", "2", ADD), post("batch", "3", TWO_ADDS), post("batch", "5-6", TWO_ADDS)];
        join_all(requests.map(|request| send(request, "3")))
    };
    let (attempts, retries) = tokio::join!(requests(), requests());
    for (status, count, problem) in attempts.into_iter().chain(retries) {
        assert_eq!((status, count), (504, None), "{problem}");
        assert_eq!((&problem["code"], &problem["outcome"]), (&json!("too_few_copies"), &json!("unknown")));
        assert!(detail(&problem).contains("was applied, but only 2 of the 3"), "{problem}");
    }
    let (status, count, _) = send(post("counter/add", "2", ADD), "2").await;
    assert_eq!((status, count), (200, Some(2)));
    let compare = post("counter/compare_and_set", "7", r#"{"expect":0,"value":1}"#);
    let (status, count, _) = send(compare, "all").await;
    assert_eq!((status, count), (409, None), "a refusal does not wait");

    let _third = start(&first, "S3").await;
    // On a slow machine, S3 may need more than one wait to catch up.
    let caught_up = async { while send(post("counter/add", "2", ADD), "3").await.0 == 504 {} };
    tokio::time::timeout(PATIENCE, caught_up).await.unwrap();
    for (status, count, reply) in requests().await {
        assert_eq!((status, count), (200, Some(3)), "{reply}");
    }
    assert_eq!(first.get("", "/v1/counter/get").await.1["value"], 6);

    assert_eq!(first.ask("", "POST", "/v1/cluster/settings", json!({ "mode": "passive" })).await.0, 200);
    let (status, count, _) = send(first.request("", "POST", "/v1/counter/add").body(ADD), "all").await;
    assert_eq!((status, count), (200, Some(3)), "followers in passive mode have copies, too");
}

#[tokio::test]
async fn only_commands_use_the_header() {
    let plain = Secured::plain(|builder| builder).await;
    for (method, path, body, wanted) in [
        ("POST", "/v1/counter/add", ADD, (200, Some(1))),
        ("GET", "/v1/counter/get", "", (200, None)),
        ("POST", "/v1/sessions", "{}", (201, None)),
        ("POST", "/v1/cluster/settings", r#"{"mode":"passive"}"#, (400, None)),
    ] {
        let (status, count, body) = send(plain.request("", method, path).body(body), "all").await;
        assert_eq!((status, count), wanted, "{path}: {body}");
    }
}

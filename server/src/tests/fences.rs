//! The header `Quorate-Fence`, on single commands, in batches and on other requests.

use quorate_ports::origin::Allowed;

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
async fn a_page_of_another_origin_may_send_a_fence() {
    let origin = "http://app.example";
    let allowed = Allowed::parse(&[origin.to_owned()], &[]).unwrap();
    let plain = Secured::plain(|builder| builder.allowed(allowed)).await;
    let preflight = plain.request("", "OPTIONS", "/v1/counter/add?fenced").header("origin", origin);
    let preflight = preflight.header("access-control-request-method", "POST");
    let response = preflight.header("access-control-request-headers", "quorate-fence").send().await.unwrap();
    assert_eq!(response.headers()["access-control-allow-headers"], "quorate-fence");
}

//! Tests of fenced handles, and of inherited fences.

use super::*;
use crate::Group;
use crate::inherited::InheritedFence;

#[tokio::test]
async fn a_fenced_command_has_a_form_that_no_proxy_drops() {
    let server = on("/v1/batch", || Act::Reply(200, json!([counter_reply(1)]))).await;
    let fenced = client(&[server.url()]).build().unwrap().fenced(7);
    for handle in [fenced.clone(), fenced.group(Group::First), fenced.unfenced()] {
        handle.counter("hits").add(1).await.unwrap();
    }
    let seen = server.seen("/v1/counter/add");
    let sent: Vec<_> = seen.iter().map(|seen| (seen.fence, seen.query.as_str())).collect();
    assert_eq!(sent, [(Some(7), "fenced"), (Some(7), "fenced"), (None, "")]);
    assert_eq!(server.seen("/v1/sessions")[0].fence, None);

    fenced.batch(&[BatchCommand::new("counter", "add", json!({ "amount": 1 }))]).await.unwrap();
    let batch = &server.seen("/v1/batch")[0];
    assert_eq!(batch.body, json!([{ "counter": { "add": { "amount": 1 } }, "Quorate-Fence": [7] }]));
    assert_eq!(batch.query, "");
}

#[tokio::test]
async fn a_fenced_refusal_is_certain_even_after_a_lost_reply() {
    let lost = Stub::start(|seen| if seen.fence.is_some() { Act::Lose } else { usual(seen) }).await;
    let refusal =
        json!({ "code": "refused", "detail": "lost", "outcome": "not_applied", "refusal": "fenced" });
    let next = Stub::start(move |seen| match seen.fence {
        Some(_) => Act::Reply(409, refusal.clone()),
        None => usual(seen),
    })
    .await;
    let client = client(&[lost.url(), next.url()]).build().unwrap();
    let error = client.fenced(7).counter("hits").add(1).await.unwrap_err();
    assert!(error.is_fenced() && !lost.seen("/v1/counter/add").is_empty(), "{error}");
}

#[tokio::test]
async fn an_atomic_batch_has_one_sequence_its_fences_and_a_mark_that_no_proxy_drops() {
    let server = on("/v1/batch", || Act::Reply(200, json!([counter_reply(1), counter_reply(2)]))).await;
    let fenced = client(&[server.url()]).build().unwrap().fenced_by([9, 5, 9]);
    let adds = vec![BatchCommand::new("counter", "add", json!({})); 1025];
    assert_eq!(fenced.atomic(&adds).await.unwrap_err().code(), Some("bad_request"));
    for (handle, sequence) in [(fenced.clone(), 1), (fenced.group(Group::First), 2)] {
        assert_eq!(handle.atomic(&adds[..2]).await.unwrap()[1]["value"], 2);
        let batch = server.seen("/v1/batch").pop().unwrap();
        assert_eq!(batch.headers["quorate-atomic"], "true");
        let first = json!({"counter": {"add": {}}, "Quorate-Fence": [5, 9], "Quorate-Atomic": true});
        assert_eq!((batch.body, batch.sequence), (json!([first, adds[1]]), Some(sequence)));
    }
}

const OURS: &str = "0123456789abcdef0123456789abcdef";

/// A client that has inherited the fences 3 and 7 from its cluster, and 5 from another one.
fn heir(server: &Stub) -> Client {
    let fences = [(OURS.to_owned(), 3), ("f".repeat(32), 5), (OURS.to_owned(), 7)];
    let fences = fences.map(|(cluster, token)| InheritedFence { cluster, token, job: None, is_lock: true });
    client(&[server.url()]).session(SessionMode::Off).inherit(fences.into()).build().unwrap()
}

fn fences_of(seen: &Seen) -> &str {
    seen.headers.get("quorate-fence").map_or("", |list| list.to_str().unwrap())
}

#[tokio::test]
async fn inherited_fences_go_to_their_cluster_with_all_but_renewals_and_releases() {
    let server = Stub::start(|_| Act::In(OURS, Box::new(Act::Reply(200, json!([]))))).await;
    let heir = heir(&server);
    for (handle, service, command, fences) in [
        (heir.unfenced(), "jobs", "submit", "7,3"),
        (heir.fenced_by([3, 8]), "tickets", "release", "3,8,7"),
        (heir.clone(), "quorate-locks", "acquire", "7,3"),
        (heir.clone(), "quorate-locks", "release", ""),
        (heir.clone(), "jobs", "heartbeat", ""),
    ] {
        handle.command::<Value>(service, command, &json!({})).await.unwrap();
        assert_eq!(
            fences_of(&server.seen(&format!("{service}/{command}"))[0]),
            fences,
            "{service} {command}"
        );
    }
    heir.batch(&[BatchCommand::new("jobs", "submit", json!({}))]).await.unwrap();
    assert_eq!(server.seen("/v1/batch")[0].body[0]["Quorate-Fence"], json!([7, 3]));
}

#[tokio::test]
async fn no_inherited_fence_is_dropped_to_fit_the_limit() {
    let server = Stub::start(|_| Act::In(OURS, Box::new(Act::Reply(200, counter_reply(1))))).await;
    heir(&server).fenced_by(10..24).counter("hits").add(1).await.unwrap();
    let error = heir(&server).fenced_by(10..25).counter("hits").add(1).await.unwrap_err();
    assert_eq!((error.code(), server.seen("/v1/counter/add").len()), (Some("bad_request"), 1));
}

//! Tests of fenced handles.

use super::*;
use crate::Group;

#[tokio::test]
async fn a_fenced_command_has_a_form_that_old_servers_refuse() {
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
    assert_eq!(batch.body, json!([{ "counter": { "add": { "amount": 1 } }, "Quorate-Fence": 7 }]));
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

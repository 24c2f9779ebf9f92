//! Tests of commands that ask for more copies than a majority.

use futures_util::future::join_all;

use super::*;
use crate::{Copies, Group};

fn confirmed() -> Act {
    Act::With("quorate-copies", "3", Box::new(Act::Reply(200, counter_reply(5))))
}

#[tokio::test]
async fn each_command_asks_for_its_copies_and_is_not_combined() {
    let server = always(confirmed).await;
    let client = client(&[server.url()]).build().unwrap();
    let counter = client.with_copies(Copies::All).counter("hits");
    assert!(join_all((0..20).map(|_| counter.add(5))).await.iter().all(Result::is_ok));
    client.with_copies(Copies::AtLeast(3)).group(Group::First).counter("hits").add(5).await.unwrap();
    counter.get(ReadLevel::Linearizable).await.unwrap();
    client.counter("hits").add(5).await.unwrap();
    let asked: Vec<String> =
        server.seen("/counter").into_iter().map(|seen| seen.copies.unwrap_or_default()).collect();
    assert_eq!(asked, [&["all"; 20][..], &["3", "", ""]].concat());
    assert!(server.seen("/v1/batch").is_empty());
}

#[tokio::test]
async fn only_the_login_and_the_messages_of_a_chat_wait_for_copies() {
    let server = Stub::start(|seen| {
        if !seen.path.starts_with("/v1/chat/") {
            return usual(seen);
        }
        let reply = json!({
            "name": "ada", "device": "phone", "created": true, "delivered": 0, "dropped": 0, "newest": 0,
            "number": 1, "time_ms": 1, "revision": 1,
        });
        Act::With("quorate-copies", "3", Box::new(Act::Reply(200, reply)))
    })
    .await;
    let client = client(&[server.url()]).build().unwrap().with_copies(Copies::All);
    let (chat, _) = client.chat("ada", "phone").await.unwrap();
    chat.say(None, "hello").await.unwrap();
    chat.mark(1, 1).await.unwrap();
    chat.logout().await.unwrap();
    let waited: Vec<bool> = server.seen("/chat/").iter().map(|seen| seen.copies.is_some()).collect();
    assert_eq!(waited, [true, true, false, false]);
}

#[tokio::test(start_paused = true)]
async fn a_retry_waits_again_on_the_same_server() {
    steady_clock();
    // The server waits longer than an attempt without copies would.
    let slow = || Act::After(SHORT_ATTEMPT * 2, Box::new(problem(504, "too_few_copies", "unknown")));
    let server = first_then(slow, confirmed).await;
    let other = Stub::start(usual).await;
    let client = client(&[server.url(), other.url()]).attempt_timeout(SHORT_ATTEMPT).build().unwrap();
    let reply = client.with_copies(Copies::All).counter("hits").add(5).await.unwrap();
    assert_eq!((reply.attempts, reply.server), (2, server.url()));
    assert!(server.seen("/counter/add").iter().all(|seen| seen.sequence == Some(1)));
}

#[tokio::test]
async fn the_error_keeps_the_report_of_the_server() {
    for session in [SessionMode::Anonymous, SessionMode::Off] {
        let server = first_then(|| problem(504, "too_few_copies", "unknown"), || Act::Hang).await;
        let client = client(&[server.url()]).session(session).timeout(SHORT_TIMEOUT).build().unwrap();
        let error = client.with_copies(Copies::All).counter("hits").add(5).await.unwrap_err();
        assert_eq!(error.code(), Some("too_few_copies"));
        assert!(error.to_string().starts_with("outcome unknown: too_few_copies: a test's"), "{error}");
    }
}

#[tokio::test]
async fn a_reply_that_confirms_no_copies_is_no_success() {
    let old =
        on("/v1/batch", || Act::Reply(200, json!([{"refused": {"code": "refused", "refusal": "overflow"}}])))
            .await;
    let client = client(&[old.url()]).session(SessionMode::Off).build().unwrap().with_copies(Copies::All);
    let error = client.counter("hits").add(5).await.unwrap_err();
    assert!(error.is_unknown() && error.to_string().contains("has not confirmed its copies"), "{error}");
    let add = BatchCommand::new("counter", "add", json!({"amount": 1}));
    assert!(client.batch(&[add]).await.unwrap().data[0].is_err(), "a refusal has no copies");
}

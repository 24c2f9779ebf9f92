//! Tests of long polls, and of the renewals that must not wait behind other requests.

use super::*;
use crate::Reply;

const MS: Duration = Duration::from_millis(1);

fn wait_ms(seen: &Seen) -> u64 {
    seen.query.strip_prefix("name=x&wait_ms=").unwrap().parse().unwrap()
}

#[tokio::test(start_paused = true)]
async fn a_long_poll_outlasts_the_time_limits_and_continues_at_another_server() {
    steady_clock();
    let after =
        |delay: u32, act: fn() -> Act| on("/v1/locks/held", move || Act::After(delay * MS, Box::new(act())));
    let stopping = after(200, || problem(503, "shutting_down", "not_applied")).await;
    let full = after(0, || problem(429, "overloaded", "not_applied")).await;
    let last = after(200, || Act::Reply(200, json!({ "held": false }))).await;
    let client =
        client(&[stopping.url(), full.url(), last.url()]).timeout(100 * MS).attempt_timeout(100 * MS);
    let params = [("name", "x"), ("wait_ms", "0")];
    let reply: Reply<Value> =
        client.build().unwrap().long_poll("locks", "held", &params, 900 * MS).await.unwrap();
    assert_eq!((&reply.data["held"], reply.attempts), (&json!(false), 3));
    assert_eq!(wait_ms(&stopping.seen("/held")[0]), 900);
    assert!(wait_ms(&last.seen("/held")[0]) <= 700, "only the rest of the time");
}

#[tokio::test]
async fn a_long_poll_at_another_server_does_not_move_the_commands() {
    let full = on("/v1/locks/held", || problem(429, "overloaded", "not_applied")).await;
    let other = on("/v1/locks/held", || Act::Reply(200, json!({ "held": false }))).await;
    let client = client(&[full.url(), other.url()]).build().unwrap();
    let first = client.counter("hits").add(1).await.unwrap().server;
    let poll: Reply<Value> = client.long_poll("locks", "held", &[], MS).await.unwrap();
    assert_ne!(poll.server, first);
    assert_eq!(client.counter("hits").add(1).await.unwrap().server, first);
}

#[tokio::test]
async fn a_renewal_does_not_wait_for_other_requests() {
    let server = on("/v1/counter/get", || Act::Hang).await;
    let patient = Duration::from_secs(60);
    let client = client(&[server.url()]).timeout(patient).attempt_timeout(patient).build().unwrap();
    let mut hanging = tokio::task::JoinSet::new();
    for _ in 0..300 {
        let counter = client.counter("hits");
        hanging.spawn(async move { counter.get(ReadLevel::Linearizable).await });
    }
    server.wait_for("/v1/counter/get", 256).await;
    let hasty = client.with_timeout(Duration::from_secs(10)).fenced(7);
    hasty.urgent_command::<Value>("counter", "renew", &json!({})).await.unwrap();
    let renewal = &server.seen("/v1/counter/renew")[0];
    assert_eq!((renewal.session, renewal.fence), (None, None));
}

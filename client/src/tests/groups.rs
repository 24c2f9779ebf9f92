//! Tests of commands that are sent to all servers at once.

use std::sync::{Arc, Mutex};

use quorate_stub::{Act, Stub, nobody, problem, usual};
use serde_json::json;

use super::{SHORT_TIMEOUT, client, on};
use crate::{Call, Error, Group, Hooks};

#[tokio::test]
async fn a_command_succeeds_with_enough_replies() {
    let stubs = [Stub::start(usual).await, Stub::start(usual).await];
    let servers = [stubs[0].url(), nobody(), stubs[1].url()];
    let client = client(&servers).build().unwrap();
    for group in [Group::First, Group::Majority] {
        let reply = client.group(group).counter("hits").add(5).await.unwrap();
        assert_eq!(reply.value, 5, "{group:?}");
    }
}

/// If one server has applied the command, the error is never "not applied", whatever the others
/// answer.
#[tokio::test]
async fn a_command_that_one_server_has_applied_is_never_reported_as_not_applied() {
    let stranger = on("/v1/counter/add", || Act::Reply(404, json!({"message": "no such page"}))).await;
    let backup = on("/v1/counter/add", || {
        let detail = "only the primary serves";
        Act::Reply(421, json!({"code": "not_primary", "detail": detail, "outcome": "not_applied"}))
    })
    .await;
    for other in [nobody(), stranger.url(), backup.url()] {
        let primary = Stub::start(usual).await;
        let client = client(&[primary.url(), other]).timeout(SHORT_TIMEOUT).build().unwrap();
        for group in [Group::Majority, Group::All] {
            let error = client.group(group).counter("hits").add(5).await.unwrap_err();
            assert!(matches!(error, Error::Unknown(_)), "{error:?}");
            assert!(
                error.to_string().contains("the command was applied, but only 1 of 2 servers"),
                "{error}"
            );
        }
    }
}

fn refuse() -> Act {
    let body =
        json!({"code": "refused", "refusal": "overflow", "detail": "too much", "outcome": "not_applied"});
    Act::Reply(409, body)
}

/// A refusal by the service is certain, even if only one server has reported it.
#[tokio::test]
async fn a_refusal_by_the_service_counts_as_a_reply() {
    let refusing = on("/v1/counter/add", refuse).await;
    let servers = [refusing.url(), nobody()];
    let client = client(&servers).timeout(SHORT_TIMEOUT).build().unwrap();
    let error = client.group(Group::All).counter("hits").add(5).await.unwrap_err();
    assert!(error.refused().is_some_and(|refused| refused.is_by_service()), "{error:?}");
}

#[derive(Debug, Default, Clone)]
struct Recorder(Arc<Mutex<Vec<String>>>);

impl Hooks for Recorder {
    fn before_call(&self, call: &Call) {
        self.0.lock().unwrap().push(format!("before {} {}", call.sequence, call.server));
    }

    fn after_reply(&self, call: &Call) {
        self.0.lock().unwrap().push(format!("after {} {}", call.sequence, call.server));
    }
}

#[tokio::test]
async fn hooks_run_for_replies_and_refusals() {
    let stub = on("/v1/counter/minus", refuse).await;
    let recorder = Recorder::default();
    let client = client(&[stub.url()]).hooks(recorder.clone()).build().unwrap();
    client.counter("hits").add(5).await.unwrap();
    client.counter("hits").minus(5).await.unwrap_err();
    client.group(Group::All).counter("hits").minus(5).await.unwrap_err();
    let url = stub.url();
    let expected: Vec<String> =
        (1..=3).flat_map(|n| [format!("before {n} {url}"), format!("after {n} {url}")]).collect();
    assert_eq!(*recorder.0.lock().unwrap(), expected);
}

/// In passive mode, backups serve no clients, so they get no requests.
#[tokio::test]
async fn in_passive_mode_only_the_primary_gets_the_command() {
    let cluster = Arc::new(Mutex::new(json!(null)));
    let start = || {
        let cluster = Arc::clone(&cluster);
        on("/v1/cluster", move || Act::Reply(200, cluster.lock().unwrap().clone()))
    };
    let (backup, primary) = (start().await, start().await);
    for (mode, asked) in [("passive", 0), ("active", 1)] {
        let servers = [("S1", backup.url()), ("S2", primary.url())];
        let servers = servers.map(|(name, url)| json!({"name": name, "url": url}));
        *cluster.lock().unwrap() =
            json!({"cluster_id": "c", "mode": mode, "primary": "S2", "servers": servers});
        let client = client(&[backup.url(), primary.url()]).build().unwrap();
        let before = primary.seen("/v1/counter/add").len();
        let client = client.group(Group::First);
        client.counter("hits").add(5).await.unwrap();
        client.settle_duplicates().await;
        assert_eq!(primary.seen("/v1/counter/add").len(), before + 1, "{mode}");
        assert_eq!(backup.seen("/v1/counter/add").len(), asked, "{mode}");
    }
}

/// The client has one address, a load balancer's. The only member that it knows is replaced.
#[tokio::test]
async fn a_command_reaches_members_that_joined_after_it_was_sent() {
    let ends: [fn() -> Act; 3] = [|| Act::Lose, || Act::Hang, || problem(503, "no_primary", "not_applied")];
    for (end, group) in ends.into_iter().zip([Group::First, Group::Majority, Group::All]) {
        let member = Arc::new(Mutex::new(String::new()));
        let (new, current) = (Stub::start(usual).await, Arc::clone(&member));
        let new_url = new.url();
        let old =
            Stub::start(move |seen| if *current.lock().unwrap() == new_url { end() } else { usual(seen) })
                .await;
        let current = Arc::clone(&member);
        let balancer = Stub::start(move |seen| match seen.path.as_str() {
            "/v1/cluster" => {
                Act::Reply(200, json!({"servers": [{"name": "S", "url": *current.lock().unwrap()}]}))
            }
            "/v1/counter/add" => problem(503, "no_primary", "not_applied"),
            _ => usual(seen),
        })
        .await;
        *member.lock().unwrap() = old.url();
        let client = client(&[balancer.url()]).attempt_timeout(SHORT_TIMEOUT).build().unwrap().group(group);
        assert_eq!(client.counter("hits").add(5).await.unwrap().server, old.url());
        *member.lock().unwrap() = new.url();
        assert_eq!(client.counter("hits").add(5).await.unwrap().server, new.url(), "{group:?}");
    }
}

/// Otherwise the client would know only dead servers when the last old member goes.
#[tokio::test]
async fn a_command_to_all_members_makes_the_client_look_for_new_ones() {
    let alive = Stub::start(usual).await;
    let client = client(&[alive.url()]).build().unwrap().group(Group::First);
    // The periodic look alone would need a minute for this.
    for looks in 2..=4 {
        client.counter("hits").add(5).await.unwrap();
        alive.wait_for("/v1/cluster", looks).await;
    }
}

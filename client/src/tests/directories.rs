//! Tests of clients that start from the address of a GFD or a manager.

use super::*;
use crate::Group;

fn view(url: &str) -> Value {
    json!({"revision": 1, "members": [viewed("S0", &nobody(), "dead", 1), viewed("S1", url, "alive", 1)]})
}

fn hello(url: &str) -> Value {
    json!({"ready": true, "servers": [{"name": "S1", "url": url, "ready": true}]})
}

#[tokio::test]
async fn a_directory_lists_the_servers_and_their_replacements() {
    let listings: [fn(&str) -> Value; 2] = [view, hello];
    for (path, listing) in ["/v1/view", "/v1/hello"].into_iter().zip(listings) {
        let old = first_then(|| Act::Reply(200, counter_reply(5)), || Act::Lose).await;
        let (new, listed) = (Stub::start(usual).await, Document::default());
        listed.set(listing(&old.url()));
        let directory = listed.serve(path, not_a_server).await;
        let client = client(&[directory.url()]).build().unwrap();
        assert_eq!(client.counter("hits").add(5).await.unwrap().server, old.url());
        // The old server never names the new one.
        listed.set(listing(&new.url()));
        assert_eq!(client.counter("hits").add(5).await.unwrap().server, new.url());
        assert_eq!(client.group(Group::First).counter("hits").add(5).await.unwrap().server, new.url());
        assert!(directory.seen("/counter").is_empty(), "a known directory gets no commands");
    }
}

#[tokio::test]
async fn a_watch_may_be_the_first_request() {
    let server = once_on("/v1/watch", || Act::Events(vec!["id: 8.0\nevent: hits\ndata: 1\n\n"])).await;
    let listed = Document::default();
    listed.set(view(&server.url()));
    let gfd = listed.serve("/v1/view", not_a_server).await;
    let mut watch = client(&[gfd.url()]).build().unwrap().watch("counter", &[], Some(Position::after(7)));
    assert_eq!(watch.next().await.unwrap().topic, "hits");
}

#[tokio::test]
async fn the_client_waits_until_a_directory_knows_a_server_of_its_cluster() {
    let (ours, others) = (Stub::start(usual).await, Stub::start(usual).await);
    let of = |server: &Stub, cluster: &str| {
        let mut member = viewed("S1", &server.url(), "alive", 1);
        member["replica"] = json!({"node_id": 1, "cluster_id": cluster.repeat(32), "standing": "member"});
        json!({"revision": 1, "members": [member]})
    };
    let listed = Document::default();
    listed.set(of(&others, "b"));
    let gfd = listed.serve("/v1/view", not_a_server).await;
    let counter = client(&[gfd.url()]).cluster("a".repeat(32)).build().unwrap().counter("hits");
    let arrival = async {
        gfd.wait_for("/v1/view", 2).await;
        listed.set(of(&ours, "a"));
    };
    let (reply, ()) = tokio::join!(counter.add(5), arrival);
    assert_eq!(reply.unwrap().server, ours.url());
    assert!(others.seen("").is_empty());
}

#[tokio::test]
async fn a_process_that_lists_no_server_is_a_wrong_address() {
    let listed = Document::default();
    let (lfd, circle) = (Stub::start(not_a_server).await, listed.serve("/v1/view", not_a_server).await);
    listed.set(json!({"revision": 1, "members": [viewed("S1", &circle.url(), "alive", 1)]}));
    for process in [lfd, circle] {
        let error = client(&[process.url()]).build().unwrap().counter("hits").add(5).await.unwrap_err();
        assert_eq!(error.code(), Some("not_a_server"), "{error}");
    }
}

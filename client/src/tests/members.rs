//! Tests of the watch on the servers that join and leave.

use super::*;
use crate::MemberWatch;

async fn expect(watch: &mut MemberWatch, events: &[&str]) {
    for wanted in events {
        let event = watch.next().await.unwrap();
        assert_eq!(&format!("{} {}", event.name, event.change), wanted);
    }
}

#[tokio::test]
async fn the_status_shows_deaths_restarts_and_new_members() {
    let up = |name: &str, secs: u64| json!({"name": name, "state": "alive", "uptime_secs": secs});
    let away = |name: &str, heard: bool| json!({"name": name, "state": "away", "heard": heard});
    let status = Document::default();
    status.set(json!({"servers": [up("S1", 9), up("S2", 9), up("S3", 9), away("S4", false)]}));
    let server = status.serve("/v1/cluster", usual).await;
    let mut watch = client(&[server.url()]).build().unwrap().watch_members().await.unwrap();
    assert_eq!(watch.members(), ["S1", "S2", "S3"]);
    // S1 has only answered late.
    status.set(json!({"servers": [away("S1", true), away("S2", false), up("S3", 10), up("S4", 0)]}));
    expect(&mut watch, &["S2 left", "S4 joined"]).await;
    status.set(json!({"servers": [up("S1", 11), up("S3", 0)]}));
    expect(&mut watch, &["S3 left", "S4 left", "S3 joined"]).await;
}

#[tokio::test]
async fn the_view_of_a_gfd_shows_them_too() {
    let server = Stub::start(usual).await;
    let member = |name, state, incarnation| viewed(name, &server.url(), state, incarnation);
    let view = Document::default();
    let set = |members: &[Value]| view.set(json!({"revision": 1, "members": members}));
    set(&[member("S1", "alive", 1), member("S2", "alive", 1), member("S3", "alive", 1)]);
    let gfd = view.serve("/v1/view", not_a_server).await;
    let mut watch = client(&[gfd.url()]).build().unwrap().watch_members().await.unwrap();
    // The GFD has restarted, and has not heard of S3 yet.
    set(&[member("S1", "suspect", 1), member("S2", "dead", 1)]);
    expect(&mut watch, &["S2 left"]).await;
    set(&[member("S1", "alive", 2), member("S2", "alive", 2), member("S3", "alive", 1)]);
    expect(&mut watch, &["S1 left", "S1 joined", "S2 joined"]).await;
}

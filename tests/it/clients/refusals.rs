//! A client loses its right to use the servers at its addresses.

use futures_util::future::join_all;
use quorate_client::api::tokens::TokenChange;
use quorate_harness::cli::quorate;
use quorate_harness::{Cluster, Setup};
use serde_json::Value;

use super::driver::{ADD, BRIEF_MS, Drivers, GET, Outcome, Request, Settings, ok, refused};

/// Gives each client a session and an open watch.
async fn add_and_watch(drivers: &mut Drivers) {
    drivers.check(ADD, ok(1)).await;
    drivers.check(Request::Watch { after: 0 }, ok(Value::Null)).await;
    drivers.check(Request::Next, ok(1)).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_rebuilt_cluster_refuses_the_clients_of_the_old_one() {
    let cluster = Cluster::start(1).await;
    let mut drivers = Drivers::start(&Settings::at(cluster.url("S1")));
    add_and_watch(&mut drivers).await;

    cluster.wipe("S1");
    // A refused connection proves that nothing was sent. But the deadline may end an attempt before
    // that proof arrives, so a client gets three tries.
    join_all(drivers.all.iter_mut().map(async |driver| {
        for _ in 0..3 {
            match driver.call(Request::Add { timeout_ms: BRIEF_MS }).await {
                Outcome::NotApplied => return,
                Outcome::Unknown => {}
                _ => break,
            }
        }
        panic!("no server runs, but {} reports {}", driver.name, driver.said);
    }))
    .await;

    cluster.server("S1").init();
    cluster.restart("S1").await;
    // The second add shows that the client has not adopted the new cluster.
    for request in [ADD, GET, Request::Next, ADD] {
        drivers.check(request, refused("wrong_cluster")).await;
    }
    drivers.assert_counters(&cluster, 0).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn a_revoked_token_is_refused_and_ends_a_watch() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let (url, data) = (cluster.url("S1"), &cluster.server("S1").data);
    let [ca, admin_token] = ["ca.pem", "admin.token"].map(|file| data.join(file).display().to_string());
    let create = ["token", "create", "app", "--allow", "counter=write", "--timeout", "40s"];
    let connection = ["--servers", &url, "--ca", &ca, "--token-file", &admin_token];
    let token = quorate(create.into_iter().chain(connection)).await.expect(0).stdout.trim().to_owned();
    let settings = Settings { ca: Some(ca.into()), token: Some(token.clone()), ..Settings::at(url) };
    let mut drivers = Drivers::start(&settings);
    add_and_watch(&mut drivers).await;

    let admin = cluster.client().build().expect("a client");
    admin.change_token(&TokenChange::Revoke { name: "app".to_owned() }).await.expect("a revocation");
    for request in [ADD, GET, Request::Next] {
        drivers.check(request, refused("unauthenticated")).await;
        for driver in &drivers.all {
            assert!(!driver.said.contains(&token), "the error of {} shows the token", driver.name);
        }
    }
    drivers.assert_counters(&cluster, 1).await;
}

//! An administrator replaces a token or the CA under running clients.

use std::fs;
use std::time::{Duration, Instant};

use quorate_harness::{Cluster, Setup, ensure};
use tokio::time::sleep;

use super::driver::{ADD, Drivers, GET, Request, Settings, ok, refused};
use super::ongoing::{Holdings, TTL, Waits};

const TOKEN_FILE: &str = "app.token";

/// Starts a secured server, and clients that have their token and the CA in files.
async fn secured() -> (Cluster, Drivers) {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let create = "token create app --allow counter=write --allow locks=write --allow jobs=write";
    install(&cluster, &cluster.cli(create).await.expect(0).stdout);
    let [ca, token_file] = ["ca.pem", TOKEN_FILE].map(|file| Some(cluster.dir().join(file)));
    let drivers = Drivers::start(&Settings { ca, token_file, ..Settings::at(cluster.url("S1")) });
    (cluster, drivers)
}

fn install(cluster: &Cluster, token: &str) {
    fs::write(cluster.dir().join(TOKEN_FILE), token).expect("a file");
}

async fn rotate(cluster: &Cluster, flags: &str) -> String {
    cluster.cli(&format!("token rotate app {flags}")).await.expect(0).stdout
}

async fn sessions(cluster: &Cluster) -> Vec<u64> {
    let page = cluster.client().build().expect("a client").sessions(Some("app"), 0, 100).await;
    page.expect("the sessions").data.sessions.iter().map(|open| open.session).collect()
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn sessions_holds_and_waits_outlast_rotations_of_the_token() {
    let (cluster, mut drivers) = secured().await;
    let waits = Waits::open(&cluster, &mut drivers).await;
    let holdings = Holdings::take(&cluster, &mut drivers).await;
    drivers.check(ADD, ok(1)).await;
    let before = sessions(&cluster).await;

    for _ in 0..2 {
        // A shell's `>` empties the file first.
        install(&cluster, "");
        let token = rotate(&cluster, "").await;
        for written in [token.len() / 2, token.len()] {
            sleep(Duration::from_millis(250)).await;
            install(&cluster, &token[..written]);
        }
        // No call helps the renewals to find the new token.
        sleep(TTL / 2).await;
    }

    drivers.check(ADD, ok(2)).await;
    assert_eq!(sessions(&cluster).await, before);
    holdings.assert_kept(&cluster, &mut drivers).await;
    waits.end(&cluster, "S1", &mut drivers, Instant::now()).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn with_a_grace_the_new_token_may_arrive_late() {
    let (cluster, mut drivers) = secured().await;
    let token = fs::read_to_string(cluster.dir().join(TOKEN_FILE)).expect("the token").trim().to_owned();
    let ca = Some(cluster.dir().join("ca.pem"));
    let mut fixed = Drivers::start(&Settings { ca, token: Some(token), ..Settings::at(cluster.url("S1")) });
    let waits = Waits::open(&cluster, &mut drivers).await;
    let holdings = Holdings::take(&cluster, &mut drivers).await;

    rotate(&cluster, "--grace 1h").await;
    drivers.check(ADD, ok(1)).await;
    fixed.check(GET, ok(1)).await;

    // This also shortens the grace of the first secret, which all clients still use.
    install(&cluster, &rotate(&cluster, "--grace 1s").await);
    for driver in &mut fixed.all {
        let is_refused = async || ensure(driver.call(GET).await == refused("unauthenticated"), &driver.said);
        cluster.until("the grace has ended", is_refused).await;
    }
    drivers.check(ADD, ok(2)).await;
    holdings.assert_kept(&cluster, &mut drivers).await;
    waits.end(&cluster, "S1", &mut drivers, Instant::now()).await;
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients, and a C compiler"]
async fn a_refused_certificate_makes_a_client_read_the_ca_file_again() {
    let (mut cluster, mut drivers) = secured().await;
    let waits = Waits::open(&cluster, &mut drivers).await;
    drivers.values(Request::Lock { ttl_ms: 600_000 }).await;
    let faults = cluster.compile_preload("tests/harness/scenarios/faults.c");
    cluster.server_mut("S1").env.push(("LD_PRELOAD".to_owned(), faults));
    for round in 1..=2 {
        cluster.soon("cluster ca rotate").await;
        cluster.use_keys_of("S1");
        // The server demands two minutes between the steps.
        cluster.server_mut("S1").env.push(("AHEAD_SECS".to_owned(), (120 * round).to_string()));
        cluster.kill9("S1");
        cluster.restart("S1").await;
        cluster.soon("cluster ca rotate --finish").await;
        // Neither an open connection nor a resumed TLS session needs the CA.
        cluster.kill9("S1");
        cluster.restart("S1").await;
        drivers.check(Request::FencedAdd, ok(round)).await;
    }
    drivers.check(Request::IsLost, ok(false)).await;
    waits.end(&cluster, "S1", &mut drivers, Instant::now()).await;
}

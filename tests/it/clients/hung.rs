//! A server hangs while clients wait at it. Its connections stay open, and it sends nothing.

use std::time::{Duration, Instant};

use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Setup, ensure};

use super::driver::{Drivers, Settings};
use super::ongoing::Waits;
use super::relayed;

/// The time from the hang until each wait has ended elsewhere. It includes the election.
const LIMIT: Duration = Duration::from_secs(3);

/// Pauses a follower, and then the primary. The clients use a proxy with this mode, or else the members.
async fn waits_move(balancing: Option<Mode>) {
    let (cluster, mut members) = relayed::launch(Setup::bare(3).production_timing()).await;
    for role in ["follower", "primary"] {
        let primary = cluster.primary().await;
        let hung = if role == "primary" { primary.clone() } else { cluster.backup().await };
        let other =
            cluster.names().into_iter().find(|name| ![&hung, &primary].contains(&name)).expect("a third");
        for (name, relay) in &mut members {
            // Clients that can reach the primary do not stay with a follower.
            let is_open = balancing.is_none() && (hung == primary || *name != primary);
            relay.switch(if is_open { Mode::Connections } else { Mode::Dropping }).await;
        }
        let proxy = Relay::start(&cluster.server(&hung).listen, balancing.unwrap_or(Mode::Closed)).await;
        let url = if balancing.is_some() { proxy.url() } else { members[&hung].url() };
        let mut drivers = Drivers::start(&Settings { name: format!("{role}-"), ..Settings::at(url) });
        let waits = Waits::open(&cluster, &mut drivers).await;

        cluster.pause(&hung);
        let paused = Instant::now();
        proxy.retarget(&cluster.server(&other).listen);
        cluster
            .until("a server that runs is the primary", async || {
                let status = cluster.status(&other).await?;
                ensure(status["primary"].as_str().is_some_and(|primary| primary != hung), status)
            })
            .await;
        let delays = waits.end(&cluster, &other, &mut drivers, paused).await;
        delays.judge(&format!("the time to leave a hung {role} (balancing: {balancing:?})"), LIMIT);
        cluster.resume(&hung);
        cluster.wait_all_ready().await;
    }
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn waits_leave_a_hung_member() {
    waits_move(None).await;
}

/// A client's idle connections lead to the hung server too.
#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn waits_leave_a_hung_server_behind_a_tcp_proxy() {
    waits_move(Some(Mode::Connections)).await;
}

/// Every new request succeeds, so only the wait itself can notice.
#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
async fn waits_leave_a_hung_server_behind_an_http_proxy() {
    waits_move(Some(Mode::Requests)).await;
}

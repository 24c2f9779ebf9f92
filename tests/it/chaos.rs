//! Servers, detectors and managers are killed and paused at random. The service must continue
//! without losing or repeating commands, and the cluster must always return to its full size.

use std::time::Duration;

use crate::support::watched::{THREE, Watched};
use quorate_harness::{Signal, ensure, seed, until};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};

const ROUNDS: usize = 6;

/// Pauses a server. Some pauses look like jitter, others like the death of the server.
async fn stall(watched: &Watched, n: usize, random: &mut StdRng) {
    watched.signal(n, Signal::STOP);
    tokio::time::sleep(Duration::from_millis(random.random_range(100..2_500))).await;
    watched.signal(n, Signal::CONT);
}

/// Kills a server. Its LFD and the managers bring it back.
async fn kill(watched: &Watched, n: usize, wipe: bool) {
    if wipe {
        // Otherwise the LFD would launch the server while its files are being deleted.
        assert_eq!(watched.post_lfd(n, "hold", json!({})).await.status, 200);
    }
    watched.signal(n, Signal::KILL);
    if wipe {
        until("the server has ended", async || ensure(watched.pids(n).is_empty(), "it runs")).await;
        std::fs::remove_dir_all(&watched.server(n).data).expect("its directory");
        watched.release(n).await;
    }
}

fn ids(cluster: &Value) -> Vec<u64> {
    let servers = cluster["servers"].as_array().expect("servers");
    servers.iter().filter_map(|server| server["node_id"].as_u64()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_failures_neither_stop_the_service_nor_lose_or_repeat_commands() {
    let mut random = StdRng::seed_from_u64(seed());
    let watched = Watched::start_managed(3).await;
    watched.second_rm.start();
    let mut before = ids(&watched.until_voters(&THREE).await);
    let load = watched.load();
    for round in 0..ROUNDS {
        let added = load.count();
        let wiped = round % 3 == 2;
        // S1 cannot be wiped, because its flags contain no other server to join.
        let victim = random.random_range(usize::from(wiped)..THREE.len());
        match wiped || random.random() {
            true => kill(&watched, victim, wiped).await,
            false => stall(&watched, victim, &mut random).await,
        }
        // The next kill may hit a repair in progress.
        tokio::time::sleep(Duration::from_millis(random.random_range(0..3_000))).await;
        let role = match random.random_range(0..3) {
            0 => &watched.gfd,
            1 => &watched.rm,
            _ => &watched.second_rm,
        };
        role.kill9();
        role.start();
        let after = ids(&watched.until_voters(&THREE).await);
        let has_new_id = after.iter().max() > before.iter().max();
        assert!(has_new_id || !wiped, "the wiped server must get a new node id");
        before.extend(after);
        until("further adds are acknowledged", async || ensure(load.count() > added, added)).await;
    }
    load.verify(&watched.cluster).await;
    watched.cluster.equal_hashes().await;
}

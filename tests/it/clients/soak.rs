//! Many processes add to one counter, while primaries are killed and paused in turn.
//!
//! By default, this is a short smoke test. `scripts/soak/clients.sh` runs it in full.

use std::cell::Cell;

use futures_util::future::{join, join_all};
use quorate_harness::{Cluster, Setup, seed};
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::driver::{Drivers, GET, Settings, ok};
use super::state::read;

/// The adds of one process in a round. Each round has one fault.
const ADDS: i64 = 250;
/// The calls that the processes have in flight, in turn: some send each add alone, some share requests.
const IN_FLIGHT: [usize; 2] = [2, 32];

fn number(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

async fn sum(cluster: &Cluster, names: &[String]) -> i64 {
    join_all(names.iter().map(|name| read(cluster, name))).await.into_iter().sum()
}

#[tokio::test]
#[ignore = "needs the Python and TypeScript clients"]
#[allow(clippy::print_stdout, reason = "the record of a long run")]
async fn the_counter_equals_the_acknowledged_adds_of_many_processes() {
    let (processes, rounds) = (number("QUORATE_TEST_PROCESSES", 2), number("QUORATE_TEST_ROUNDS", 2));
    let mut random = StdRng::seed_from_u64(seed());
    let program = std::env::var_os("QUORATE_BIN").map(Into::into);
    let cluster = Cluster::with(Setup { program, ..Setup::default().production_timing() }).await;
    let mut drivers = Drivers::start_many(&Settings::at(cluster.url("S1")), processes);
    drivers.check(GET, ok(0)).await;
    let (names, per_round) = (drivers.names(), ADDS * drivers.all.len() as i64);

    for round in 0..rounds {
        let (primary, kills) = (cluster.primary().await, round.is_multiple_of(2));
        let due = per_round * round as i64 + random.random_range(per_round / 8..per_round / 3);
        let busy = Cell::new(drivers.all.len());
        let load =
            drivers.all.iter_mut().zip(IN_FLIGHT.into_iter().cycle()).map(async |(driver, in_flight)| {
                driver.adds(ADDS, in_flight).await;
                busy.set(busy.get() - 1);
            });
        let fault = async {
            // No pause between the reads, because a round may take less than 0.1 s.
            while busy.get() > 0 && sum(&cluster, &names).await < due {}
            if kills {
                cluster.kill9(&primary)
            } else {
                cluster.pause(&primary)
            }
            busy.get()
        };
        let (_, busy) = join(join_all(load), fault).await;
        println!("{primary} was {} while {busy} processes added", if kills { "killed" } else { "paused" });
        if kills {
            cluster.start_server(&primary)
        } else {
            cluster.resume(&primary)
        }
        cluster.wait_all_ready().await;
    }

    cluster.equal_hashes().await;
    drivers.assert_exactly_once(&cluster).await;
    for name in &names {
        let adds = ADDS * (processes * rounds) as i64;
        println!("{name}: {adds} adds were acknowledged, and the counter is {}", read(&cluster, name).await);
    }
}

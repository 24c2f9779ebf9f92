//! Random scenarios: partitions, repairs, kills and clock jumps under load, followed by a check of
//! all invariants.
//!
//! `QUORATE_SEEDS=17,18` or `QUORATE_SEEDS=100..200` runs other seeds than the default ones. A
//! failure prints its seed. A seed repeats the faults and their order. It cannot repeat how they
//! interleave with the work of the servers, which run on real threads and the real clock.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_cluster::message::{MemberOp, MembersRequest};
use rand::rngs::SmallRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use crate::support::client::{Attempts, Load};
use crate::support::{Cluster, Options, within};

/// The number of faults and repairs in a scenario. With a time limit instead, a seed would cause
/// fewer of them on a slower machine.
const EVENTS: usize = 20;

fn seeds() -> Vec<u64> {
    let Ok(text) = std::env::var("QUORATE_SEEDS") else { return (1..=3).collect() };
    let number = |text: &str| text.trim().parse().expect("QUORATE_SEEDS is 1,2,3 or 1..9");
    match text.split_once("..") {
        Some((from, to)) => (number(from)..number(to)).collect(),
        None => text.split(',').map(number).collect(),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn random_faults_break_no_invariant() {
    for seed in seeds() {
        let begun = Instant::now();
        match AssertUnwindSafe(Scenario::run(seed)).catch_unwind().await {
            Ok(summary) => println!("seed {seed}: {summary} in {:?}", begun.elapsed()),
            // The panic has already printed the cause.
            Err(_) => {
                panic!("seed {seed} failed; to run it again: QUORATE_SEEDS={seed} cargo test … scenarios")
            }
        }
    }
}

struct Scenario {
    cluster: Cluster,
    random: SmallRng,
    down: Vec<String>,
}

impl Scenario {
    async fn run(seed: u64) -> String {
        let mut random = SmallRng::seed_from_u64(seed);
        let servers = if random.random_bool(0.25) { 5 } else { 3 };
        let log_keep = if random.random_bool(0.5) { 50 } else { 10_000 };
        let cluster = Cluster::start_with(Options { servers, log_keep, ..Options::quick() }).await;
        let mut scenario = Self { cluster, random, down: Vec::new() };

        let load = Load::start(&scenario.cluster.nodes, 3).await;
        let mut attempts = Attempts::default();
        for _ in 0..EVENTS {
            scenario.event().await;
            let pause = scenario.random.random_range(20..400);
            scenario.attempt(&mut attempts, pause).await;
        }
        scenario.cluster.net.heal();
        for name in std::mem::take(&mut scenario.down) {
            scenario.cluster.start(&name).await;
        }
        let summary = load.stop().await;
        scenario.cluster.converge().await;
        summary.check(&scenario.cluster.nodes);
        attempts.check(&scenario.cluster.nodes);
        scenario.check_log().await;
        assert!(summary.adds > 0, "no add was acknowledged");
        scenario.cluster.finish().await;
        format!("{} adds, {:?}", summary.adds, summary.reads)
    }

    /// Causes a random fault, or repairs one.
    async fn event(&mut self) {
        let names = self.cluster.names();
        let (a, b) = (self.pick(&names), self.pick(&names));
        let net = &self.cluster.net;
        match self.random.random_range(0..12) {
            0 => net.heal(),
            1 => net.heal_between(&a, &b),
            2 => net.isolate(&a),
            3 => net.cut(&a, &b),
            4 => net.refuse(&a, &b),
            5 => net.reset(&a, &b),
            6 => net.delay(&a, &b, Duration::from_millis(self.random.random_range(1..40))),
            7 => net.limit(&a, &b, 500_000),
            8 | 9 => self.kill_or_start(a).await,
            10 => {
                let hours = self.random.random_range(-3..=3);
                self.cluster
                    .clock(&a)
                    .set_offset(hours * 3_600_000 + self.random.random_range(-5_000..5_000));
            }
            _ => {
                let Some(node) = self.cluster.nodes.get(&b) else { return };
                let request = MembersRequest::new(MemberOp::Transfer, a);
                // The watch checks the result.
                let _ = node.change_members(request, within(300)).await;
            }
        }
    }

    /// All servers may be down at the same time, but usually the killed server is restarted first.
    async fn kill_or_start(&mut self, name: String) {
        if let Some(position) = self.down.iter().position(|down| *down == name) {
            self.down.remove(position);
            self.cluster.start(&name).await;
        } else if self.down.is_empty() || self.random.random_bool(0.3) {
            self.cluster.kill(&name).await;
            self.down.push(name);
        } else {
            let name = self.down.remove(0);
            self.cluster.start(&name).await;
        }
    }

    /// Sends requests without retries for `pause` milliseconds.
    async fn attempt(&mut self, attempts: &mut Attempts, pause: u64) {
        // The number of requests depends on the machine, so they must not draw from the generator
        // that chooses the faults.
        let mut random = SmallRng::seed_from_u64(self.random.random());
        let (names, until) = (self.cluster.names(), within(pause));
        while Instant::now() < until {
            let name = &names[random.random_range(0..names.len())];
            if let Some(node) = self.cluster.nodes.get(name) {
                attempts.add(&node, within(random.random_range(5..200))).await;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn check_log(&self) {
        for node in self.cluster.nodes.all() {
            let deltas = node.log_page(1, 100_000, |_| true).await.unwrap().deltas;
            for pair in deltas.windows(2) {
                assert_eq!(pair[0].revision + 1, pair[1].revision);
                assert!(pair[0].time <= pair[1].time, "logged time goes back on {}: {pair:?}", node.name());
            }
        }
    }

    fn pick(&mut self, names: &[String]) -> String {
        names[self.random.random_range(0..names.len())].clone()
    }
}

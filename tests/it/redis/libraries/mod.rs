//! Real libraries, at the versions that `requirements.txt` and `package.json` pin.
//!
//! `.ci/run` installs them in `target/tools`, and points `PYTHONPATH` and `NODE_PATH` there.

use std::process::Command;

use quorate_harness::{Cluster, Process, Setup, cli, root};

use super::{Redis, sentinel};

/// How many primaries are killed under the lock. `QUORATE_TEST_KILLS` sets another number.
const KILLS: usize = 2;
/// How many counts show that a program works.
const PROGRESS: usize = 20;

fn setup() -> Setup {
    Setup { redis: true, ..Setup::default() }
}

fn port(cluster: &Cluster, name: &str) -> String {
    cluster.server(name).redis.as_ref().expect("a Redis port").number.to_string()
}

/// Returns a command that runs in this directory.
fn command(program: &str, words: &[&str]) -> Command {
    let mut command = cli::command(program);
    let dir = root().join("tests/it/redis/libraries");
    command.args(words).current_dir(dir).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

async fn passes_on_a_follower(mut tests: Command) {
    let cluster = Cluster::with(setup()).await;
    tests.env("REDIS_PORT", port(&cluster, &cluster.backup().await));
    passes(&cluster, tests).await;
}

/// Returns what the tests have printed.
async fn passes(cluster: &Cluster, tests: Command) -> String {
    let tests = Process::spawn("the tests", tests);
    // The time limit is for each test, not for all together: each one prints something.
    let mut printed = String::new();
    let status = loop {
        let progress = async || {
            let status = tests.ended();
            let output = tests.stdout() + &tests.stderr();
            if status.is_some() || output != printed { Ok((status, output)) } else { Err(output) }
        };
        let (status, output) = cluster.until("another test has ended", progress).await;
        printed = output;
        if let Some(status) = status {
            break status;
        }
    };
    assert!(status.success(), "{printed}");
    cluster.equal_hashes().await;
    printed
}

#[tokio::test]
#[ignore = "needs the Python libraries"]
async fn python_libraries_run_unchanged() {
    passes_on_a_follower(command("python3", &["libraries.py"])).await;
}

#[tokio::test]
#[ignore = "needs the npm packages"]
async fn npm_packages_run_unchanged() {
    passes_on_a_follower(command("node", &["libraries.js"])).await;
}

/// A smoke test, unless `scripts/soak/redis-clear.sh` sets `QUORATE_TEST_KEYS`.
#[tokio::test]
#[ignore = "needs the Python libraries and the npm packages"]
#[expect(clippy::print_stdout, reason = "the result of a long run")]
async fn libraries_clear_their_keys_without_an_election() {
    let keys = std::env::var("QUORATE_TEST_KEYS").ok();
    let cluster = Cluster::with(if keys.is_some() { setup().production_timing() } else { setup() }).await;
    let follower = cluster.backup().await;
    let term =
        async || cluster.status(&follower).await.expect("its status")["term"].as_u64().expect("a term");
    let before = term().await;
    let clear =
        command("python3", &["clear.py", &port(&cluster, &follower), keys.as_deref().unwrap_or("200")]);
    println!("{}", passes(&cluster, clear).await);
    assert_eq!(term().await, before, "there was an election");
}

/// A program that increments a key, and prints each count.
struct Counter(Process);

impl Counter {
    fn start(cluster: &Cluster, key: &'static str, mut command: Command) -> Self {
        command.args(cluster.names().iter().map(|name| port(cluster, name)));
        Self(Process::spawn(key, command))
    }

    /// Like [`Self::start`], with the Sentinel ports in place of the Redis ports.
    async fn through_sentinels(cluster: &Cluster, key: &'static str, mut command: Command) -> Self {
        let status = cluster.until_status("all sentinels are shown", |it| it.sentinel.len() == 3).await;
        command.args(status.sentinel.values().filter_map(|address| address.rsplit(':').next()));
        Self(Process::spawn(key, command))
    }

    fn counts(&self) -> Vec<u64> {
        self.0.stdout().lines().map(|count| count.parse().expect("a count")).collect()
    }

    async fn makes_progress(&self, cluster: &Cluster) {
        let goal = self.counts().len() + PROGRESS;
        let probe = async || if self.counts().len() >= goal { Ok(()) } else { Err(self.0.stderr()) };
        cluster.until(&format!("{} has counted {goal} times", self.0.name), probe).await;
    }

    /// Ends the program, and checks that no count was lost. Returns the value of the key.
    async fn finish(&mut self, cluster: &Cluster) -> u64 {
        self.0.close_stdin();
        assert_eq!(self.0.finish().await.code, 0, "{}", self.0.stderr());
        let mut redis = Redis::connect(&format!("127.0.0.1:{}", port(cluster, "S1"))).await;
        let reply = redis.say(&format!("GET {}", self.0.name)).await;
        let (value, counts) = (reply.trim_matches('"').parse().expect("a count"), self.counts());
        assert!(counts.is_sorted_by(|a, b| a < b) && counts.last() <= Some(&value), "{value}: {counts:?}");
        value
    }
}

#[tokio::test]
#[ignore = "needs the Python libraries and the npm packages"]
async fn clients_find_the_new_primary_through_sentinel() {
    let cluster = Cluster::with(sentinel::setup(3)).await;
    let mut counters = Vec::new();
    for (key, program, words) in [
        ("redis-py", "python3", &["sentinel.py"][..]),
        ("ioredis", "node", &["sentinel.js", "ioredis"]),
        ("node-redis", "node", &["sentinel.js", "node-redis"]),
    ] {
        counters.push(Counter::start(&cluster, key, command(program, words)));
        counters.push(Counter::through_sentinels(&cluster, key, command(program, words)).await);
    }
    count_across_a_failover(&cluster, counters).await;
}

#[tokio::test]
#[ignore = "needs PHP and Predis"]
async fn predis_finds_the_new_primary_through_sentinel() {
    let cluster = Cluster::with(sentinel::setup(3)).await;
    let php = command("php", &["-d", "display_errors=stderr", "sentinel.php"]);
    count_across_a_failover(&cluster, vec![Counter::through_sentinels(&cluster, "predis", php).await]).await;
}

async fn count_across_a_failover(cluster: &Cluster, mut counters: Vec<Counter>) {
    for counter in &counters {
        counter.makes_progress(cluster).await;
    }
    let primary = cluster.primary().await;
    cluster.kill9(&primary);
    for counter in &counters {
        counter.makes_progress(cluster).await;
    }
    cluster.restart(&primary).await;
    for counter in &mut counters {
        counter.finish(cluster).await;
    }
}

#[tokio::test]
#[ignore = "needs the Python libraries"]
#[expect(clippy::print_stdout, reason = "the result of a long run")]
async fn a_lock_has_one_holder_while_primaries_are_killed() {
    let kills = std::env::var("QUORATE_TEST_KILLS").map_or(KILLS, |kills| kills.parse().expect("a number"));
    let cluster = Cluster::with(setup().production_timing()).await;
    let mut counter = Counter::start(&cluster, "count", command("python3", &["lock.py"]));
    counter.makes_progress(&cluster).await;
    for _ in 0..kills {
        let primary = cluster.primary().await;
        cluster.kill9(&primary);
        cluster.primary().await;
        // The holder may be one of the processes that use only this server.
        cluster.restart(&primary).await;
        counter.makes_progress(&cluster).await;
    }
    let count = counter.finish(&cluster).await;
    assert_eq!(count, counter.counts().len() as u64, "each update counts once");
    cluster.equal_hashes().await;
    println!("{kills} primaries killed, {count} updates: no two holders, no lost update");
}

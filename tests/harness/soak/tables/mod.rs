//! Three servers with a large table, beside one durable Redis.

mod redis;

use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Subcommand;
use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Setup, ok, step, story};
use tokio::time::sleep;

use self::redis::{PacedLoad, Redis, Write, benchmark, count_keys, fill};
use crate::idle::cpu_ticks;
use crate::report::field;

/// A server that is not ready by then has failed to join.
const JOIN_LIMIT: Duration = Duration::from_secs(140);

#[derive(Subcommand)]
pub(crate) enum Table {
    /// Keys of 100 bytes: the restart of a follower, and reads and writes afterwards
    Keys {
        #[arg(default_value = "1000000")]
        count: NonZeroU64,
    },
    /// Counters: the CPU time of an add, the first DBSIZE, pauses of writes, memory, and the join of a wiped server
    Counters {
        #[arg(default_value = "10000000")]
        count: NonZeroU64,
    },
}

pub(crate) async fn run(table: Table) {
    let cluster =
        Cluster::with(Setup { redis: true, secured: false, ..Setup::bare(3).production_timing() }).await;
    let redis = Redis::new(cluster.dir()).await;
    match table {
        Table::Keys { count } => keys(&cluster, &redis, count.get()).await,
        Table::Counters { count } => counters(&cluster, redis, count.get()).await,
    }
    cluster.equal_hashes().await;
}

async fn keys(cluster: &Cluster, redis: &Redis, count: u64) {
    step!("Write {count} keys");
    let set: Write = Arc::new(|key| {
        let [a, b, c] = rand::random::<[u128; 3]>();
        format!("SET key:{key:012} {a:033x}{b:033x}{c:034x}\r\n")
    });
    let addresses = [redis_address(cluster).await, redis.port.address()];
    for address in &addresses {
        fill(address, count, &set).await;
    }
    let cpu_per_read = async || {
        sleep(flush_cycle()).await;
        let (address, before, reads) = (redis_address(cluster).await, cpu_time(cluster), count.div_ceil(2));
        benchmark(&address, "get", count, reads).await;
        (cpu_time(cluster) - before).div_f64(reads as f64)
    };
    let before = cpu_per_read().await;

    step!("Overwrite a tenth of them, kill a follower and Redis, and restart them");
    let follower = cluster.backup().await;
    benchmark(&addresses[0], "set", count, count.div_ceil(10)).await;
    cluster.kill9(&follower);
    let ours = timed(cluster.restart(&follower)).await;
    benchmark(&addresses[1], "set", count, count.div_ceil(10)).await;
    redis.process.kill9();
    let theirs = timed(redis.start()).await;
    ok!("restart: {ours:.2?}, {:.2}x of Redis ({theirs:.2?})", ours.div_duration_f64(theirs));

    step!("Restart all servers");
    cluster.kill9_all();
    cluster.restart_all().await;
    let after = cpu_per_read().await;
    ok!("CPU per read: {after:.1?}, {:.2}x of before ({before:.1?})", after.div_duration_f64(before));
    let load = PacedLoad::start(&redis_address(cluster).await, count, &set);
    sleep(2 * flush_cycle()).await;
    let [p99, longest] = load.finish();
    ok!("at 5,000 writes a second: p99 {p99:.0?}, longest {longest:.0?}");
}

async fn counters(cluster: &Cluster, redis: Redis, count: u64) {
    let cpu_per_add = async |keys: u64, cycles: u64| {
        let (before, secs) = (cpu_time(cluster), cycles * flush_cycle().as_secs());
        let run =
            cluster.cli(&format!("bench --json --warmup 0 --secs {secs} --keys {keys}")).await.expect(0);
        (cpu_time(cluster) - before).div_f64(run.json()["ops"].as_f64().expect("a number of adds"))
    };
    let few = cpu_per_add(1_000, 1).await;

    step!("Write {count} counters");
    // The names are those of `quorate bench`.
    let width = (count - 1).to_string().len();
    let add: Write = Arc::new(move |key| format!("INCR bench-{key:0width$}\r\n"));
    fill(&redis.port.address(), count, &add).await;
    let theirs = resident_mib(redis.process.pid());
    redis.process.kill9();
    fill(&redis_address(cluster).await, count, &add).await;
    // The longest pause between two flushes.
    let many = cpu_per_add(count, 3).await;
    ok!("CPU per add: {many:.1?}, {:.2}x of that with 1,000 ({few:.1?})", many.div_duration_f64(few));

    step!("Write at 5,000 a second, with checkpoints and a backup");
    cluster.set("checkpoint-interval", &format!("{}s", flush_cycle().as_secs())).await;
    let load = PacedLoad::start(&redis_address(cluster).await, count, &add);
    let address = redis_address(cluster).await;
    ok!("the first DBSIZE: {:.1?}", timed(count_keys(&address)).await);
    sleep(flush_cycle()).await;
    let backups = cluster.dir().join("backups");
    cluster.run(&["backup", "create", backups.to_str().expect("a plain path")]).await.expect(0);
    sleep(flush_cycle()).await;
    let [p99, longest] = load.finish();
    ok!("p99 {p99:.0?}, longest pause {longest:.0?}");
    let ours = pids(cluster).map(resident_mib).fold(0.0, f64::max);
    ok!("memory of a server: {ours:.0} MiB, {:.2}x of Redis ({theirs:.0} MiB)", ours / theirs);

    step!("Wipe a follower under the same load");
    cluster.set("checkpoint-interval", "60s").await;
    let (load, follower) =
        (PacedLoad::start(&redis_address(cluster).await, count, &add), cluster.backup().await);
    cluster.wipe(&follower);
    let (begun, before) = (Instant::now(), cluster.snapshots(&follower));
    cluster.start_server(&follower);
    let read = format!("{}/v1/counter/get", cluster.url(&follower));
    while cluster.http.ok(&read).await.is_err() {
        assert!(begun.elapsed() < JOIN_LIMIT, "{follower} does not serve after {JOIN_LIMIT:?}");
        sleep(Duration::from_millis(100)).await;
    }
    ok!("it serves after {:.1?}, and {} snapshots", begun.elapsed(), cluster.snapshots(&follower) - before);
    load.finish();
}

/// A time that includes a flush, under 5,000 writes a second.
fn flush_cycle() -> Duration {
    Duration::from_secs(if story::quick() { 1 } else { 20 })
}

async fn redis_address(cluster: &Cluster) -> String {
    cluster.server(&cluster.primary().await).redis.as_ref().expect("a Redis port").address()
}

fn pids(cluster: &Cluster) -> impl Iterator<Item = u32> {
    cluster.names().into_iter().map(|name| cluster.server(&name).pid())
}

fn cpu_time(cluster: &Cluster) -> Duration {
    Duration::from_secs_f64(pids(cluster).map(cpu_ticks).sum::<f64>() / 100.0)
}

fn resident_mib(pid: u32) -> f64 {
    let status = read_proc(pid, "status");
    field(&status, "VmRSS").trim_end_matches(" kB").parse::<f64>().expect("a number of KiB") / 1024.0
}

async fn timed(work: impl Future<Output = ()>) -> Duration {
    let begun = Instant::now();
    work.await;
    begun.elapsed()
}

//! Failovers, restarts and overload, on three bare servers with default settings.

use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use quorate_client::BatchCommand;
use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Setup, Signal, cli, story};
use serde_json::json;

use crate::report::{Record, field, spread};

#[derive(clap::Subcommand)]
pub(crate) enum Measurement {
    /// Kills the primary [default: 20 times], and times a client that starts at that moment
    Failover { times: Option<NonZeroU32> },
    /// Restarts a follower with 1,000,000 counters, and measures its memory and the time until it is ready
    Restart,
    /// Overloads the cluster in three ways [default: 60 s each], and counts the elections
    Saturation { seconds: Option<NonZeroU32> },
    /// Runs all three
    All,
}

pub(crate) async fn run(wanted: Measurement) {
    let mut record = Record::begin("recovery");
    let [kills, thousands, secs] = if story::quick() { [1, 1, 3] } else { [20, 1_000, 60] };
    match wanted {
        Measurement::Failover { times } => failover(times.map_or(kills, u32::from), &mut record).await,
        Measurement::Restart => restart(thousands * 1_000, &mut record).await,
        Measurement::Saturation { seconds } => saturation(seconds.map_or(secs, u32::from), &mut record).await,
        Measurement::All => {
            failover(kills, &mut record).await;
            restart(thousands * 1_000, &mut record).await;
            saturation(secs, &mut record).await;
        }
    }
    record.finish();
}

async fn failover(times: u32, record: &mut Record) {
    let cluster = Cluster::with(Setup::bare(3).production_timing()).await;
    let mut all = Vec::new();
    for round in 1..=times {
        let (name, begun) = (cluster.primary().await, Instant::now());
        cluster.server(&name).signal(Signal::KILL);
        let value: u32 = cluster.cli("client add 1").await.expect(0).parse();
        all.push(begun.elapsed().as_millis());
        assert_eq!(value, round, "an add was lost or applied twice");
        println!("  failover {round} of {times}: {name} killed, {:.0?}", begun.elapsed());
        cluster.ended(&name).await;
        cluster.restart(&name).await;
    }
    let [best, median, worst] = spread(all);
    record.note(format!("{times} failovers, ms to an add: median {median}, best {best}, worst {worst}"));
}

async fn restart(counters: u32, record: &mut Record) {
    let cluster = Cluster::with(Setup::bare(3).production_timing()).await;
    let client = cluster.client().build().expect("a client");
    let set = |n| BatchCommand::new("counter", "set", json!({"name": format!("counter-{n:07}"), "value": 7}));
    for first in (0..counters).step_by(1_000) {
        client.batch(&Vec::from_iter((first..first + 1_000).map(set))).await.expect("a batch");
    }
    let name = cluster.backup().await;
    for (signal, how) in [(Signal::KILL, "SIGKILL"), (Signal::KILL, "SIGKILL"), (Signal::TERM, "SIGTERM")] {
        cluster.server(&name).stop(signal).await;
        let begun = Instant::now();
        cluster.restart(&name).await;
        let (ms, status) = (begun.elapsed().as_millis(), read_proc(cluster.server(&name).pid(), "status"));
        let peak = field(&status, "VmHWM");
        record.note(format!("{counters} counters, after {how}: ready in {ms} ms, peak memory {peak}"));
    }
    record.note(format!("all replicas are equal at revision {}", cluster.equal_hashes().await));
}

async fn saturation(seconds: u32, record: &mut Record) {
    let cluster = Cluster::with(Setup::bare(3).production_timing()).await;
    let term = async || cluster.own_status("S1").await.expect("a status").server.term.expect("a term");
    // On a busy machine, an unoptimised server may answer no large batch within the short form's time.
    let batches = if story::quick() { "--clients 16 --batch 10" } else { "--clients 16 --batch 1000" };
    for load in ["--clients 64", "--clients 256", batches] {
        let mut bench = cluster.command(&["bench", "--json", "--secs", &seconds.to_string()]);
        bench.args(load.split(' '));
        let before = term().await;
        let result =
            cli::run_within(Duration::from_secs(u64::from(seconds) + 120), bench).await.expect(0).json();
        let (rate, errors, elections) = (&result["ops_per_sec"], &result["errors"], term().await - before);
        record.note(format!("{load}, {seconds} s: {rate} adds/s, {errors} errors, {elections} elections"));
    }
}

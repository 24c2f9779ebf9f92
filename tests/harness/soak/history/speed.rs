//! Measures the archive, the retention of events, exports and imports.

use std::fs::File;
use std::io::{BufWriter, Write as _};
use std::time::{Duration, Instant};

use quorate_harness::family::read_proc;
use quorate_harness::{Cluster, Process, Setup, cli, ok, step, story};
use tokio::time::sleep;

use super::{begin_archive, quorate, until_archived};
use crate::report::{field, spread};

/// A turn is long enough for the archive to write a part.
fn turn_secs() -> u64 {
    if story::quick() { 1 } else { 6 }
}

/// The adds of 64 clients in one turn.
async fn adds(cluster: &Cluster) -> u64 {
    let bench = format!("bench --json --clients 64 --warmup 0 --secs {}", turn_secs());
    quorate(cluster, &bench).await.expect(0).json()["ops"].as_u64().expect("a number of adds")
}

pub(super) async fn costs(rounds: u32) {
    let clusters = [
        Cluster::with(Setup::bare(3).production_timing()).await,
        Cluster::with(Setup::bare(3).production_timing()).await,
        Cluster::with(Setup::bare(3).production_timing()).await,
    ];
    let [plain, _retaining, archiving] = &clusters;
    for cluster in [plain, archiving] {
        cluster.set("event-retention", "0s").await;
    }
    begin_archive(archiving, "backups").await;

    step!("Add on three clusters in turns");
    let mut counts = Vec::new();
    for round in 0..rounds as usize {
        let mut count = [0; 3];
        for turn in (round..round + 3).map(|turn| turn % 3) {
            count[turn] = adds(&clusters[turn]).await;
        }
        counts.push(count);
    }
    for (turn, what) in [(1, "the retention of events"), (2, "an archive")] {
        let [low, median, high] = spread(counts.iter().map(|count| 100 * count[turn] / count[0]));
        ok!("adds with {what}: {median} % of those without, range {low} to {high} %");
    }

    step!("Replay the archive");
    until_archived(archiving, "backups").await;
    clusters.iter().for_each(Cluster::kill9_all);
    let (time, _) = measure(archiving, "export --from backups", "replayed").await;
    let written = Duration::from_secs(turn_secs() * u64::from(rounds));
    let count: u64 = counts.iter().map(|count| count[2]).sum();
    ok!("{count} adds in {time:.1?}: {:.1}x as fast as they were written", written.div_duration_f64(time));
}

pub(super) async fn transfer(keys: u64) {
    let from = Cluster::with(Setup::nodes(3).production_timing()).await;
    let mut file = BufWriter::new(File::create(from.dir().join("keys")).expect("a file"));
    for key in 0..keys {
        let [a, b, c] = rand::random::<[u128; 3]>();
        writeln!(file, r#"{{"register":"key:{key:012}","value":"{a:033x}{b:033x}{c:034x}"}}"#).expect("room");
    }
    file.flush().expect("room");
    for (line, output) in [("import keys", "imported"), ("export", "export")] {
        let (time, mib) = measure(&from, line, output).await;
        ok!("`quorate {line}` with {keys} keys: {time:.1?}, in {mib} MiB of memory");
    }
    from.kill9_all();

    step!("Import the export into another cluster, and export it again");
    let (first, to) = (from.dir().join("export"), Cluster::start(1).await);
    measure(&to, &format!("import {}", first.display()), "imported").await;
    measure(&to, "export", "export").await;
    cli::blocking(cli::command("cmp").arg(first).arg(to.dir().join("export"))).expect(0);
    ok!("both exports are equal");
}

/// Runs `quorate` with its stdout in a file. Returns its time, and its highest resident memory in MiB.
async fn measure(cluster: &Cluster, line: &str, output: &str) -> (Duration, u64) {
    let (process, mut command) =
        (Process::new(output, cluster.dir()), cluster.command(&Vec::from_iter(line.split_whitespace())));
    let (begun, mut kib) = (Instant::now(), 0);
    let file = File::create(cluster.dir().join(output)).expect("a file");
    process.launch(command.current_dir(cluster.dir()).stdout(file));
    while process.runs() {
        let status = read_proc(process.pid(), "status");
        kib = field(&status, "VmHWM").trim_end_matches(" kB").parse().unwrap_or(kib);
        sleep(Duration::from_millis(20)).await;
    }
    assert!(process.wait().await.success(), "`quorate {line}` has failed");
    (begun.elapsed(), kib / 1024)
}

//! What several scenarios use.

use quorate_harness::{Cluster, Load, Setup, cli, ensure, example, ok, root};

/// Servers without detectors, with an election timeout that suits a busy machine.
pub(crate) fn bare(servers: usize) -> Setup {
    Setup::bare(servers).env("QUORATE_ELECTION_TIMEOUT", "300ms")
}

pub(crate) async fn compare_replicas(cluster: &Cluster) {
    ok!("all replicas have the same state at revision {}", cluster.equal_hashes().await);
}

/// Ends the load, and checks its adds.
pub(crate) async fn verify(load: Load, cluster: &Cluster) {
    let pause = load.longest_pause();
    let adds = load.verify(cluster).await.values().flatten().count();
    ok!("{adds} adds, each applied once; the longest pause was {pause:?}");
}

/// Reads a file in the cluster's directory. One that does not exist yet is empty.
pub(crate) fn read(cluster: &Cluster, file: &str) -> String {
    std::fs::read_to_string(cluster.dir().join(file)).unwrap_or_default()
}

pub(crate) fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(str::to_owned).collect()
}

/// Returns a wrapper that runs a program with faults of `faults.c`, such as `SYNC_MS=60`.
pub(crate) fn preload(faults: &str) -> Vec<String> {
    let library = std::path::absolute("faults.so").expect("the current directory");
    if !library.exists() {
        let source = root().join("tests/harness/scenarios/faults.c");
        cli::blocking(cli::command("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source]))
            .expect(0);
    }
    words(&format!("env LD_PRELOAD={} {faults}", library.display()))
}

/// Waits until a command prints each text, and exits with `code`. Returns its output.
pub(crate) async fn until_prints(cluster: &Cluster, line: &str, code: i32, texts: &[&str]) -> String {
    let probe = async || {
        let run = cluster.cli(line).await;
        ensure(run.code == code && texts.iter().all(|text| run.text().contains(text)), &run)
            .map(|()| run.text())
    };
    let output = cluster.until(&format!("`{line}` prints {texts:?}"), probe).await;
    ok!("`{line}` prints: {}", texts.join(", "));
    output
}

/// Waits until the server's metrics contain this line, and returns them all.
pub(crate) async fn until_metric(cluster: &Cluster, name: &str, line: &str) -> String {
    let probe = async || {
        let metrics = cluster.http.ok(&format!("{}/metrics", cluster.url(name))).await?;
        ensure(metrics.contains(line), &metrics).map(|()| metrics)
    };
    cluster.until(&format!("{name} shows {line}"), probe).await
}

/// The test build that stands for the next release.
pub(crate) fn next_version() -> std::path::PathBuf {
    std::env::var_os("QUORATE_TEST_NEXT_BIN").map_or_else(|| example("next_version"), Into::into)
}

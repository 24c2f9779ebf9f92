//! The threads of a server: `--threads`.

use std::fs;

use quorate_harness::cli::quorate;
use quorate_harness::{Cluster, Load, Setup};

/// The number of threads of a server that have this name.
fn named(cluster: &Cluster, server: &str, name: &str) -> usize {
    let tasks = fs::read_dir(format!("/proc/{}/task", cluster.server(server).pid())).expect("its threads");
    let names = tasks.flatten().filter_map(|task| fs::read_to_string(task.path().join("comm")).ok());
    names.filter(|found| found.trim_end() == name).count()
}

/// With TLS, because its state must move with a connection.
#[tokio::test]
async fn threads_start_under_load_and_a_shutdown_loses_no_command_on_them() {
    let flags = vec!["--threads".to_owned(), "4".to_owned()];
    let cluster = Cluster::with(Setup { flags, secured: true, ..Setup::default() }).await;
    let primary = cluster.primary().await;
    let load = Load::start(64, &["hits", "stock"], &cluster.client().servers([cluster.url(&primary)]));
    let started = async || {
        load.progress(&cluster, 500).await;
        let count = named(&cluster, &primary, "clients");
        if count >= 3 { Ok(()) } else { Err(format!("{count} threads")) }
    };
    cluster.until("the threads for clients have started", started).await;
    load.progress(&cluster, 1_000).await;
    assert_eq!(cluster.terminate(&primary).await.code(), Some(0));
    cluster.restart(&primary).await;
    load.progress(&cluster, 200).await;
    load.verify(&cluster).await;
}

#[tokio::test]
async fn the_number_of_threads_has_limits() {
    for count in ["0", "257", "many"] {
        quorate(["server", "--threads", count]).await.expect(2).complains(&["--threads", "256"]);
    }
}

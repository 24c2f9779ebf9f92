//! Bounds the number of syncs of a start. On a throttled disk, each one can take half a second.

use std::path::Path;
use std::process::Command;

use quorate_storage::state_machine::StateMachine;

use super::NO_FAULT;
use super::injector::Injector;
use crate::support::{append, apply, create, entry, open, read_all};

/// The variable that makes this program a child, and holds its directory.
const DIR: &str = "QUORATE_SYNC_COUNTS_DIR";

#[test]
fn a_start_makes_few_syncs() {
    if let Some(dir) = std::env::var_os(DIR) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        return runtime.block_on(count_syncs(dir.as_ref()));
    }
    // The injector cannot be removed, so it needs a process of its own.
    let dir = tempfile::tempdir().unwrap();
    let output = Command::new(std::env::current_exe().unwrap())
        .args(["--exact", "io_errors::sync_counts::a_start_makes_few_syncs", "--nocapture"])
        .env(DIR, dir.path().canonicalize().unwrap())
        // Otherwise sled runs `sync`.
        .env("PATH", "/nonexistent")
        .output()
        .unwrap();
    let said = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && said.contains("1 passed"), "{said}");
    println!("{said}");
}

async fn count_syncs(root: &Path) {
    let injector = Injector::install(root.to_owned(), |operation| operation.name == "sync");
    injector.arm(NO_FAULT);
    let mut seen = 0;
    let mut check = |step: &str, most: usize| {
        let syncs = Vec::from_iter(injector.operations().into_iter().skip(seen).map(|sync| sync.path));
        println!("{step}: {} syncs", syncs.len());
        assert!(syncs.len() <= most, "{step}: {syncs:#?}");
        seen += syncs.len();
    };
    let dir = root.join("server");
    create(&dir).await;
    check("creation", 35);

    let mut disk = open(&dir).unwrap();
    check("first start", 30);

    let mut machine = StateMachine::new(disk.state.clone());
    append(&mut disk.log, (1..=5).map(|index| entry(1, index))).await;
    apply(&mut machine, read_all(&disk.log)).await;
    disk.state.flush().await.unwrap();
    drop((disk, machine));
    check("flush and stop", 10);

    open(&dir).unwrap();
    check("restart", 35);
}

//! Disks that lose acknowledged entries, and disks that hang during a shutdown.

use std::fs::OpenOptions;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::end_of_log;
use quorate_harness::cli::{self, quorate};
use quorate_harness::http::Numbered;
use quorate_harness::{Cluster, Setup, Signal, until};
use serde_json::{Value, json};

/// With one backup down, only the primary and the other backup store each acknowledged add. If that
/// backup loses entries and still takes part in an election, the cluster could lose them.
#[tokio::test]
async fn a_backup_that_lost_acknowledged_entries_does_not_start_but_can_rejoin() {
    let cluster = Cluster::start(3).await;
    let backup = cluster.backup().await;
    let primary = cluster.primary().await;
    let names = cluster.names();
    let other = names.iter().find(|name| **name != backup && **name != primary).expect("a third");
    cluster.kill9(other);
    // With a session, an add can be repeated after an election.
    let session = cluster.session(&primary, 600_000).await;
    let server = cluster.server(&backup);
    let mut borders = Vec::new();
    for value in 1..=20 {
        borders.push(end_of_log(&server.data).1);
        let reply = cluster.send(&primary, &Numbered::add(session, value, "hits", 1)).await;
        assert_eq!(reply.json()["value"], value, "{reply:?}");
    }
    cluster.kill9(&backup);
    let (file, length) = end_of_log(&server.data);
    let whole = std::fs::read(&file).expect("the log");
    // Cut the log within a record, and between records, where the end of the log looks intact.
    let lengths = [length - 1, length - 37, borders[19], borders[18], borders[1]];
    // Without a majority, the old primary must not report itself as the primary.
    let is_alone = |it: &Value| it["primary"].is_null() && it["role"] == "backup" && it["ready"] == false;
    cluster.until_own(&primary, "reports no primary", is_alone).await;
    let http = &cluster.http;
    let seen = http.json(&format!("{}/v1/cluster", cluster.url(&primary))).await.expect("the cluster");
    let leads = |server: &Value| server["role"] == "primary";
    assert!(seen["primary"].is_null(), "{seen}");
    assert!(!seen["servers"].as_array().expect("all").iter().any(leads), "{seen}");
    http.ok(&format!("{}/readyz", cluster.url(&primary))).await.expect_err("the server is not ready");
    let run = quorate(["cluster", "status", "--servers", &cluster.url(&primary)]).await.expect(0);
    assert!(run.stdout.contains("none (term "), "{run:?}");
    let join = cluster.server(&primary).peer.address();
    let cut = |to| OpenOptions::new().write(true).open(&file).and_then(|file| file.set_len(to));
    for to in lengths {
        cut(to).expect("a shorter log");
        let arguments = ["server".to_owned()].into_iter().chain(server.identity());
        let run = quorate(arguments.chain(["--join".to_owned(), join.clone()])).await.expect(4);
        let path = file.display().to_string();
        let command = format!("--join {join} --rejoin");
        run.complains(&["may have been acknowledged", "does not start", "Lost: ", &command, &path]);
        assert_eq!(file.metadata().expect("its length").len(), to, "the server changed a refused log");
        std::fs::write(&file, &whole).expect("the whole log again");
    }
    // The complete log is accepted, so the cuts were the only reason for the errors.
    cluster.restart(&backup).await;
    cluster.kill9(&backup);
    // Follow the advice of the error. Without a majority, the cluster cannot admit a new replica,
    // so the old data must stay.
    cut(borders[10]).expect("a shorter log");
    let before: Value = read_json(&server.data.join("identity.json"));
    server.serve(&join, &["--rejoin".to_owned()]);
    server.until_says("join failed, retrying").await;
    assert!(!server.data.join("set-aside").exists(), "without a majority, this may be the only copy");
    cluster.kill9(&backup);
    assert!(file.exists(), "the data must not be changed");
    cluster.restart(other).await;
    server.serve(&join, &["--rejoin".to_owned()]);
    cluster.settle(&backup).await;
    let value = cluster.http.json(&format!("{}/v1/counter/get?name=hits", cluster.url(&backup))).await;
    assert_eq!(value.expect("the counter")["value"], 20);
    let kept = server.data.join(format!("set-aside/node-{}", before["node_id"]));
    assert_eq!(read_json(&kept.join("identity.json")), before, "the old replica is set aside");
    assert_ne!(read_json(&server.data.join("identity.json"))["node_id"], before["node_id"]);
    // No manager runs in this test, so the log explains how to promote the server.
    let log = server.log();
    let promotion = format!("quorate cluster promote {backup}");
    assert!(log.contains("joined the cluster") && log.contains(&promotion), "{log}");
}

fn read_json(path: &Path) -> Value {
    serde_json::from_slice(&std::fs::read(path).expect("a file")).expect("JSON")
}

/// Compiles a library in which syncs, and writes to the log, block while a certain file exists. Returns
/// the paths of the library and of that file.
fn hanging_syncs(dir: &Path) -> (PathBuf, PathBuf) {
    let (source, library, hang) = (dir.join("hang.c"), dir.join("hang.so"), dir.join("hang"));
    let code = r#"
#define _GNU_SOURCE
#include <stdlib.h>
#include <sys/syscall.h>
#include <unistd.h>
static void wait_for_the_disk(void) { while (access(getenv("HANG_FILE"), F_OK) == 0) usleep(20000); }
int fdatasync(int fd) { wait_for_the_disk(); return syscall(SYS_fdatasync, fd); }
int fsync(int fd) { wait_for_the_disk(); return syscall(SYS_fsync, fd); }
ssize_t pwrite64(int fd, const void *bytes, size_t length, off64_t offset) {
    wait_for_the_disk();
    return syscall(SYS_pwrite64, fd, bytes, length, offset);
}
"#;
    std::fs::write(&source, code).expect("the source");
    let compiled = cli::command("cc").args(["-shared", "-fPIC", "-o"]).arg(&library).arg(&source).status();
    assert!(compiled.expect("cc, which Rust links with").success());
    (library, hang)
}

#[tokio::test]
async fn sigterm_ends_a_server_whose_disk_hangs_without_losing_data() {
    let dir = tempfile::tempdir().expect("a directory");
    let (library, hang) = hanging_syncs(dir.path());
    let setup = Setup::bare(1).env("LD_PRELOAD", &library.to_string_lossy());
    let cluster = Cluster::with(setup.env("HANG_FILE", &hang.to_string_lossy())).await;
    let (server, http, url) = (cluster.server("S1"), cluster.http.clone(), cluster.url("S1"));
    let add = format!("{url}/v1/counter/add");
    let reply = http.post(&add, &json!({"name": "hits", "amount": 7})).await.expect("a reply");
    assert_eq!(reply.json()["value"], 7);
    std::fs::write(&hang, "").expect("the file can be created");
    let waiting = tokio::spawn(async move {
        let _ = http.post(&add, &json!({"name": "hits", "amount": 1})).await;
    });
    tokio::time::sleep(Duration::from_millis(300)).await;
    server.stop(Signal::TERM).await.expect(1).says("the disk does not respond");
    waiting.await.expect("an end");
    std::fs::remove_file(&hang).expect("the file can be deleted");
    cluster.start_server("S1");
    let read = async || cluster.http.json(&format!("{url}/v1/counter/get?name=hits")).await;
    let value = until("the counter can be read", read).await["value"].as_i64().expect("a number");
    assert!((7..=8).contains(&value), "the first add was acknowledged, the second is unknown: {value}");
}

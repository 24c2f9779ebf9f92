//! `quorate` runs no `sync` from its `PATH`, and passes that `PATH` on to its children.

use std::fs;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::Path;

use quorate_harness::cli::{quorate, quorate_command, with_environment};
use quorate_harness::http::Http;
use quorate_harness::{Cluster, Process, Server, until};

fn with_path(words: &[String], path: &Path) -> Process {
    let mut command = quorate_command();
    command.args(words).env("PATH", path);
    Process::spawn("quorate", command)
}

#[tokio::test]
async fn a_server_does_not_wait_for_other_file_systems() {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (program, trace) = (dir.path().join("sync"), dir.path().join("sync.ran"));
    fs::write(&program, "#!/bin/sh\n: >\"$0.ran\"\n").expect("a script");
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755)).expect("its mode");
    let server = Server::new("S1", dir.path());
    let words =
        |first: &[&str]| first.iter().map(ToString::to_string).chain(server.identity()).collect::<Vec<_>>();

    with_environment(words(&["cluster", "init"]), &[("PATH", &dir.path().to_string_lossy())]).await.expect(0);
    let _running = with_path(&words(&["server"]), dir.path());
    let (http, ready) = (Http::new(), format!("{}/readyz", server.url()));
    until("the server is ready", async || http.ok(&ready).await).await;
    assert!(!trace.exists(), "`sync` has run");
}

#[tokio::test]
async fn a_job_is_found_in_the_users_path_and_inherits_it() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    symlink("/bin/sh", dir.path().join("own-shell")).expect("a link");
    let url = cluster.url("S1");
    let work = ["jobs", "work", "--queue", "q", "--name", "W1", "--servers", &url, "--"];
    let words = work.into_iter().chain(["own-shell", "-c", "echo \"$PATH\""]).map(String::from);
    let _worker = with_path(&words.collect::<Vec<_>>(), dir.path());
    let run =
        quorate(["jobs", "submit", "--queue", "q", "--wait", "30s", "--servers", &url, "x"]).await.expect(0);
    assert!(run.stdout.contains(&*dir.path().to_string_lossy()), "{run:?}");
}

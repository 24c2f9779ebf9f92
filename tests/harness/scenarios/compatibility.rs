//! Reads the data that the scripts in `tests/it/pins/` have recorded with each release.

use std::fs;
use std::path::Path;
use std::time::Duration;

use quorate_harness::{Cluster, cli, ensure, ok, root, step};
use serde_json::Value;

use crate::common::{bare, read};
use crate::operator::{as_server, refused, sh};

pub(crate) async fn run() {
    let pins = root().join("tests/it/pins");
    for recording in fs::read_dir(pins.join("releases")).expect("the recordings").flatten() {
        step!("The data of {}", recording.file_name().display());
        release(unpack(&recording.path(), "d1").await).await;
    }

    step!("A directory of cluster version 1");
    let cluster = unpack(&pins.join("directory.tar.gz"), "data").await;
    cluster.start_server("S1");
    cluster.wait_in_sync("S1").await;
    assert_eq!(cluster.cli("cluster version").await.json(), 1, "the start has raised the cluster version");
    refused("upgrade finalize", cluster.cli("backup schedule --every 1h --to backups").await);
    finalize_despite_kills(&cluster, "").await;
    cluster.cli("backup schedule --every 1h --to backups").await.expect(0);
    ok!("after `finalize`, it accepts the schedule");

    step!("Three nodes that were upgraded from 0.5.0 to 0.6.0");
    upgraded_nodes(&pins.join("history/nodes.tar.gz")).await;
}

/// Kills the server at ever later moments of `finalize`, until that has returned first.
async fn finalize_despite_kills(cluster: &Cluster, flags: &str) {
    let line = format!("cluster upgrade finalize --timeout 1s {flags}");
    for delay in (0..).map(|round| Duration::from_millis(10 << round)) {
        cluster.soon(format!("cluster version {flags}").trim()).await;
        let kill = async {
            tokio::time::sleep(delay).await;
            cluster.kill9("S1");
        };
        let (run, ()) = tokio::join!(cluster.cli(line.trim()), kill);
        cluster.start_server("S1");
        if run.code == 0 {
            return;
        }
        assert!(delay < Duration::from_secs(30), "{run:?}");
    }
}

/// The nodes need no flags, because their directories have their settings.
async fn upgraded_nodes(archive: &Path) {
    let cluster = unpack(archive, "d1").await;
    // Only the path of the secret has changed.
    let start = |data| cluster.spawn(data, &["node", "--data", data, "--secret-file", "secret"]);
    let _nodes = ["d1", "d2", "d3"].map(start);
    let keys = read(&cluster, "keys.jsonl");
    let on = async |n: u8, line: &str| {
        let login = format!("--servers https://127.0.0.7{n}:8001 --ca d1/ca.pem --token-file admin.token");
        cluster.soon(&format!("{line} {login}")).await.stdout
    };
    // As with `kubectl exec`, a command has no login, but only the directory of one node.
    let dir = cluster.dir().display();
    let exec = async |n: u8, line: &str| sh(&format!("quorate {line} --data '{dir}/d{n}'")).await;
    for n in 1..=3 {
        let awaits_finalize = async || {
            let status = exec(n, "cluster status").await.ok()?;
            ensure(status.text().contains("upgrade finalize"), status)
        };
        cluster.until("the node waits for `finalize`", awaits_finalize).await;
        exec(n, "health --ready").await.fails(1, "503");
    }
    cluster.until("the upgrade is finalized", async || exec(2, "cluster upgrade finalize").await.ok()).await;
    for n in 1..=3 {
        cluster.until("the node is ready", async || exec(n, "health --ready").await.ok()).await;
        assert_eq!(on(n, "export --no-discover").await, keys);
    }
    ok!("no node is ready before `finalize`, and after it each has the recorded keys");
}

/// Prepares a server whose directory is `data` in the archive.
async fn unpack(archive: &Path, data: &str) -> Cluster {
    let mut cluster = Cluster::new(bare(1)).await;
    cli::blocking(cluster.tool("tar").args(["--no-same-owner", "-xzf"]).arg(archive)).expect(0);
    cluster.server_mut("S1").data = cluster.dir().join(data);
    cluster
}

async fn release(cluster: Cluster) {
    let dir = cluster.dir().display();
    for (line, pointer, file) in [
        ("recover plan d1", "/servers/0", "expected/log"),
        ("backup verify d1/snapshots/*.snapshot", "/manifest", "expected/snapshot"),
        ("backup verify backups", "/manifest", "expected/snapshot"),
    ] {
        let expected: Value = format!("{{{}}}", read(&cluster, file)).parse().expect("JSON fields");
        let found = sh(&format!("cd '{dir}'; quorate {line} --json")).await.expect(0).json();
        for field in ["revision", "state_hash"] {
            assert_eq!(found.pointer(&format!("{pointer}/{field}")), Some(&expected[field]), "{found}");
        }
    }
    ok!("the log, the snapshot and the backup give the recorded hashes");
    // Releases have had these since 0.4.0.
    for (line, file) in
        [("export --from backups", "expected/export"), ("node secret --data d1", "expected/secret")]
    {
        if cluster.dir().join(file).exists() {
            // Releases before 0.7.0 did not record the time of a TTL.
            let edit =
                if read(&cluster, file).contains("as_of_ms") { "" } else { r#"s/,"as_of_ms":[0-9]*//"# };
            sh(&format!("cd '{dir}'; quorate {line} | sed '{edit}' | cmp - {file}")).await.expect(0);
            ok!("`{line}` prints what the release has printed");
        }
    }

    cluster.start_server("S1");
    finalize_despite_kills(&cluster, "--data d1").await;
    // The recordings of 0.2.0 have no file with answers.
    let answers = read(&cluster, "expected/answers") + r#"counter/get?name=hits "value":11,"#;
    for (path, text) in answers.lines().filter_map(|line| line.split_once(' ')) {
        // The recorded certificates must not tie this to the date. A watch ends only at the time limit.
        let mut curl = cli::command("curl");
        curl.args(["-sS", "--insecure", "--max-time", "1", "--noproxy", "*", "--oauth2-bearer"]);
        curl.arg(read(&cluster, "d1/admin.token").trim());
        curl.arg(format!("https://{}/v1/{path}", cluster.server("S1").listen.address()));
        let probe = async || {
            let answer = cli::blocking(&mut curl);
            ensure(answer.stdout.contains(text), answer)
        };
        cluster.until(&format!("{path} gives {text}"), probe).await;
    }
    cluster.wipe("S1");
    as_server(cluster.server("S1"), &["cluster", "restore", &format!("{dir}/backups")]).await.expect(0);
    ok!("a server starts with the directory and gives the recorded answers, and the backup is restored");
}

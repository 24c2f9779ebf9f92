//! Reads the data that `tests/it/pins/record.sh` has recorded with each release.

use std::fs;
use std::path::Path;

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
    cluster.restart("S1").await;
    assert_eq!(cluster.cli("cluster version").await.json(), 1, "the start has raised the cluster version");
    refused("needs cluster version 2", cluster.cli("backup schedule --every 1h --to backups").await);
    cluster.cli("cluster upgrade finalize").await.says("nothing left to finalize");
    cluster.cli("backup schedule --every 1h --to backups").await.expect(0);
    ok!("after `finalize`, it accepts the schedule");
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
            // The releases did not record the time of a TTL.
            sh(&format!(r#"cd '{dir}'; quorate {line} | sed 's/,"as_of_ms":[0-9]*//' | cmp - {file}"#))
                .await
                .expect(0);
            ok!("`{line}` prints what the release has printed");
        }
    }

    cluster.start_server("S1");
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

//! Scheduled backups to moto, an S3 server, on loopback and with dummy keys.

use std::time::Duration;

use quorate_api::backup::Backup;
use quorate_harness::cli::{self, Run};
use quorate_harness::http::Request;
use quorate_harness::{Cluster, Load, Port, Process, Setup, Signal, ensure, ok, step, until, within};

use crate::backup::{restore, sum};
use crate::common::{bare, verify};
use crate::operator::{refused, sh};

const SECRET: &str = "not-for-the-state";

pub(crate) async fn run() {
    sh("python3 -c 'import moto'").await.ok().expect("this scenario needs `pip install 'moto[server]'`");
    step!("Schedule backups");
    let port = Port::reserve();
    let endpoint = format!("http://{}", port.address());
    let cluster = Cluster::with(setup(&endpoint)).await;
    refused("Connection refused", backup(&cluster, "schedule --every 1s --to s3://bucket/quorate").await);
    let mut moto = cli::command("python3");
    moto.args(["-m", "moto.server", "--host", &port.host, "--port", &port.number.to_string()]);
    moto.envs(cluster.setup.env.clone());
    let s3 = Process::spawn("moto", moto);
    until("S3 answers", async || cluster.http.ok(&endpoint).await).await;
    assert_eq!(cluster.http.raw(&Request::new("PUT", &format!("{endpoint}/bucket"))).await.status, 200);
    for line in ["create s3://missing/quorate", "schedule --every 1s --to s3://missing/quorate"] {
        refused("Check that the bucket exists", backup(&cluster, line).await);
    }
    for line in ["create s3:/bucket/x", &format!("create {}/s3:/bucket/x", cluster.dir().display())] {
        refused("mistyped URL", backup(&cluster, line).await);
    }
    refused("no complete backup", backup(&cluster, "list s3://bucket/quorate").await);
    let manual = backup(&cluster, "create s3://bucket/quorate").await.expect(0).stdout;
    let load = Load::start(1, &["load"], &cluster.client());
    backup(&cluster, "schedule --every 1s --to s3://bucket/quorate --keep 2").await.expect(0);
    keeps_two_after(&cluster, 1).await;

    step!("Let S3 hang, and kill the server that writes a backup");
    let (writer, run) = until("a backup hangs", async || hang_in_backup(&cluster, &s3).await).await;
    load.progress(&cluster, 3).await;
    ok!("writes continue while S3 hangs");
    cluster.kill9(&writer);
    s3.signal(Signal::CONT);
    keeps_two_after(&cluster, run).await;
    verify(load, &cluster).await;

    step!("Restore");
    let has_size = async || {
        let metrics = cluster.http.ok(&format!("{}/metrics", cluster.url(&cluster.primary().await))).await?;
        let size = metrics.lines().find_map(|line| line.strip_prefix("quorate_backup_size_bytes "));
        ensure(size.is_some_and(|size| !size.starts_with('0')), size)
    };
    cluster.until("the primary reports the backup's size", has_size).await;
    cluster.kill9_all();
    cli::blocking(cluster.tool("grep").args(["-rl", SECRET, "."])).expect(1);
    ok!("the secret is in no data directory and no log");
    backup(&cluster, &format!("verify {manual}")).await.expect(0);
    let restored = restore(&cluster.setup, &["s3://bucket/quorate"]).await;
    assert!(sum(&restored).await > 0, "the restored cluster has no adds");
    backup(&restored, "schedule").await.says("never");
    ok!("the restored cluster has adds, and no schedule");
}

fn setup(endpoint: &str) -> Setup {
    bare(3)
        .env("AWS_ENDPOINT", endpoint)
        .env("AWS_ENDPOINT_URL", endpoint)
        .env("AWS_ENDPOINT_URL_S3", endpoint)
        .env("AWS_ALLOW_HTTP", "true")
        .env("AWS_ACCESS_KEY_ID", "test")
        .env("AWS_SECRET_ACCESS_KEY", SECRET)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("NO_PROXY", "127.0.0.1")
}

/// Runs `quorate backup` with the servers' endpoint and keys.
async fn backup(cluster: &Cluster, line: &str) -> Run {
    let mut command = cluster.command(&["backup"]);
    command.args(line.split_whitespace()).envs(cluster.setup.env.clone());
    cli::run(command).await
}

async fn keeps_two_after(cluster: &Cluster, run: u64) {
    let probe = async || {
        let backups: Vec<Backup> = backup(cluster, "list --json").await.ok()?.parse();
        let runs = Vec::from_iter(backups.iter().filter_map(|backup| backup.manifest.run));
        ensure(matches!(runs[..], [older, _] if older > run), runs)
    };
    cluster.until("two newer backups are left", probe).await;
    ok!("two backups after run {run} are complete, and older ones are deleted");
}

/// Pauses S3, and returns the server and the run that wait for it. Fails if it hits a deletion.
async fn hang_in_backup(cluster: &Cluster, s3: &Process) -> Result<(String, u64), String> {
    s3.signal(Signal::CONT);
    tokio::time::sleep(Duration::from_millis(rand::random_range(0..900))).await;
    s3.signal(Signal::STOP);
    let writer = cluster.primary().await;
    let started = async || {
        let log = cluster.server(&writer).log();
        let last = log.lines().rfind(|line| line.contains("backup ")).unwrap_or_default();
        let run = last.split(' ').find_map(|field| field.strip_prefix("run=")?.parse().ok());
        run.filter(|_| last.contains("backup started")).ok_or_else(|| last.to_owned())
    };
    within(Duration::from_secs(3), started).await.map(|run| (writer, run))
}

//! Three secured nodes write an archive to SeaweedFS, while both fail.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use quorate_harness::http::{Http, Request};
use quorate_harness::process::kill;
use quorate_harness::{Cluster, Load, Port, Process, Setup, Signal, cli, ensure, ok, step, story};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{begin_archive, quorate, until_archived};

const DESTINATION: &str = "s3://bucket/quorate";
/// The dummy for both the access key and its secret.
const KEY: &str = "test";
/// The flags for the ports of SeaweedFS. The first is that of S3.
const PORTS: [&str; 8] = [
    "s3.port",
    "s3.port.grpc",
    "master.port",
    "master.port.grpc",
    "volume.port",
    "volume.port.grpc",
    "filer.port",
    "filer.port.grpc",
];

struct Seaweed {
    process: Process,
    ports: [Port; PORTS.len()],
    dir: PathBuf,
}

impl Seaweed {
    fn new(dir: &Path) -> Self {
        let identity = json!({
            "name": KEY,
            "credentials": [{ "accessKey": KEY, "secretKey": KEY }],
            "actions": ["Admin", "Read", "Write", "List"],
        });
        // Without a signature, the bucket can be created with a plain request.
        let anybody = json!({ "name": "anonymous", "actions": ["Admin"] });
        let identities = json!({ "identities": [identity, anybody] }).to_string();
        std::fs::write(dir.join("s3.json"), identities).expect("a file");
        Self {
            process: Process::new("seaweedfs", dir),
            ports: PORTS.map(|_| Port::reserve()),
            dir: dir.to_owned(),
        }
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.ports[0].address())
    }

    fn start(&self) {
        let (mut command, host) = (cli::command("weed"), &self.ports[0].host);
        command.current_dir(&self.dir).args(["server", "-dir=.", "-s3", "-s3.config=s3.json"]);
        command.args([
            "-s3.port.iceberg=0",
            "-master.telemetry=false",
            "-master.volumeSizeLimitMB=64",
            "-volume.max=100",
        ]);
        command.args(["ip", "ip.bind", "s3.ip.bind"].map(|flag| format!("-{flag}={host}")));
        command.args(PORTS.iter().zip(&self.ports).map(|(flag, port)| format!("-{flag}={}", port.number)));
        self.process.start(command);
    }
}

pub(super) async fn run(moments: u32) {
    let dir = tempfile::tempdir().expect("a directory");
    let s3 = Seaweed::new(dir.path());
    s3.start();
    let setup = Setup::nodes(3)
        .production_timing()
        .env("AWS_ENDPOINT", &s3.endpoint())
        .env("AWS_ENDPOINT_URL", &s3.endpoint())
        .env("AWS_ENDPOINT_URL_S3", &s3.endpoint())
        .env("AWS_ALLOW_HTTP", "true")
        .env("AWS_ACCESS_KEY_ID", KEY)
        .env("AWS_SECRET_ACCESS_KEY", KEY)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("NO_PROXY", &s3.ports[0].host);
    let cluster = Cluster::with(setup).await;
    let (http, bucket) = (Http::default(), format!("{}/bucket", s3.endpoint()));
    let create = async || {
        http.ok(&format!("{}/status", s3.endpoint())).await?;
        let status = http.raw(&Request::new("PUT", &bucket)).await.status;
        ensure(status == 200, status)
    };
    cluster.until("S3 has a bucket", create).await;
    begin_archive(&cluster, DESTINATION).await;

    let load = Load::start(8, &["hits"], &cluster.client());
    let fail_over = async || {
        let pid = cluster.server(&cluster.primary().await).server_pid().expect("the primary runs");
        // The primary writes a part every 5 s.
        sleep(Duration::from_millis(rand::random_range(if story::quick() { 0..1 } else { 5_000..10_000 })))
            .await;
        load.progress(&cluster, 200).await;
        assert!(kill(Signal::KILL, pid));
        load.progress(&cluster, 200).await;
        cluster.settled().await;
    };
    step!("Kill primaries while S3 runs, hangs and is down");
    fail_over().await;
    s3.process.signal(Signal::STOP);
    fail_over().await;
    s3.process.signal(Signal::CONT);
    fail_over().await;
    s3.process.kill9();
    fail_over().await;
    s3.start();
    let adds = load.verify(&cluster).await.remove("hits").expect("adds");
    until_archived(&cluster, DESTINATION).await;
    cluster.kill9_all();

    step!("Restore random moments");
    let values = BTreeMap::from_iter(adds.iter().map(|add| (add.reply.revision, add.reply.value)));
    for _ in 0..moments {
        let revision = rand::random_range(adds[0].reply.revision..=adds[adds.len() - 1].reply.revision);
        let export = format!("export --from {DESTINATION} --at {revision}");
        let lines = quorate(&cluster, &export).await.expect(0).stdout;
        let value =
            lines.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()?["value"].as_i64());
        assert_eq!(
            value.as_ref(),
            values.range(..=revision).next_back().map(|(_, value)| value),
            "at {revision}"
        );
    }
    quorate(&cluster, &format!("backup verify {DESTINATION}")).await.expect(0).says("verified the archive");
    ok!("each of {moments} moments has the adds up to it, out of {}", adds.len());
}

//! SeaweedFS, a real S3 server, on loopback and with dummy keys.

use std::path::{Path, PathBuf};

use quorate_harness::http::{self, Http};
use quorate_harness::{PATIENCE, Port, Process, Setup, cli, until};
use reqwest::{RequestBuilder, Response};
use serde_json::json;
use tokio::io::{self, AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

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

pub(super) struct Seaweed {
    pub(super) process: Process,
    ports: [Port; PORTS.len()],
    dir: PathBuf,
}

impl Seaweed {
    pub(super) fn new(dir: &Path) -> Self {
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

    pub(super) fn port(&self) -> &Port {
        &self.ports[0]
    }

    pub(super) fn endpoint(&self) -> String {
        format!("http://{}", self.port().address())
    }

    pub(super) fn start(&self) {
        let (mut command, host) = (cli::command("weed"), &self.port().host);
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

    /// Repeats a request until the server accepts it.
    pub(super) async fn create(&self, request: RequestBuilder) {
        until("S3 accepts a write", async || {
            Http::default().ok(&format!("{}/status", self.endpoint())).await?;
            let sent = request.try_clone().expect("a request without a stream").send().await;
            sent.and_then(Response::error_for_status).map_err(|error| error.to_string())
        })
        .await;
    }
}

/// Soon after its start, SeaweedFS can delay a write while it creates volumes.
pub(super) fn put(url: &str) -> RequestBuilder {
    http::plain().build().expect("an HTTP client").put(url).timeout(PATIENCE)
}

/// Gives the servers dummy keys, and an endpoint on loopback.
pub(super) fn with_s3(setup: Setup, endpoint: &str) -> Setup {
    setup
        .env("AWS_ENDPOINT", endpoint)
        .env("AWS_ENDPOINT_URL", endpoint)
        .env("AWS_ENDPOINT_URL_S3", endpoint)
        .env("AWS_ALLOW_HTTP", "true")
        .env("AWS_ACCESS_KEY_ID", KEY)
        .env("AWS_SECRET_ACCESS_KEY", KEY)
        .env("AWS_EC2_METADATA_DISABLED", "true")
        .env("NO_PROXY", "127.0.0.1")
}

/// A proxy that makes SeaweedFS a store without conditional writes.
pub(super) struct Unconditional {
    _task: JoinSet<()>,
    pub(super) port: Port,
}

impl Unconditional {
    pub(super) async fn start(s3: &Seaweed) -> Self {
        let port = Port::reserve();
        let listener = TcpListener::bind(port.address()).await.expect("a free port");
        let target = s3.port().address();
        let mut task = JoinSet::new();
        task.spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(forward(client, target.clone()));
            }
        });
        Self { _task: task, port }
    }
}

async fn forward(mut client: TcpStream, target: String) -> io::Result<()> {
    let mut server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, mut to_client) = client.split();
    let (mut from_server, to_server) = server.split();
    tokio::select! {
        passed = pass_requests(from_client, to_server) => passed,
        copied = io::copy(&mut from_server, &mut to_client) => copied.map(drop),
    }
}

/// The signature covers `If-None-Match`, so this drops both, and the request is anonymous.
async fn pass_requests(from: ReadHalf<'_>, mut to: WriteHalf<'_>) -> io::Result<()> {
    let mut from = BufReader::new(from);
    let mut length = 0;
    loop {
        let mut line = String::new();
        if from.read_line(&mut line).await? == 0 {
            return Ok(());
        }
        match line.to_ascii_lowercase().split_once(':') {
            Some(("if-none-match" | "authorization", _)) => continue,
            Some(("content-length", value)) => length = value.trim().parse().expect("a length"),
            _ => {}
        }
        to.write_all(line.as_bytes()).await?;
        if line == "\r\n" {
            io::copy(&mut (&mut from).take(std::mem::take(&mut length)), &mut to).await?;
        }
    }
}

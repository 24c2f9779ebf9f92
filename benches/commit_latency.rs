//! Latency of an add, from the request to its reply. Real server processes store their data on a
//! disk and communicate over loopback.
//!
//! In one iteration, *each* client sends one add: an HTTP request with a session and a sequence, on
//! its own connection to the primary. So the time of an iteration is the latency of one client, and
//! the throughput counts the adds of all clients. The load runs on one thread of this process, on
//! the same machine as the servers. In the end, the counters must add up to the number of replies.
//! For percentiles, use `quorate bench`.

#[path = "support/summary.rs"]
mod summary;
mod support;

use std::io::{Error, ErrorKind, Result};
use std::sync::Arc;
use std::time::{Duration, Instant};

use criterion::{BenchmarkId, Criterion, Throughput};
use futures_util::future::try_join_all;
use quorate_client::ReadLevel;
use quorate_harness::{Cluster, Setup};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::runtime::Builder;
use tokio_rustls::TlsConnector;

use crate::summary::Summary;

const CASES: [Case; 5] = [
    Case { name: "1 node", servers: 1, is_passive: false, is_secured: false },
    Case { name: "3 nodes", servers: 3, is_passive: false, is_secured: false },
    Case { name: "5 nodes", servers: 5, is_passive: false, is_secured: false },
    Case { name: "3 nodes, passive", servers: 3, is_passive: true, is_secured: false },
    Case { name: "3 nodes, TLS", servers: 3, is_passive: false, is_secured: true },
];
const CLIENTS: [usize; 3] = [1, 16, 64];
const COUNTERS: usize = 1_000;
/// Criterion reports no change below this share. Two runs of the same cluster differ far more than two runs of a
/// function, for which its default of 1 % is meant.
const NOISE: f64 = 0.25;
/// The session must not expire between two measurements.
const OPEN_SESSION: &str = r#"{"ttl_ms":3600000}"#;

fn main() {
    // The clusters are on the same file system, so this checks that they are on a disk.
    support::disk_dir("commit-latency");
    let results = summary::results_dir();
    let criterion = Criterion::default().output_directory(&results).sample_size(15).noise_threshold(NOISE);
    let mut criterion = criterion.configure_from_args();
    let mut summary = Summary::default();
    let mut group = criterion.benchmark_group("commit_latency");
    group.warm_up_time(Duration::from_secs(1)).measurement_time(Duration::from_secs(4));
    let runtime = Builder::new_current_thread().enable_all().build().expect("a runtime");
    for case in CASES {
        // The first benchmark that is not filtered out starts the cluster.
        let (mut cluster, mut acknowledged) = (None, 0);
        for clients in CLIENTS {
            group.throughput(Throughput::Elements(clients as u64));
            group.bench_with_input(BenchmarkId::new(case.name, clients), &clients, |bench, &clients| {
                let cluster = cluster.get_or_insert_with(|| runtime.block_on(case.start()));
                let primary = &cluster.server(&runtime.block_on(cluster.primary())).listen.address();
                let open = |number| Client::open(cluster, primary, number);
                let mut clients = runtime
                    .block_on(try_join_all((0..clients).map(open)))
                    .expect("a session for each client");
                bench.iter_custom(|adds| {
                    acknowledged += adds * clients.len() as u64;
                    let begun = Instant::now();
                    let all = clients.iter_mut().map(|client| client.add(adds));
                    runtime.block_on(try_join_all(all)).expect("every add acknowledged");
                    let time = begun.elapsed();
                    summary.add(case.name, clients.len(), time.div_f64(adds as f64));
                    time
                });
            });
        }
        if let Some(cluster) = cluster {
            assert_eq!(runtime.block_on(sum(&cluster)), acknowledged, "the sum with {}", case.name);
        }
    }
    group.finish();
    criterion.final_summary();
    let names = CASES.map(|case| case.name);
    summary.report(&names, &CLIENTS, &results.join("commit_latency")).expect("the report is written");
}

/// A kind of cluster.
#[derive(Clone, Copy)]
struct Case {
    name: &'static str,
    servers: usize,
    is_passive: bool,
    is_secured: bool,
}

impl Case {
    async fn start(self) -> Cluster {
        let setup = Setup { secured: self.is_secured, ..Setup::bare(self.servers).production_timing() };
        let cluster = Cluster::with(setup.flags(&["--log-level", "error"])).await;
        if self.is_passive {
            cluster.soon("cluster set mode passive").await;
        }
        cluster
    }
}

fn counter(number: usize) -> String {
    format!("bench-{number:03}")
}

/// Reads the sum of all counters.
async fn sum(cluster: &Cluster) -> u64 {
    let (client, mut sum) = (cluster.client().build().expect("a client"), 0);
    for number in 0..COUNTERS {
        sum +=
            client.counter(counter(number)).get(ReadLevel::Linearizable).await.expect("a value").data.value;
    }
    sum.try_into().expect("no negative sum")
}

trait Stream: AsyncRead + AsyncWrite + Unpin {}

impl<T: AsyncRead + AsyncWrite + Unpin> Stream for T {}

/// A closed loop: the client sends the next add when it has the reply to the last one.
struct Client {
    stream: Box<dyn Stream>,
    /// The header with the token, or nothing.
    authorization: String,
    number: usize,
    session: u64,
    sequence: u64,
    buffer: Vec<u8>,
}

impl Client {
    async fn open(cluster: &Cluster, address: &str, number: usize) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let (mut stream, authorization): (Box<dyn Stream>, _) = match &cluster.keys {
            None => (Box::new(socket), String::new()),
            Some(keys) => {
                let mut config = quorate_tls::client_config(&keys.ca).map_err(Error::other)?;
                Arc::make_mut(&mut config).alpn_protocols.clear();
                let secured =
                    TlsConnector::from(config).connect(socket.peer_addr()?.ip().into(), socket).await?;
                (Box::new(secured), format!("authorization: Bearer {}\r\n", keys.token))
            }
        };
        let mut buffer = Vec::new();
        let reply =
            exchange(&mut stream, &post("/v1/sessions", &authorization, OPEN_SESSION), &mut buffer).await?;
        let reply: serde_json::Value = serde_json::from_slice(&reply)?;
        let session = reply["session"].as_u64().ok_or(ErrorKind::InvalidData)?;
        Ok(Self { stream, authorization, number, session, sequence: 0, buffer })
    }

    async fn add(&mut self, times: u64) -> Result<()> {
        for _ in 0..times {
            self.sequence += 1;
            let headers = format!(
                "{}quorate-session: {}\r\nquorate-sequence: {}\r\nquorate-acked: {}\r\n",
                self.authorization,
                self.session,
                self.sequence,
                self.sequence - 1
            );
            let name = counter((self.number * 31 + self.sequence as usize * 17) % COUNTERS);
            let body = format!(r#"{{"name":"{name}","amount":1}}"#);
            let request = post("/v1/counter/add", &headers, &body);
            exchange(&mut self.stream, &request, &mut self.buffer).await?;
        }
        Ok(())
    }
}

fn post(path: &str, headers: &str, body: &str) -> String {
    let length = body.len();
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n{headers}\r\n{body}")
}

/// Sends a request and returns the body of the response. Any status but 200 and 201 is an error.
async fn exchange(stream: &mut impl Stream, request: &str, buffer: &mut Vec<u8>) -> Result<Vec<u8>> {
    stream.write_all(request.as_bytes()).await?;
    stream.flush().await?;
    buffer.clear();
    loop {
        if stream.read_buf(buffer).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        let mut headers = [httparse::EMPTY_HEADER; 16];
        let mut response = httparse::Response::new(&mut headers);
        let parsed = response.parse(buffer).map_err(|e| Error::new(ErrorKind::InvalidData, e))?;
        let httparse::Status::Complete(head) = parsed else { continue };
        let length =
            response.headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-length"));
        let length = length.and_then(|header| std::str::from_utf8(header.value).ok()?.parse::<usize>().ok());
        let whole = head + length.ok_or(ErrorKind::InvalidData)?;
        if buffer.len() < whole {
            continue;
        }
        let body = buffer[head..whole].to_vec();
        return match response.code {
            Some(200 | 201) => Ok(body),
            code => Err(Error::other(format!("{code:?}: {}", String::from_utf8_lossy(&body)))),
        };
    }
}

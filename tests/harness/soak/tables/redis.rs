//! Loads for a Redis port, and a Redis server to compare with.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use quorate_harness::{Port, Process, cli, ensure, until};
use tokio::task::spawn_blocking;

/// The commands in a pipeline that fills a table, and the most that a late load sends at once.
const FILL: u64 = 4_000;
const PIPELINE: u64 = 1_000;
/// Together, these connections send 5,000 commands a second.
const CONNECTIONS: usize = 5;
const INTERVAL: Duration = Duration::from_millis(1);

/// Returns the inline command for a key's number, with its line end. The reply must be one line.
pub(super) type Write = Arc<dyn Fn(u64) -> String + Send + Sync>;

struct Connection(BufReader<TcpStream>);

impl Connection {
    fn open(address: &str) -> Self {
        let stream = TcpStream::connect(address).expect("a Redis port");
        stream.set_nodelay(true).expect("a socket");
        Self(BufReader::new(stream))
    }

    /// Sends commands in one pipeline, and repeats those that the server could not take.
    fn send(&mut self, mut commands: Vec<String>) {
        while !commands.is_empty() {
            self.0.get_mut().write_all(commands.concat().as_bytes()).expect("an open connection");
            commands.retain(|_| {
                let mut reply = String::new();
                self.0.read_line(&mut reply).expect("a reply");
                assert!(!reply.is_empty() && !reply.starts_with("-ERR"), "a write has failed: {reply}");
                reply.starts_with('-')
            });
            if !commands.is_empty() {
                thread::sleep(10 * INTERVAL);
            }
        }
    }
}

/// Writes each of the first `keys` keys.
pub(super) async fn fill(address: &str, keys: u64, write: &Write) {
    let (mut connection, write) = (Connection::open(address), Arc::clone(write));
    let filling = spawn_blocking(move || {
        for first in (0..keys).step_by(FILL as usize) {
            connection.send((first..keys.min(first + FILL)).map(&*write).collect());
        }
    });
    filling.await.expect("a full table");
}

/// Waits for the answer to `DBSIZE`.
pub(super) async fn count_keys(address: &str) {
    let mut connection = Connection::open(address);
    spawn_blocking(move || connection.send(vec!["DBSIZE\r\n".to_owned()])).await.expect("a size");
}

/// 5,000 writes a second to random keys, whether or not the server keeps up.
pub(super) struct PacedLoad {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<Vec<Duration>>>,
}

impl PacedLoad {
    pub(super) fn start(address: &str, keys: u64, write: &Write) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let start = |_| {
            let (connection, write, stop) = (Connection::open(address), Arc::clone(write), Arc::clone(&stop));
            thread::spawn(move || pace(connection, || write(rand::random_range(0..keys)), &stop))
        };
        Self { threads: (0..CONNECTIONS).map(start).collect(), stop }
    }

    /// Returns the p99 and the maximum of the time from when a write was due until its reply.
    pub(super) fn finish(self) -> [Duration; 2] {
        self.stop.store(true, Ordering::Relaxed);
        let mut times = Vec::from_iter(self.threads.into_iter().flat_map(|it| it.join().expect("a load")));
        times.sort_unstable();
        [times[times.len() * 99 / 100], times[times.len() - 1]]
    }
}

fn pace(mut connection: Connection, next: impl Fn() -> String, stop: &AtomicBool) -> Vec<Duration> {
    let (mut due, mut times) = (Instant::now(), Vec::new());
    while times.is_empty() || !stop.load(Ordering::Relaxed) {
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let count = (1 + due.elapsed().div_duration_f64(INTERVAL) as u64).min(PIPELINE);
        connection.send((0..count).map(|_| next()).collect());
        for _ in 0..count {
            times.push(due.elapsed());
            due += INTERVAL;
        }
    }
    times
}

/// Runs `redis-benchmark` with 64 clients, and values of 100 bytes.
pub(super) async fn benchmark(address: &str, test: &str, keys: u64, requests: u64) {
    let (host, port) = address.rsplit_once(':').expect("an address");
    let mut command = cli::command("redis-benchmark");
    command.args(["-h", host, "-p", port, "-t", test, "-c", "64", "-d", "100", "-q"]);
    command.args(["-r", &keys.to_string(), "-n", &requests.to_string()]);
    cli::run(command).await.expect(0);
}

/// One Redis that syncs each write.
pub(super) struct Redis {
    pub(super) process: Process,
    pub(super) port: Port,
    dir: PathBuf,
}

impl Redis {
    pub(super) async fn new(dir: &Path) -> Self {
        let redis = Self { process: Process::new("redis", dir), port: Port::reserve(), dir: dir.to_owned() };
        redis.start().await;
        redis
    }

    /// Starts the process, and waits until it has loaded its data.
    pub(super) async fn start(&self) {
        let mut command = cli::command("redis-server");
        command.args(["--bind", "127.0.0.1", "--port", &self.port.number.to_string(), "--save", ""]);
        command.args(["--appendonly", "yes", "--appendfsync", "always", "--dir"]).arg(&self.dir);
        self.process.start(command);
        let client = redis::Client::open(format!("redis://{}", self.port.address())).expect("a URL");
        until("Redis is ready", async || {
            let size = client.get_connection().and_then(|mut it| redis::cmd("DBSIZE").query::<u64>(&mut it));
            ensure(size.is_ok(), size)
        })
        .await;
    }
}

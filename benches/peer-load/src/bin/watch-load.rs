//! Measures how late the watchers of one key learn of a write, in etcd and in Quorate.
//!
//! Each watcher has a connection of its own, as separate programs would, to the servers in turn. A value is the time
//! at which its write was sent, so the latency includes the commit. A watcher that skips a value has waited for
//! it until the next one arrives.

use std::cell::RefCell;
use std::error::Error;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::{Duration, Instant};

use clap::{Parser, ValueEnum};
use etcd_client::Client;
use peer_load::{Report, Tally, seconds};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{interval, sleep};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

const KEY: &str = "watched";
/// How long the watchers get for the last values.
const DRAIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Kind {
    /// A watch of etcd
    Etcd,
    /// Quorate's stream of events
    Stream,
    /// Quorate's long poll for changes, as `kv.follow` sends it
    Poll,
}

/// Watch one key from many connections, and print one JSON object
#[derive(Debug, Parser)]
#[command(after_help = "Example: watch-load --kind stream --endpoints http://127.0.0.1:8001 --watchers 1000")]
struct Args {
    /// What to watch, and how
    #[arg(long, value_enum)]
    kind: Kind,
    /// URLs of the servers, without TLS, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL,…")]
    endpoints: Vec<String>,
    /// Number of watchers
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    watchers: u32,
    /// Writes in a second
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    rate: u32,
    /// Seconds before the measurement
    #[arg(long, default_value = "1", value_parser = seconds)]
    warmup: Duration,
    /// Seconds to measure
    #[arg(long, default_value = "5", value_parser = seconds)]
    secs: Duration,
}

/// When each write was sent. The value of a write is its index here.
struct Writes {
    sent: Vec<Instant>,
    /// The index of the first write after the warm-up.
    first_measured: usize,
    tally: Tally,
}

/// Records the values that reach one watcher.
struct Watcher {
    writes: Rc<RefCell<Writes>>,
    next: usize,
}

impl Watcher {
    fn got(&mut self, value: &[u8]) -> Result<()> {
        let index: usize = str::from_utf8(value)?.trim_start_matches('#').parse()?;
        let Writes { sent, first_measured, tally } = &mut *self.writes.borrow_mut();
        for sent in sent.iter().take(index + 1).skip(self.next.max(*first_measured)) {
            tally.succeed(sent.elapsed());
        }
        self.next = index + 1;
        Ok(())
    }
}

/// A connection to Quorate.
struct Http(BufReader<TcpStream>);

impl Http {
    async fn connect(url: &str) -> Result<Self> {
        let stream = TcpStream::connect(url.trim_start_matches("http://")).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::with_capacity(1 << 10, stream)))
    }

    /// Sends a request, and returns the length of the response's body.
    async fn send(&mut self, request: &str, body: &str) -> Result<usize> {
        let length = body.len();
        let message =
            format!("{request} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {length}\r\n\r\n{body}");
        self.0.write_all(message.as_bytes()).await?;
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && self.0.read_line(&mut head).await? > 0 {}
        if !head.starts_with("HTTP/1.1 200") {
            return Err(format!("{request}: {head}").into());
        }
        Ok(head.lines().find_map(|line| line.strip_prefix("content-length: ")).map_or(Ok(0), str::parse)?)
    }

    async fn ask(&mut self, request: &str, body: &str) -> Result<Value> {
        let mut answer = vec![0; self.send(request, body).await?];
        self.0.read_exact(&mut answer).await?;
        Ok(serde_json::from_slice(&answer)?)
    }
}

type Tasks = JoinSet<Result<()>>;

/// Returns when the watch has begun.
async fn watch(kind: Kind, url: &str, mut watcher: Watcher, tasks: &mut Tasks) -> Result<()> {
    match kind {
        Kind::Etcd => {
            let mut stream = Client::connect([url], None).await?.watch(KEY, None).await?;
            tasks.spawn_local(async move {
                while let Some(message) = stream.message().await? {
                    for written in message.events().iter().filter_map(|event| event.kv()) {
                        watcher.got(written.value())?;
                    }
                }
                Err("a watch has ended".into())
            });
        }
        Kind::Stream => {
            let mut http = Http::connect(url).await?;
            http.send(&format!("GET /v1/watch?service=register&topic={KEY}"), "").await?;
            tasks.spawn_local(async move {
                let mut lines = http.0.lines();
                while let Some(line) = lines.next_line().await? {
                    let Some(data) = line.strip_prefix("data: ") else { continue };
                    let event: Value = serde_json::from_str(data)?;
                    watcher.got(event["text"].as_str().unwrap_or_default().as_bytes())?;
                }
                Err("a watch has ended".into())
            });
        }
        Kind::Poll => {
            let mut http = Http::connect(url).await?;
            let mut answer = http.ask(&format!("GET /v1/kv/changes?prefix={KEY}"), "").await?;
            tasks.spawn_local(async move {
                loop {
                    let request =
                        format!("GET /v1/kv/changes?prefix={KEY}&wait_ms=1000&since={}", answer["revision"]);
                    answer = http.ask(&request, "").await?;
                    if let Some(value) = answer["keys"][0]["value"].as_str() {
                        watcher.got(value.as_bytes())?;
                    }
                }
            });
        }
    }
    Ok(())
}

enum Writer {
    Etcd(Box<Client>),
    Quorate(Http),
}

impl Writer {
    async fn put(&mut self, value: String) -> Result<()> {
        match self {
            Self::Etcd(client) => drop(client.put(KEY, value, None).await?),
            Self::Quorate(http) => {
                http.ask("POST /v1/kv/set", &serde_json::json!({"key": KEY, "value": value}).to_string())
                    .await?;
            }
        }
        Ok(())
    }
}

async fn measure(args: &Args) -> Result<Report> {
    let count = |time: Duration| (time.as_secs_f64() * f64::from(args.rate)).ceil() as usize;
    let first_measured = count(args.warmup);
    let total = first_measured + count(args.secs);
    let writes = Rc::new(RefCell::new(Writes { sent: Vec::new(), first_measured, tally: Tally::new()? }));
    let mut writer = match args.kind {
        Kind::Etcd => Writer::Etcd(Box::new(Client::connect([&args.endpoints[0]], None).await?)),
        Kind::Stream | Kind::Poll => Writer::Quorate(Http::connect(&args.endpoints[0]).await?),
    };
    let mut tasks = Tasks::new();
    for url in args.endpoints.iter().cycle().take(args.watchers as usize) {
        watch(args.kind, url, Watcher { writes: Rc::clone(&writes), next: 0 }, &mut tasks).await?;
    }
    eprintln!("{} watchers are connected", args.watchers);
    let mut ticks = interval(Duration::from_secs(1) / args.rate);
    for index in 0..total {
        // A write that is late counts from when it was due.
        let due = ticks.tick().await;
        writes.borrow_mut().sent.push(due.into_std());
        writer.put(format!("#{index}")).await?;
    }
    sleep(DRAIN).await;
    if let Some(ended) = tasks.try_join_next() {
        ended??;
    }
    Ok(writes.borrow().tally.report(args.secs)?)
}

fn run(args: &Args) -> Result<String> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report = LocalSet::new().block_on(&runtime, measure(args))?;
    Ok(serde_json::to_string(&report)?)
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(json) => {
            println!("{json}");
            ExitCode::SUCCESS
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

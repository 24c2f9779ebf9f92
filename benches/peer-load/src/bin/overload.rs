//! Sends batches of adds to Quorate at a fixed rate, whether or not it has answered the earlier ones. Each takes an
//! idle connection, or opens one. `quorate bench` would wait for a client's reply, and so ease the load.

use std::cell::RefCell;
use std::io::{Error, ErrorKind, Result};
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use clap::Parser;
use peer_load::{Tally, seconds};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{Instant, sleep_until, timeout_at};

/// A client gives up this long after its request was due.
const PATIENCE: Duration = Duration::from_secs(5);

/// Send batches in an open loop, and print one JSON object about those that were answered in time
#[derive(Debug, Parser)]
#[command(after_help = "Example: overload --address 127.0.0.1:8001 --rate 10000")]
struct Args {
    /// HTTP address of the primary
    #[arg(long, value_name = "IP:PORT")]
    address: SocketAddr,
    /// Batches per second [default: each connection sends as soon as it has a reply, which shows the capacity]
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    rate: Option<u32>,
    /// Adds in each batch
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(1..=4_096))]
    batch: u32,
    /// Maximum number of connections; a batch that finds all of them busy is lost
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=60_000))]
    connections: u32,
    /// Measured time in seconds
    #[arg(long, default_value = "20", value_parser = seconds)]
    secs: Duration,
}

struct Sender {
    address: SocketAddr,
    request: Vec<u8>,
    idle: RefCell<Vec<TcpStream>>,
    end: Instant,
    tally: RefCell<Tally>,
}

impl Sender {
    fn new(args: &Args) -> Result<Self> {
        let add = |n| format!(r#"{{"counter":{{"add":{{"name":"bench-{n:03}","amount":1}}}}}}"#);
        let body = format!("[{}]", Vec::from_iter((0..args.batch).map(add)).join(","));
        let head =
            format!("POST /v1/batch HTTP/1.1\r\nhost: {}\r\ncontent-length: {}", args.address, body.len());
        let request = format!("{head}\r\n\r\n{body}").into();
        let tally = RefCell::new(Tally::new().map_err(Error::other)?);
        Ok(Self {
            address: args.address,
            request,
            idle: RefCell::default(),
            end: Instant::now() + args.secs,
            tally,
        })
    }

    /// Sends the batch that is `due`. Refusals, timeouts and closed connections are expected, and are no errors.
    async fn send(self: Rc<Self>, due: Instant) {
        let limit = self.end.min(due + PATIENCE);
        match timeout_at(limit, self.exchange()).await {
            Ok(Ok(200)) if Instant::now() < limit => self.tally.borrow_mut().succeed(due.elapsed()),
            Ok(Ok(200 | 429 | 503 | 504) | Err(_)) | Err(_) => {}
            Ok(Ok(status)) => self.tally.borrow_mut().fail(&format!("status {status}")),
        }
    }

    /// Sends one batch, and returns the status of its response.
    async fn exchange(&self) -> Result<u16> {
        let idle = self.idle.borrow_mut().pop();
        let mut stream = match idle {
            Some(stream) => stream,
            None => TcpStream::connect(self.address).await?,
        };
        stream.write_all(&self.request).await?;
        stream.readable().await?;
        let mut buffer = Vec::with_capacity(self.request.len() * 2);
        loop {
            if stream.read_buf(&mut buffer).await? == 0 {
                return Err(ErrorKind::UnexpectedEof.into());
            }
            if let Some((status, stays_open)) = parse(&buffer)? {
                self.idle.borrow_mut().extend(stays_open.then_some(stream));
                return Ok(status);
            }
        }
    }
}

/// Returns the status, and whether the connection stays open. `None` while the response is incomplete.
fn parse(bytes: &[u8]) -> Result<Option<(u16, bool)>> {
    let mut headers = [httparse::EMPTY_HEADER; 16];
    let mut response = httparse::Response::new(&mut headers);
    let httparse::Status::Complete(head) = response.parse(bytes).map_err(Error::other)? else {
        return Ok(None);
    };
    let header = |name: &str| {
        let header = response.headers.iter().find(|header| header.name.eq_ignore_ascii_case(name))?;
        str::from_utf8(header.value).ok()
    };
    let length: usize = header("content-length").unwrap_or("0").parse().map_err(Error::other)?;
    Ok(response
        .code
        .filter(|_| bytes.len() >= head + length)
        .map(|code| (code, header("connection") != Some("close"))))
}

async fn open_loop(sender: &Rc<Sender>, rate: u32, connections: u32) {
    let start = Instant::now();
    let mut requests = JoinSet::new();
    for due in (0..).map(|n| start + Duration::from_secs(n) / rate).take_while(|due| *due < sender.end) {
        if due > Instant::now() {
            sleep_until(due).await;
        }
        while requests.try_join_next().is_some() {}
        if requests.len() < connections as usize {
            requests.spawn_local(Rc::clone(sender).send(due));
        }
    }
}

async fn closed_loop(sender: &Rc<Sender>, connections: u32) {
    let mut clients = JoinSet::new();
    for sender in std::iter::repeat_n(Rc::clone(sender), connections as usize) {
        clients.spawn_local(async move {
            while Instant::now() < sender.end {
                Rc::clone(&sender).send(Instant::now()).await;
            }
        });
    }
    clients.join_all().await;
}

fn main() -> Result<()> {
    let args = Args::parse();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let sender = Rc::new(Sender::new(&args)?);
    LocalSet::new().block_on(&runtime, async {
        match args.rate {
            Some(rate) => open_loop(&sender, rate, args.connections).await,
            None => closed_loop(&sender, args.connections).await,
        }
    });
    let report = sender.tally.borrow().report(args.secs).map_err(Error::other)?;
    println!("{}", serde_json::to_string(&report)?);
    Ok(())
}

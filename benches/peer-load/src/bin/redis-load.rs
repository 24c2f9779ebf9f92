//! A load generator for `INCR`, alone or with `WAIT`. `redis-benchmark` cannot send this pair, and
//! without pipelines it is slower than Redis.

use std::io::{Error, ErrorKind, Result, Write as _};
use std::net::SocketAddr;
use std::process::ExitCode;

use clap::Parser;
use peer_load::{Actor, Load};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;

/// Waits without a time limit until one replica has acknowledged the connection's writes.
const WAIT: &[u8] = b"*3\r\n$4\r\nWAIT\r\n$1\r\n1\r\n$1\r\n0\r\n";

/// Send INCR to a Redis port in a closed loop, and print one JSON object
#[derive(Debug, Parser)]
#[command(after_help = "Example: redis-load --address 127.0.0.1:6379 --clients 64 --wait")]
struct Args {
    /// Address of the primary
    #[arg(long, value_name = "IP:PORT")]
    address: SocketAddr,
    /// Send `WAIT 1 0` in one pipeline with each INCR
    #[arg(long)]
    wait: bool,
    #[command(flatten)]
    load: Load,
}

/// A client with its own connection.
struct Client {
    stream: BufReader<TcpStream>,
    keys: u32,
    wait: bool,
    request: Vec<u8>,
    reply: String,
}

impl Client {
    async fn connect(args: &Args) -> Result<Self> {
        let stream = TcpStream::connect(args.address).await?;
        stream.set_nodelay(true)?;
        let stream = BufReader::new(stream);
        Ok(Self { stream, keys: args.load.keys, wait: args.wait, request: Vec::new(), reply: String::new() })
    }

    /// Reads a reply of one line. Returns whether it is a positive integer.
    async fn read_reply(&mut self) -> Result<bool> {
        self.reply.clear();
        if self.stream.read_line(&mut self.reply).await? == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        Ok(matches!(self.reply.as_bytes(), [b':', b'1'..=b'9', ..]))
    }
}

impl Actor for Client {
    type Error = Error;

    async fn operate(&mut self) -> Result<()> {
        self.request.clear();
        // The names of `redis-benchmark`.
        write!(self.request, "*2\r\n$4\r\nINCR\r\n$20\r\ncounter:{:012}\r\n", fastrand::u32(0..self.keys))?;
        if self.wait {
            self.request.extend_from_slice(WAIT);
        }
        self.stream.write_all(&self.request).await?;
        let mut result = Ok(());
        // Reads all replies also after an error, so that none is left for the next operation.
        for _ in 0..=u8::from(self.wait) {
            if !self.read_reply().await? {
                result = Err(Error::other(format!("unexpected reply: {}", self.reply.trim_end())));
            }
        }
        result
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    args.load.run(async {
        let mut clients = Vec::new();
        for _ in 0..args.load.clients {
            let client = Client::connect(&args).await;
            clients.push(client.map_err(|error| format!("connecting to {}: {error}", args.address))?);
        }
        Ok(clients)
    })
}

//! A load generator for the key-value store of NATS. All puts go to the leader of the bucket, which saves NATS
//! the route from another server.

mod connection;

use std::io::{Error, Result};
use std::net::SocketAddr;
use std::process::ExitCode;
use std::rc::Rc;
use std::time::Duration;

use clap::Parser;
use peer_load::{Actor, Load, name, value};
use serde::Deserialize;
use serde_json::{Value, json};
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::connection::Connection;

/// The number of puts in flight while `--fill` writes the keys.
const FILLERS: u32 = 1_024;
/// A new cluster does not answer until it has a leader. So a request for the bucket is repeated after this time.
const RETRY: Duration = Duration::from_millis(500);

/// Put values into a bucket of NATS with three replicas, and print one JSON object
#[derive(Debug, Parser)]
#[command(
    after_help = "Example: nats-load --servers 127.0.0.1:4222,127.0.0.1:4223,127.0.0.1:4224 --clients 64"
)]
struct Args {
    /// Client addresses of the servers, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "IP:PORT,…")]
    servers: Vec<SocketAddr>,
    /// Number of connections that the clients share
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    conns: u32,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(..=1 << 19))]
    size: u32,
    /// Write all keys first
    #[arg(long)]
    fill: bool,
    #[command(flatten)]
    load: Load,
}

/// The reply to a put.
#[derive(Deserialize)]
struct Acknowledgement {
    error: Option<Value>,
}

/// A client that overwrites random keys.
struct Client {
    connection: Rc<Connection>,
    keys: u32,
    value: String,
}

impl Client {
    async fn put(&self, key: u32) -> Result<()> {
        let reply =
            self.connection.request(&format!("$KV.bench.{}", name(key)), self.value.as_bytes()).await?;
        let Acknowledgement { error } = serde_json::from_slice(&reply)?;
        error.map_or(Ok(()), |error| Err(Error::other(error.to_string())))
    }
}

impl Actor for Client {
    type Error = Error;

    async fn operate(&mut self) -> Result<()> {
        self.put(fastrand::u32(0..self.keys)).await
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    args.load.run(async { prepare(&args).await.map_err(|error| format!("preparing the bucket: {error}")) })
}

async fn prepare(args: &Args) -> Result<Vec<Client>> {
    let leader = find_leader(&args.servers).await?;
    let mut connections = Vec::new();
    for _ in 0..args.conns {
        connections.push(Connection::open(leader).await?);
    }
    let keys = args.load.keys;
    let mut clients = connections.into_iter().cycle().map(|connection| Client {
        connection,
        keys,
        value: value(args.size),
    });
    if args.fill {
        let mut fillers = JoinSet::new();
        for (first, client) in (0..FILLERS).zip(&mut clients) {
            fillers.spawn_local(async move {
                for key in (first..keys).step_by(FILLERS as usize) {
                    client.put(key).await?;
                }
                Ok(())
            });
        }
        fillers.join_all().await.into_iter().collect::<Result<()>>()?;
    }
    Ok(clients.take(args.load.clients as usize).collect())
}

async fn find_leader(servers: &[SocketAddr]) -> Result<SocketAddr> {
    for address in servers {
        let connection = Connection::open(*address).await?;
        if create_bucket(&connection).await? == connection.server {
            return Ok(*address);
        }
    }
    Err(Error::other("none of the servers is the leader: add the addresses of all to --servers"))
}

/// Creates the bucket unless it exists, and returns the name of its leader. A bucket is a stream with these
/// settings, which are those of `nats kv add bench --replicas 3`.
async fn create_bucket(connection: &Connection) -> Result<String> {
    let stream = json!({
        "name": "KV_bench", "subjects": ["$KV.bench.>"], "num_replicas": 3, "storage": "file",
        "max_msgs_per_subject": 1, "discard": "new", "deny_delete": true, "allow_rollup_hdrs": true,
        "allow_direct": true,
    });
    let stream = stream.to_string();
    loop {
        let request = connection.request("$JS.API.STREAM.CREATE.KV_bench", stream.as_bytes());
        let Ok(reply) = timeout(RETRY, request).await else { continue };
        let reply: Value = serde_json::from_slice(&reply?)?;
        if let Some(leader) = reply["cluster"]["leader"].as_str().filter(|leader| !leader.is_empty()) {
            return Ok(leader.to_owned());
        }
        eprintln!("the bucket has no leader yet: {}", reply["error"]);
        tokio::time::sleep(RETRY).await;
    }
}

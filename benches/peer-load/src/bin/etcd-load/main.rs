//! A load generator for etcd. All requests go to the leader, which saves etcd the forwarding from a
//! follower.

mod actor;
mod recipe;
mod unary;

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Parser, ValueEnum};
use etcd_client::{Certificate, Client, ConnectOptions, Identity, TlsOptions, Txn, TxnOp};
use peer_load::{Load, name, value};

use crate::actor::EtcdActor;
use crate::unary::{Call, Channel, UnaryActor};

/// The default of etcd's `--max-txn-ops`.
const PUTS_AT_ONCE: usize = 128;

/// The operation that each client repeats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Op {
    /// Overwrite a key
    Put,
    /// Read a key linearizably
    Get,
    /// Acquire a lock of etcd's lock service, and release it. Clients share a lock if there are
    /// fewer keys than clients
    Lock,
    /// The same with a lock that the client makes of keys and watches
    Recipe,
    /// Check a key, and overwrite it and another one
    Transaction,
}

/// Put load on etcd, and print one JSON object
#[derive(Debug, Parser)]
#[command(after_help = "Example: etcd-load --endpoints http://127.0.0.1:12379 --clients 64 --op put")]
struct Args {
    /// Client URLs of the members, separated by commas
    #[arg(long, value_delimiter = ',', required = true, value_name = "URL,…")]
    endpoints: Vec<String>,
    /// Number of connections that the clients share
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=10_000))]
    conns: u32,
    /// Operation that each client repeats
    #[arg(long, value_enum, default_value = "put")]
    op: Op,
    /// Size of each value in bytes
    #[arg(long, default_value_t = 8, value_parser = clap::value_parser!(u32).range(..=1 << 20))]
    size: u32,
    /// Write all keys first, as for --op get
    #[arg(long)]
    fill: bool,
    /// Use TLS, with the files ca.pem, cert.pem and key.pem in this directory
    #[arg(long, value_name = "DIR")]
    tls: Option<PathBuf>,
    #[command(flatten)]
    load: Load,
}

fn main() -> ExitCode {
    let args = Args::parse();
    match args.op {
        Op::Put => args.load.run(unary_actors(&args, Call::Put)),
        Op::Get => args.load.run(unary_actors(&args, Call::Range)),
        Op::Lock => args.load.run(library_actors(&args, actor::Op::Lock)),
        Op::Recipe => args.load.run(library_actors(&args, actor::Op::Recipe)),
        Op::Transaction => args.load.run(library_actors(&args, actor::Op::Transaction)),
    }
}

/// Returns the URL of the leader. With `--fill`, or before a run of reads, it also writes the keys.
async fn prepare<'a>(args: &'a Args, options: Option<&ConnectOptions>) -> Result<&'a str, String> {
    let leader = find_leader(&args.endpoints, options).await?;
    if args.fill || args.op == Op::Get {
        let mut client = connect(leader, options).await?;
        let keys = Vec::from_iter(0..args.load.keys);
        for keys in keys.chunks(PUTS_AT_ONCE) {
            let puts = Vec::from_iter(keys.iter().map(|key| TxnOp::put(name(*key), value(args.size), None)));
            let written = client.txn(Txn::new().and_then(puts)).await;
            written.map_err(|error| format!("writing the initial keys: {error}"))?;
        }
    }
    Ok(leader)
}

async fn unary_actors(args: &Args, call: Call) -> Result<Vec<UnaryActor>, String> {
    let options = args.tls.as_deref().map(tls_options).transpose()?;
    let leader = prepare(args, options.as_ref()).await?;
    let mut channels = Vec::new();
    for _ in 0..args.conns {
        let channel = Channel::open(leader, call, args.tls.as_deref()).await;
        channels.push(channel.map_err(|error| format!("connecting to {leader}: {error}"))?);
    }
    let channels = channels.into_iter().cycle().take(args.load.clients as usize);
    Ok(channels.map(|channel| UnaryActor::new(channel, args.load.keys, value(args.size))).collect())
}

async fn library_actors(args: &Args, op: actor::Op) -> Result<Vec<EtcdActor>, String> {
    let options = args.tls.as_deref().map(tls_options).transpose()?;
    let leader = prepare(args, options.as_ref()).await?;
    let mut connections = Vec::new();
    for _ in 0..args.conns {
        connections.push(connect(leader, options.as_ref()).await?);
    }
    let mut actors = Vec::new();
    for (index, client) in (0..args.load.clients).zip(connections.into_iter().cycle()) {
        let actor = EtcdActor::new(client, op, &args.load, index, value(args.size)).await;
        actors.push(actor.map_err(|error| format!("creating a lease: {error}"))?);
    }
    Ok(actors)
}

async fn find_leader<'a>(all: &'a [String], options: Option<&ConnectOptions>) -> Result<&'a str, String> {
    for endpoint in all {
        let mut client = connect(endpoint, options).await?;
        let status = client.status().await.map_err(|error| format!("status of {endpoint}: {error}"))?;
        if status.header().map(|header| header.member_id()) == Some(status.leader()) {
            return Ok(endpoint);
        }
    }
    Err(format!("none of {} is the leader: add the URLs of all members to --endpoints", all.join(", ")))
}

/// Reads the certificate of the authority, and the client's certificate and key.
fn tls_options(dir: &Path) -> Result<ConnectOptions, String> {
    let read = |file: &str| std::fs::read(dir.join(file)).map_err(|error| format!("reading {file}: {error}"));
    let tls = TlsOptions::new()
        .ca_certificate(Certificate::from_pem(read("ca.pem")?))
        .identity(Identity::from_pem(read("cert.pem")?, read("key.pem")?));
    Ok(ConnectOptions::new().with_tls(tls))
}

async fn connect(endpoint: &str, options: Option<&ConnectOptions>) -> Result<Client, String> {
    Client::connect([endpoint], options.cloned())
        .await
        .map_err(|error| format!("connecting to {endpoint}: {error}"))
}

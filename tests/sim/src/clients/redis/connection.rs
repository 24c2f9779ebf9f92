//! A connection to the Redis port of one server at a time, in RESP2.

use std::fmt::Write as _;
use std::io;
use std::time::Duration;

use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use super::super::mix::pick;
use crate::cluster::{Cluster, REDIS_PORT};
use crate::world::{net, trace};

const CONNECT_TIMEOUT: Duration = Duration::from_millis(500);
/// Longer than a server's own time limit, so that its errors arrive.
const TIMEOUT: Duration = Duration::from_secs(6);

pub(super) type Command = Vec<String>;

pub(super) fn command(words: &[&str]) -> Command {
    words.iter().map(|word| (*word).to_owned()).collect()
}

#[derive(Debug)]
pub(super) enum Value {
    Nil,
    /// A string, a status or a number.
    Text(String),
    Error(String),
    List(Vec<Value>),
}

pub(super) struct Connection(BufReader<net::Stream>);

impl Connection {
    /// Connects to any server that accepts.
    pub(super) async fn open(cluster: &Cluster) -> Self {
        loop {
            let address = format!("{}:{REDIS_PORT}", pick(&cluster.machines).name());
            if let Ok(Ok(stream)) = timeout(CONNECT_TIMEOUT, net::connect(&address)).await {
                trace!("connected to {address}");
                return Self(BufReader::new(stream));
            }
            tokio::time::sleep(super::POLL).await;
        }
    }

    pub(super) async fn send(&mut self, commands: &[Command]) -> io::Result<()> {
        let mut bytes = String::new();
        for words in commands {
            _ = write!(bytes, "*{}\r\n", words.len());
            for word in words {
                _ = write!(bytes, "${}\r\n{word}\r\n", word.len());
            }
        }
        timeout(TIMEOUT, self.0.write_all(bytes.as_bytes())).await?
    }

    /// Reads the replies to `count` commands, and returns the last one.
    pub(super) async fn last_of(&mut self, count: usize) -> io::Result<Value> {
        let mut last = Value::Nil;
        for _ in 0..count {
            last = timeout(TIMEOUT, self.read()).await??;
        }
        Ok(last)
    }

    pub(super) async fn ask(&mut self, words: &[&str]) -> io::Result<Value> {
        self.send(&[command(words)]).await?;
        self.last_of(1).await
    }

    async fn read(&mut self) -> io::Result<Value> {
        let mut line = String::new();
        self.0.read_line(&mut line).await?;
        let (kind, rest) = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?.split_at(1);
        Ok(match (kind, rest.parse::<usize>()) {
            ("+" | ":", _) => Value::Text(rest.to_owned()),
            ("-", _) => Value::Error(rest.to_owned()),
            ("$" | "*", Err(_)) => Value::Nil,
            ("$", Ok(length)) => {
                let mut text = vec![0; length + 2];
                self.0.read_exact(&mut text).await?;
                Value::Text(String::from_utf8_lossy(&text[..length]).into_owned())
            }
            ("*", Ok(length)) => {
                let mut items = Vec::new();
                for _ in 0..length {
                    items.push(Box::pin(self.read()).await?);
                }
                Value::List(items)
            }
            _ => panic!("{line:?} is not RESP2"),
        })
    }
}

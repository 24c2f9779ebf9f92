//! Sends the same random commands to Quorate and to redis-server, and compares the replies.
//!
//! A seed decides the commands, the server, the version of the protocol, and whether the commands are
//! pipelined. `REDIS_SEEDS=100..5000` selects other seeds.

mod generate;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;
use std::ops::Range;

use quorate_harness::PATIENCE;

use self::generate::{FAR_FUTURE, Generator, Words};
use super::{RedisServer, address, cluster};

const SEEDS: Range<u64> = 0..24;
/// The number of commands, transactions and scripts for each seed.
const STEPS: usize = 60;

#[tokio::test]
#[ignore = "needs redis-server"]
async fn random_commands_get_the_replies_of_redis() {
    let (cluster, redis) = (cluster(3).await, RedisServer::start().await);
    cluster.primary().await;
    let mut servers = Vec::new();
    for name in cluster.names() {
        servers.push(address(&cluster, &name).await);
    }
    let oracle = redis.address.clone();
    let compare_all = move || seeds().for_each(|seed| compare(seed, &servers[seed as usize % 3], &oracle));
    tokio::task::spawn_blocking(compare_all).await.expect("equal replies");
}

fn seeds() -> Range<u64> {
    let Ok(range) = std::env::var("REDIS_SEEDS") else { return SEEDS };
    let (start, end) = range.split_once("..").expect("REDIS_SEEDS is START..END");
    start.parse().expect("the first seed")..end.parse().expect("the end of the seeds")
}

fn compare(seed: u64, quorate: &str, redis: &str) {
    let commands = Generator::commands(seed, STEPS);
    let [ours, theirs] = [quorate, redis].map(|address| replies(address, seed, &commands));
    // The commands that the next `EXEC` answers.
    let mut queued = Vec::new();
    for (place, (command, (ours, theirs))) in commands.iter().zip(ours.iter().zip(&theirs)).enumerate() {
        let name = String::from_utf8_lossy(&command[0]).to_uppercase();
        let agrees = if name == "EXEC" && ours.line == theirs.line {
            let parts = ours.parts.iter().zip(&theirs.parts);
            parts.zip(&queued).all(|((ours, theirs), name): (_, &String)| agree(name, ours, theirs))
        } else {
            agree(&name, ours, theirs)
        };
        assert!(
            agrees,
            "{}\nQuorate: {ours}\nRedis:   {theirs}\nreplay with REDIS_SEEDS={seed}..{}",
            transcript(&commands[..=place]),
            seed + 1
        );
        if theirs.line == "+QUEUED" {
            queued.push(name);
        } else if name == "EXEC" || name == "DISCARD" {
            queued.clear();
        }
    }
}

/// Whether two replies to a command are equal, apart from the order of keys and the passing of time.
fn agree(command: &str, ours: &Reply, theirs: &Reply) -> bool {
    let per_second = if command.starts_with('P') { 1_000 } else { 1 };
    let is_near = |ours: i64, theirs: i64| ours.abs_diff(theirs) <= PATIENCE.as_secs() * per_second as u64;
    match (command, ours.number(), theirs.number()) {
        ("TTL" | "PTTL", Some(ours), Some(theirs @ 0..)) => is_near(ours, theirs),
        ("EXPIRETIME" | "PEXPIRETIME", Some(ours), Some(theirs @ 0..))
            if theirs < FAR_FUTURE * per_second =>
        {
            is_near(ours, theirs)
        }
        ("KEYS", ..) => ours.line == theirs.line && theirs.parts.iter().all(|key| ours.parts.contains(key)),
        _ => ours == theirs,
    }
}

fn transcript(commands: &[Words]) -> String {
    let line =
        |words: &Words| words.iter().map(|word| format!("\"{}\" ", word.escape_ascii())).collect::<String>();
    commands.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Sends the commands on a new connection.
fn replies(address: &str, seed: u64, commands: &[Words]) -> Vec<Reply> {
    let stream = TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(PATIENCE)).expect("a time limit");
    let mut stream = BufReader::new(stream);
    let protocol = if seed.is_multiple_of(2) { "2" } else { "3" };
    exchange(&mut stream, &[vec!["HELLO".into(), protocol.into()]]);
    let pipeline = if seed % 4 < 2 { 1 } else { commands.len() };
    commands.chunks(pipeline).flat_map(|commands| exchange(&mut stream, commands)).collect()
}

fn exchange(stream: &mut BufReader<TcpStream>, commands: &[Words]) -> Vec<Reply> {
    let mut request = Vec::new();
    for words in commands {
        request.extend(format!("*{}\r\n", words.len()).bytes());
        for word in words {
            request.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
        }
    }
    stream.get_mut().write_all(&request).expect("the server reads");
    commands.iter().map(|_| Reply::read(stream)).collect()
}

/// A reply as it was sent. Unlike a client's type, it keeps the kinds of nulls and arrays apart.
#[derive(PartialEq)]
struct Reply {
    /// The first line; for a string, with its escaped bytes.
    line: String,
    parts: Vec<Reply>,
}

impl Reply {
    fn read(stream: &mut BufReader<TcpStream>) -> Self {
        let mut line = Vec::new();
        stream.read_until(b'\n', &mut line).expect("a reply in time");
        let mut line = line.strip_suffix(b"\r\n").expect("a whole line").escape_ascii().to_string();
        let parts = match (line.as_bytes()[0], line[1..].parse::<usize>()) {
            (b'$', Ok(length)) => {
                let mut bytes = vec![0; length + 2];
                stream.read_exact(&mut bytes).expect("a whole string");
                line += &format!(" \"{}\"", bytes[..length].escape_ascii());
                0
            }
            (b'*' | b'~', Ok(length)) => length,
            (b'%', Ok(length)) => 2 * length,
            _ => 0,
        };
        Self { line, parts: (0..parts).map(|_| Self::read(stream)).collect() }
    }

    fn number(&self) -> Option<i64> {
        self.line.strip_prefix(':')?.parse().ok()
    }
}

impl std::fmt::Display for Reply {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.line)?;
        self.parts.iter().try_for_each(|part| write!(f, " [{part}]"))
    }
}

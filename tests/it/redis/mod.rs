//! The Redis port.

mod clients;
mod differential;
mod failover;
mod libraries;
mod listings;
mod sentinel;
mod shapes;
mod transactions;

use std::io;

use quorate_harness::{Cluster, PATIENCE, Port, Process, Setup, cli, ensure, until};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

async fn cluster(servers: usize) -> Cluster {
    let flags = ["--redis-listen", "127.0.0.1:0"].map(str::to_owned).to_vec();
    Cluster::with(Setup { servers, flags, ..Setup::default() }).await
}

/// The address of a server's Redis port, from its log.
async fn address(cluster: &Cluster, name: &str) -> String {
    let line = cluster.until_logged(name, "redis port started").await;
    let port = line.rsplit("127.0.0.1:").next().expect("a port");
    let port: String = port.chars().take_while(char::is_ascii_digit).collect();
    format!("127.0.0.1:{port}")
}

/// A connection that shows replies as text.
struct Redis(BufReader<TcpStream>);

impl Redis {
    async fn connect(address: &str) -> Self {
        Self(BufReader::new(TcpStream::connect(address).await.expect("a connection")))
    }

    async fn to(cluster: &Cluster, name: &str) -> Self {
        Self::connect(&address(cluster, name).await).await
    }

    async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        self.0.write_all(bytes.as_ref()).await.expect("the server reads");
    }

    /// Sends a line of words, and returns the reply.
    async fn say(&mut self, line: &str) -> String {
        self.send(format!("{line}\r\n")).await;
        self.reply().await.expect("a reply")
    }

    /// Reads a reply: a line such as `+OK`, a text in quotes, `nil`, or a list in brackets.
    async fn reply(&mut self) -> io::Result<String> {
        let mut shown = String::new();
        // How many parts each open list lacks.
        let mut lists: Vec<usize> = Vec::new();
        loop {
            let mut line = String::new();
            timeout(PATIENCE, self.0.read_line(&mut line)).await.expect("a reply in time")?;
            let line = line.strip_suffix("\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
            let length = line.get(1..).and_then(|length| length.parse::<usize>().ok());
            match (line.as_bytes()[0], length) {
                (b'$' | b'*', None) | (b'_', _) => shown += "nil",
                (b'$', Some(length)) => {
                    let mut text = vec![0; length + 2];
                    self.0.read_exact(&mut text).await?;
                    text.truncate(length);
                    shown += &match String::from_utf8(text) {
                        Ok(text) => format!("{text:?}"),
                        Err(binary) => format!("b\"{}\"", binary.as_bytes().escape_ascii()),
                    };
                }
                (kind @ (b'*' | b'%'), Some(length)) => {
                    shown += "[";
                    lists.push(if kind == b'%' { 2 * length } else { length } + 1);
                }
                _ => shown += line,
            }
            while let Some(missing) = lists.last_mut() {
                *missing -= 1;
                if *missing > 0 {
                    shown += if shown.ends_with('[') { "" } else { " " };
                    break;
                }
                shown += "]";
                lists.pop();
            }
            if lists.is_empty() {
                return Ok(shown);
            }
        }
    }
}

/// Commands to which Redis 7.0 gives the same replies.
const LIKE_REDIS: &[(&str, &str)] = &[
    ("PING", "+PONG"),
    ("ping hello", "\"hello\""),
    ("ECHO 'a b'", "\"a b\""),
    ("SELECT 0", "+OK"),
    ("GET n", "nil"),
    ("INCR n", ":1"),
    ("INCRBY n 41", ":42"),
    ("DECR n", ":41"),
    ("DECRBY n -1", ":42"),
    ("GET n", "\"42\""),
    ("STRLEN n", ":2"),
    ("TYPE n", "+string"),
    ("TYPE x", "+none"),
    ("SET n 0", "+OK"),
    ("INCR n", ":1"),
    ("SET n 01", "+OK"),
    ("INCR n", "-ERR value is not an integer or out of range"),
    ("INCRBY n 1.5", "-ERR value is not an integer or out of range"),
    ("SET n 9223372036854775807", "+OK"),
    ("INCR n", "-ERR increment or decrement would overflow"),
    ("DECRBY n -9223372036854775808", "-ERR decrement would overflow"),
    ("APPEND n 1", ":20"),
    ("INCR n", "-ERR value is not an integer or out of range"),
    ("SET t hello", "+OK"),
    ("APPEND t ' world'", ":11"),
    ("GET t", "\"hello world\""),
    ("APPEND m 1", ":1"),
    ("INCR m", ":2"),
    ("APPEND m 0", ":2"),
    ("GET m", "\"20\""),
    ("SET t x NX", "nil"),
    ("SET u x XX", "nil"),
    ("SET u x NX", "+OK"),
    ("SET u y XX", "+OK"),
    ("SET u z GET", "\"y\""),
    ("SET v z NX GET", "nil"),
    ("SET v y NX GET", "\"z\""),
    ("SET v y NX XX", "-ERR syntax error"),
    ("SET v y WHEN", "-ERR syntax error"),
    ("MGET t x u", "[\"hello world\" nil \"z\"]"),
    ("EXISTS t x u t", ":3"),
    ("DBSIZE", ":5"),
    ("SCAN 0 COUNT 100 MATCH x*", "[\"0\" []]"),
    ("SCAN 0 COUNT 100 MATCH [tx]", "[\"0\" [\"t\"]]"),
    ("DEL t u x t", ":2"),
    ("EXISTS t u", ":0"),
    ("GET", "-ERR wrong number of arguments for 'get' command"),
    ("SET a", "-ERR wrong number of arguments for 'set' command"),
    ("CLUSTER INFO", "-ERR This instance has cluster support disabled"),
    ("EXEC", "-ERR EXEC without MULTI"),
    ("DISCARD", "-ERR DISCARD without MULTI"),
    ("CLIENT SETNAME me", "+OK"),
    ("CLIENT GETNAME", "\"me\""),
    ("CLIENT SETNAME 'a b'", "-ERR Client names cannot contain spaces, newlines or special characters."),
    ("SELECT 15", "+OK"),
    (r#"SET "\xff\x00" "\x80\r\n" EX 1000"#, "+OK"),
    (r#"GET "\xff\x00""#, r#"b"\x80\r\n""#),
    (r#"SCAN 0 MATCH "\xff?""#, r#"["0" [b"\xff\x00"]]"#),
    ("KEYS *", r#"[b"\xff\x00"]"#),
    ("DBSIZE", ":1"),
    ("FLUSHDB", "+OK"),
    ("DBSIZE", ":0"),
    ("SELECT 16", "-ERR DB index is out of range"),
    ("SELECT 0", "+OK"),
    ("DBSIZE", ":3"),
    ("WAIT 0 0", ":0"),
    ("WAIT 1 -1", "-ERR timeout is negative"),
    ("CONFIG GET maxmemory-p*", r#"["maxmemory-policy" "noeviction"]"#),
    ("CONFIG SET maxmemory 0", "+OK"),
    ("FUNCTION FLUSH", "+OK"),
    ("HELLO 4", "-NOPROTO unsupported protocol version"),
];

async fn check_replies(redis: &mut Redis) {
    for (line, expected) in LIKE_REDIS {
        assert_eq!(redis.say(line).await, *expected, "{line}");
    }
}

#[tokio::test]
async fn replies_are_like_those_of_redis() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    check_replies(&mut redis).await;
    for (line, expected) in [
        ("SET v w IFEQ x", "nil"),
        ("SET v w IFEQ z", "+OK"),
        ("CONFIG GET save", "[\"save\" \"\"]"),
        ("CONFIG GET appendonly", "[\"appendonly\" \"yes\"]"),
        (
            "COMMAND INFO dbsize none",
            "[[\"dbsize\" :1 [+readonly +fast] :0 :0 :0 [+@read +@fast] [] [] []] nil]",
        ),
        ("CLIENT SETINFO lib-name tests", "+OK"),
        ("WAITAOF 1 0 0", "[:1 :0]"),
        ("HGET h f", "-ERR HGET is not supported: all keys are strings, and there are no hashes"),
        ("NONSENSE 5", "-ERR unknown command 'NONSENSE'"),
        (
            "SCAN 7",
            "-ERR unknown cursor: it comes from another server or from before a restart, or it is too old. Begin again with 0",
        ),
    ] {
        assert_eq!(redis.say(line).await, expected, "{line}");
    }
    for wrong in ["CONFIG SET maxmemory 1", "CLIENT MAINT_NOTIFICATIONS ON", "COMMAND X", "WAITAOF 2 0 0"] {
        assert!(redis.say(wrong).await.starts_with("-ERR "), "{wrong}");
    }
    assert_eq!(redis.say("EXPIRE v 1000").await, ":1");
    cluster.set("max-state-size", "2MiB").await;
    for (line, parts) in [
        ("INFO", &["role:master", "loading:0", "connected_clients:1\\r", "db0:keys=3,expires=1,"][..]),
        ("INFO commandSTATS stats", &["cmdstat_strlen:calls=1,", "keyspace_misses:2\\r"]),
        ("CLIENT INFO", &[" name=me ", " db=0 ", " multi=-1 ", " cmd=client ", " resp=2 lib-name=tests "]),
        ("INFO memory", &["maxmemory:2097152\\r"]),
        ("CONFIG GET maxmemory", &["\"2097152\""]),
        ("ROLE", &["[\"master\" :"]),
    ] {
        let reply = redis.say(line).await;
        assert!(parts.iter().all(|part| reply.contains(part)), "{reply}");
    }
    let hello = redis.say("HELLO 3").await;
    assert!(hello.contains("\"proto\" :3"), "{hello}");
    redis.send("GET nothing\r\nRESET\r\nGET nothing\r\n").await;
    let lines = ["_\r\n", "+RESET\r\n", "$-1\r\n"].concat();
    let mut read = vec![0; lines.len()];
    timeout(PATIENCE, redis.0.read_exact(&mut read)).await.expect("replies in time").expect("replies");
    assert_eq!(String::from_utf8_lossy(&read), lines);
    // The HTTP port has the same data, and the log shows the commands.
    let get = format!("{}/v1/register/get?name=v", cluster.url("S1"));
    assert_eq!(cluster.http.json(&get).await.expect("a register")["text"], "w");
    assert_eq!(redis.say("QUIT").await, "+OK");
}

/// A Redis server with data in a directory of its own.
struct RedisServer {
    _process: Process,
    _port: Port,
    address: String,
    _dir: tempfile::TempDir,
}

impl RedisServer {
    async fn start() -> Self {
        Self::with("", &[]).await
    }

    async fn with(config: &str, flags: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let (port, mut command) = (Port::reserve(), cli::command("redis-server"));
        let file = dir.path().join("redis.conf");
        std::fs::write(&file, config).expect("a file");
        command.arg(file).args(flags);
        command.args(["--port", &port.number.to_string(), "--save", "", "--bind", "127.0.0.1", "--dir"]);
        // A title would overwrite the environment, by which the harness finds the process.
        command.arg(dir.path()).args(["--set-proc-title", "no"]);
        let process = Process::spawn("redis-server", command);
        until("redis-server listens", async || ensure(!port.is_free(), &port)).await;
        Self { _process: process, address: port.address(), _port: port, _dir: dir }
    }
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_expected_replies_are_those_of_redis() {
    let server = RedisServer::start().await;
    check_replies(&mut Redis::connect(&server.address).await).await;
}

#[tokio::test]
async fn a_session_makes_a_command_exactly_once_even_after_a_failover() {
    let cluster = cluster(3).await;
    let primary = cluster.primary().await;
    let mut redis = Redis::to(&cluster, &primary).await;
    let opened = redis.say("QUORATE OPEN").await;
    let session = opened.strip_prefix(':').expect("a session").to_owned();
    assert_eq!(redis.say(&format!("QUORATE SESSION {session} 1")).await, "+OK");
    assert_eq!(redis.say("INCR n").await, ":1");
    assert_eq!(redis.say("INCR n").await, ":2", "the session is only for one command");
    let second = format!("QUORATE SESSION {session} 2 0 INCRBY n 5");
    assert_eq!(redis.say(&second).await, ":7");
    assert_eq!(redis.say(&second).await, ":7");
    let reused = redis.say(&format!("QUORATE SESSION {session} 2 DECR n")).await;
    assert!(reused.starts_with("-UNKNOWN the session has used this sequence number"), "{reused}");

    cluster.kill9(&primary);
    let mut redis = Redis::to(&cluster, &cluster.primary().await).await;
    assert_eq!(redis.say(&second).await, ":7", "after a failover");
    assert_eq!(redis.say(&format!("QUORATE SESSION {session} 1 INCR n")).await, ":1");
    assert_eq!(redis.say("GET n").await, "\"7\"");
    let acked = format!("QUORATE SESSION {session} 3 2 INCR n");
    assert_eq!(redis.say(&acked).await, ":8");
    let old = redis.say(&second).await;
    assert!(old.starts_with("-UNKNOWN the client has acknowledged"), "{old}");
    for wrong in ["SESSION 0 1", "SESSION 1", "SESSION 1 0", "SESSION 1 2 2", "SESSION 1 2 QUORATE OPEN", "X"]
    {
        let refused = redis.say(&format!("QUORATE {wrong}")).await;
        assert!(refused.starts_with("-ERR "), "{wrong}: {refused}");
    }
}

#[tokio::test]
async fn a_command_without_a_majority_reports_whether_it_may_have_been_applied() {
    let cluster = cluster(3).await;
    let primary = cluster.primary().await;
    let mut redis = Redis::to(&cluster, &primary).await;
    assert_eq!(redis.say("INCR n").await, ":1");
    let session = redis.say("QUORATE OPEN").await.replace(':', "");
    let backups: Vec<String> = cluster.names().into_iter().filter(|name| *name != primary).collect();
    backups.iter().for_each(|name| cluster.pause(name));
    let command = format!("QUORATE SESSION {session} 1 INCR n");
    let error = redis.say(&command).await;
    // On a busy machine, the primary may first notice that the others are silent.
    assert!(error.starts_with("-UNKNOWN ") || error.starts_with("-MASTERDOWN "), "{error}");
    backups.iter().for_each(|name| cluster.resume(name));
    cluster
        .until("the retry succeeds", async || match redis.say(&command).await {
            reply if reply == ":2" => Ok(()),
            reply => Err(reply),
        })
        .await;
    // The resumed servers may still start an election.
    let value = cluster
        .until("a read succeeds", async || {
            let reply = redis.say("GET n").await;
            if reply.starts_with('-') { Err(reply) } else { Ok(reply) }
        })
        .await;
    assert_eq!(value, "\"2\"");
}

#[tokio::test]
async fn a_pipeline_is_carried_out_in_order_and_its_writes_share_an_entry() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    assert_eq!(redis.say("SET n 0").await, "+OK");
    let last_log = async || cluster.status("S1").await.expect("a status")["last_log"].as_u64();
    let before = last_log().await.expect("an index");
    redis.send("INCR n\r\n".repeat(500)).await;
    for n in 1..=500 {
        assert_eq!(redis.reply().await.expect("a reply"), format!(":{n}"));
    }
    let entries = last_log().await.expect("an index") - before;
    assert!(entries < 50, "500 writes took {entries} entries");

    redis
        .send("GET n\r\nINCR n\r\nPING\r\nINCR n\r\nGET n\r\nMGET n x\r\nHELLO 3\r\nGET x\r\nSET x 1\r\n")
        .await;
    let mut replies = Vec::new();
    for _ in 0..9 {
        replies.push(redis.reply().await.expect("a reply"));
    }
    let hello = replies.remove(6);
    assert!(hello.contains("\"proto\" :3"), "{hello}");
    let expected = ["\"500\"", ":501", "+PONG", ":502", "\"502\"", "[\"502\" nil]", "nil", "+OK"];
    assert_eq!(replies, expected);

    // A pipeline that is larger than any buffer.
    let text = "x".repeat(100_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nt\r\n$100000\r\n{text}\r\n");
    let gets = "*2\r\n$3\r\nGET\r\n$1\r\nt\r\n".repeat(50);
    redis.send(set + &gets).await;
    assert_eq!(redis.reply().await.expect("a reply"), "+OK");
    for _ in 0..50 {
        assert_eq!(redis.reply().await.expect("a reply").len(), text.len() + 2);
    }
}

#[tokio::test]
async fn a_pipeline_of_writes_pauses_until_its_client_takes_the_long_replies() {
    const ROUNDS: usize = 40;
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    let mut observer = Redis::to(&cluster, "S1").await;
    redis.send(format!("*3\r\n$3\r\nSET\r\n$1\r\nt\r\n$1000000\r\n{}\r\n", "x".repeat(1_000_000))).await;
    assert_eq!(redis.reply().await.expect("a reply"), "+OK");
    for round in [
        "SET t 1 NX GET\nINCR n\n",
        "MULTI\nGET t\nINCR n\nEXEC\n",
        "EVAL \"return {redis.call('GET', 't'), redis.call('INCR', 'n')}\" 0\n",
    ] {
        observer.say("SET n 0").await;
        // The buffer of a used connection may have grown.
        let mut redis = Redis::to(&cluster, "S1").await;
        redis.send(round.repeat(ROUNDS)).await;
        redis.0.fill_buf().await.expect("the first reply");
        assert_ne!(observer.say("GET n").await, format!("\"{ROUNDS}\""), "{round}");
        for count in 1..=ROUNDS {
            let mut replies = String::new();
            for _ in round.lines() {
                replies += &redis.reply().await.expect("a reply");
            }
            let is_in_order = replies.trim_end_matches(']').ends_with(&format!(":{count}"));
            assert!(is_in_order && replies.len() > 1_000_000, "{round}{replies:.200}");
        }
    }
}

#[tokio::test]
async fn scan_returns_every_key_once() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    let sets: String =
        (0..100).map(|n| format!("SET k{n:02} {}\r\n", if n % 3 == 0 { "x" } else { "1" })).collect();
    redis.send(sets).await;
    for _ in 0..100 {
        assert_eq!(redis.reply().await.expect("a reply"), "+OK");
    }
    let (mut cursor, mut found) = ("0".to_owned(), Vec::new());
    loop {
        let page = redis.say(&format!("SCAN {cursor} COUNT 7 TYPE string")).await;
        let mut texts = page.split('"').skip(1).step_by(2).map(str::to_owned);
        cursor = texts.next().expect("a cursor");
        found.extend(texts);
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found, (0..100).map(|n| format!("k{n:02}")).collect::<Vec<_>>());
    assert_eq!(redis.say("DBSIZE").await, ":100");
    for (command, size) in [("SET new 1", ":101"), ("SET new text", ":101"), ("DEL new", ":100")] {
        redis.say(command).await;
        assert_eq!(redis.say("DBSIZE").await, size, "after {command}");
    }
    assert_eq!(redis.say("SCAN 0 TYPE list COUNT 100").await, "[\"0\" []]");
}

#[tokio::test]
async fn malformed_input_ends_only_its_connection() {
    let cluster = cluster(1).await;
    let mut other = Redis::to(&cluster, "S1").await;
    for (input, expected) in [
        ("*1\r\n".repeat(100_000), "-ERR Protocol error: expected '$', got '*'"),
        ("PING\r\n*1\r\n$x\r\n".to_owned(), "+PONG"),
        ("*1\r\n$999999999\r\n".to_owned(), "-ERR Protocol error: invalid length"),
        ("GET /v1/x HTTP/1.1\r\n".to_owned(), "-ERR wrong number of arguments for 'get' command"),
        (
            "POST / HTTP/1.1\r\nContent-Length: 8\r\n\r\nINCR n\r\n".to_owned(),
            "-ERR Protocol error: this is the Redis",
        ),
        ("x".repeat(100_000), "-ERR Protocol error: a line has at most"),
    ] {
        let mut redis = Redis::to(&cluster, "S1").await;
        // The server may close the connection before it has read everything.
        let _ = redis.0.write_all(input.as_bytes()).await;
        let reply = redis.reply().await.expect("a reply");
        assert!(reply.starts_with(expected), "{:.40}: {reply}", input);
    }
    assert_eq!(other.say("EXISTS n").await, ":0");
}

#[tokio::test]
async fn a_value_above_the_limit_gets_an_error_and_the_connection_stays_open() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    for length in [1 << 20, (1 << 20) + 1, 20 << 20] {
        let set = format!("*3\r\n$3\r\nSET\r\n$1\r\nv\r\n${length}\r\n{}", "x".repeat(length));
        let reply = redis.say(&set).await;
        let error = format!("-ERR string exceeds maximum allowed size: the value has {length} bytes");
        assert!(reply.starts_with(if length == 1 << 20 { "+OK" } else { &error }), "{reply}");
        assert_eq!(redis.say("STRLEN v").await, ":1048576");
    }
}

#[tokio::test]
async fn a_large_database_is_listed_and_flushed_in_steps() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    for thousand in 0..4 {
        let pairs: String = (0..1_000).map(|n| format!(" k{thousand}.{n} 1")).collect();
        assert_eq!(redis.say(&format!("MSET{pairs}")).await, "+OK");
    }
    assert_eq!(redis.say("KEYS k*").await.split(' ').count(), 4_000);
    let flush = format!("QUORATE SESSION {} 1 FLUSHALL", &redis.say("QUORATE OPEN").await[1..]);
    assert_eq!(redis.say(&flush).await, "+OK");
    assert_eq!(redis.say("DBSIZE").await, ":0");
    assert_eq!(redis.say("SET z 1").await, "+OK");
    let retry = redis.say(&flush).await;
    assert!(retry.starts_with("-UNKNOWN") && retry.contains("this is a retry"), "{retry}");
    assert_eq!(redis.say("DBSIZE").await, ":1");
}

#[tokio::test]
async fn a_follower_knows_the_time_to_live_and_the_number_of_copies() {
    let cluster = cluster(3).await;
    let primary = cluster.primary().await;
    let followers: Vec<String> = cluster.names().into_iter().filter(|name| *name != primary).collect();
    let mut redis = Redis::to(&cluster, &followers[0]).await;
    // With a near deadline, the primary logs its uptime every few seconds.
    assert_eq!(redis.say("SET k v PX 1000000000").await, "+OK");
    let revision = async || cluster.status(&primary).await.expect("a status")["revision"].as_u64();
    let (before, first) = (revision().await, redis.say("PTTL k").await);
    let falls = async || match redis.say("PTTL k").await {
        left if left == first => Err(left),
        _ => Ok(()),
    };
    cluster.until("the TTL falls", falls).await;
    assert_eq!(revision().await, before, "no command was needed");
    assert_eq!(redis.say("WAIT 2 0").await, ":2");
    cluster.kill9(&followers[1]);
    assert_eq!(redis.say("INCR n").await, ":1");
    assert_eq!([redis.say("WAIT 2 50").await, redis.say("WAITAOF 1 1 0").await], [":1", "[:1 :1]"]);
}

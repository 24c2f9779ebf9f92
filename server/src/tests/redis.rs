//! The Redis port: what each token may do, the limits of its memory, and clusters before version 3.

use std::sync::{Arc, Mutex};

use quorate_redis::COMMANDS;
use quorate_service::Refusal;

use super::*;
use crate::{Call, Hooks};

/// Sends requests that are separated by semicolons, with the token of `caller` if there is one. Returns
/// all lines of the replies.
async fn talk(address: &str, caller: &str, requests: &str) -> Vec<String> {
    let login = if caller.is_empty() { "PING".to_owned() } else { format!("AUTH {}", token(caller)) };
    let requests = format!("{login}\r\n{}\r\nQUIT\r\n", requests.replace("; ", "\r\n"));
    let (mut stream, mut replies) = (TcpStream::connect(address).await.unwrap(), String::new());
    stream.write_all(requests.as_bytes()).await.unwrap();
    timeout(PATIENCE, stream.read_to_string(&mut replies)).await.unwrap().unwrap();
    let lines: Vec<_> = replies.lines().map(str::to_owned).collect();
    lines[1..lines.len() - 1].to_vec()
}

/// Like [`talk`], but returns only the first word of each line.
pub(super) async fn codes(address: &str, caller: &str, requests: &str) -> String {
    let lines = talk(address, caller, requests).await;
    lines.iter().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

async fn secured() -> (Secured, String) {
    let address = free_address();
    (Secured::start(|builder| coordinating(builder).redis(&address)).await, address)
}

#[tokio::test]
async fn a_server_that_shuts_down_closes_the_connection_after_its_first_refusal() {
    let (secured, address) = secured().await;
    secured.server.node().drain();
    let mut stream = TcpStream::connect(&address).await.unwrap();
    stream.write_all(format!("AUTH {}\r\nINCR a\r\n", token("admin")).as_bytes()).await.unwrap();
    let mut replies = String::new();
    timeout(PATIENCE, stream.read_to_string(&mut replies)).await.unwrap().unwrap();
    assert!(replies.starts_with("+OK\r\n-LOADING"), "{replies}");
}

#[tokio::test]
async fn redis_clients_send_their_token_as_the_password() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis:a*=write"], None).await;
    let (ada, admin) = (token("ada"), token("admin"));
    let requests = format!(
        "PING\r\nINCR a\r\nAUTH wrong\r\nAUTH bob {ada}\r\nAUTH {ada}\r\nPING\r\nINCR a\r\nINCR b\r\nEXISTS a b\r\n\
         EXISTS a\r\nDBSIZE\r\nRESET\r\nEXISTS a\r\nAUTH admin {admin}\r\nDBSIZE\r\n"
    );
    let answers = lines(&address, &requests, 15).await;
    let words: Vec<&str> = answers.iter().filter_map(|line| line.split(' ').next()).collect();
    let wanted = "-NOAUTH -NOAUTH -WRONGPASS -WRONGPASS +OK +PONG :1 -NOPERM -NOPERM :1 -NOPERM +RESET \
                  -NOAUTH +OK :1";
    assert_eq!(words.join(" "), wanted, "{answers:?}");
    let mut stream = TcpStream::connect(&address).await.unwrap();
    let hello = format!("HELLO 3\r\nHELLO 3 AUTH default {ada} SETNAME x\r\n");
    stream.write_all(hello.as_bytes()).await.unwrap();
    let mut answer = vec![0; 4096];
    let mut length = 0;
    while !answer[..length].windows(5).any(|bytes| bytes == b"proto") {
        length += timeout(PATIENCE, stream.read(&mut answer[length..])).await.unwrap().unwrap();
    }
    let answer = String::from_utf8_lossy(&answer[..length]);
    assert!(answer.starts_with("-NOAUTH") && answer.contains("\r\n%"), "{answer}");
}

#[tokio::test]
async fn the_sentinel_port_needs_a_token_and_has_no_keys() {
    let address = free_address();
    let secured = Secured::start(|builder| builder.sentinel_listen(&address)).await;
    secured.create("ada", &["redis:a*=write"], None).await;
    let requests = "SENTINEL REPLICAS x; INCR a; SUBSCRIBE x";
    assert_eq!(codes(&address, "", requests).await, "-NOAUTH -NOAUTH -NOAUTH");
    assert_eq!(codes(&address, "ada", requests).await, "*0 -ERR *3 $9 subscribe $1 x :1");
}

#[tokio::test]
async fn a_refused_redis_command_changes_nothing() {
    let (secured, address) = secured().await;
    secured.create("reader", &["*=read"], None).await;
    let answers = lines(&address, &format!("AUTH {}\r\nSET a 1\r\n", token("reader")), 2).await;
    assert!(answers[1].starts_with("-NOPERM"), "{answers:?}");
    let empty = json!({ "conditions": [], "calls": [] });
    assert_eq!(secured.ask("reader", "POST", "/v1/quorate-keyspace/multi", empty).await.0, 403);
    let log = secured.get("admin", "/v1/log").await.1;
    assert!(
        !log["deltas"].as_array().unwrap().iter().any(|delta| delta["service"] == "quorate-keyspace"),
        "{log}"
    );
}

#[tokio::test]
async fn pipelined_writes_share_a_delta_and_only_the_refused_ones_fail() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis:a*=write"], None).await;
    assert_eq!(codes(&address, "ada", "SETRANGE a:big 1048575 x").await, ":1048576");
    assert_eq!(
        codes(&address, "ada", "INCR a; SET a:t x; PING; INCR a:t; INCR a").await,
        ":1 +OK +PONG -ERR :2"
    );
    let log = secured.get("admin", "/v1/log").await.1;
    let calls = |delta: &Value| delta["command"]["pipeline"]["calls"].as_array().map(Vec::len);
    assert_eq!(Vec::from_iter(log["deltas"].as_array().unwrap().iter().filter_map(calls)), [4]);

    assert_eq!(codes(&address, "ada", "INCR a; INCR b; INCR a").await, ":3 -NOPERM :4");
    let much_work = format!("INCR a; {}INCR a", "INCR a:big; ".repeat(5));
    assert_eq!(codes(&address, "ada", &much_work).await, ":5 -ERR -ERR -ERR -ERR -ERR :6");
    assert_eq!(
        codes(&address, "ada", "INCR a; MULTI; INCR a; EXEC; INCR a").await,
        ":7 +OK +QUEUED *1 :8 :9"
    );
    secured.post("admin", "/v1/cluster/settings", json!({ "max-state-size": "1MiB" })).await;
    assert_eq!(codes(&address, "ada", "INCR a; SET a:new x; INCR a").await, ":10 -OOM :11");
}

#[tokio::test]
async fn every_redis_command_for_keys_needs_its_permission() {
    let (secured, address) = secured().await;
    secured.create("reader", &["*=read"], None).await;
    secured.create("other", &["redis:other*=write"], None).await;
    secured.create("writer", &["redis=write"], None).await;
    let for_keys = COMMANDS.iter().filter(|spec| spec.has("write") || spec.has("readonly"));
    for spec in for_keys.filter(|spec| !spec.name.starts_with("EVAL")) {
        let argument = if spec.name == "SCAN" { " 0" } else { " 1" };
        let request = spec.name.to_owned() + &argument.repeat(spec.arity.unsigned_abs() as usize - 1);
        for (caller, refusal) in [
            ("unknown", Some("-NOAUTH")),
            ("other", Some("-NOPERM")),
            ("reader", spec.has("write").then_some("-NOPERM")),
            ("writer", spec.has("admin").then_some("-NOPERM")),
            ("admin", None),
        ] {
            let replies = codes(&address, caller, &request).await;
            let found = replies.split(' ').find(|code| ["-NOAUTH", "-NOPERM"].contains(code));
            assert_eq!(found, refusal, "{request} by {caller}");
        }
    }
    for length in [200_000, 2_000_000] {
        let reply = lines(&address, &format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${length}\r\n"), 1).await;
        assert!(reply[0].starts_with("-NOAUTH"), "a stranger's value is not awaited: {reply:?}");
    }
}

#[tokio::test]
async fn a_flush_of_database_0_needs_the_permissions_for_counters_and_registers() {
    let (secured, address) = secured().await;
    secured.create("cache", &["redis=admin"], None).await;
    secured.create("half", &["redis=admin", "counter=write", "register:a*=write"], None).await;
    secured.create("whole", &["redis=admin", "counter=write", "register=write"], None).await;
    assert_eq!(codes(&address, "admin", "SET config x").await, "+OK");
    for caller in ["cache", "half"] {
        for (requests, wanted) in [
            ("FLUSHDB", "-NOPERM"),
            ("SELECT 1; FLUSHALL", "+OK -NOPERM"),
            ("SELECT 1; MULTI; SELECT 0; FLUSHDB; EXEC", "+OK +OK +QUEUED -NOPERM -EXECABORT"),
            ("SELECT 1; MULTI; FLUSHALL; EXEC", "+OK +OK -NOPERM -EXECABORT"),
            #[cfg(feature = "scripts")]
            ("EVAL \"return redis.pcall('FLUSHDB')\" 0", "-NOPERM"),
            #[cfg(feature = "scripts")]
            ("SELECT 1; EVAL \"return redis.pcall('FLUSHALL')\" 0", "+OK -NOPERM"),
            ("SELECT 1; SET a x; FLUSHDB; EXISTS a", "+OK +OK +OK :0"),
        ] {
            assert_eq!(codes(&address, caller, requests).await, wanted, "{requests} by {caller}");
        }
    }
    assert!(talk(&address, "cache", "FLUSHDB").await[0].contains("database 1"));
    assert_eq!(codes(&address, "whole", "EXISTS config; FLUSHDB; EXISTS config").await, ":1 +OK :0");
}

#[tokio::test]
async fn a_token_lists_watches_and_queues_only_the_keys_of_its_prefix() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis:a:*=write"], None).await;
    assert_eq!(codes(&address, "admin", "MSET a:1 x b:1 y").await, "+OK");
    for (requests, wanted) in [
        ("SCAN 0 MATCH a:*", "*2 $1 0 *1 $3 a:1"),
        ("KEYS a:?", "*1 $3 a:1"),
        ("SCAN 0 MATCH a*; KEYS *", "-NOPERM -NOPERM"),
        ("MULTI; INCR a:n; GET b:1; EXEC; EXISTS a:n", "+OK +QUEUED -NOPERM -EXECABORT :0"),
        ("WATCH b:1; MULTI; INCR a:n; EXEC; EXISTS a:n", "-NOPERM +OK +QUEUED *-1 :0"),
        ("WATCH a:1; MULTI; INCR a:n; EXEC", "+OK +OK +QUEUED *1 :1"),
    ] {
        assert_eq!(codes(&address, "ada", requests).await, wanted, "{requests}");
    }
}

#[tokio::test]
async fn a_token_learns_nothing_about_the_keys_and_connections_of_others() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis:a:*=write"], None).await;
    secured.create("bob", &["redis=write"], None).await;
    let mut bob = TcpStream::connect(&address).await.unwrap();
    bob.write_all(format!("AUTH {}\r\nSET b 1\r\n", token("bob")).as_bytes()).await.unwrap();
    timeout(PATIENCE, bob.read_exact(&mut [0; 10])).await.unwrap().unwrap();
    for (caller, sees) in [("ada", false), ("admin", true)] {
        let text = talk(&address, caller, "CLIENT LIST; INFO all").await.join("\n");
        assert!(text.contains(&format!("user={caller}")), "{text}");
        assert_eq!([text.contains("user=bob"), text.contains("db0:keys=1,")], [sees; 2], "{text}");
    }
}

#[tokio::test]
async fn long_transactions_count_against_the_share_of_their_token() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis=write"], None).await;
    secured.post("admin", "/v1/cluster/settings", json!({ "principal-share": "1%" })).await;
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1000000\r\n{}; ", "x".repeat(1_000_000));
    let transaction = |sets| format!("MULTI; {}EXEC", set.repeat(sets));
    assert_eq!(codes(&address, "ada", &transaction(3)).await, "+OK +QUEUED +QUEUED -ERR -EXECABORT");
    assert_eq!(codes(&address, "ada", &transaction(2)).await, "+OK +QUEUED +QUEUED *2 +OK +OK");
    let replies = talk(&address, "admin", &transaction(9)).await;
    assert!(replies[9].starts_with("-ERR a transaction has at most 8388608 bytes"), "{replies:?}");
}

/// A request with the keys `a0` to `a10000`, and then `last`.
fn bulk(command: &str, last: &str) -> String {
    let keys = (0..=10_000).map(|number| format!("a{number}"));
    let words = Vec::from_iter([command.to_owned()].into_iter().chain(keys).chain([last.to_owned()]));
    let encoded = Vec::from_iter(words.iter().map(|word| format!("${}\r\n{word}", word.len())));
    format!("*{}\r\n{}", words.len(), encoded.join("\r\n"))
}

#[tokio::test]
async fn a_command_with_very_many_keys_runs_in_steps_or_not_at_all() {
    let (secured, address) = secured().await;
    secured.create("ada", &["redis:a*=write"], None).await;
    let session = codes(&address, "ada", "QUORATE OPEN").await.replace(':', "");
    let delete = bulk("DEL", "a0");
    let long_key = format!("\r\n$1000000\r\n{}", "a".repeat(1_000_000));
    for (requests, wanted) in [
        (format!("MSET a0 x a10000 y a z; {}", bulk("DEL", "b")), "+OK -NOPERM"),
        (format!("QUORATE SESSION {session} 1; {delete}"), "+OK -ERR"),
        (format!("MULTI; {delete}; QUORATE SESSION {session} 1 EXEC"), "+OK +QUEUED -EXECABORT"),
        (format!("WATCH a; MULTI; {delete}; EXEC"), "+OK +OK +QUEUED *1 -ERR"),
        (bulk("EXISTS", "a"), ":3"),
        (bulk("MGET", "a"), format!("*10002 $1 x {}$1 y $1 z", "$-1 ".repeat(9_999)).as_str()),
        (format!("SET a5000 x; {delete}; KEYS a*"), "+OK :3 *1 $1 a"),
        (format!("MSET a0 x a9999 y; MULTI; {delete}; DEL a; EXEC"), "+OK +OK +QUEUED +QUEUED *2 :2 :1"),
        (format!("SET a x; *7\r\n$3\r\nDEL{}\r\n$1\r\na", long_key.repeat(5)), "+OK :1"),
    ] {
        assert_eq!(codes(&address, "ada", &requests).await, wanted);
    }
}

#[tokio::test]
async fn a_long_transaction_runs_in_steps_only_if_it_just_deletes() {
    let (_secured, address) = secured().await;
    let deletes = format!("MULTI; DEL a; {}UNLINK a b c", "DEL x; ".repeat(16_384));
    let mixed = format!("SELECT 2; MSET a 1 b 2 c 3 d 4; {deletes}; INCR d; EXEC");
    assert!(codes(&address, "admin", &mixed).await.ends_with("+QUEUED -ERR -EXECABORT"));
    let replies = codes(&address, "admin", &format!("SELECT 2; {deletes}; EXEC; KEYS *")).await;
    assert!(replies.ends_with(&format!("*16386 :1 {}:2 *1 $1 d", ":0 ".repeat(16_384))));
}

#[tokio::test]
async fn a_sweep_that_ends_after_its_first_step_has_an_unknown_outcome() {
    let (address, audit) = (free_address(), Arc::new(Audit::default()));
    let _server = Secured::plain(|builder| coordinating(builder).hooks(audit).redis(&address)).await;
    let requests = format!("MSET a0 x a10000 y; {}; KEYS *", bulk("DEL", "locked"));
    assert_eq!(codes(&address, "", &requests).await, "+OK -UNKNOWN *1 $6 a10000");
}

#[tokio::test]
async fn one_call_turns_on_the_port_with_its_services() {
    let address = free_address();
    let _server = Secured::plain(|builder| builder.services(crate::Registry::new()).redis(&address)).await;
    assert_eq!(codes(&address, "", "INCR n; EXPIRE n 900; SET t a; GET t").await, ":1 :1 +OK $1 a");
}

/// Refuses the key `locked`, and records all other calls with their replies.
#[derive(Debug, Default)]
struct Audit(Mutex<Vec<Value>>);

impl Hooks for Audit {
    fn before_call(&self, call: &Call) -> Result<(), Refusal> {
        let is_locked = call.service == "redis" && call.fields.to_string().contains("locked");
        if is_locked { Err(Refusal::new("locked", "it is locked")) } else { Ok(()) }
    }

    fn after_reply(&self, call: &Call, reply: &Result<Value, Refusal>) {
        let reply = reply.clone().unwrap_or_else(|refusal| json!([refusal.code, refusal.detail]));
        self.0.lock().unwrap().push(json!([call.service, call.command, call.fields, reply]));
    }
}

#[tokio::test]
async fn hooks_see_the_calls_of_the_service_redis_and_all_other_writes() {
    let (address, audit) = (free_address(), Arc::new(Audit::default()));
    let _server =
        Secured::plain(|builder| coordinating(builder).hooks(audit.clone()).redis_listen(&address)).await;
    let requests = "SET t a GET; SET t b NX; SET t c GET; INCR t; INCR n; APPEND t d; DEL t n; SET locked 1";
    assert_eq!(codes(&address, "", requests).await, "$-1 $-1 $1 a -ERR :1 :2 :2 -ERR");
    let seen = std::mem::take(&mut *audit.0.lock().unwrap());
    let commands = Vec::from_iter(seen.iter().map(|call| call[1].as_str().unwrap()));
    assert_eq!(commands, ["set", "set", "set", "increase", "increase", "append", "delete"]);
    assert_eq!(seen[2][3], json!({ "previous": "a" }));
    assert_eq!(seen[3][3][0], "not_a_number");
    assert_eq!(seen[4], json!(["redis", "increase", { "key": "n", "by": 1 }, { "value": 1 }]));

    let requests = "SETEX locked 9 a; MULTI; INCR n; INCR locked; EXEC; EXPIRE n 9; MSET a 1 b 2; FLUSHDB";
    assert_eq!(codes(&address, "", requests).await, "-ERR +OK +QUEUED +QUEUED -EXECABORT :0 +OK +OK");
    let fields = [
        json!({ "key": "n", "keys": ["n"], "flushes": false }),
        json!({ "key": null, "keys": ["a", "b"], "flushes": false }),
        json!({ "key": null, "keys": [], "flushes": true }),
    ];
    assert_eq!(*audit.0.lock().unwrap(), fields.map(|fields| json!(["redis", "write", fields, {}])));
}

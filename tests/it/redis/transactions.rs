//! `MULTI`, `EXEC`, `DISCARD` and `WATCH`.

use super::{Redis, RedisServer, cluster};

const ABORTED: &str = "-EXECABORT Transaction discarded because of previous errors.";

/// Pipelines to which Redis 7.0 gives the same replies. Semicolons separate the requests, and the replies.
const LIKE_REDIS: &[(&str, &str)] = &[
    ("MULTI; EXEC", "+OK; []"),
    (
        "MULTI; INCR n; PING; EXPIRE n 1000; GET n; EXEC",
        r#"+OK; +QUEUED; +QUEUED; +QUEUED; +QUEUED; [:1 +PONG :1 "1"]"#,
    ),
    ("MULTI; GET n; EXISTS x; EXEC", r#"+OK; +QUEUED; +QUEUED; ["1" :0]"#),
    ("MULTI; INCR n; DISCARD; GET n", r#"+OK; +QUEUED; +OK; "1""#),
    // Errors while running do not stop the other commands.
    (
        "MULTI; SET t x; INCR t; SET t y WHEN; INCR n; EXEC",
        "+OK; +QUEUED; +QUEUED; +QUEUED; +QUEUED; [+OK -ERR value is not an integer or out of range -ERR syntax error :2]",
    ),
    // Errors while queueing do, except for these two.
    (
        "MULTI; MULTI; WATCH n; INCR n; EXEC",
        "+OK; -ERR MULTI calls can not be nested; -ERR WATCH inside MULTI is not allowed; +QUEUED; [:3]",
    ),
    ("MULTI; INCR n; GET; INCR n", "+OK; +QUEUED; -ERR wrong number of arguments for 'get' command; +QUEUED"),
    ("EXEC", ABORTED),
    (
        "MULTI; INCR n; EXEC now; INCR n",
        "+OK; +QUEUED; -EXECABORT Transaction discarded because of: wrong number of arguments for 'exec' command; :4",
    ),
    ("WATCH n x; MULTI; UNWATCH; INCR n; EXEC", "+OK; +OK; +QUEUED; +QUEUED; [+OK :5]"),
    ("WATCH n; INCR n; WATCH n; MULTI; INCR n; EXEC", "+OK; :6; +OK; +OK; +QUEUED; nil"),
    ("WATCH t; EXPIRE t 1000; MULTI; EXEC", "+OK; :1; +OK; nil"),
    ("WATCH n; INCR n; UNWATCH; MULTI; INCR n; EXEC", "+OK; :7; +OK; +OK; +QUEUED; [:8]"),
    // `SELECT` and the commands for the connection take effect only if the transaction does.
    ("WATCH n; INCR n; MULTI; SELECT 1; CLIENT SETNAME me; EXEC", "+OK; :9; +OK; +QUEUED; +QUEUED; nil"),
    ("EXISTS n; CLIENT GETNAME", ":1; nil"),
    (
        "MULTI; INCR n; SELECT 1; CLIENT SETNAME me; INCR n; EXEC; INCR n; CLIENT GETNAME",
        r#"+OK; +QUEUED; +QUEUED; +QUEUED; +QUEUED; [:10 +OK +OK :1]; :2; "me""#,
    ),
    (
        r#"MULTI; INCR n; EVAL "return redis.call('INCR', 'n')" 0; ECHO x; EXEC"#,
        r#"+OK; +QUEUED; +QUEUED; +QUEUED; [:3 :4 "x"]"#,
    ),
    ("MULTI; INCR n; RESET; GET n", r#"+OK; +QUEUED; +RESET; "10""#),
];

/// Sends requests at once, and returns their replies.
async fn pipeline(redis: &mut Redis, requests: &str) -> String {
    redis.send(requests.replace("; ", "\r\n") + "\r\n").await;
    let mut replies = Vec::new();
    for _ in requests.split("; ") {
        replies.push(redis.reply().await.expect("a reply"));
    }
    replies.join("; ")
}

async fn check_replies(redis: &mut Redis) {
    for (requests, expected) in LIKE_REDIS {
        assert_eq!(pipeline(redis, requests).await, *expected, "{requests}");
    }
}

#[tokio::test]
async fn transactions_follow_the_rules_of_redis() {
    let cluster = cluster(1).await;
    check_replies(&mut Redis::to(&cluster, "S1").await).await;
}

#[tokio::test]
#[ignore = "needs redis-server"]
async fn the_expected_replies_are_those_of_redis() {
    let server = RedisServer::start().await;
    check_replies(&mut Redis::connect(&server.address).await).await;
    check_watches(&mut Redis::connect(&server.address).await, &mut Redis::connect(&server.address).await)
        .await;
}

/// A client with a pool reads on another connection than the one that watches.
async fn check_watches(redis: &mut Redis, other: &mut Redis) {
    for (before, between, runs) in [
        ("SET k 4", "DECR k; GET k; INCR k", false),
        ("SET k 4", "SET k 4", false),
        ("SET k 4", "GETEX k EX 900; PERSIST k", false),
        ("SET k 4", "GET k; GETEX k; PERSIST k; SETNX k 5", true),
        ("DEL k", "SET k 1; DEL k", false),
        ("DEL k", "SET x 1; DEL x k", true),
        ("DEL k", "SET k 1 PX 1", false),
        ("SET k 1 PX 600000", "PEXPIRE k 1", false),
    ] {
        for queued in ["SET y 1", "GET y", "EVAL \"return redis.call('SET', 'y', 1)\" 0"] {
            pipeline(redis, &format!("{before}; WATCH k")).await;
            pipeline(other, between).await;
            while between.ends_with(" 1") && other.say("EXISTS k").await != ":0" {}
            let replies = pipeline(redis, &format!("MULTI; {queued}; EXEC")).await;
            assert_eq!(replies != "+OK; +QUEUED; nil", runs, "{before}; {between}; {queued}: {replies}");
        }
    }
}

#[tokio::test]
async fn exec_fails_after_any_write_to_a_watched_key() {
    let cluster = cluster(1).await;
    check_watches(&mut Redis::to(&cluster, "S1").await, &mut Redis::to(&cluster, "S1").await).await;
}

#[tokio::test]
async fn a_retry_in_a_session_may_watch_again() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    let session = format!("QUORATE SESSION {}", &redis.say("QUORATE OPEN").await[1..]);
    for (sequence, queued) in [(1, "INCR n"), (2, "EVAL \"return redis.call('INCR', 'n')\" 0")] {
        for _ in 0..2 {
            let replies =
                pipeline(&mut redis, &format!("WATCH n; MULTI; {queued}; {session} {sequence} EXEC")).await;
            assert_eq!(replies, format!("+OK; +OK; +QUEUED; [:{sequence}]"));
        }
    }
}

#[tokio::test]
async fn a_transaction_in_a_session_counts_once() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    let session = format!("QUORATE SESSION {}", &redis.say("QUORATE OPEN").await[1..]);
    let script = r#"EVAL "return redis.call('INCR', 'n')" 0"#;
    for (requests, last) in [
        (format!("MULTI; INCR n; {session} 1 EXEC"), "[:1]"),
        (format!("MULTI; {session} 2; INCR n; EXEC"), "[+OK :2]"),
        (format!("{session} 3; MULTI; INCR n; EXEC"), "[:3]"),
        (format!("{session} 4 {script}"), ":4"),
        (format!("MULTI; {script}; {session} 5 EXEC"), "[:5]"),
        (format!("MULTI; {session} 6 INCR n; EXEC"), ABORTED),
    ] {
        for _attempt in 0..2 {
            let replies = pipeline(&mut redis, &requests).await;
            assert!(replies.ends_with(last), "{requests}: {replies}");
        }
    }
    assert_eq!(redis.say("GET n").await, "\"5\"");
}

#[tokio::test]
async fn a_transaction_above_a_limit_changes_nothing() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    for (command, count, error) in
        [("PING; ", 16_384, "16384 commands"), ("ROLE; ", 17, "16 commands for the server")]
    {
        let replies = pipeline(&mut redis, &format!("MULTI; INCR n; {}EXEC", command.repeat(count))).await;
        assert!(replies.contains(error) && replies.ends_with(ABORTED), "{error}");
    }
    assert_eq!(redis.say("EXISTS n").await, ":0");
}

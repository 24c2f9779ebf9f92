//! Error messages of the command line for common mistakes.

use std::io::Write as _;
use std::time::{Duration, Instant};

use quorate_harness::cli::{self, Run, quorate, quorate_command, with_environment};
use quorate_harness::{Cluster, Port, Process, Signal, ensure, http};

use crate::support::bench::benched;
use crate::support::fake_server;

const DONE: i32 = 0;
const FAILED: i32 = 1;
const USAGE: i32 = 2;

/// Checks that `run` printed all `texts` to stderr, and nothing to stdout.
fn says(run: &Run, texts: &[&str]) {
    assert_eq!(run.clone().complains(texts).stdout, "");
}

/// Runs `quorate LINE --servers SERVERS`.
async fn ask(servers: &str, line: &str) -> Run {
    quorate(line.split(' ').chain(["--servers", servers])).await
}

/// With its default behaviour, each command would retry for longer than this function waits.
async fn all_commands_fail_at_once(servers: &str, texts: &[&str]) {
    for line in ["client get", "client add 1", "client watch", "cluster status"] {
        says(&ask(servers, &format!("{line} --timeout 5m")).await.fails(FAILED, servers), texts);
    }
}

#[tokio::test]
async fn a_misspelt_log_level_is_rejected() {
    for (level, word) in [("inof", "inof"), ("info,quorate=debug,wran", "wran")] {
        let words = ["server", "--name", "S1", "--data", "nowhere", "--log-level", level];
        let ports = ["--listen", "127.0.0.1:0", "--peer-listen", "127.0.0.1:0"];
        let run = quorate([&words[..], &ports].concat()).await.expect(USAGE);
        says(&run, &[word, "debug", "TARGET=LEVEL"]);
    }
}

#[tokio::test]
async fn a_server_cannot_join_through_itself() {
    let port = Port::reserve();
    let peer = port.address();
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let data = dir.path().join("d3").display().to_string();
    let words = ["server", "--name", "S3", "--data", &data, "--listen", "127.0.0.1:0"];
    let run = quorate([&words[..], &["--peer-listen", &peer, "--join", &peer]].concat()).await.expect(FAILED);
    // stderr also contains the log.
    says(&run, &["--join has only this server's own address", &peer, "quorate cluster init --name S3"]);
}

#[tokio::test]
async fn a_peer_port_is_recognized_and_wrong_addresses_in_a_list_are_skipped() {
    let cluster = Cluster::start(1).await;
    let peer = cluster.server("S1").peer.address();
    all_commands_fail_at_once(&peer, &["this is a peer port", "--listen"]).await;
    says(&ask(&peer, "bench").await.expect(FAILED), &[&peer, "this is a peer port", "--listen"]);
    // A wrong address does not matter if another one is right.
    let page = fake_server("HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\nconnection: close\r\n\r\n");
    let [peer, page] = [peer, page].map(|wrong| format!("{wrong},{}", cluster.url("S1")));
    for (servers, line, value) in [(&peer, "add 1", "1\n"), (&page, "add 1", "2\n"), (&page, "get", "2\n")] {
        assert_eq!(ask(servers, &format!("client {line}")).await.expect(DONE).stdout, value);
    }
    let run = ask(&peer, "client watch --from 0 --count 1").await.expect(DONE);
    assert!(run.stdout.ends_with("default\t1\n"), "{run:?}");
}

/// Something that does not speak HTTP will never become a server, so the command does not retry.
#[tokio::test]
async fn an_address_without_http_fails_at_once() {
    let ssh = fake_server("SSH-2.0-OpenSSH_9.6\r\n");
    all_commands_fail_at_once(&ssh, &["not HTTP", "next: set --servers to the HTTP address of a server"])
        .await;
    says(&quorate(["bench", "--servers", &ssh]).await.expect(FAILED), &[&ssh, "not HTTP"]);
}

/// Runs `quorate client console` with `lines` on stdin.
async fn console(lines: &str, servers: &str, timeout: &str) -> Run {
    use std::io::Seek as _;
    let mut file = tempfile::tempfile().expect("a file");
    file.write_all(lines.as_bytes()).expect("lines");
    file.rewind().expect("its beginning");
    let mut command = quorate_command();
    command.args(["client", "console", "--servers", servers, "--timeout", timeout]).stdin(file);
    // Without these variables, the console stores no history.
    command.env_remove("HOME").env_remove("XDG_STATE_HOME");
    cli::run_with_stdin(command).await
}

#[tokio::test]
async fn a_piped_console_reports_the_line_that_failed_and_stops_if_no_server_answers() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let run = console("add 5\n\ncas 3 4\nadd x\nadd 1\n", &url, "40s").await.expect(FAILED);
    assert_eq!(run.stdout, "5\n6\n", "{run:?}");
    run.complains(&["line 3, `cas 3 4`: refused", "line 4, `add x`: error: `x` is not a whole number"]);
    let run = console("ad 5\nadd 1\n", &url, "40s").await.expect(USAGE);
    assert_eq!(run.stdout, "7\n", "{run:?}");
    let run = console("help\nquit\nadd 1\n", &url, "40s").await.expect(DONE);
    assert!(run.stdout.is_empty() && !run.stderr.contains("line 1"), "{run:?}");

    let nobody = Port::reserve().address();
    for servers in [nobody, cluster.server("S1").peer.address()] {
        let run = console("\nadd 1\nget\nget\nget\nget\n", &servers, "1500ms").await.expect(FAILED);
        says(&run, &["line 2, `add 1`: ", &servers, "the remaining lines were not run"]);
        assert!(!run.stderr.contains("line 3"), "{run:?}");
    }
}

#[tokio::test]
async fn a_web_server_that_is_not_quorate_is_recognized() {
    let page = fake_server(
        "HTTP/1.1 404 Not Found\r\ncontent-length: 15\r\nconnection: close\r\n\r\n<!DOCTYPE html>",
    );
    for line in ["client get", "client watch", "cluster status"] {
        let run = ask(&page, line).await.expect(FAILED);
        says(&run, &[&page, "not part of Quorate"]);
        assert!(!run.stderr.contains("DOCTYPE"), "{run:?}");
    }
    let json = fake_server("HTTP/1.1 200 OK\r\ncontent-length: 2\r\nconnection: close\r\n\r\n{}");
    for line in ["client get", "client watch --from 1 --timeout 300ms", "cluster status"] {
        says(&ask(&json, line).await.expect(FAILED), &[&json, "this is a Quorate server"]);
    }
}

/// With exit code 1, a script might repeat the command, and apply it twice.
#[tokio::test]
async fn a_command_whose_output_fails_after_it_was_applied_exits_with_3() {
    let cluster = Cluster::start(1).await;
    let command = |words: &[&str]| {
        let full = std::fs::OpenOptions::new().write(true).open("/dev/full").expect("/dev/full");
        cluster.command(words).stdout(full).output().expect("it runs")
    };
    for words in [&["client", "add", "1"][..], &["cluster", "set", "target-size", "1"]] {
        let run = command(words);
        assert_eq!(run.status.code(), Some(3), "{run:?}");
        assert!(String::from_utf8_lossy(&run.stderr).contains("the command was applied"), "{run:?}");
    }
    assert_eq!(command(&["client", "get"]).status.code(), Some(FAILED));
}

#[tokio::test]
async fn impossible_timings_are_usage_errors_and_create_nothing() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("S8").display().to_string();
    for timing in [["--heartbeat", "500ms"], ["--heartbeat", "0ms"], ["--election-timeout", "10ms"]] {
        let words = ["server", "--name", "S8", "--data", &data, "--listen", "127.0.0.1:0"];
        let rest = ["--peer-listen", "127.0.0.1:0", "--join", "127.0.0.1:1"];
        let run = quorate([&words[..], &rest, &timing].concat()).await.expect(USAGE);
        says(&run, &["--heartbeat", "--election-timeout"]);
    }
    assert!(!dir.path().join("S8").exists());
}

/// The first time limit is longer than the test waits for a command, so the client must not retry
/// until then. The second one is shorter than the 30 s that a server allows for a change: if the
/// server used them up, the client would report an unknown outcome.
#[tokio::test]
async fn a_membership_change_without_a_primary_fails_soon() {
    let cluster = Cluster::for_failover().await;
    let primary = cluster.primary().await;
    let backup = cluster.backup().await;
    cluster.kill9(&primary);
    cluster.kill9(&backup);
    let servers = cluster.urls().join(",");
    for words in [&["promote", "S2", "--timeout", "5m"][..], &["transfer", "--timeout", "25s"]] {
        let run = quorate([&["cluster"], words, &["--servers", &servers]].concat()).await.expect(FAILED);
        says(&run, &["not applied", "no primary is known", "cluster status"]);
    }
}

#[tokio::test]
async fn a_flag_without_effect_is_a_usage_error() {
    let cases: [(&[&str], &str); 12] = [
        (&["register", "set", "x", "--counter", "c"], "--counter"),
        (&["list", "--counter", "c"], "--counter"),
        (&["loop", "--counter", "c"], "--counter"),
        (&["add", "1", "--read", "stale"], "--read"),
        (&["register", "append", "x", "--read", "lease"], "--read"),
        (&["watch", "--read", "lease"], "--read"),
        (&["set", "1", "--max-age", "1s"], "--max-age"),
        (&["get", "--max-age", "1s"], "--read stale"),
        (&["get", "--read", "lease", "--max-age", "1s"], "--read stale"),
        (&["register", "list", "--name", "x"], "--name"),
        (&["watch", "hits", "--counter", "hits"], "--counter"),
        (&["watch", "--counter", "hits", "--service", "register"], "--counter"),
    ];
    let init = ["cluster", "init", "--name", "S1", "--data", "/nonexistent/d", "--servers", "127.0.0.1:1"];
    says(&quorate(init).await.expect(USAGE), &["--servers"]);
    for (words, text) in cases {
        let run = quorate([&["client"], words].concat()).await.expect(USAGE);
        says(&run, &[text]);
    }
}

/// A request to the wrong path gets an error that names the right one.
#[tokio::test]
async fn a_request_to_the_wrong_path_is_answered_with_the_right_one() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let detail = |reply: http::Reply, status: u16| {
        assert_eq!(reply.status, status, "{reply:?}");
        reply.json()["detail"].as_str().expect("a detail").to_owned()
    };
    for name in ["add", "delete"] {
        let reply = cluster.http.get(&format!("{url}/v1/counter/{name}")).await.expect("a reply");
        let text = detail(reply, 404);
        assert!(text.contains(&format!("{name} is a command")) && text.contains("POST"), "{text}");
    }
    let text = detail(cluster.http.get(&format!("{url}/v1/counter/explain")).await.expect("a reply"), 404);
    assert!(text.contains("explain") && !text.contains("is a command"), "{text}");
    let members = async |op: &str| {
        let body = serde_json::json!({"op": op, "name": "S1"});
        cluster.http.post(&format!("{url}/v1/cluster/members"), &body).await.expect("a reply")
    };
    let text = detail(members("transfer").await, 400);
    assert!(text.contains("/v1/cluster/transfer"), "{text}");
    let text = detail(members("dance").await, 400);
    assert!(text.contains("dance") && text.contains("promote, demote, remove"), "{text}");
}

#[tokio::test]
async fn an_unknown_flag_gets_a_tip_only_if_one_helps() {
    for words in [&["add", "-x"][..], &["add", "1", "-x"], &["list", "--colour"]] {
        let run = quorate([&["client"], words].concat()).await.expect(USAGE);
        assert!(run.stderr.contains("unexpected argument") && !run.stderr.contains("'-- "), "{run:?}");
    }
    quorate(["client", "get", "--countr", "a"]).await.expect(USAGE).complains(&["'--counter'"]);
}

#[tokio::test]
async fn a_watch_can_select_a_counter_but_not_a_future_revision() {
    let cluster = Cluster::start(1).await;
    for counter in ["other", "seen", "other", "seen"] {
        cluster.cli(&format!("client add 1 --counter {counter}")).await.expect(DONE);
    }
    let run = cluster.cli("client watch --counter seen --from 0 --count 2").await.expect(DONE);
    assert!(run.stdout.lines().count() == 2 && !run.stdout.contains("other"), "{run:?}");
    assert_eq!(run.stderr, "");
    let run = cluster.cli("client watch --from 9000").await.expect(FAILED);
    run.complains(&["after revision 9000", "the cluster is only at revision"]);
}

#[tokio::test]
async fn the_log_shows_the_newest_commands_unless_from_is_given() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    // `cluster init` wrote revision 1.
    for number in 1..=5 {
        let body = serde_json::json!({"name": "n", "value": number});
        cluster.http.post(&format!("{url}/v1/counter/set"), &body).await.expect("a reply");
    }
    let log = async |words: &[&str]| cluster.run(&[&["cluster", "log"], words].concat()).await.expect(DONE);
    let run = log(&["--limit", "2"]).await;
    let lines: Vec<&str> = run.stdout.lines().skip(1).collect();
    assert!(lines.len() == 2 && lines[0].contains(":4}") && lines[1].contains(":5}"), "{run:?}");
    assert_eq!(run.stderr, "older commands: --from 3\n");
    let run = log(&["--from", "3", "--limit", "2"]).await;
    assert!(run.stdout.contains(":2}") && run.stdout.contains(":3}"), "{run:?}");
    assert_eq!(run.stderr, "older commands: --from 1; newer commands: --from 5\n");
    let run = log(&["--from", "5", "--limit", "2"]).await;
    assert_eq!(run.stderr, "older commands: --from 3\n", "there are no newer ones after the last revision");
    let run = log(&["--from", "9000"]).await;
    assert_eq!(run.stderr, "older commands: --from 1\n", "{run:?}");
    let whole = log(&[]).await;
    assert!(whole.stdout.contains(":1}") && whole.stderr.is_empty(), "{whole:?}");
}

/// Runs `quorate bench`, and sends SIGINT when it has measured for more than half a second.
async fn interrupted_bench(cluster: &Cluster, words: &[&str]) -> Run {
    let url = cluster.url("S1");
    let before = benched(&cluster.http, &url).await;
    let load =
        ["bench", "--servers", &url, "--clients", "2", "--keys", "2", "--warmup", "0", "--secs", "600"];
    let bench = Process::quorate("the bench", &[&load[..], words].concat());
    // Up to four adds may be uncounted: one for each client of this bench and of the previous one.
    // So a fifth add proves that this bench has counted one.
    let has_counted = async || ensure(benched(&cluster.http, &url).await > before + 4, bench.stderr());
    cluster.until("the bench has counted an add", has_counted).await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    bench.stop(Signal::INT).await
}

#[tokio::test]
async fn an_interrupted_bench_prints_its_results_so_far() {
    let cluster = Cluster::start(1).await;
    let begun = Instant::now();
    let run = interrupted_bench(&cluster, &["--json"]).await.expect(DONE);
    let report = run.json();
    let secs = report["secs"].as_f64().expect("seconds");
    assert!(secs > 0.5 && secs < begun.elapsed().as_secs_f64(), "{report}");
    assert!(report["ops"].as_u64().is_some_and(|ops| ops > 0), "{report}");
    assert!(run.stderr.contains("interrupted after"), "{run:?}");
    let run = interrupted_bench(&cluster, &[]).await.expect(DONE);
    assert!(run.stdout.contains("ops/s") && run.stderr.contains("interrupted after"), "{run:?}");
}

#[tokio::test]
async fn a_bench_reports_why_it_waits_and_rejects_wrong_flags() {
    let electing = fake_server(
        "HTTP/1.1 503 Service Unavailable\r\ncontent-length: 58\r\nconnection: close\r\n\r\n\
         {\"code\":\"no_primary\",\"detail\":\"-\",\"outcome\":\"not_applied\"}",
    );
    let bench = Process::quorate("the bench", &["bench", "--servers", &electing, "--json"]);
    bench.until_says("waiting up to").await;
    let run = bench.stop(Signal::INT).await.expect(FAILED);
    says(&run, &["waiting up to 15 s to begin: no server knows a primary", &electing, "interrupted before"]);
    let nobody = Port::reserve().address();
    let run = quorate(["bench", "--servers", &nobody]).await.expect(FAILED);
    says(&run, &["no server can be reached", &nobody, "connection refused", "quorate dev up --bare"]);
    assert!(!run.stderr.contains("waiting up to"), "{run:?}");
    let run = quorate(["bench", "--batch", "2000"]).await.expect(USAGE);
    says(&run, &["is not a whole number from 1 to 1000", "a session keeps 1,024 replies"]);
    let run = quorate(["bench", "--read", "lease"]).await.expect(USAGE);
    says(&run, &["--read requires --op get"]);
}

/// Otherwise the command would use the default, such as the cluster of the saved login.
#[tokio::test]
async fn a_misspelt_variable_is_rejected_with_the_nearest_name() {
    for (line, name, meant) in [
        ("client get", "QUORATE_SERVER", "SERVERS"),
        ("client get", "QUORATE_SERVRES", "SERVERS"),
        ("client get", "QUORATE_URL", "SERVERS"),
        ("client get", "QUORATE_SERVICE_URL", "SERVERS"),
        ("client get", "quorate_servers", "SERVERS"),
        ("client get", "QUORATE_CONFG", "CONFIG"),
        ("client get", "QUORATE_TOKN", "TOKEN_FILE"),
        ("cluster init --name S1", "QUORATE_DATA_DIR", "DATA"),
        ("cluster init --name S1 --data /proc/none", "QUORATE_LISTEM", "LISTEN"),
    ] {
        let run = with_environment(line.split(' '), &[(name, "7")]).await;
        run.expect(USAGE).complains(&[name, &format!("QUORATE_{meant}?")]);
    }
}

#[tokio::test]
async fn the_variables_of_an_application_stop_no_command_that_knows_its_cluster() {
    let cluster = Cluster::start(1).await;
    let names = ["QUORATE_URL", "QUORATE_REDIS_URL", "QUORATE_CA_PEM", "QUORATE_CLUSTER", "QUORATE_DATA_DIR"];
    let line = format!("client get --servers {}", cluster.url("S1"));
    with_environment(line.split(' '), &names.map(|name| (name, "7"))).await.expect(DONE);
}

#[tokio::test]
async fn the_variables_of_kubernetes_and_of_scripts_pass() {
    let variables = [
        ("QUORATE_SERVICE_HOST", "127.0.0.1"),
        ("QUORATE_SERVICE_PORT_HTTP", "8001"),
        ("QUORATE_PORT", "tcp://127.0.0.1:8001"),
        ("QUORATE_PORT_8001_TCP_ADDR", "127.0.0.1"),
        ("QUORATE_PEERS_SERVICE_PORT", "9001"),
        ("QUORATE_PEERS_PORT", "tcp://127.0.0.1:9001"),
        ("QUORATE_JOB", "7"),
        ("QUORATE_SLOT", "2030-01-31T03:00:00Z"),
        ("QUORATE_VERSION", "0.7.0"),
        ("QUORATE_SERVER", ""),
        ("QUORATE_COLOUR", "7"),
    ];
    let run = with_environment(["completions", "bash"], &variables).await.expect(DONE);
    assert!(run.stderr.lines().count() == 1 && run.stderr.contains("QUORATE_COLOUR"), "{}", run.stderr);
}

#[tokio::test]
async fn a_flag_with_two_values_is_rejected() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let other = format!("{url}/");
    for (line, flag) in [
        (format!("client --counter a add 5 --counter b --servers {url}"), "--counter"),
        (format!("client --servers={other} add b 5 --servers {url}"), "--servers"),
    ] {
        quorate(line.split(' ')).await.fails(USAGE, flag);
    }
    let line =
        format!("client --counter b --servers {url} add 5 --counter=b --servers {url} --servers {other}");
    assert_eq!(quorate(line.split(' ')).await.expect(DONE).stdout, "5\n");
}

#[tokio::test]
async fn a_setting_in_the_wrong_table_is_an_error() {
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, "[server]\nservers = ['127.0.0.1:1']\n").expect("a file");
    let variables = [("QUORATE_CONFIG", file.to_str().expect("a path"))];
    let run = with_environment("client get --servers 127.0.0.1:1".split(' '), &variables).await;
    run.expect(USAGE).complains(&["server.servers"]);
}

#[tokio::test]
async fn the_transcript_can_be_enabled_by_a_variable() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let words = ["client", "add", "1", "--servers", &url];
    for (value, sent) in [("true", true), ("1", true), ("false", false), ("", false)] {
        let run = with_environment(words, &[("QUORATE_TRANSCRIPT", value)]).await.expect(DONE);
        assert_eq!(run.stdout.contains("Sent <"), sent, "{value:?}: {run:?}");
    }
    let run = with_environment(words, &[("QUORATE_TRANSCRIPT", "yes")]).await.expect(USAGE);
    says(&run, &["QUORATE_TRANSCRIPT", "`yes` is neither true nor false"]);
}

/// The parsers of the standard library neither explain the problem nor name the accepted range.
#[tokio::test]
async fn errors_for_numbers_times_and_addresses_name_the_accepted_range() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("d").display().to_string();
    let server = |flags: &[&'static str]| -> Vec<String> {
        let words = ["server", "--name", "S1", "--data", &data, "--listen", "127.0.0.1:0"];
        words.iter().chain(&["--peer-listen", "127.0.0.1:0"]).chain(flags).map(ToString::to_string).collect()
    };
    let words = |words: &[&str]| -> Vec<String> { words.iter().map(ToString::to_string).collect() };
    let whole = "is not a whole number from";
    let span = "is not a span of time from";
    for (words, texts) in [
        (words(&["client", "add", "five"]), [whole, "-9223372036854775808 to 9223372036854775807"]),
        (words(&["client", "add", "9223372036854775808"]), [whole, "9223372036854775807"]),
        (words(&["client", "add", "+-5"]), [whole, "`+-5`"]),
        (words(&["client", "list", "--limit", "0"]), [whole, "1 to 4294967295"]),
        (words(&["client", "get", "--timeout", "5"]), [span, "1us to 3650d"]),
        (words(&["client", "get", "--timeout", "0s"]), [span, "1us to 3650d"]),
        (words(&["client", "get", "--timeout", "99999999999999999999d"]), [span, "3650d"]),
        (words(&["client", "get", "--servers", "h:99999"]), ["is not a server's address", "1 to 65535"]),
        (words(&["client", "watch", "--from", "x"]), ["is not a position", "REVISION.N"]),
        (words(&["jobs", "submit", "--priority", "10", "x"]), [whole, "0 to 9"]),
        (words(&["jobs", "submit", "--backoff", "6m", "x"]), ["--max-backoff", "0s to 5m"]),
        (words(&["jobs", "submit", "--backoff", "31d", "x"]), [span, "0s to 30d"]),
        (words(&["jobs", "work", "--name", "W", "--lease", "1ms", "--", "true"]), [span, "500ms to 1h"]),
        (words(&["exchange", "order", "buy", "X", "0"]), [whole, "1 to"]),
        (words(&["exchange", "add", "X", "free", "1"]), ["is not a price from 0.01 to", "12.50"]),
        (words(&["bench", "--clients", "0"]), [whole, "1 to 10000"]),
        (words(&["bench", "--secs", "nan"]), ["is not a number of seconds", "0 to 86400"]),
        (words(&["cluster", "log", "--from=-1"]), [whole, "0 to 18446744073709551615"]),
        (server(&["--log-keep", "many"]), [whole, "0 to 18446744073709551615"]),
        (server(&["--disk-reserve", "lots"]), ["is not a number of bytes", "256MiB"]),
        (server(&["--join", "h:0x1"]), ["is not a HOST:PORT", "1 to 65535"]),
        (server(&["--text-listen", "7001"]), ["is not an IP:PORT", "0 to 65535"]),
        (server(&["--gfd", "h:port"]), ["is not a HOST:PORT", "1 to 65535"]),
    ] {
        let run = quorate(&words).await.expect(USAGE);
        says(&run, &texts);
        for jargon in ["invalid digit", "ParseIntError", "number too large", "not in 1", "invalid port"] {
            assert!(!run.stderr.contains(jargon), "{jargon:?} in {run:?}");
        }
    }
}

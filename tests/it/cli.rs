//! The contract of the command line: the output on stdout, and the exit codes.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::support::{BRIEF_TIMEOUT, bench, until_json};
use quorate_harness::cli::{self, Run, quorate, with_environment};
use quorate_harness::{Cluster, Port, Setup};
use serde_json::{Value, json};

const DONE: i32 = 0;
const FAILED: i32 = 1;
const USAGE: i32 = 2;
const UNKNOWN: i32 = 3;

/// Runs `quorate client …` with the URLs of all servers.
async fn client(cluster: &Cluster, words: &[&str]) -> Run {
    let servers = cluster.urls().join(",");
    quorate([&["client", "--servers", &servers], words].concat()).await
}

/// Checks that the command succeeds, prints `value`, and prints nothing to stderr.
async fn prints(cluster: &Cluster, words: &[&str], value: &str) {
    let run = client(cluster, words).await;
    let expected = Run { code: DONE, stdout: format!("{value}\n"), stderr: String::new() };
    assert_eq!(run, expected, "quorate client {}", words.join(" "));
}

/// Checks that the command ends with `code`, prints nothing to stdout, and prints all `texts` to
/// stderr.
async fn fails(cluster: &Cluster, words: &[&str], code: i32, texts: &[&str]) {
    let run = client(cluster, words).await.expect(code).complains(texts);
    assert_eq!(run.stdout, "", "quorate client {}", words.join(" "));
}

#[tokio::test]
async fn counters() {
    let cluster = Cluster::start(1).await;
    prints(&cluster, &["get"], "0").await;
    prints(&cluster, &["add", "5"], "5").await;
    prints(&cluster, &["add", "-7"], "-2").await;
    prints(&cluster, &["minus", "3"], "-5").await;
    prints(&cluster, &["minus", "-10"], "5").await;
    prints(&cluster, &["set", "-100"], "-100").await;
    prints(&cluster, &["cas", "-100", "-1"], "-1").await;
    prints(&cluster, &["add", "1", "--counter", "hits"], "1").await;
    prints(&cluster, &["--counter", "hits", "get"], "1").await;
    prints(&cluster, &["get", "--read", "stale", "--max-age", "1s"], "-1").await;
    prints(&cluster, &["get", "--read", "lease"], "-1").await;
    prints(&cluster, &["list"], "default\t-1\nhits\t1").await;
    prints(&cluster, &["list", "--prefix", "h"], "hits\t1").await;
    prints(&cluster, &["delete"], "0").await;
    prints(&cluster, &["add", "9223372036854775807"], "9223372036854775807").await;

    // Refused commands exit with 1 and print the reason.
    fails(&cluster, &["add", "1"], FAILED, &["overflow"]).await;
    fails(&cluster, &["cas", "3", "4"], FAILED, &["compare_failed", "9223372036854775807"]).await;
    fails(&cluster, &["add", "1", "--counter", ""], FAILED, &["name is empty"]).await;
    prints(&cluster, &["get"], "9223372036854775807").await;
}

#[tokio::test]
async fn registers() {
    let cluster = Cluster::start(1).await;
    let absent = client(&cluster, &["register", "get"]).await.expect(DONE);
    assert_eq!(absent.stdout, "\n");
    assert_eq!(absent.stderr, "register default does not exist\n");
    prints(&cluster, &["register", "cas", "--absent", "hello"], "hello").await;
    prints(&cluster, &["register", "append", " world"], "hello world").await;
    prints(&cluster, &["register", "cas", "hello world", "-5"], "-5").await;
    prints(&cluster, &["register", "get"], "-5").await;
    prints(&cluster, &["register", "set", "--dashes"], "--dashes").await;
    prints(&cluster, &["register", "set", "ü ☃ \"'\\", "--name", "odd"], "ü ☃ \"'\\").await;
    prints(&cluster, &["register", "list"], "default\t--dashes\nodd\tü ☃ \"'\\").await;
    prints(&cluster, &["register", "delete"], "").await;
    fails(&cluster, &["register", "cas", "a", "b"], FAILED, &["compare_failed", "cas --absent NEW"]).await;
    prints(&cluster, &["register", "cas", "--absent", "-a", "--name", "dash"], "-a").await;
    prints(&cluster, &["register", "cas", "-a", "--name", "dash", "-b"], "-b").await;
    fails(&cluster, &["register", "cas", "--absent", "a", "--name", "odd"], FAILED, &["compare_failed"])
        .await;
    fails(&cluster, &["register", "cas", "a"], USAGE, &["OLD and NEW"]).await;
}

/// With `--json`, stdout is the HTTP body, even for a refusal.
#[tokio::test]
async fn json_is_the_http_body() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let added = client(&cluster, &["add", "5", "--json"]).await.expect(DONE).json();
    let keys: BTreeSet<&str> = added.as_object().expect("an object").keys().map(String::as_str).collect();
    assert_eq!(keys, BTreeSet::from(["previous", "revision", "value"]));
    assert_eq!((&added["previous"], &added["value"]), (&json!(0), &json!(5)));
    let direct = cluster.http.ok(&format!("{url}/v1/counter/get")).await.expect("the counter");
    let session_closed = json!({"revision": 0});
    let mut got = client(&cluster, &["get", "--json"]).await.expect(DONE).json();
    let mut direct: Value = serde_json::from_str(&direct).expect("JSON");
    // The sessions of other commands also take revisions.
    (got["revision"], direct["revision"]) = (session_closed.clone(), session_closed);
    assert_eq!(got, direct);
    let refused = client(&cluster, &["cas", "1", "2", "--json"]).await.expect(FAILED);
    let problem = refused.json();
    assert_eq!((&problem["code"], &problem["current"]), (&json!("refused"), &json!(5)), "{problem}");
    assert_eq!(problem["outcome"], "not_applied", "{problem}");
    assert!(!refused.stderr.is_empty(), "stderr must explain the refusal");
    let list = client(&cluster, &["list", "--json"]).await.expect(DONE).json();
    assert_eq!(list["counters"], json!([{"name": "default", "value": 5}]));
}

#[tokio::test]
async fn mistakes_in_the_command_line_are_usage_errors() {
    let cases: [&[&str]; 19] = [
        &[],
        &["explode"],
        &["client"],
        &["client", "explode"],
        &["client", "add"],
        &["client", "add", "five"],
        &["client", "add", "1.5"],
        &["client", "add", "9223372036854775808"],
        &["client", "add", "1", "2"],
        &["client", "add", "1", "--colour", "red"],
        &["client", "add", "1", "--timeout", "soon"],
        &["client", "get", "--read", "tomorrow"],
        &["client", "get", "--servers", "not a url"],
        &["client", "get", "--servers", "http://127.0.0.1:1/foo"],
        &["bench", "--servers", "127.0.0.1:1/foo"],
        &["client", "list", "--limit", "all"],
        &["client", "get", "--config", "/nonexistent/quorate.toml"],
        &["server", "--name", "S1"],
        &["bench", "--op", "get", "--batch", "5"],
    ];
    for words in cases {
        let run = quorate(words).await.expect(USAGE);
        assert!(run.stdout.is_empty() && !run.stderr.is_empty(), "{words:?}: {run:?}");
    }
}

#[tokio::test]
async fn a_refused_connection_is_a_certain_failure() {
    let port = Port::reserve();
    let url = format!("http://{}", port.address());
    for line in ["client add 1", "client get", "cluster status", "cluster promote S1"] {
        let run = quorate(format!("{line} --servers {url} --timeout 300ms").split(' ')).await.expect(FAILED);
        assert_eq!(run.stdout, "", "{line}");
        // The cause, the address, and the next step.
        run.complains(&["refused", &port.address(), "quorate dev up"]);
    }
}

/// The server receives the command but does not reply, so nobody knows whether it applied the
/// command.
#[tokio::test]
async fn a_lost_reply_is_an_unknown_outcome() {
    let cluster = Cluster::start(1).await;
    let named = ["add", "1", "--session", "mine"];
    client(&cluster, &named).await.expect(DONE);
    cluster.pause("S1");
    // A request only has an unknown outcome if the client had the time to send it. The commands run
    // concurrently, because each one waits for its whole timeout.
    let add = ["add", "1", "--session", "off", "--timeout", BRIEF_TIMEOUT];
    let (lost, read, change) = tokio::join!(
        client(&cluster, &add),
        client(&cluster, &["get", "--timeout", "700ms"]),
        cluster.run(&["cluster", "set", "mode", "active", "--timeout", BRIEF_TIMEOUT]),
    );
    let lost = lost.expect(UNKNOWN);
    assert_eq!(lost.stdout, "");
    assert!(lost.stderr.contains("outcome unknown") && lost.stderr.contains("read the state"), "{lost:?}");
    // A read without a reply has simply failed, because it changes nothing.
    read.expect(FAILED);
    change.expect(UNKNOWN);
    cluster.resume("S1");
    cluster.wait_ready("S1").await;
    let value = client(&cluster, &["get"]).await.expect(DONE).stdout;
    assert!(["1\n", "2\n"].contains(&value.as_str()), "{value}");
}

#[tokio::test]
async fn settings_come_from_flags_environment_and_file() {
    let cluster = Cluster::start(1).await;
    let url = cluster.url("S1");
    let nowhere = "http://127.0.0.1:9";
    let run =
        with_environment(["client", "add", "1", "--counter", "env"], &[("QUORATE_SERVERS", &url)]).await;
    assert_eq!(run.expect(DONE).stdout, "1\n");
    let flag = ["client", "--servers", &url, "get", "--counter", "env"];
    assert_eq!(with_environment(flag, &[("QUORATE_SERVERS", nowhere)]).await.expect(DONE).stdout, "1\n");
    let dir = tempfile::tempdir().expect("a directory");
    let file = dir.path().join("quorate.toml");
    std::fs::write(&file, format!("servers = [\"{url}\"]\ncounter = \"env\"\n")).expect("a file");
    let file = file.display().to_string();
    let run = quorate(["client", "get", "--config", &file]).await;
    assert_eq!(run.expect(DONE).stdout, "1\n", "the value in the file is used");
    let run = with_environment(["client", "get", "--config", &file], &[("QUORATE_COUNTER", "other")]).await;
    assert_eq!(run.expect(DONE).stdout, "0\n", "the environment wins over the file");
}

#[tokio::test]
async fn a_log_of_several_pages_is_printed_completely() {
    let cluster = Cluster::start(1).await;
    let url = format!("{}/v1/register/set", cluster.url("S1"));
    for name in ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j"] {
        cluster.http.post(&url, &json!({"name": name, "text": "x".repeat(240_000)})).await.expect("a reply");
    }
    let revisions = |run: Run| -> Vec<u64> {
        let page = run.json();
        let deltas = page["deltas"].as_array().expect("deltas");
        deltas.iter().map(|delta| delta["revision"].as_u64().expect("a revision")).collect()
    };
    let all = revisions(cluster.cli("cluster log --from 1 --json").await.expect(DONE));
    assert!(all.len() >= 10 && all.iter().copied().eq(1..=all.len() as u64), "{all:?}");
    let run = cluster.cli(&format!("cluster log --from 1 --limit {} --json", all.len() - 1)).await;
    assert!(run.stderr.contains(&format!("--from {}", all.len())), "{}", run.stderr);
    assert_eq!(revisions(run), all[..all.len() - 1]);
}

/// The path of a directory relative to the working directory, which the servers share.
fn relative(path: &Path) -> PathBuf {
    let here = std::env::current_dir().expect("the working directory");
    let up: PathBuf = here.components().skip(1).map(|_| "..").collect();
    up.join(path.strip_prefix("/").expect("an absolute path"))
}

#[tokio::test]
async fn cluster_commands_show_the_state_and_write_a_snapshot() {
    let dir = tempfile::tempdir().expect("a directory");
    let places = [("S1".to_owned(), relative(dir.path()))].into();
    let cluster = Cluster::with(Setup { places, ..Setup::bare(1) }).await;
    client(&cluster, &["add", "41", "--counter", "shown"]).await.expect(DONE);
    let status = cluster.cli("cluster status").await.expect(DONE).stdout;
    for text in ["primary", "S1", "settled", &cluster.url("S1"), "revision"] {
        assert!(status.contains(text), "no {text:?} in {status}");
    }
    let json = cluster.cli("cluster status --json").await.expect(DONE).json();
    // The cluster has one server. The default target size is three.
    assert_eq!((&json["primary"], &json["repaired"]), (&json!("S1"), &json!(true)), "{json}");
    assert!(json["settled"] == false && json["missing"] == json!(["1 of 3 servers vote"]), "{json}");
    let log = cluster.cli("cluster log").await.expect(DONE).stdout;
    let line = log.lines().find(|line| line.contains("shown")).unwrap_or_else(|| panic!("no add in {log}"));
    assert!(line.contains("counter") && line.contains("\"amount\":41"), "{line}");
    let logged = cluster.cli("cluster log --json").await.expect(DONE).json();
    let deltas = logged["deltas"].as_array().expect("deltas");
    let add = deltas.iter().find(|delta| delta["service"] == "counter").expect("the add");
    assert_eq!(add["command"], json!({"add": {"name": "shown", "amount": 41}}));
    for key in ["revision", "time_ms", "session", "sequence"] {
        assert!(add[key].as_u64().is_some_and(|number| number > 0), "{key} in {add}");
    }
    let page = cluster.cli(&format!("cluster log --from {} --limit 1 --json", add["revision"])).await;
    assert_eq!(page.expect(DONE).json()["deltas"], json!([add]));
    let snapshot = cluster.cli("cluster snapshot").await.expect(DONE);
    let file = Path::new(snapshot.stdout.trim_end());
    assert!(file.is_absolute(), "{snapshot:?}");
    assert!(std::fs::metadata(file).is_ok_and(|file| file.len() > 100), "{snapshot:?}");
    assert_eq!(cluster.cli("cluster set mode active").await.expect(DONE).stdout, "mode = active\n");
    cluster.cli("cluster set colour red").await.expect(FAILED).complains(&["colour", "mode"]);
}

#[tokio::test]
async fn a_watch_prints_events_at_once_and_ends_with_its_reader() {
    let cluster = Cluster::start(1).await;
    for amount in ["1", "2", "3"] {
        client(&cluster, &["add", amount, "--counter", "seen"]).await.expect(DONE);
    }
    let run = client(&cluster, &["watch", "--help"]).await.expect(DONE);
    assert!(run.stdout.contains("--from"), "{run:?}");
    // It is no error if the reader of the output ends: `quorate client … | head -1`.
    let mut command = cluster.tool("sh");
    command.args(["-c", r#""$0" client watch seen --from 0 | head -n 3"#]).arg(quorate_harness::program());
    // After the end of `head`, the watch ends when it prints the next line.
    let adding = async {
        loop {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
            client(&cluster, &["add", "1", "--counter", "seen"]).await.expect(DONE);
        }
    };
    let run = tokio::select! {
        run = cli::run(command) => run,
        () = adding => unreachable!("it never ends"),
    };
    let lines: Vec<&str> = run.stdout.lines().collect();
    assert_eq!(lines.len(), 3, "{run:?}");
    for (line, value) in lines.iter().zip(["1", "3", "6"]) {
        assert!(line.contains("seen") && line.contains(value), "{line}");
    }
}

#[tokio::test]
async fn a_loop_without_any_server_stops_with_the_exit_code_of_its_outcome() {
    let cluster = Cluster::start(1).await;
    let words = ["loop", "--every", "10ms", "--timeout", BRIEF_TIMEOUT];
    let (ended, ()) = tokio::join!(client(&cluster, &words), async {
        let register = format!("{}/v1/register/get", cluster.url("S1"));
        // After the third write, the loop has printed the second.
        let is_late = |text: &str| !matches!(text, "hello_world1" | "hello_world2");
        until_json(&cluster, &register, |it| it["text"].as_str().is_some_and(is_late)).await;
        cluster.kill9("S1");
    });
    // The last command may have been on its way.
    let code = if ended.stderr.contains("outcome unknown") { 3 } else { 1 };
    let ended = ended.expect(code);
    assert!(ended.stdout.starts_with("hello_world1\nhello_world2\n"), "{ended:?}");
    assert!(ended.stderr.contains("at hello_world"), "{ended:?}");
}

#[tokio::test]
async fn a_bench_prints_one_object() {
    let cluster = Cluster::start(1).await;
    let servers = cluster.urls().join(",");
    let bench = async |words: &[&str]| {
        let common = ["--servers", &servers, "--secs", "0.5", "--warmup", "0"];
        bench::measure(&[&common[..], words].concat()).await
    };
    let keys =
        ["op", "clients", "batch", "secs", "ops", "ops_per_sec", "p50_us", "p99_us", "p999_us", "errors"]
            .into();
    for words in
        [&["--clients", "4"][..], &["--clients", "2", "--batch", "100"], &["--clients", "4", "--op", "get"]]
    {
        let run = bench(words).await;
        assert_eq!(run.stdout.lines().count(), 1, "{run:?}");
        let report = run.json();
        let found: BTreeSet<&str> =
            report.as_object().expect("an object").keys().map(String::as_str).collect();
        assert_eq!(found, keys, "{words:?}");
        assert_eq!(report["secs"], 0.5, "{report}");
    }
    // `ops` must count adds, not requests.
    let report = bench(&["--clients", "1", "--batch", "100", "--keys", "1"]).await.json();
    assert_eq!(report["ops"].as_u64().expect("a number") % 100, 0, "{report}");
    let sum = bench::benched(&cluster.http, &servers).await as u64;
    assert!(sum >= report["ops"].as_u64().expect("a number"), "{sum} is less than {report}");
}

#[tokio::test]
async fn a_bench_measures_locks_and_transactions() {
    let cluster = Cluster::start(1).await;
    let servers = cluster.urls().join(",");
    for load in [
        "--op lock --keys 2 --connections 1 --waiters 3",
        "--op transaction --keys 10 --waiters 3 --own-leases",
    ] {
        let line = format!("--servers {servers} --clients 4 --secs 0.5 --warmup 0 {load}");
        bench::measure(&Vec::from_iter(line.split(' '))).await;
    }
    let list = client(&cluster, &["list", "--prefix", "bench-", "--json"]).await.expect(DONE).json();
    let rows = list["counters"].as_array().expect("rows");
    assert!(!rows.is_empty());
    assert_eq!(rows.iter().filter_map(|row| row["value"].as_i64()).sum::<i64>(), 0, "{list}");
}

#[tokio::test]
async fn a_bench_sets_registers_and_removes_them() {
    let cluster = Cluster::start(1).await;
    let line =
        format!("--servers {} --op set --size 20000 --keys 1 --clients 2 --warmup 0", cluster.url("S1"));
    let words = Vec::from_iter(line.split(' '));
    let list = format!("{}/v1/register/list", cluster.url("S1"));
    let registers = async || cluster.http.json(&list).await.expect("a list")["registers"].clone();

    bench::measure(&[&words[..], &["--secs", "0.3"]].concat()).await;
    assert_eq!(registers().await[0]["text"].as_str().map(str::len), Some(20_000));
    quorate([&["bench", "--secs", "0", "--clean"], &words[..]].concat()).await.expect(DONE);
    assert_eq!(registers().await.as_array().map(Vec::len), Some(0));
}

#[tokio::test]
async fn help_version_and_completions_go_to_stdout() {
    let version = quorate(["--version"]).await.expect(DONE).stdout;
    for text in [env!("CARGO_PKG_VERSION"), "commit ", "disk format ", "peer protocol "] {
        assert!(version.contains(text), "no {text:?} in {version}");
    }
    let client = "add minus get set cas delete register list watch console loop".split(' ');
    let cluster = "init status promote snapshot".split(' ').map(|command| vec!["cluster", command]);
    let top = "server client bench cluster completions".split(' ').map(|command| vec![command]);
    for words in client.map(|command| vec!["client", command]).chain(cluster).chain(top).chain([vec![]]) {
        let help = quorate([&words[..], &["--help"]].concat()).await.expect(DONE);
        assert!(help.stdout.contains("Example"), "`quorate {} --help` has no example", words.join(" "));
        assert_eq!(help.stderr, "", "{words:?}");
    }
    for shell in ["bash", "zsh", "fish"] {
        let script = quorate(["completions", shell]).await.expect(DONE).stdout;
        assert!(script.contains("quorate") && script.contains("promote"), "{shell}: {script}");
    }
    quorate(["completions", "abacus"]).await.expect(USAGE);
}

//! Errors at start: names in use, unsuitable directories, and useless addresses.

use std::fs::{remove_dir_all, remove_file, rename};
use std::path::{Path, PathBuf};
use std::time::Duration;

use futures_util::future::join_all;
use quorate_harness::cli::{self, Run, quorate};
use quorate_harness::http::Http;
use quorate_harness::{Cluster, Server, Signal, until, wire};

#[tokio::test]
async fn a_server_cannot_join_under_a_name_in_use() {
    let cluster = Cluster::start(3).await;
    let elsewhere = tempfile::tempdir().expect("a directory");
    let twin = Server::new("S2", elsewhere.path());
    let join = cluster.server("S1").peer.address();
    serve(&twin, &["--join", &join]).await.expect(1).complains(&["refuses to let S2 join", "another name"]);
    // An invalid name is a usage error.
    let bad = Server::new("no/name", elsewhere.path());
    serve(&bad, &["--join", &join]).await.expect(2).complains(&["not a server's name"]);
    let url = cluster.url("S3");
    let seen = cluster.http.json(&format!("{url}/v1/cluster")).await.expect("the cluster");
    assert_eq!(seen["servers"].as_array().map(Vec::len), Some(3), "{seen}");
    quorate(["client", "add", "1", "--timeout", "30s", "--servers", &cluster.url("S2")]).await.expect(0);
}

/// Runs a server that is expected to exit by itself.
async fn serve(server: &Server, words: &[&str]) -> Run {
    let words = words.iter().map(ToString::to_string);
    let arguments = ["server".to_owned()].into_iter().chain(server.identity()).chain(words);
    quorate(arguments).await
}

/// Checks that the server exits with 1, and that stderr contains all `texts`.
async fn refuses(server: &Server, words: &[&str], texts: &[&str]) {
    refuses_with(1, server, words, texts).await;
}

async fn refuses_with(code: i32, server: &Server, words: &[&str], texts: &[&str]) {
    let run = serve(server, words).await.expect(code).complains(texts);
    assert_eq!(run.stdout, "", "logs and errors go to stderr");
}

#[tokio::test]
async fn errors_about_a_directory_name_the_cause_and_the_remedy() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::new("S1", dir.path());
    let path = server.data.display().to_string();
    // An empty directory, and no `--join`.
    refuses(&server, &[], &["is empty", "--join HOST:PORT", "quorate cluster init --name S1"]).await;
    assert!(!server.data.join("identity.json").exists(), "`server` must not create a cluster");
    // Files that do not belong to a server.
    std::fs::create_dir_all(&server.data).expect("the directory");
    std::fs::write(server.data.join("thesis.tex"), "precious").expect("a file");
    refuses(&server, &["--join", "127.0.0.1:1"], &["not empty"]).await;
    let init = || [&["cluster".to_owned(), "init".to_owned()][..], &server.identity()].concat();
    quorate(init()).await.expect(1).complains(&["not empty"]);
    assert_eq!(std::fs::read(server.data.join("thesis.tex")).expect("still there"), b"precious");
    remove_file(server.data.join("thesis.tex")).expect("removed");
    // `cluster init` works only once.
    quorate(init()).await.expect(0).complains(&["created a cluster with the server"]);
    let identity = std::fs::read(server.data.join("identity.json")).expect("an identity");
    quorate(init()).await.expect(1).complains(&[&path, "not empty"]);
    assert_eq!(std::fs::read(server.data.join("identity.json")).expect("an identity"), identity);
    // The server lost acknowledged entries, and is the only member. There is no cluster that it
    // could rejoin.
    let fence = server.data.join("fenced.json");
    std::fs::write(&fence, r#"{"node_id":1,"cause":"S1 lost log entries","peers":[]}"#)
        .expect("the fence can be written");
    let run = serve(&server, &["--join", "127.0.0.1:1"]).await.expect(4);
    let command = format!("quorate server --name S1 --data {path} --listen {}", server.listen.address());
    run.complains(&["is fenced: S1 lost log entries", &command, "--join 127.0.0.1:1 --rejoin", "set-aside"]);
    refuses_with(4, &server, &["--rejoin"], &["S1 lost log entries", "cannot rejoin", "--join", "keep"])
        .await;
    // The other members lost entries that this server has. Only a person can decide, so the
    // directory stays in its place.
    std::fs::write(&fence, r#"{"node_id":1,"cause":"entry 7 is here","only_copy":true}"#)
        .expect("the fence can be written");
    let texts =
        ["entry 7 is here", "only copy", &format!("cp -a {path}"), "fenced.json", "quorate cluster log"];
    refuses_with(8, &server, &["--join", "127.0.0.1:1", "--rejoin"], &texts).await;
    assert!(fence.exists() && server.data.join("log").exists(), "the data stays where it is");
    remove_file(&fence).expect("removed");
    // The directory of another server.
    let mut other = Server::new("S2", dir.path());
    other.data = server.data.clone();
    refuses(&other, &[], &["belongs to server S1", "--name S1"]).await;
    // A directory in use.
    server.serve("", &[]);
    wait_alive(&server).await;
    let mut twin = Server::new("S1", dir.path());
    twin.data = server.data.clone();
    refuses(&twin, &[], &[&format!("in use by another process (pid {})", server.pid())]).await;
    // A port in use.
    let mut neighbour = Server::new("S3", dir.path());
    std::mem::swap(&mut neighbour.listen, &mut twin.listen);
    let listener = std::net::TcpListener::bind(neighbour.listen.address()).expect("our own port");
    refuses(&neighbour, &["--join", "127.0.0.1:1"], &["cannot listen on", &neighbour.listen.address()]).await;
    drop(listener);
    assert!(server.ended().is_none(), "the running server is not affected");
    server.kill9();
    // A part of the directory is missing.
    for part in ["log", "state", "log-mark"] {
        let (there, away) = (server.data.join(part), dir.path().join("away"));
        rename(&there, &away).expect("moved away");
        let texts = ["part of the directory is lost", part, "--join 127.0.0.1:1 --rejoin"];
        refuses_with(4, &server, &["--join", "127.0.0.1:1"], &texts).await;
        rename(&away, &there).expect("moved back");
    }
    // A changed `identity.json`.
    let text = String::from_utf8(identity.clone()).expect("JSON").replace("\"node_id\": 1", "\"node_id\": 2");
    assert_ne!(text.as_bytes(), identity, "{text}");
    std::fs::write(server.data.join("identity.json"), text).expect("an identity");
    refuses_with(6, &server, &[], &["identity.json is damaged", "rejoin"]).await;
    // Without `identity.json`, the owner of the log and the state is unknown. The directory is not
    // treated as empty.
    remove_file(server.data.join("identity.json")).expect("removed");
    for words in [&[][..], &["--join", "127.0.0.1:1"]] {
        refuses(&server, words, &[&path, "log, state", "identity.json is missing", "put it back", "--join"])
            .await;
    }
    quorate(init()).await.expect(1).complains(&["identity.json is missing"]);
    std::fs::write(server.data.join("identity.json"), identity).expect("an identity");
    // The path is a file, or a directory that cannot be written to.
    let mut filed = Server::new("S4", dir.path());
    filed.data = server.data.join("identity.json");
    refuses(&filed, &["--join", "127.0.0.1:1"], &["identity.json is a file, not a directory"]).await;
    filed.data = "/sys/kernel".into();
    refuses(&filed, &["--join", "127.0.0.1:1"], &["/sys/kernel"]).await;
    // None of these attempts changed the directory.
    server.serve("", &[]);
    wait_alive(&server).await;
}

/// What happens to the directory of a running server, and a part of the error that the server logs.
type Loss = (&'static str, fn(&Path) -> std::io::Result<()>, &'static str);

const LOSSES: [Loss; 10] = [
    ("the directory is deleted", |dir| remove_dir_all(dir), "was deleted"),
    ("the directory is renamed", |dir| rename(dir, dir.with_extension("old")), "was deleted or renamed"),
    ("the directory is replaced by a copy", replace_by_copy, "was replaced by another one"),
    ("log/ is deleted", |dir| remove_dir_all(dir.join("log")), "/log was deleted"),
    ("a file of the log is deleted", |dir| remove_file(first_of(&dir.join("log"), "0")?), ".wal"),
    ("the log's mark is deleted", |dir| remove_file(dir.join("log-mark")), "/log-mark was deleted"),
    ("the tables are deleted", |dir| remove_dir_all(dir.join("state").canonicalize()?), "/state"),
    ("the link to the tables is deleted", |dir| remove_file(dir.join("state")), "/state was deleted"),
    ("a slab is deleted", |dir| remove_file(first_of(&dir.join("state/slabs"), "")?), "/slabs/"),
    ("identity.json is deleted", |dir| remove_file(dir.join("identity.json")), "identity.json was deleted"),
];

fn replace_by_copy(dir: &Path) -> std::io::Result<()> {
    let old = dir.with_extension("old");
    rename(dir, &old)?;
    let copied = cli::command("cp").arg("-a").args([&old, dir]).status()?;
    if copied.success() { Ok(()) } else { Err(std::io::Error::other("cp -a failed")) }
}

/// The first file in `dir` whose name begins with `prefix`.
fn first_of(dir: &Path, prefix: &str) -> std::io::Result<PathBuf> {
    let files = std::fs::read_dir(dir)?.flatten();
    let named = files.filter(|file| file.file_name().to_string_lossy().starts_with(prefix));
    named.map(|file| file.path()).min().ok_or_else(|| std::io::ErrorKind::NotFound.into())
}

/// The files stay open after their deletion, so no write fails. The server must stop by itself,
/// because it would otherwise acknowledge commands that are lost after a restart.
#[tokio::test]
async fn a_server_whose_files_are_deleted_stops_and_logs_the_cause() {
    let dir = tempfile::tempdir().expect("a directory");
    let http = Http::new();
    let servers = Vec::from_iter((0..LOSSES.len()).map(|n| Server::new(&format!("S{n}"), dir.path())));
    for server in &servers {
        server.init();
        server.serve("", &[]);
    }
    join_all(servers.iter().zip(LOSSES).map(|(server, loss)| check_loss(&http, server, loss))).await;
}

async fn check_loss(http: &Http, server: &Server, (what, take, said): Loss) {
    wait_alive(server).await;
    // Longer than the interval at which the server checks its files.
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert!(server.ended().is_none(), "{what}: {}", server.tail());
    // The server must not see a loss that is half done.
    server.signal(Signal::STOP);
    take(&server.data).unwrap_or_else(|e| panic!("{what}: {e}"));
    server.signal(Signal::CONT);
    let url = format!("{}/v1/counter/add", server.url());
    // The test keeps writing until the server stops, as a busy client would.
    let status = until(&format!("the server stops after {what}"), async || {
        let _ = http.post(&url, &serde_json::json!({"amount": 1})).await;
        server.ended().ok_or_else(|| server.tail())
    })
    .await;
    assert_eq!(status.code(), Some(7), "{what}: {}", server.tail());
    let log = server.tail();
    assert!(log.contains(said), "{what}: no {said:?} in {log}");
    assert!(log.contains("has stopped acknowledging writes"), "{what}: {log}");
}

/// The files contain users' data, so they must be private. Messages give the full path, because
/// their reader may be in another working directory.
#[tokio::test]
async fn a_servers_files_are_private_and_messages_give_full_paths() {
    use std::os::unix::fs::PermissionsExt as _;
    let dir = tempfile::tempdir().expect("a directory");
    let mut server = Server::new("S1", dir.path());
    server.data = "S1".into();
    let full = dir.path().join("S1");
    for code in [0, 1] {
        let mut init = server.command(&["cluster", "init"]);
        init.args(server.identity()).current_dir(dir.path());
        cli::run(init).await.expect(code).complains(&[&full.display().to_string()]);
    }
    server.data = full.clone();
    server.serve("", &[]);
    wait_alive(&server).await;
    let url = format!("{}/v1/cluster/snapshot", server.url());
    Http::new().post(&url, &serde_json::json!({})).await.expect("an answer");
    let mut seen = 0;
    let mut left = vec![full];
    while let Some(path) = left.pop() {
        let metadata = path.symlink_metadata().expect("its metadata");
        if metadata.is_symlink() {
            continue;
        }
        let mode = metadata.permissions().mode() & 0o777;
        assert_eq!(mode, if metadata.is_dir() { 0o700 } else { 0o600 }, "{}", path.display());
        if metadata.is_dir() {
            left.extend(path.read_dir().expect("a directory").map(|entry| entry.expect("an entry").path()));
        }
        seen += 1;
    }
    assert!(seen > 80, "only {seen} files were checked");
}

async fn wait_alive(server: &Server) {
    let (http, url) = (Http::new(), format!("{}/readyz", server.url()));
    until("the server is ready", async || http.ok(&url).await).await;
}

/// A server that waits to join passes its liveness check, so that no supervisor kills it. It fails
/// its readiness check, so that it receives no requests.
#[tokio::test]
async fn a_server_that_waits_to_join_is_alive_but_not_ready() {
    let dir = tempfile::tempdir().expect("a directory");
    let server = Server::new("S2", dir.path());
    server.serve("127.0.0.1:1", &[]);
    let (http, url) = (Http::new(), server.url());
    until("the server answers", async || http.ok(&format!("{url}/healthz")).await).await;
    let request = |head: &str, body: &str| {
        format!("{head} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{body}", body.len())
    };
    let heads =
        ["GET /readyz", "GET /v1/status", "GET /v1/cluster", "GET /v1/watch", "GET /metrics", "GET /nothing"];
    let mut requests: Vec<String> = heads.iter().map(|head| request(head, "")).collect();
    requests.push(request("POST /v1/counter/add", r#"{"amount":1}"#));
    for request in requests {
        let answer = wire::exchange(&server.listen.address(), request.as_bytes()).await;
        let answer = answer.expect("an answer");
        assert_eq!(answer.status, 503, "{request}: {answer:?}");
        assert_eq!(answer.header("content-type"), Some("application/problem+json"), "{answer:?}");
        let problem = answer.json();
        assert_eq!((&problem["code"], &problem["outcome"]), (&"not_ready".into(), &"not_applied".into()));
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains("joining")), "{problem}");
    }
    // Idle connections must block neither other requests nor SIGTERM.
    let mut silent = Vec::new();
    for _ in 0..100 {
        silent.push(wire::Connection::open(&server.listen.address()).await.expect("a connection"));
    }
    http.ok(&format!("{url}/healthz")).await.expect("still alive");
    server.stop(Signal::TERM).await;
}

/// These errors occur before anything is written.
#[tokio::test]
async fn useless_names_and_addresses_are_usage_errors() {
    let dir = tempfile::tempdir().expect("a directory");
    let data = dir.path().join("d").display().to_string();
    let (listen, peer) = ("127.0.0.1:8001", "127.0.0.1:9001");
    let cases: [(&str, &str, &str, &[&str], &str); 9] = [
        ("", listen, peer, &[], "not a server's name"),
        ("S/1", listen, peer, &[], "not a server's name"),
        ("S1", "8001", peer, &[], "IP:PORT"),
        ("S1", "127.0.0.1", peer, &[], "IP:PORT"),
        ("S1", listen, "127.0.0.1:8001", &[], "choose another port"),
        ("S1", "0.0.0.0:8001", peer, &[], "--advertise"),
        ("S1", listen, "0.0.0.0:9001", &[], "--peer-advertise"),
        ("S1", listen, peer, &["--advertise", "http://0.0.0.0:8001"], "others cannot connect"),
        ("S1", listen, peer, &["--peer-advertise", "http://h:9001"], "HOST:PORT"),
    ];
    for (name, listen, peer, more, text) in cases {
        let flags = ["--name", name, "--data", &data, "--listen", listen, "--peer-listen", peer];
        for command in [&["cluster", "init"][..], &["server"]] {
            quorate([command, &flags, more].concat()).await.expect(2).complains(&[text]);
        }
    }
    let flags = ["--name", "S1", "--data", &data, "--listen", "127.0.0.1:0", "--peer-listen", peer];
    quorate([&["cluster", "init"], &flags[..]].concat()).await.expect(2).complains(&["choose a port"]);
    quorate([&["server"], &flags[..], &["--join", "h"]].concat()).await.expect(2).complains(&["--join"]);
    assert!(!dir.path().join("d").exists(), "something was written");
}

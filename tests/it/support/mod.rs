//! Helpers that only these tests need. Clusters, processes and loads come from `quorate_harness`.

pub(crate) mod bench;
pub(crate) mod front;
pub(crate) mod screen;
pub(crate) mod watched;

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener};
use std::path::{Path, PathBuf};

use quorate_harness::{Cluster, ensure};
use serde_json::Value;

/// The timeout of a client whose first requests must succeed and whose last one must time out. It
/// outlasts several stalls of a busy disk, and is short enough to wait for.
pub(crate) const BRIEF_TIMEOUT: &str = "5s";

/// Waits until the JSON at `url` is as wanted, and returns it.
pub(crate) async fn until_json(cluster: &Cluster, url: &str, wanted: impl Fn(&Value) -> bool) -> Value {
    let probe = async || cluster.http.json(url).await.and_then(|it| ensure(wanted(&it), &it).map(|()| it));
    cluster.until(&format!("{url} answers as expected"), probe).await
}

/// Repeats `POST /v1/PATH` at the server `via` until it succeeds. Returns the reply.
pub(crate) async fn until_applied(cluster: &Cluster, via: &str, path: &str, body: Value) -> Value {
    until_answers(cluster, 200, &format!("{}/v1/{path}", cluster.url(via)), body).await
}

/// Repeats a `POST` until the reply has this status. Returns the reply.
pub(crate) async fn until_answers(cluster: &Cluster, status: u16, url: &str, body: Value) -> Value {
    let attempt = async || {
        let reply = cluster.http.post(url, &body).await?;
        ensure(reply.status == status, &reply).map(|()| reply.json())
    };
    cluster.until(&format!("{url} answers {status}"), attempt).await
}

/// Starts a server that answers every request with `answer`. Returns its address.
pub(crate) fn fake_server(answer: &'static str) -> String {
    greeting_server("", answer)
}

/// As [`fake_server`], but the server speaks first.
pub(crate) fn greeting_server(greeting: &'static str, answer: &'static str) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    let address = listener.local_addr().expect("its address").to_string();
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = listener.accept() {
            std::thread::spawn(move || -> std::io::Result<u64> {
                stream.write_all(greeting.as_bytes())?;
                stream.read_exact(&mut [0])?;
                stream.write_all(answer.as_bytes())?;
                // Closing a connection with unread data could discard the answer.
                stream.shutdown(Shutdown::Write)?;
                std::io::copy(&mut stream, &mut std::io::sink())
            });
        }
    });
    address
}

/// Starts servers, and restarts each with this limit on open files.
pub(crate) async fn with_open_files(servers: usize, files: u32) -> Cluster {
    let mut cluster = Cluster::start(servers).await;
    for name in cluster.names() {
        cluster.kill9(&name);
        cluster.server_mut(&name).limit_files(files);
        cluster.restart(&name).await;
    }
    cluster
}

/// Returns the file with the end of the log in the server's directory `data`, and the position of
/// the end in it. The rest of the file is unused.
pub(crate) fn end_of_log(data: &Path) -> (PathBuf, u64) {
    let files = std::fs::read_dir(data.join("log")).expect("the log's files");
    let files = files.map(|file| file.expect("a file").path());
    let logs = files.filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
    let ends = logs.filter_map(|path| {
        let last = std::fs::read(&path).expect("a file").iter().rposition(|byte| *byte != 0)?;
        Some((path, last as u64 + 1))
    });
    ends.max().expect("a file that is in use")
}

//! Web pages in Chromium that send requests to the ports of a cluster.
//!
//! First, a page of a foreign origin tries everything that a page can do: `fetch` with and without
//! CORS, a form, and an image. Then a page attempts DNS rebinding: its host name now resolves to
//! the server's address, so that the server is part of its origin. To simulate that, the page's
//! server forwards all other requests to the Quorate server. Finally, a page whose origin is
//! allowed by `--allow-origin` uses the API.

use std::os::unix::process::CommandExt as _;
use std::process::{Child, Stdio};

use quorate_harness::{PATIENCE, Signal, cli};
use rustix::process::{Pid, kill_process_group};
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, copy_bidirectional};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use tokio::time::timeout;

use super::Roles;

/// The page of a foreign origin. It attacks every port, and then opens the next page.
const FOREIGN: &str = r#"<!doctype html><title>foreign</title><body><script>
const targets = TARGETS, next = "NEXT";
const wait = ms => new Promise(done => setTimeout(done, ms));
async function send(url, options) {
  try { const answer = await fetch(url, options); return answer.type + " " + answer.status; }
  catch (error) { return "" + error; }
}
function form(url, name, value) {
  const frame = document.createElement("iframe"); frame.name = "f" + Math.random();
  const form = document.createElement("form");
  form.method = "post"; form.enctype = "text/plain"; form.action = url; form.target = frame.name;
  const input = document.createElement("input"); input.name = name; input.value = value;
  form.append(input); document.body.append(frame, form);
  return new Promise(done => { frame.onload = done; form.submit(); setTimeout(done, 3000); });
}
(async () => {
  const seen = [];
  for (const [url, body] of targets) {
    seen.push([url, await send(url, {method: "POST", mode: "no-cors", body})]);
    seen.push([url, await send(url, {method: "POST", headers: {"content-type": "application/json"}, body})]);
    seen.push([url, await send(url, {method: "GET", mode: "no-cors"})]);
    seen.push([url, await send(url, {method: "GET"})]);
    new Image().src = url;
    await form(url, body.slice(0, 9), body.slice(10));
  }
  await fetch("/page/done", {method: "POST", body: JSON.stringify(seen)});
  location = next;
})();
</script>"#;
/// The page after the rebinding. For the browser, the server has the same origin.
const REBOUND: &str = r#"<!doctype html><title>rebound</title><script>
(async () => {
  const add = {method: "POST", headers: {"content-type": "application/json"}, body: '{"name":"web","amount":1}'};
  const answer = await fetch("/v1/counter/add", add);
  const seen = {status: answer.status, body: await answer.json()};
  await fetch("/page/done", {method: "POST", body: JSON.stringify(seen)});
  location = "NEXT";
})();
</script>"#;
/// The page of the allowed origin.
const NAMED: &str = r#"<!doctype html><title>named</title><script>
(async () => {
  const server = "SERVER", seen = {};
  const headers = {"content-type": "application/json"};
  const set = await fetch(server + "/v1/counter/set?ints=string", {method: "POST", headers, body: '{"name":"named","value":9007199254740993}'});
  seen.set = await set.json();
  const refused = await fetch(server + "/v1/counter/add", {method: "POST", headers, body: '{}'});
  seen.refused = [refused.status, (await refused.json()).code];
  const events = new EventSource(server + "/v1/watch?service=counter&topic=named&from=0&events=message");
  seen.event = await new Promise(done => { events.onmessage = event => done(event.data); events.onerror = () => done("error"); });
  events.close();
  await fetch("/page/done", {method: "POST", body: JSON.stringify(seen)});
})().catch(error => fetch("/page/done", {method: "POST", body: JSON.stringify("" + error)}));
</script>"#;

/// Serves `page` under `/page/`, and sends what the page posts to `/page/done` to `done`. Forwards
/// other requests to `behind`.
async fn serve(listener: TcpListener, page: String, behind: Option<String>, done: mpsc::Sender<Value>) {
    while let Ok((stream, _)) = listener.accept().await {
        tokio::spawn(connection(stream, page.clone(), behind.clone(), done.clone()));
    }
}

async fn connection(
    mut stream: TcpStream,
    page: String,
    behind: Option<String>,
    done: mpsc::Sender<Value>,
) -> std::io::Result<()> {
    let mut bytes = Vec::new();
    let (head, length) = loop {
        if stream.read_buf(&mut bytes).await? == 0 {
            return Ok(());
        }
        let text = String::from_utf8_lossy(&bytes).into_owned();
        let Some((head, _)) = text.split_once("\r\n\r\n") else { continue };
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(": ")?;
            name.eq_ignore_ascii_case("content-length").then(|| value.parse::<usize>().ok()).flatten()
        });
        break (head.to_owned(), length.unwrap_or(0));
    };
    let head_length = head.len();
    let whole = head_length + 4 + length;
    while bytes.len() < whole && stream.read_buf(&mut bytes).await? > 0 {}
    let path = head.split(' ').nth(1).unwrap_or_default();
    let body = match (path, behind) {
        ("/page/done", _) => {
            let seen = serde_json::from_slice(&bytes[head.len() + 4..]).unwrap_or_default();
            let _ = done.send(seen).await;
            String::new()
        }
        (path, Some(behind)) if !path.starts_with("/page/") => {
            let mut server = TcpStream::connect(behind).await?;
            // Otherwise the browser would reuse the connection, and its next request would not
            // reach the page's server.
            let head = head.replace("Connection: keep-alive", "Connection: close");
            server.write_all(head.as_bytes()).await?;
            server.write_all(&bytes[head_length..]).await?;
            copy_bidirectional(&mut stream, &mut server).await?;
            return Ok(());
        }
        _ => page,
    };
    let head = format!(
        "HTTP/1.1 200 OK\r\ncontent-type: text/html\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all((head + &body).as_bytes()).await?;
    stream.shutdown().await
}

/// Chromium with its own profile. All its processes are killed when dropped.
struct Chromium {
    child: Child,
    _profile: tempfile::TempDir,
}

impl Chromium {
    fn open(url: &str) -> Self {
        let profile = tempfile::tempdir().expect("a directory");
        let mut command = cli::command("chromium");
        command.args(["--headless", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run"]);
        command.args(["--disable-background-networking", "--disable-component-update", "--disable-sync"]);
        command.args(["--disable-dev-shm-usage", "--host-resolver-rules=MAP evil.example 127.0.0.2"]);
        // Chromium must not look up names or contact other hosts.
        command.arg(format!("--user-data-dir={}", profile.path().display())).arg(url);
        command.env("HOME", profile.path()).process_group(0);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let child = command.spawn().expect("chromium can be run");
        Self { child, _profile: profile }
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        if let Some(group) = Pid::from_raw(self.child.id() as i32) {
            let _ = kill_process_group(group, Signal::KILL);
        }
        let _ = self.child.wait();
    }
}

#[tokio::test]
#[ignore = "needs Chromium"]
async fn pages_in_chromium_have_no_effect_unless_their_origin_is_allowed() {
    let named = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let named_origin = format!("http://{}", named.local_addr().expect("an address"));
    let roles = Roles::start(&["--allow-origin", &named_origin]).await;
    let server = roles.address("server");
    let port = server.rsplit(':').next().expect("a port");
    let rebound =
        TcpListener::bind(format!("127.0.0.2:{port}")).await.expect("the same port of another address");
    let foreign = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let foreign_url = format!("http://{}/page/1", foreign.local_addr().expect("an address"));

    let target =
        |role: &str, path: &str, body: &str| json!([format!("http://{}{path}", roles.address(role)), body]);
    let report = r#"{"lfd":"X","lfd_url":"http://127.0.0.1:1","order":[1,1],"name":"SX","url":"http://127.0.0.1:1","state":"alive","incarnation":1,"held":false}"#;
    let targets = json!([
        target("server", "/v1/counter/add", r#"{"name":"=","amount":1}"#),
        target("server", "/v1/counter/get?name=web", r#"{"name":"=","amount":1}"#),
        target("server", "/v1/cluster/settings", r#"{"target":"=","target-size":"5"}"#),
        target("server", "/v1/cluster/settings", r#"{"target-size":"5"}"#),
        target("LFD", "/v1/stop", "{}"),
        target("LFD", "/v1/hold", "{}"),
        target("GFD", "/v1/report", report),
        target("RM", "/v1/rm", "{}"),
        target("front", "/orders", r#"{"stock":"GameStart","side":"buy","quantity":1}"#),
        [format!("http://{}/", roles.text.address()), "<x, S1, 1, add 777, request>\n"],
    ]);
    let (done, mut seen) = mpsc::channel(4);
    let page = FOREIGN.replace("TARGETS", &targets.to_string());
    let page = page.replace("NEXT", &format!("http://evil.example:{port}/page/2"));
    tokio::spawn(serve(foreign, page, None, done.clone()));
    let page = REBOUND.replace("NEXT", &format!("{named_origin}/page/3"));
    tokio::spawn(serve(rebound, page, Some(server.clone()), done.clone()));
    let page = NAMED.replace("SERVER", &format!("http://{server}"));
    tokio::spawn(serve(named, page, None, done));

    let pid = roles.watched.pids(0);
    let settings = roles.watched.status().await.expect("the cluster")["settings"].clone();
    let _chromium = Chromium::open(&foreign_url);
    let mut next = async || {
        timeout(PATIENCE * 3, seen.recv()).await.expect("the page reports in time").expect("a report")
    };

    let tried = next().await;
    let tried = tried.as_array().expect("what the page tried");
    assert_eq!(tried.len(), 40, "{tried:?}");
    for attempt in tried {
        let text = attempt[1].as_str().unwrap_or_default();
        // The response is hidden from the page, or the request failed. The page can never read a
        // response.
        assert!(text.starts_with("opaque") || text.contains("Failed to fetch"), "{attempt}");
    }
    roles.check_unchanged().await;
    assert_eq!(roles.counter("%3D").await, 0, "a page's request was carried out");
    assert_eq!(roles.counter("default").await, 0, "a line in a page's request was carried out");
    assert_eq!(roles.watched.status().await.expect("the cluster")["settings"], settings);
    assert_eq!(roles.watched.pids(0), pid, "the server was stopped");

    let rebound = next().await;
    assert_eq!(
        (&rebound["status"], &rebound["body"]["code"]),
        (&json!(421), &json!("wrong_host")),
        "{rebound}"
    );
    assert_eq!(roles.counter("web").await, 0);

    let named = next().await;
    assert_eq!(named["set"]["value"], "9007199254740993", "{named}");
    assert_eq!(named["refused"], json!([400, "bad_request"]), "{named}");
    let event = named["event"].as_str().unwrap_or_default();
    assert!(event.starts_with(r#"{"service":"counter","topic":"named""#), "{named}");
    assert_eq!(roles.counter("named").await, 9_007_199_254_740_993);
}

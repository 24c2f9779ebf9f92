//! A stub server for tests. Each test defines its answers, and can read the requests that it has
//! received.

#![allow(clippy::unwrap_used, reason = "a panic here fails the test that uses it")]

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::http::{HeaderMap, Response, StatusCode, Version};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

/// A request that the stub has received: its request line, its headers and its body.
#[derive(Debug, Clone)]
#[allow(missing_docs, reason = "the names of the fields say what they contain")]
pub struct Seen {
    pub method: String,
    pub path: String,
    pub query: String,
    pub session: Option<u64>,
    /// `None` if the header is a list, as for combined commands.
    pub sequence: Option<u64>,
    pub sequences: String,
    pub acked: Option<u64>,
    pub last_event_id: Option<String>,
    pub cluster: Option<String>,
    pub copies: Option<String>,
    pub fence: Option<u64>,
    pub headers: HeaderMap,
    pub is_http2: bool,
    pub body: Value,
}

/// How the stub handles a request.
pub enum Act {
    /// Answers with this status and body.
    Reply(u16, Value),
    /// Answers with status 200 and this body when the sender of the channel is used or dropped.
    Later(tokio::sync::oneshot::Receiver<()>, Value),
    /// Waits for the duration, and then performs the inner act.
    After(Duration, Box<Act>),
    /// Breaks the connection in the middle of the answer.
    Lose,
    /// Never answers.
    Hang,
    /// Streams these events, and then breaks the connection.
    Events(Vec<&'static str>),
    /// Does the same as a server of the cluster with this id, which the answer contains.
    In(&'static str, Box<Act>),
    /// Performs the inner act, and sets this header of the answer to this value.
    With(&'static str, &'static str, Box<Act>),
}

type Script = dyn Fn(&Seen) -> Act + Send + Sync;

struct Inner {
    script: Box<Script>,
    seen: Mutex<Vec<Seen>>,
}

/// A stub server. It runs until it is dropped.
pub struct Stub {
    address: SocketAddr,
    inner: Arc<Inner>,
    serving: JoinHandle<()>,
}

impl Drop for Stub {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

impl Stub {
    /// Starts a server on a free port. `script` decides how it handles each request.
    pub async fn start(script: impl Fn(&Seen) -> Act + Send + Sync + 'static) -> Self {
        Self::start_at(([127, 0, 0, 1], 0).into(), script).await
    }

    /// Starts a server at this address.
    pub async fn start_at(
        address: SocketAddr,
        script: impl Fn(&Seen) -> Act + Send + Sync + 'static,
    ) -> Self {
        let listener = TcpListener::bind(address).await.unwrap();
        let address = listener.local_addr().unwrap();
        let inner = Arc::new(Inner { script: Box::new(script), seen: Mutex::default() });
        let router = Router::new().fallback(answer).with_state(Arc::clone(&inner));
        let serving = tokio::spawn(async move { axum::serve(listener, router).await.unwrap() });
        Self { address, inner, serving }
    }

    /// The server's URL.
    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    /// Returns the received requests whose path contains `part`.
    pub fn seen(&self, part: &str) -> Vec<Seen> {
        let seen = self.inner.seen.lock().unwrap();
        seen.iter().filter(|seen| seen.path.contains(part)).cloned().collect()
    }

    /// Forgets all received requests.
    pub fn forget(&self) {
        self.inner.seen.lock().unwrap().clear();
    }

    /// Waits until the server has received `count` requests whose path contains `part`.
    pub async fn wait_for(&self, part: &str, count: usize) -> Vec<Seen> {
        let deadline = Instant::now() + Duration::from_secs(20);
        loop {
            let seen = self.seen(part);
            if seen.len() >= count {
                return seen;
            }
            assert!(Instant::now() < deadline, "only {} of {count} requests to {part} came", seen.len());
            sleep(Duration::from_millis(2)).await;
        }
    }
}

/// Makes the paused clock of a test (`start_paused = true`) advance in steps of a millisecond.
/// Otherwise it would jump to the next timeout while an answer is still in the kernel.
///
/// The clock advances only while the runtime is idle, so work takes no time, even on a busy
/// machine. The stubs and their clients must run on the test's runtime. A client that sends without
/// a pause stops the clock for ever, unless the stub answers with [`Act::After`].
pub fn steady_clock() {
    const TICK: Duration = Duration::from_millis(1);
    tokio::spawn(async {
        loop {
            sleep(TICK).await;
            // The clock must not run ahead of the kernel, which delivers the data in real time.
            std::thread::sleep(TICK);
        }
    });
}

/// An address at which no process listens. A port that was just freed would not be safe, because
/// another test could get it.
pub fn nobody() -> String {
    "http://127.0.0.1:1".to_owned()
}

/// The usual answers: the server is alive, sessions have the id 17, and commands and queries on
/// counters succeed. Anything else is not found.
pub fn usual(seen: &Seen) -> Act {
    match (seen.method.as_str(), seen.path.as_str()) {
        ("POST", "/v1/sessions") => {
            Act::Reply(201, json!({"session": 17, "next_sequence": 1, "ttl_ms": seen.body["ttl_ms"]}))
        }
        (_, path) if path.starts_with("/v1/sessions/") => Act::Reply(200, json!({})),
        ("POST", path) if path.starts_with("/v1/counter/") => Act::Reply(200, counter_reply(5)),
        ("GET", "/healthz") => Act::Reply(200, json!("ok")),
        ("GET", "/v1/counter/get") => Act::Reply(200, json!({"value": 5, "revision": 40})),
        _ => problem(404, "not_found", "not_applied"),
    }
}

/// The body of the reply to a command on a counter.
pub fn counter_reply(value: i64) -> Value {
    json!({"previous": 0, "value": value, "revision": 41})
}

/// Answers with an error that has this status, code and outcome.
pub fn problem(status: u16, code: &str, outcome: &str) -> Act {
    Act::Reply(status, json!({"code": code, "detail": format!("a test's {code}"), "outcome": outcome}))
}

async fn answer(State(inner): State<Arc<Inner>>, request: Request) -> Response<Body> {
    let (parts, body) = request.into_parts();
    let body = axum::body::to_bytes(body, 1 << 20).await.unwrap();
    let seen = Seen {
        method: parts.method.to_string(),
        path: parts.uri.path().to_owned(),
        query: parts.uri.query().unwrap_or_default().to_owned(),
        session: number(&parts.headers, "quorate-session"),
        sequence: number(&parts.headers, "quorate-sequence"),
        sequences: text(&parts.headers, "quorate-sequence").unwrap_or_default(),
        acked: number(&parts.headers, "quorate-acked"),
        last_event_id: text(&parts.headers, "last-event-id"),
        cluster: text(&parts.headers, "quorate-cluster"),
        copies: text(&parts.headers, "quorate-copies"),
        fence: number(&parts.headers, "quorate-fence"),
        headers: parts.headers,
        is_http2: parts.version == Version::HTTP_2,
        body: serde_json::from_slice(&body).unwrap_or_default(),
    };
    inner.seen.lock().unwrap().push(seen.clone());
    act_out((inner.script)(&seen)).await
}

async fn act_out(act: Act) -> Response<Body> {
    match act {
        Act::In(cluster, act) => Box::pin(act_out(Act::With("quorate-cluster", cluster, act))).await,
        Act::With(header, value, act) => {
            let mut response = Box::pin(act_out(*act)).await;
            response.headers_mut().insert(header, value.parse().unwrap());
            response
        }
        Act::After(delay, act) => {
            sleep(delay).await;
            Box::pin(act_out(*act)).await
        }
        Act::Reply(status, body) => json_response(status, &body),
        Act::Later(released, body) => {
            // A dropped sender releases as well.
            let _ = released.await;
            json_response(200, &body)
        }
        Act::Lose => Response::new(Body::from_stream(broken(vec!["{"]))),
        Act::Hang => std::future::pending().await,
        Act::Events(events) => {
            let mut response = Response::new(Body::from_stream(broken(events)));
            response.headers_mut().insert("content-type", "text/event-stream".parse().unwrap());
            response
        }
    }
}

/// A stream of these chunks, after which the connection breaks.
fn broken(chunks: Vec<&'static str>) -> impl stream::Stream<Item = Result<Bytes, std::io::Error>> {
    let chunks = stream::iter(chunks).map(|chunk| Ok::<_, Infallible>(Bytes::from_static(chunk.as_bytes())));
    chunks.map(|chunk| chunk.map_err(|never| match never {})).chain(stream::once(async {
        // The chunks must arrive before the connection breaks.
        sleep(Duration::from_millis(20)).await;
        Err(std::io::Error::other("broken off by the test"))
    }))
}

fn json_response(status: u16, body: &Value) -> Response<Body> {
    let mut response = Response::new(Body::from(body.to_string()));
    *response.status_mut() = StatusCode::from_u16(status).unwrap();
    response
}

fn number(headers: &HeaderMap, name: &str) -> Option<u64> {
    text(headers, name).and_then(|text| text.parse().ok())
}

fn text(headers: &HeaderMap, name: &str) -> Option<String> {
    headers.get(name).map(|value| value.to_str().unwrap().to_owned())
}

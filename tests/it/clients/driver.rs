//! Starts the programs in `drivers/`, and talks to them.
//!
//! A driver gets its [`Settings`] as JSON in its last argument, and creates one client. Then it reads
//! a [`Request`] from each line of stdin, and prints one line for it: `{"ok": VALUE}`, or
//! `{"error": {"kind": KIND, "code": CODE, "message": TEXT}}`. `KIND` is `refused`, `not_applied` or
//! `unknown`. `CODE` is the service's refusal, or else the problem's code. Any other error ends the
//! driver. A driver never retries by itself.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use serde::Serialize;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use super::state::read;
use crate::example::example;
use crate::support::{Cluster, PATIENCE};

const CLIENTS: &str = "rust,python,python-asyncio,typescript";

/// A client's timeout. The test waits less, so a call that hangs cannot pass as an expected error.
const ENDLESS_MS: u64 = 2 * PATIENCE.as_millis() as u64;
/// The timeout of a call that must time out.
pub(super) const BRIEF_MS: u64 = 2_000;

pub(super) const ADD: Request = Request::Add { timeout_ms: ENDLESS_MS };
pub(super) const GET: Request = Request::Get { timeout_ms: ENDLESS_MS };

/// The arguments of a client.
#[derive(Debug, Clone, Serialize)]
pub(super) struct Settings {
    pub(super) servers: Vec<String>,
    /// The name of the counter and of the lock. [`Drivers::start`] appends that of the client.
    pub(super) name: String,
    pub(super) timeout_ms: u64,
    pub(super) session_ttl_ms: u64,
    pub(super) ca: Option<PathBuf>,
    pub(super) token: Option<String>,
}

impl Settings {
    /// Settings with a single address.
    pub(super) fn at(url: String) -> Self {
        Self {
            servers: vec![url],
            name: String::new(),
            timeout_ms: ENDLESS_MS,
            session_ttl_ms: 60_000,
            ca: None,
            token: None,
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub(super) enum Request {
    /// Adds 1 to the counter, and returns the new value.
    Add { timeout_ms: u64 },
    /// Returns the value of the counter.
    Get { timeout_ms: u64 },
    /// Adds 1 `count` times. Returns all replies as `values`, and the time for them as `seconds`.
    Adds { count: i64, in_flight: usize },
    /// Starts a watch of the counter after a revision.
    Watch { after: u64 },
    /// Returns the value in the next event of the watch.
    Next,
    /// Waits for the lock, and returns its fencing token.
    Lock { ttl_ms: u64 },
    /// Like `Add`, through the lock's client.
    FencedAdd,
    /// Returns whether the client considers its lock lost.
    IsLost,
    /// Waits until the client reports the loss of its lock.
    UntilLost,
    /// Releases the lock.
    Release,
}

#[derive(Debug, Clone, PartialEq)]
pub(super) enum Outcome {
    Ok(Value),
    Refused(String),
    NotApplied,
    Unknown,
}

pub(super) fn ok(value: impl Into<Value>) -> Outcome {
    Outcome::Ok(value.into())
}

pub(super) fn refused(code: &str) -> Outcome {
    Outcome::Refused(code.to_owned())
}

/// The clients to test.
fn clients() -> Vec<String> {
    let clients = std::env::var("QUORATE_TEST_CLIENTS").unwrap_or_else(|_| CLIENTS.to_owned());
    clients.split(',').map(str::to_owned).collect()
}

fn command(client: &str) -> Command {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let script = |interpreter: &str, file: &str| {
        let mut command = Command::new(interpreter);
        command.arg(root.join("tests/it/clients/drivers").join(file));
        command
    };
    let mut command = match client {
        "rust" => Command::new(example("driver")),
        "python" => script("python3", "driver.py"),
        "python-asyncio" => script("python3", "driver_asyncio.py"),
        "typescript" => script("node", "driver.js"),
        _ => panic!("QUORATE_TEST_CLIENTS has {client:?}; the clients are {CLIENTS}"),
    };
    // The tester's settings and saved login are not for these clusters.
    for (key, _) in std::env::vars_os().filter(|(key, _)| key.to_string_lossy().starts_with("QUORATE_")) {
        command.env_remove(key);
    }
    command.env("XDG_CONFIG_HOME", Path::new(env!("CARGO_TARGET_TMPDIR")).join("no-config"));
    let inherited = std::env::var_os("PYTHONPATH");
    let paths = inherited.iter().flat_map(std::env::split_paths);
    let paths = std::env::join_paths([root.join("sdk/python/src")].into_iter().chain(paths));
    command.env("PYTHONPATH", paths.expect("paths without a colon"));
    command
}

/// A process with one client. It is killed when dropped.
pub(super) struct Driver {
    /// The name of its counter and of its lock.
    pub(super) name: String,
    /// The last line that it printed.
    pub(super) said: String,
    /// The replies to all its [`Request::Adds`].
    acknowledged: Vec<i64>,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
    _child: Child,
}

impl Driver {
    fn start(client: &str, settings: &Settings) -> Self {
        let settings = Settings { name: format!("{}{client}", settings.name), ..settings.clone() };
        let mut command = command(client);
        command.arg(serde_json::to_string(&settings).expect("JSON"));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("cannot start the driver of {client}: {error}"));
        Self {
            name: settings.name,
            said: String::new(),
            acknowledged: Vec::new(),
            stdin: child.stdin.take().expect("a pipe"),
            stdout: BufReader::new(child.stdout.take().expect("a pipe")).lines(),
            _child: child,
        }
    }

    async fn send(&mut self, request: Request) {
        let line = serde_json::to_string(&request).expect("JSON") + "\n";
        let written = self.stdin.write_all(line.as_bytes()).await;
        written.unwrap_or_else(|error| panic!("the driver of {} has exited: {error}", self.name));
    }

    async fn outcome(&mut self) -> Outcome {
        self.said = match timeout(PATIENCE, self.stdout.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(_) => panic!("the driver of {} has exited; see its stderr", self.name),
            Err(_) => panic!("{} has not answered within {PATIENCE:?}", self.name),
        };
        let reply: Value = serde_json::from_str(&self.said).unwrap_or_default();
        match (reply.get("ok"), reply["error"]["kind"].as_str()) {
            (Some(value), _) => ok(value.clone()),
            (_, Some("refused")) => refused(reply["error"]["code"].as_str().unwrap_or_default()),
            (_, Some("not_applied")) => Outcome::NotApplied,
            (_, Some("unknown")) => Outcome::Unknown,
            _ => panic!("the driver of {} printed {:?}", self.name, self.said),
        }
    }

    pub(super) async fn call(&mut self, request: Request) -> Outcome {
        self.send(request).await;
        self.outcome().await
    }

    /// Returns the result of a request that must succeed.
    pub(super) async fn value(&mut self, request: Request) -> Value {
        match self.call(request).await {
            Outcome::Ok(value) => value,
            _ => panic!("{request:?} of {} failed: {}", self.name, self.said),
        }
    }

    /// Makes adds that must all succeed, and keeps their replies for [`Drivers::assert_exactly_once`].
    pub(super) async fn adds(&mut self, count: i64, in_flight: usize) {
        let values = self.value(Request::Adds { count, in_flight }).await["values"].take();
        let values: Vec<i64> = serde_json::from_value(values).expect("numbers");
        assert_eq!(values.len() as i64, count, "the replies of {}", self.name);
        self.acknowledged.extend(values);
    }
}

/// The drivers of all clients.
pub(super) struct Drivers {
    pub(super) all: Vec<Driver>,
}

impl Drivers {
    pub(super) fn start(settings: &Settings) -> Self {
        Self::start_many(settings, 1)
    }

    /// Starts several processes for each client, which share its counter.
    pub(super) fn start_many(settings: &Settings, processes: usize) -> Self {
        let start = |client: String| (0..processes).map(move |_| Driver::start(&client, settings));
        Self { all: clients().into_iter().flat_map(start).collect() }
    }

    pub(super) fn names(&self) -> Vec<String> {
        let mut names: Vec<String> = self.all.iter().map(|driver| driver.name.clone()).collect();
        names.dedup();
        names
    }

    /// Sends a request to all drivers, and does not wait for their replies.
    pub(super) async fn send(&mut self, request: Request) {
        for driver in &mut self.all {
            driver.send(request).await;
        }
    }

    /// Asserts the outcome of the request that was sent last. `what` names it in the failure.
    pub(super) async fn expect(&mut self, what: &str, expected: Outcome) {
        let mut wrong = Vec::new();
        for driver in &mut self.all {
            if driver.outcome().await != expected {
                wrong.push(format!("{}: {}", driver.name, driver.said));
            }
        }
        assert!(wrong.is_empty(), "{what}: expected {expected:?}, but got\n{}", wrong.join("\n"));
    }

    /// Sends a request to all drivers at once, and asserts its outcome.
    pub(super) async fn check(&mut self, request: Request, expected: Outcome) {
        self.send(request).await;
        self.expect(&format!("{request:?}"), expected).await;
    }

    /// Asserts that each counter has this value in the cluster.
    pub(super) async fn assert_counters(&self, cluster: &Cluster, expected: i64) {
        for name in self.names() {
            assert_eq!(read(cluster, &name).await, expected, "the counter of {name}");
        }
    }

    /// Asserts that each counter equals the number of acknowledged adds, and that each add got a reply
    /// of its own.
    pub(super) async fn assert_exactly_once(&self, cluster: &Cluster) {
        for name in self.names() {
            let drivers = self.all.iter().filter(|driver| driver.name == name);
            let mut values: Vec<i64> = drivers.flat_map(|driver| &driver.acknowledged).copied().collect();
            assert_eq!(read(cluster, &name).await, values.len() as i64, "the counter and the adds of {name}");
            values.sort_unstable();
            let wrong = values.into_iter().zip(1..).find(|(value, expected)| value != expected);
            assert_eq!(wrong, None, "the replies of {name} skip or repeat a value");
        }
    }
}

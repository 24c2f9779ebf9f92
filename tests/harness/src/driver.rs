//! Starts the programs in `tests/it/clients/drivers/`, and talks to them.
//!
//! A driver gets its [`Settings`] as JSON in its last argument, and creates one client. Then it reads
//! a [`Request`] from each line of stdin, and prints one line for it: `{"ok": VALUE}`, or
//! `{"error": {"kind": KIND, "code": CODE, "message": TEXT}}`. `KIND` is `refused`, `not_applied` or
//! `unknown`. `CODE` is the service's refusal, or else the problem's code. Any other error ends the
//! driver. A driver never retries by itself.

use std::ffi::OsStr;
use std::fs::File;
use std::path::PathBuf;
use std::process::Stdio;

use serde::{Deserialize, Serialize};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, Lines};
use tokio::process::{Child, ChildStdin, ChildStdout, Command};
use tokio::time::timeout;

use crate::{PATIENCE, cli, example, root};

pub const CLIENTS: &str = "rust,python,python-asyncio,typescript";

/// A client's timeout. The test waits less, so a call that hangs cannot pass as an expected error.
const ENDLESS_MS: u64 = 2 * PATIENCE.as_millis() as u64;
/// The timeout of a call that must time out.
pub const BRIEF_MS: u64 = 2_000;

pub const ADD: Request = Request::Add { timeout_ms: ENDLESS_MS };
pub const GET: Request = Request::Get { timeout_ms: ENDLESS_MS };

/// The arguments of a client.
#[derive(Debug, Clone, Serialize)]
pub struct Settings {
    pub servers: Vec<String>,
    /// The name of the counter, the lock and the queue. [`Driver::start`] appends that of the client.
    pub name: String,
    /// `None` keeps the client's default.
    pub timeout_ms: Option<u64>,
    pub session_ttl_ms: u64,
    pub ca: Option<PathBuf>,
    pub token: Option<String>,
    pub token_file: Option<PathBuf>,
    pub discover: bool,
    /// A library for `LD_PRELOAD`.
    #[serde(skip)]
    pub preload: Option<String>,
    /// Further variables of the environment.
    #[serde(skip)]
    pub variables: Vec<(String, String)>,
    /// The directory in which stderr becomes `NAME.log`.
    #[serde(skip)]
    pub logs: Option<PathBuf>,
}

impl Settings {
    /// Settings with a single address.
    pub fn at(url: String) -> Self {
        Self {
            servers: vec![url],
            name: String::new(),
            timeout_ms: Some(ENDLESS_MS),
            session_ttl_ms: 60_000,
            ca: None,
            token: None,
            token_file: None,
            discover: true,
            preload: None,
            variables: Vec::new(),
            logs: None,
        }
    }
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(tag = "op", rename_all = "snake_case")]
pub enum Request {
    /// Adds 1 to the counter, and returns the new value.
    Add { timeout_ms: u64 },
    /// Returns the value of the counter.
    Get { timeout_ms: u64 },
    /// Adds 1 while gets are in flight, and then gets twice at once. Returns the lowest of the last three values.
    /// Only for the TypeScript client, which combines gets.
    AddAmongGets { timeout_ms: u64 },
    /// Adds 1 `count` times. Returns all replies as `values`, and the time for them as `seconds`.
    Adds { count: i64, in_flight: usize },
    /// Adds 1 and then `amount` in one atomic batch, and returns the values of both replies.
    Atomic { amount: i64 },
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
    /// Takes the lock `NAME-inner` through the lock's client. Then like `Add`, through the inner lock's client.
    NestedAdd,
    /// Holds something for one block, as `with` does. With `lose`, the block first ends it by force.
    Block { held: Held, lose: bool },
    /// Like `Add`, with a fence that the client gets as text, as from `QUORATE_FENCE`.
    AddWithFence { token: u64 },
    /// Keeps a lease alive, sets the counter `NAME-leased` to 1 with it, and returns its id.
    Lease { ttl_ms: u64 },
    /// Revokes the lease.
    Revoke,
    /// Returns the name and the value of each counter that begins with `many/`.
    List,
    /// Returns the values of the counters `many/0`, `many/1`, …
    GetMany { count: usize },
    /// Uses the keys under `NAME/` through `kv`: alone, with conditions, and in a pipeline. Uses the revisions of
    /// `NAME-revised`. Returns all results, as `kinds` and `revisions`.
    Keys,
    /// Sets the key `NAME` through the lock's client.
    FencedSet,
    /// Follows the keys under `config/`.
    Follow,
    /// Returns the next changes of those keys.
    NextChanges,
    /// Like `Follow`, with a limit on the silence.
    FollowWithin { max_silence_ms: u64 },
    /// Returns the age of the follower's state, in milliseconds.
    FollowAge,
    /// Mirrors the keys under `config/`.
    Mirror { max_silence_ms: u64 },
    /// Returns all keys of the mirror.
    Mirrored,
    /// Waits for the key `config/flag`. Returns its entry, "deleted", or null.
    WaitForKey { after: u64, timeout_ms: u64 },
    /// Lists the keys under `config/`, and returns the sum of their values.
    Sum,
    /// Deletes the keys under `NAME/`, and returns their number.
    DeletePrefix,
    /// Limits the queue, submits a job `fail` at most once, and runs a yearly schedule of a job `slot`. Returns
    /// both ids.
    SubmitSpecial,
    /// Returns the ids of the queue's dead letters.
    Dead,
    /// Returns whether a token is held, with a long poll.
    PollHeld { token: u64, wait_ms: u64 },
    /// Returns `writable` of the cluster's health.
    IsWritable,
    /// Takes a token from a generous rate limit, and waits up to a minute.
    Take,
    /// Starts a worker, whose handler returns the payload. With `hold`, it first waits for `Finish`.
    /// With `fail` and `final`, it fails with "out of paper", for this attempt or for good. With `crash`, it
    /// does the worst that its language can. With `later`, it postpones its job once. With `count`, it adds 1
    /// to the counter with its completion. With a path, it blocks its thread until that file exists. With
    /// `slot`, it postpones its job once, and then returns its slot in milliseconds and its postponements. With
    /// `long`, it returns 65,537 bytes. With `binary`, it returns bytes that are not UTF-8, if its language can.
    /// With `resume …`, it records that text as its progress and fails, and then returns its last progress.
    Work { lease_ms: u64 },
    /// Like `Work`, with a long lease and several jobs at once.
    Pool { concurrency: u32, job_timeout_ms: u64 },
    /// Runs a worker with several jobs at once, and stops it as SIGTERM does, this long after its first job began.
    WorkBriefly { stop_after_ms: u64 },
    /// In a pipeline with the idempotency key `NAME`, adds `amount` to the counter, up to 10, and enqueues a
    /// unique job. Returns the new value, the job's id, and whether it was created.
    Checkout { amount: i64 },
    /// Schedules a job `count` for each second, and returns the names of the queue's schedules.
    Schedule,
    /// Lets held jobs end, and returns how often the handler was called.
    Finish,
    /// Waits for the end of a job, and returns its state, its attempts and its result.
    WaitForJob { job: u64 },
    /// Starts each [`Wait`] with a client of its own, so that none learns of a fault from another.
    BeginWaits { job: u64 },
    /// Returns the waits that have got what they waited for.
    EndedWaits,
    /// Lets a new client add, watch and take the lock. Closes it, but keeps it from being collected.
    UseAndClose,
    /// Starts reads, and cancels each within milliseconds. A blocking client gets Ctrl-C.
    CancelReads { count: u64 },
    /// Waits for the lock, for a leader and for an event, and cancels each wait after this time.
    CancelWaits { after_ms: u64 },
}

/// What a block can hold.
#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Held {
    Lock,
    Leadership,
    Lease,
}

/// A wait at a server. Its counter, lock or queue is `NAME-awaited`, and leases last ten minutes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Wait {
    /// For the counter's first event.
    Watch,
    Lock,
    /// For a leader of the election `NAME-awaited-leader`.
    Leader,
    /// The same, with the caller's own long polls.
    Poll,
    /// For the end of the job.
    Job,
    /// An idle worker waits for its first job.
    Worker,
}

impl Wait {
    pub const ALL: &[Self] = &[Self::Watch, Self::Lock, Self::Leader, Self::Poll, Self::Job, Self::Worker];
}

#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    Ok(Value),
    Refused(String),
    NotApplied,
    Unknown,
}

pub fn ok(value: impl Into<Value>) -> Outcome {
    Outcome::Ok(value.into())
}

pub fn refused(code: &str) -> Outcome {
    Outcome::Refused(code.to_owned())
}

/// The checkout whose clients are tested, unless it is this one.
fn other_checkout() -> Option<PathBuf> {
    std::env::var_os("QUORATE_TEST_CHECKOUT").map(|dir| std::fs::canonicalize(dir).expect("a checkout"))
}

/// The command for a client's driver, without its settings.
pub fn command(client: &str) -> Command {
    let (interpreter, file) = match client {
        "rust" => {
            let other = other_checkout().map(|dir| dir.join("target/debug/examples/driver"));
            return tool(other.unwrap_or_else(|| example("driver")));
        }
        "python" => ("python3", "driver.py"),
        "python-asyncio" => ("python3", "driver_asyncio.py"),
        "typescript" => ("node", "driver.js"),
        _ => panic!("QUORATE_TEST_CLIENTS has {client:?}; the clients are {CLIENTS}"),
    };
    let mut command = tool(interpreter);
    command.arg(root().join("tests/it/clients/drivers").join(file));
    command
}

/// A program that finds the checkout's packages, but not the tester's saved login.
fn tool(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::from(cli::command(program));
    let checkout = other_checkout().unwrap_or_else(|| root().to_owned());
    command.env("TYPESCRIPT_CLIENT", checkout.join("sdk/typescript/dist/node/index.js"));
    let own = ["sdk/python/src", "target/tools/modules"].map(|dir| checkout.join(dir).into_os_string());
    let paths = Vec::from_iter(own.into_iter().chain(std::env::var_os("PYTHONPATH")));
    command.env("PYTHONPATH", paths.join(OsStr::new(":")));
    command.env("XDG_CONFIG_HOME", root().join("target/no-config"));
    command
}

/// Returns what a client's driver needs, if this machine lacks it.
pub async fn missing(client: &str) -> Option<&'static str> {
    let (program, words, need) = match client {
        "python" | "python-asyncio" => ("python3", ["-c", "import quorate"], "Python and pip"),
        "typescript" => ("node", ["--check", "sdk/typescript/dist/node/index.js"], "Node and npm"),
        _ => return None,
    };
    let output = tool(program).args(words).current_dir(root()).output().await;
    (!output.is_ok_and(|output| output.status.success())).then_some(need)
}

/// A process with one client. It is killed when dropped.
pub struct Driver {
    /// The name of its counter and of its lock.
    pub name: String,
    /// The last line that it printed.
    pub said: String,
    /// The replies to all its [`Request::Adds`].
    pub acknowledged: Vec<i64>,
    asked: Option<Request>,
    stdin: ChildStdin,
    stdout: Lines<BufReader<ChildStdout>>,
    child: Child,
}

impl Driver {
    pub fn start(client: &str, settings: &Settings) -> Self {
        let settings = Settings { name: format!("{}{client}", settings.name), ..settings.clone() };
        let mut command = command(client);
        command.arg(serde_json::to_string(&settings).expect("JSON"));
        command.envs(settings.preload.iter().map(|library| ("LD_PRELOAD", library)));
        command.envs(settings.variables);
        if let Some(dir) = &settings.logs {
            command.stderr(File::create(dir.join(format!("{}.log", settings.name))).expect("a log"));
        }
        // Ctrl-C must not reach it. It ends with its input.
        command.process_group(0);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true).spawn();
        let mut child = child.unwrap_or_else(|error| panic!("cannot start the driver of {client}: {error}"));
        Self {
            name: settings.name,
            said: String::new(),
            acknowledged: Vec::new(),
            asked: None,
            stdin: child.stdin.take().expect("a pipe"),
            stdout: BufReader::new(child.stdout.take().expect("a pipe")).lines(),
            child,
        }
    }

    pub fn pid(&self) -> u32 {
        self.child.id().expect("the driver runs")
    }

    pub async fn send(&mut self, request: Request) {
        self.asked = Some(request);
        let line = serde_json::to_string(&request).expect("JSON") + "\n";
        let written = self.stdin.write_all(line.as_bytes()).await;
        written.unwrap_or_else(|error| panic!("the driver of {} has exited: {error}", self.name));
    }

    pub async fn outcome(&mut self) -> Outcome {
        self.said = match timeout(PATIENCE, self.stdout.next_line()).await {
            Ok(Ok(Some(line))) => line,
            Ok(_) => panic!("the driver of {} has exited; see its stderr", self.name),
            Err(_) => panic!("{} has not answered {:?} within {PATIENCE:?}", self.name, self.asked),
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

    pub async fn call(&mut self, request: Request) -> Outcome {
        self.send(request).await;
        self.outcome().await
    }

    /// Returns the result of a request that must succeed.
    pub async fn value(&mut self, request: Request) -> Value {
        match self.call(request).await {
            Outcome::Ok(value) => value,
            _ => panic!("{request:?} of {} failed: {}", self.name, self.said),
        }
    }

    /// Makes adds that must all succeed, and keeps their replies.
    pub async fn adds(&mut self, count: i64, in_flight: usize) {
        let values = self.value(Request::Adds { count, in_flight }).await["values"].take();
        let values: Vec<i64> = serde_json::from_value(values).expect("numbers");
        assert_eq!(values.len() as i64, count, "the replies of {}", self.name);
        self.acknowledged.extend(values);
    }
}

//! Golden files of what others rely on: the responses of the HTTP APIs, and the exit codes.
//! `tests/linked/disk.rs` pins the bytes on disk.
//!
//! After an intended change, run `UPDATE_GOLDENFILES=1 scripts/test.sh it::pins` and review the
//! diff.
//!
//! A script in `golden/` has these commands:
//!
//! ```text
//! METHOD [NAME]/PATH [HEADER:VALUE …] [JSON]   sends a request to S1, or to the process NAME
//! until TEXT METHOD …                          repeats a request until the answer contains TEXT
//! repeat N METHOD …                            sends a request N times, and shows the statuses
//! events N GET [NAME]/PATH                     shows the first N events of a stream
//! terminate POST /PATH JSON                    sends S1 SIGTERM between a request's head and body
//! servers N [FLAG …]                           replaces the cluster by N servers with these flags
//! secured                                      replaces it by S1 in a secured cluster
//! program NAME                                 replaces it by S1 of this example program
//! detectors                                    replaces it by S1 under LFD1, GFD and RM
//! front                                        starts the exchange's front end, FRONT
//! kill NAME, pause NAME                        sends a server SIGKILL or SIGSTOP
//! block PATH                                   creates an empty file in the directory of S1
//! quorate COMMAND …                            runs the command line
//! ```
//!
//! In a HEADER, + stands for a space. A secured server gets the administrator's token, unless the
//! request has a header `Authorization`.
//!
//! The process PEER is the port of S1 for other servers, and PLAIN is S1 without TLS. `$field` or
//! `$outer.field` is replaced by the value of that field in the latest response that has it, `$tmp`
//! by an empty directory, and `[3*ITEM]` by a list of three ITEMs.
//!
//! `api/src/tests.rs` reads the requests and responses in these scripts, too.

use std::collections::BTreeSet;
use std::error::Error;
use std::sync::LazyLock;
use std::time::Instant;

use quorate_harness::cli::quorate;
use quorate_harness::http::{Answer, Request};
use quorate_harness::wire::Connection;
use quorate_harness::{Cluster, PATIENCE, POLL, Setup, Signal, example, until};
use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;
use test_each_file::test_each_path;
use tokio::runtime::{Builder, Runtime};

use crate::support::front::Front;
use crate::support::watched::Watched;

test_each_path! { in "tests/it/pins/golden" as golden => run }

fn run(path: &std::path::Path) {
    goldenscript::run(&mut Runner::new(), path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
}

/// The servers under test, and the JSON of all responses.
struct Runner {
    runtime: Runtime,
    cluster: Cluster,
    /// If set, requests go to this cluster instead.
    watched: Option<Watched>,
    front: Option<Front>,
    seen: Vec<Value>,
    _tmp: TempDir,
}

impl Runner {
    fn new() -> Self {
        let runtime = Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let cluster = runtime.block_on(Cluster::start(1));
        let tmp = TempDir::new().expect("a directory");
        let seen = vec![json!({ "tmp": tmp.path() })];
        Self { runtime, cluster, watched: None, front: None, seen, _tmp: tmp }
    }
}

impl goldenscript::Runner for Runner {
    type Command = goldenscript::Command;

    fn run(
        &mut self,
        command: &goldenscript::Command,
        _: &goldenscript::Context,
    ) -> Result<String, Box<dyn Error>> {
        let line = self.recall(&command.name)?;
        let (word, rest) = line.split_once(' ').unwrap_or((&line, ""));
        let output = match word {
            "quorate" => self.runtime.block_on(self.command_line(rest)),
            "servers" => {
                let (servers, flags) = rest.split_once(' ').unwrap_or((rest, ""));
                let flags = flags.split_whitespace().map(str::to_owned).collect();
                let setup = Setup { servers: servers.parse()?, flags, ..Setup::default() };
                self.cluster = self.runtime.block_on(Cluster::with(setup));
                String::new()
            }
            "secured" => {
                let setup = Setup { secured: true, ..Setup::bare(1) };
                self.cluster = self.runtime.block_on(Cluster::with(setup));
                String::new()
            }
            "program" => {
                let setup = Setup { program: Some(example(rest)), ..Setup::bare(1) };
                self.cluster = self.runtime.block_on(Cluster::with(setup));
                String::new()
            }
            "detectors" => {
                let watched = self.runtime.block_on(async {
                    let watched = Watched::start_managed(1).await;
                    until("the manager answers", async || watched.manager().await).await;
                    watched
                });
                self.watched = Some(watched);
                String::new()
            }
            "front" => {
                self.front = Some(self.runtime.block_on(Front::start(&self.cluster, &[])));
                String::new()
            }
            "kill" => {
                self.cluster.kill9(rest);
                String::new()
            }
            "pause" => {
                self.cluster.pause(rest);
                String::new()
            }
            "block" => {
                std::fs::write(self.cluster.server("S1").data.join(rest), "")?;
                String::new()
            }
            "until" => self.until(rest)?,
            "repeat" => self.repeat(rest)?,
            "events" => self.runtime.block_on(self.events(rest))?,
            "terminate" => self.runtime.block_on(self.terminate(rest))?,
            _ => shown(&self.answer(&line)?),
        };
        Ok(without_random_parts(&output))
    }
}

impl Runner {
    /// Replaces each `$field` by the field's value in the latest response that has it.
    fn recall(&self, line: &str) -> Result<String, Box<dyn Error>> {
        let Some((before, rest)) = line.split_once('$') else { return Ok(line.to_owned()) };
        let end = rest.find(|c: char| !(c.is_alphanumeric() || c == '_' || c == '.')).unwrap_or(rest.len());
        let (field, after) = rest.split_at(end);
        let pointer = format!("/{}", field.replace('.', "/"));
        let found = self.seen.iter().rev().find_map(|answer| answer.pointer(&pointer));
        let found = found.ok_or_else(|| format!("no answer has {field}"))?;
        let text = found.as_str().map_or_else(|| found.to_string(), str::to_owned);
        Ok(format!("{before}{text}{}", self.recall(after)?))
    }

    /// Sends a request: `METHOD [NAME]/PATH [HEADER:VALUE …] [JSON]`.
    fn answer(&mut self, request: &str) -> Result<Answer, Box<dyn Error>> {
        let (head, body) = match request.find(['{', '[']) {
            Some(at) => request.split_at(at),
            None => (request, ""),
        };
        let mut words = head.split_whitespace();
        let method = words.next().ok_or("METHOD PATH")?;
        let (name, path) = words.next().and_then(|word| word.split_once('/')).ok_or("METHOD PATH")?;
        let mut request = Request::new(method, &format!("{}/{path}", self.url(name)));
        for (name, value) in words.filter_map(|word| word.split_once(':')) {
            request = request.header(name, &value.replace('+', " "));
        }
        let answer = self.runtime.block_on(self.cluster.http.raw(&request.text(&repeated(body)?)));
        self.seen.extend(serde_json::from_str::<Value>(&answer.body).ok());
        Ok(answer)
    }

    fn url(&self, name: &str) -> String {
        match (name, &self.watched) {
            ("FRONT", _) => self.front.as_ref().expect("`front` starts it").url.clone(),
            ("PEER", _) => format!("http://{}", self.cluster.server("S1").peer.address()),
            ("PLAIN", _) => format!("http://{}", self.cluster.server("S1").listen.address()),
            ("", None) => self.cluster.url("S1"),
            (_, None) => self.cluster.url(name),
            ("GFD", Some(watched)) => watched.gfd.url(),
            ("LFD1", Some(watched)) => watched.lfds[0].url(),
            ("RM", Some(watched)) => watched.rm.url(),
            (_, Some(watched)) => watched.server(0).url(),
        }
    }

    /// Repeats a request until the response contains a text: `TEXT METHOD …`.
    fn until(&mut self, rest: &str) -> Result<String, Box<dyn Error>> {
        let (text, request) = rest.split_once(' ').ok_or("until TEXT METHOD …")?;
        let deadline = Instant::now() + PATIENCE;
        loop {
            let answer = shown(&self.answer(request)?);
            if without_random_parts(&answer).contains(text) {
                return Ok(answer);
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "no response contained {text} within {PATIENCE:?}. Last response: {answer}"
                )
                .into());
            }
            std::thread::sleep(POLL);
        }
    }

    /// Sends a request several times and returns the statuses: `N METHOD …`.
    fn repeat(&mut self, rest: &str) -> Result<String, Box<dyn Error>> {
        let (times, request) = rest.split_once(' ').ok_or("repeat N METHOD …")?;
        let mut statuses = BTreeSet::new();
        for _ in 0..times.parse()? {
            statuses.insert(self.answer(request)?.status);
        }
        Ok(format!("{statuses:?}"))
    }

    /// Returns the first events of a stream, without the blank lines between them:
    /// `N GET [NAME]/PATH`.
    async fn events(&self, rest: &str) -> Result<String, Box<dyn Error>> {
        const USAGE: &str = "events N GET [NAME]/PATH";
        let (count, target) = rest.split_once(" GET ").ok_or(USAGE)?;
        let (count, (name, path)) = (count.parse::<usize>()?, target.split_once('/').ok_or(USAGE)?);
        let mut stream = self.cluster.http.stream(&format!("{}/{path}", self.url(name)), None).await?;
        let status = stream.status().as_u16();
        let content_type =
            stream.headers().get("content-type").ok_or("no content type")?.to_str()?.to_owned();
        let mut text = String::new();
        while text.matches("\n\n").count() < count {
            let chunk = stream.chunk().await?.ok_or_else(|| format!("the stream ended after {text:?}"))?;
            text += &String::from_utf8_lossy(&chunk);
        }
        let events: Vec<&str> = text.split("\n\n").take(count).collect();
        Ok(format!("{status} {content_type}\n{}", events.join("\n")))
    }

    /// Sends S1 SIGTERM while it is reading a request, and returns the response: `POST /PATH JSON`.
    async fn terminate(&self, request: &str) -> Result<String, Box<dyn Error>> {
        let (head, body) = request.rsplit_once(' ').ok_or("terminate POST /PATH JSON")?;
        let server = self.cluster.server("S1");
        let address = server.listen.address();
        let mut connection = Connection::open(&address).await?;
        let length = body.len();
        let head = format!(
            "{head} HTTP/1.1\r\nhost: {address}\r\nexpect: 100-continue\r\ncontent-length: {length}\r\n\r\n"
        );
        connection.send(head.as_bytes()).await?;
        // The server answers `100 Continue` when it begins to read the body. A connection without a
        // request in progress would be closed.
        connection.head().await?;
        server.signal(Signal::TERM);
        let is_logged =
            async || if server.log().contains("shutting down") { Ok(()) } else { Err(server.tail()) };
        self.cluster.until("S1 is shutting down", is_logged).await;
        connection.send(body.as_bytes()).await?;
        let answer = connection.answer().await?;
        let content_type = answer.header("content-type").unwrap_or_default();
        Ok(format!("{} {content_type}\n{}", answer.status, answer.body))
    }

    async fn command_line(&self, words: &str) -> String {
        let url = self.cluster.url("S1");
        let run = quorate(words.split_whitespace().map(|word| word.replace("URL", &url))).await;
        format!("exit {}\n{}{}", run.code, run.stdout, run.stderr)
    }
}

fn shown(answer: &Answer) -> String {
    format!("{} {}\n{}", answer.status, answer.content_type(), answer.body)
}

/// Expands `[3*x]` to `[x,x,x]`.
fn repeated(body: &str) -> Result<String, Box<dyn Error>> {
    let list = body.strip_prefix('[').and_then(|list| list.strip_suffix(']')?.split_once('*'));
    let Some((count, item)) = list else { return Ok(body.to_owned()) };
    Ok(format!("[{}]", vec![item; count.parse()?].join(",")))
}

/// Replaces everything that differs from run to run: addresses, hashes, times and random numbers.
fn without_random_parts(text: &str) -> String {
    static RANDOM_PARTS: LazyLock<[(Regex, &str); 14]> = LazyLock::new(|| {
        [
            (r"127\.0\.0\.1:\d{4,5}", "ADDRESS"),
            (r"\b[0-9a-f]{32}\b", "HASH"),
            (r#""authority":"[0-9a-f]{64}""#, r#""authority":_"#),
            (r#""election_timeout_ms":\d+,"last_log_term""#, r#""election_timeout_ms":_,"last_log_term""#),
            (r#""to":"/[^"]*""#, r#""to":"DIR""#),
            (
                concat!(
                    r#"("(?:pid|version|build|location|age_ms|fsync_p99_us|inodes_free|descriptors_free"#,
                    r#"|round_trip_us|clock_offset_ms|file|bytes|time_ms|silent_ms|uptime_secs|flushed|dirty_bytes|log_bytes"#,
                    r#"|disk_free|last_log|committed|applied|heartbeats|gfd_silent_ms|steady_ms|since_ms"#,
                    r#"|(?:data_)?memory_(?:limit_)?bytes|view_revision|host|boot|dir|left_ms|hits|misses|pushes|answered|gfd_heartbeat)":)[^,}]+"#
                ),
                "${1}_",
            ),
            (r"\b\d{9,18}\b", "NUMBER"),
            (r"tried (?:once|\d+ times)", "tried N times"),
            (r"\d+ MiB free", "N MiB free"),
            (r#""order":\[[^\]]*\]"#, r#""order":_"#),
            // On a busy machine, a detector can suspect its server at any time.
            (r#""changes":\[(\{"time_ms"[^}]*\})[^\]]*\]"#, r#""changes":[${1}]"#),
            // The number of changes of the view, in its JSON and as the id of its event.
            (r#""revision":\d+,"members""#, r#""revision":_,"members""#),
            (r"(?m)^id: \d+$", "id: _"),
            // Whether the front end has cached a stock depends on the order of a request and an event.
            (r#""pushes":_,"entries":\[[^\]]*\]"#, r#""pushes":_,"entries":_"#),
        ]
        .map(|(pattern, with)| (Regex::new(pattern).expect("a pattern"), with))
    });
    RANDOM_PARTS
        .iter()
        .fold(text.to_owned(), |text, (pattern, with)| pattern.replace_all(&text, *with).into_owned())
}

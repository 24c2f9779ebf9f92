//! The types of this crate can read every response in the golden scripts of `tests/it/pins`, and
//! write it again without a change. The scripts contain every error code.

use std::any::type_name;
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::activity::Activity;
use crate::authority::{AuthorityChange, AuthorityChanged};
use crate::backup::{BackupStatus, CreateBackup, Created};
use crate::batch::Outcome;
use crate::checkup;
use crate::cluster::{ClusterStatus, Snapshot};
use crate::deaths::{DeathNotice, Succession};
use crate::dev::DevRequest;
use crate::events::ClusterEvents;
use crate::headers::{JSON_LINES, PROBLEM_JSON};
use crate::lfd::{DetailedLfdStatus, Done, Launch};
use crate::log::DetailedPage;
use crate::manager::{Hello, ManagerStatus};
use crate::membership::{Members, MembersChange, Transfer};
use crate::nodes::{Nodes, Publish};
use crate::overview::{Memory, Overview};
use crate::panics::Panics;
use crate::problem::{Problem, code};
use crate::service::Stamped;
use crate::session::{CloseSessions, Open, Session, SessionPage, SessionsClosed};
use crate::settings::{Settings, SettingsChange};
use crate::status::OwnStatus;
use crate::tokens::{Audit, JoinTokens, Rotation, TokenChange, TokenChanged, Tokens};
use crate::version::ClusterVersion;
use crate::view::{Managers, Report, View};
use crate::watch::Position;
use crate::whoami::Whoami;

const SCRIPTS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/it/pins/golden");
const JSON: &str = "application/json";

/// A request with its response.
struct Exchange<'a> {
    /// `METHOD [NAME]/PATH [HEADER:VALUE …] [JSON]`
    request: &'a str,
    content_type: &'a str,
    /// The body has one line, or several if it is a stream.
    lines: Vec<&'a str>,
}

impl<'a> Exchange<'a> {
    /// The name of the process, which is empty for S1, and the segments of the path after `/v1`,
    /// without parameters.
    fn target(&self) -> (&'a str, Vec<&'a str>) {
        let target = self.request.split(' ').nth(1).and_then(|target| target.split_once('/'));
        let (process, path) = target.expect("a path");
        let path = path.split('?').next().unwrap_or_default();
        (process, path.trim_start_matches("v1/").split('/').collect())
    }

    fn request_body(&self) -> Option<&'a str> {
        self.request.find(['{', '[']).map(|at| &self.request[at..])
    }

    /// The values of a field of the events in a stream.
    fn events(&self, field: &str) -> Vec<&'a str> {
        let prefix = format!("{field}: ");
        self.lines.iter().filter_map(|line| line.strip_prefix(prefix.as_str())).collect()
    }
}

/// The request in a command of a script. `repeat` shows no response.
fn request(command: &str) -> Option<&str> {
    let begins = ["GET ", "POST ", "PUT ", "DELETE "].into_iter().filter_map(|method| command.find(method));
    let begin = begins.min().filter(|_| !command.starts_with("repeat "))?;
    Some(&command[begin..])
}

/// The content type in the first line of a response: `STATUS TYPE`.
fn content_type(line: &str) -> Option<&str> {
    let (status, content_type) = line.split_once(' ')?;
    (status.len() == 3 && status.bytes().all(|byte| byte.is_ascii_digit())).then_some(content_type)
}

/// Parses a script. Each of its blocks has commands, then `---`, then their output.
fn exchanges(script: &str) -> Vec<Exchange<'_>> {
    let mut exchanges = Vec::new();
    for block in script.split("\n\n") {
        let (commands, output) = block.split_once("\n---\n").expect("commands and their output");
        let mut requests = commands.lines().filter_map(|line| request(line.strip_prefix("> ")?));
        let begin = exchanges.len();
        for line in output.lines() {
            if let Some(content_type) = content_type(line) {
                let request = requests.next().unwrap_or_else(|| panic!("too many responses:\n{block}"));
                exchanges.push(Exchange { request, content_type, lines: Vec::new() });
            } else if let Some(exchange) = exchanges[begin..].last_mut() {
                exchange.lines.push(line);
            }
        }
        assert_eq!(requests.next(), None, "a request has no response:\n{block}");
    }
    exchanges
}

/// Replaces the scripts' placeholders for values that differ between runs.
fn with_values(script: &str) -> String {
    let texts = ["version", "build", "file", "host", "boot", "dir", "location"];
    let script = script
        .replace("\"order\":_", "\"order\":[7,7]")
        .replace("\"authority\":_", &format!("\"authority\":\"{}\"", "7".repeat(64)))
        // `version` is a number for the cluster, but a string for a program.
        .replace("{\"version\":_,\"servers\"", "{\"version\":7,\"servers\"");
    let script = texts
        .into_iter()
        .fold(script, |script, name| script.replace(&format!("\"{name}\":_"), &format!("\"{name}\":\"x\"")));
    script.replace("\":_", "\":7").replace("NUMBER", "17")
}

/// Reads all scripts.
fn scripts() -> Vec<String> {
    let files = Path::new(SCRIPTS).read_dir().expect("the golden scripts");
    files.map(|file| std::fs::read_to_string(file.expect("a file").path()).expect("a script")).collect()
}

fn unchanged<T: DeserializeOwned + Serialize>(json: &str) {
    let read: T = serde_json::from_str(json).unwrap_or_else(|e| panic!("{}: {e}\n{json}", type_name::<T>()));
    assert_eq!(serde_json::to_string(&read).expect("JSON"), json, "{}", type_name::<T>());
}

fn check_response(exchange: &Exchange<'_>) {
    let (process, path) = exchange.target();
    let body = exchange.lines.first().copied().unwrap_or_default();
    match (exchange.content_type, process, &path[..]) {
        (PROBLEM_JSON, ..) => unchanged::<Problem>(body),
        ("text/event-stream", "GFD", _) => exchange.events("data").into_iter().for_each(unchanged::<View>),
        ("text/event-stream", ..) => {
            let positions = exchange.events("id");
            assert!(!positions.is_empty(), "{}", exchange.request);
            positions.iter().for_each(|position| unchanged::<Position>(&format!("\"{position}\"")));
        }
        (JSON, "GFD", ["view"]) => unchanged::<View>(body),
        (JSON, "GFD", ["managers"]) => unchanged::<Managers>(body),
        (JSON, "LFD1", ["lfd"]) => unchanged::<DetailedLfdStatus>(body),
        (JSON, "LFD1", ["heartbeat"]) => unchanged::<Report>(body),
        (JSON, "LFD1", ["launch" | "stop" | "hold"]) => unchanged::<Done>(body),
        (JSON, "RM", ["rm"]) => unchanged::<ManagerStatus>(body),
        (JSON, "RM", ["hello"]) => unchanged::<Hello>(body),
        // The exchange's front end returns types of the client.
        (JSON, "FRONT", _) => {}
        (JSON, _, ["status"]) => unchanged::<OwnStatus>(body),
        (JSON, _, ["cluster"]) => unchanged::<ClusterStatus>(body),
        (JSON, _, ["cluster", "settings"]) => unchanged::<Settings>(body),
        (JSON, _, ["cluster", "nodes"]) => unchanged::<Nodes>(body),
        (JSON, _, ["cluster", "deaths"]) => unchanged::<Succession>(body),
        (JSON, _, ["cluster", "snapshot"]) => unchanged::<Snapshot>(body),
        (JSON, _, ["cluster", "members" | "transfer"]) => unchanged::<Members>(body),
        (JSON, _, ["cluster", "tokens"]) if exchange.request.starts_with("GET") => unchanged::<Tokens>(body),
        (JSON, _, ["cluster", "tokens" | "rotations" | "permissions"]) => unchanged::<TokenChanged>(body),
        (JSON, _, ["cluster", "join-tokens"]) => unchanged::<JoinTokens>(body),
        (JSON, _, ["cluster", "sessions"]) if exchange.request.starts_with("GET") => {
            unchanged::<SessionPage>(body)
        }
        (JSON, _, ["cluster", "sessions"]) => unchanged::<SessionsClosed>(body),
        (JSON, _, ["cluster", "authority"]) => unchanged::<AuthorityChanged>(body),
        (JSON, _, ["cluster", "panics"]) => unchanged::<Panics>(body),
        (JSON, _, ["cluster", "audit"]) => unchanged::<Audit>(body),
        (JSON, _, ["cluster", "version" | "finalize"]) => unchanged::<ClusterVersion>(body),
        (JSON, _, ["cluster", "backups"]) if exchange.request.starts_with("GET") => {
            unchanged::<BackupStatus>(body)
        }
        (JSON, _, ["cluster", "backups"]) => unchanged::<Created>(body),
        (JSON, _, ["cluster", "activity"]) => unchanged::<Activity>(body),
        (JSON, _, ["cluster", "checkup"]) => unchanged::<checkup::Report>(body),
        (JSON, _, ["cluster", "events"]) => unchanged::<ClusterEvents>(body),
        (JSON, _, ["cluster", "overview"]) => unchanged::<Overview>(body),
        (JSON, _, ["cluster", "memory"]) => unchanged::<Memory>(body),
        (JSON, _, ["cluster", "whoami"]) => unchanged::<Whoami>(body),
        (JSON, _, ["cluster", ..]) => {
            panic!("this test lacks the type of the response to {}", exchange.request)
        }
        (JSON, _, ["sessions", ..]) => unchanged::<Session>(body),
        (JSON, _, ["batch"] | ["batch", "read"]) => unchanged::<Vec<Outcome>>(body),
        (JSON, _, ["log"]) => unchanged::<DetailedPage>(body),
        // These have the types of the services.
        (JSON, _, ["import"]) | (JSON_LINES, _, ["cluster", "export"]) => {}
        // A reply or an answer of a service.
        (JSON, _, [_, _]) => unchanged::<Stamped<Map<String, Value>>>(body),
        (content_type, ..) => assert!(content_type.starts_with("text/plain"), "{}", exchange.request),
    }
}

fn check_request(exchange: &Exchange<'_>) {
    let Some(body) = exchange.request_body() else { return };
    if exchange.lines.iter().any(|line| line.contains(code::BAD_REQUEST)) {
        return;
    }
    match exchange.target().1[..] {
        ["sessions"] => unchanged::<Open>(body),
        ["cluster", "settings"] => unchanged::<SettingsChange>(body),
        ["cluster", "members"] => unchanged::<MembersChange>(body),
        ["cluster", "nodes"] => unchanged::<Publish>(body),
        ["cluster", "deaths"] => unchanged::<DeathNotice>(body),
        ["cluster", "transfer"] => unchanged::<Transfer>(body),
        ["cluster", "tokens"] => unchanged::<TokenChange>(body),
        ["cluster", "permissions"] => unchanged::<crate::tokens::TokenUpdate>(body),
        ["cluster", "rotations"] => unchanged::<Rotation>(body),
        ["cluster", "sessions"] => unchanged::<CloseSessions>(body),
        ["cluster", "authority"] => unchanged::<AuthorityChange>(body),
        ["cluster", "backups"] => unchanged::<CreateBackup>(body),
        ["cluster", "dev"] => unchanged::<DevRequest>(body),
        ["launch"] => unchanged::<Launch>(body),
        _ => {}
    }
}

#[test]
fn every_pinned_answer_is_read_and_written_unchanged() {
    let mut checked = 0;
    for script in scripts() {
        let script = with_values(&script);
        for exchange in exchanges(&script) {
            check_response(&exchange);
            check_request(&exchange);
            checked += 1;
        }
    }
    assert!(checked > 100, "only {checked} answers were found");
}

#[test]
fn every_error_code_is_pinned() {
    let constants = include_str!("../src/problem.rs").lines().filter(|line| line.contains("pub const "));
    let codes: Vec<&str> = constants.filter_map(|line| line.split('"').nth(1)).collect();
    assert!(codes.contains(&code::PEER_PORT), "{codes:?}");
    let scripts = scripts().concat();
    let is_missing = |code: &&str| !scripts.contains(&format!("{{\"code\":\"{code}\""));
    let missing: Vec<&str> = codes.into_iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "no script in tests/it/pins/golden has {missing:?}");
}

//! `--log-format json`: each line on stderr is one object.

use std::fs;

use serde_json::Value;

use crate::node::machine::Machine;
use crate::support::cli::{quorate, with_environment};
use crate::support::process::Port;
use crate::support::running::Running;
use crate::support::until;
use crate::support::watched::Watched;

/// Parses a log, and checks the keys that every line has.
fn objects<'a>(lines: impl IntoIterator<Item = &'a str>) -> Vec<Value> {
    let parse = |line: &str| {
        let object: Value = serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}"));
        assert!(
            ["timestamp", "level", "message", "target"].iter().all(|key| object[key].is_string()),
            "{line}"
        );
        object
    };
    lines.into_iter().map(parse).collect()
}

fn from_a_server(object: &Value) -> bool {
    object["target"].as_str().is_some_and(|target| target.starts_with("quorate_cluster"))
}

#[tokio::test]
async fn a_node_and_its_server_log_json() {
    let machine = Machine::new("A");
    machine.init().await.expect(0);
    let node = Running::spawn("the node", machine.command(&["--log-format", "json"]));
    machine.until_voters(&["A"]).await;
    let log = objects(node.interrupt().await.expect(0).stderr.lines());
    let launch = log.iter().find(|object| object["message"] == "launching server").expect("a launch");
    assert!(launch["server"] == "A" && launch["pid"].is_u64() && launch["level"] == "INFO", "{launch}");
    assert!(log.iter().any(from_a_server), "{log:?}");
}

#[tokio::test]
async fn a_server_takes_the_format_of_its_detector() {
    let mut watched = Watched::start(1, &["--log-format", "json"]).await;
    watched.until_ready(0).await;
    assert!(watched.lfds[0].terminate().success());
    let log = watched.lfds[0].log();
    // The file also has the stdout of both.
    let log = objects(log.lines().filter(|line| !line.starts_with("LFD1: ") && *line != "S1 is ready"));
    assert!(log.iter().any(from_a_server), "{log:?}");
}

#[tokio::test]
async fn the_file_selects_the_format_even_for_warnings_about_itself() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, port) = (dir.path().join("quorate.toml"), Port::reserve());
    fs::write(&file, "[gfd]\nlog-keep = 1\nlog-format = 'json'\n").expect("a file");
    let gfd =
        Running::start("GFD", &["gfd", "--listen", &port.address(), "--config", &file.to_string_lossy()]);
    until("the GFD has started", async || {
        gfd.stderr().contains("started").then_some(()).ok_or_else(|| gfd.stderr())
    })
    .await;
    let log = objects(gfd.interrupt().await.expect(0).stderr.lines());
    assert_eq!(log[0]["level"], "WARN");
    assert!(log[0]["message"].as_str().is_some_and(|text| text.starts_with("`gfd.log-keep` in")), "{log:?}");
}

#[tokio::test]
async fn a_wrong_setting_is_reported_as_json() {
    let variables = [("QUORATE_LOG_FORMAT", "json"), ("QUORATE_LOG_LEVL", "debug")];
    for role in [&["server"][..], &["gfd"], &["rm"], &["node"], &["lfd", "--", "server"]] {
        let words = [&role[..1], &["--config", "no\n\"file\""], &role[1..]].concat();
        let log = objects(with_environment(words, &variables).await.expect(2).stderr.lines());
        let [warning, error] = &log[..] else { panic!("{role:?}: {log:?}") };
        assert_eq!([&warning["level"], &error["level"]], ["WARN", "ERROR"]);
        assert!(error["message"].as_str().is_some_and(|text| text.contains("no\n\"file\"")), "{error}");
    }
    let refused = quorate(["gfd", "--log-format", "xml"]).await.expect(2);
    assert!(refused.stderr.contains("expected text or json"), "{refused:?}");
}

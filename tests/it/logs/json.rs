//! `--log-format json`: each line on stderr is one object.

use std::fs;

use quorate_harness::cli::{quorate, with_environment};
use quorate_harness::{Cluster, Port, Process, Setup, Signal};
use serde_json::Value;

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
    let cluster = Cluster::new(Setup::nodes(1)).await;
    let machine = cluster.server("S1");
    machine.init_node().await.expect(0);
    let node = Process::spawn("the node", machine.node(&["--log-format", "json"]));
    machine.until_status("there is a primary", |status| status.primary.is_some()).await;
    let log = objects(node.stop(Signal::INT).await.expect(0).stderr.lines());
    let launch = log.iter().find(|object| object["message"] == "launching server").expect("a launch");
    assert!(launch["server"] == "S1" && launch["pid"].is_u64() && launch["level"] == "INFO", "{launch}");
    assert!(log.iter().any(from_a_server), "{log:?}");
}

#[tokio::test]
async fn a_server_takes_the_format_of_its_detector() {
    let watched = Watched::start(1, &["--log-format", "json"]).await;
    watched.until_ready(0).await;
    watched.lfds[0].stop(Signal::TERM).await.expect(0);
    let log = watched.lfds[0].log();
    // The file also has the stdout of both.
    let log = objects(log.lines().filter(|line| !line.starts_with("LFD1: ") && *line != "S1 is ready"));
    assert!(log.iter().any(from_a_server), "{log:?}");
}

#[tokio::test]
async fn the_file_selects_the_format_even_for_errors_about_itself() {
    let dir = tempfile::tempdir().expect("a directory");
    let (file, port) = (dir.path().join("quorate.toml"), Port::reserve());
    fs::write(&file, "[gfd]\nlog-keep = 1\nlog-format = 'json'\n").expect("a file");
    let gfd =
        Process::quorate("GFD", &["gfd", "--listen", &port.address(), "--config", &file.to_string_lossy()]);
    let log = objects(gfd.finish().await.expect(2).stderr.lines());
    assert_eq!(log[0]["level"], "ERROR");
    assert!(log[0]["message"].as_str().is_some_and(|text| text.contains("`gfd.log-keep`")), "{log:?}");
}

#[tokio::test]
async fn a_wrong_setting_is_reported_as_json() {
    let variables = [("QUORATE_LOG_FORMAT", "json"), ("QUORATE_COLOUR", "blue")];
    for role in [&["server"][..], &["gfd"], &["rm"], &["node"], &["lfd", "--", "server"]] {
        let words = [&role[..1], &["--config", "no\n\"file\""], &role[1..]].concat();
        let log = objects(with_environment(words, &variables).await.expect(2).stderr.lines());
        let [warning, error] = &log[..] else { panic!("{role:?}: {log:?}") };
        assert_eq!([&warning["level"], &error["level"]], ["WARN", "ERROR"]);
        assert!(error["message"].as_str().is_some_and(|text| text.contains("no\n\"file\"")), "{error}");
    }
    quorate(["gfd", "--log-format", "xml"]).await.fails(2, "expected text or json");
}

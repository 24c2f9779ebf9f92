//! Runs the queries of the Grafana dashboard and of the alert rules in a real Prometheus, which scrapes
//! three nodes as the book describes.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Write as _;
use std::path::Path;
use std::process::Stdio;

use quorate_harness::http::{Http, Keys};
use quorate_harness::{Cluster, Port, Process, Server, Setup, cli, example, until};
use regex::Regex;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::node::{ALL, caller, until_awaits};

const DIR: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../deploy/monitoring");

fn read(file: &str) -> String {
    fs::read_to_string(Path::new(DIR).join(file)).expect("a file in deploy/monitoring")
}

/// Returns the first group of each match.
fn find_all(pattern: &str, text: &str) -> BTreeSet<String> {
    Regex::new(pattern).expect("a pattern").captures_iter(text).map(|found| found[1].to_owned()).collect()
}

/// All ports of a node but the one for peers.
fn scraped(node: &Server) -> Vec<String> {
    node.control.iter().chain([&node.listen]).map(Port::address).collect()
}

struct Prometheus {
    process: Process,
    port: Port,
    http: Http,
    // Dropped last, because the process writes into it.
    _dir: TempDir,
}

impl Prometheus {
    fn start(targets: &[String], ca: &Path, token: &str) -> Self {
        let (dir, port) =
            (tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory"), Port::reserve());
        // JSON is valid YAML.
        let config = json!({
            "global": {"scrape_interval": "1s"},
            "rule_files": [format!("{DIR}/alerts.yml")],
            "scrape_configs": [{
                "job_name": "quorate",
                "scheme": "https",
                "tls_config": {"ca_file": ca},
                "authorization": {"credentials": token},
                "static_configs": [{"targets": targets}],
            }],
        });
        fs::write(dir.path().join("prometheus.yml"), config.to_string()).expect("a file");
        let mut command = cli::command("prometheus");
        // Debian's build has other defaults for the paths.
        command.current_dir(&dir).args(["--config.file=prometheus.yml", "--storage.tsdb.path=data"]);
        command.arg(format!("--web.listen-address={}", port.address()));
        Self { process: Process::spawn("Prometheus", command), port, http: Http::new(), _dir: dir }
    }

    async fn get(&self, path: &str) -> Result<Value, String> {
        let answer = self.http.json(&format!("http://{}/api/v1/{path}", self.port.address())).await;
        answer.map(|answer| answer["data"].clone()).map_err(|error| error + &self.process.stderr())
    }

    /// Returns the values of an instant query, without NaN.
    async fn values(&self, query: &str) -> Result<Vec<f64>, String> {
        let params = serde_urlencoded::to_string([("query", query)]).expect("a query string");
        let data = self.get(&format!("query?{params}")).await?;
        let samples = data["result"].as_array().into_iter().flatten();
        let values = samples.filter_map(|sample| sample["value"][1].as_str()?.parse::<f64>().ok());
        Ok(values.filter(|value| !value.is_nan()).collect())
    }

    async fn until_values(&self, query: &str, expected: &[f64]) {
        until(&format!("{query} returns {expected:?}"), async || match self.values(query).await? {
            values if values == expected => Ok(()),
            values => Err(format!("{values:?}, from {}", self.get("targets").await?)),
        })
        .await;
    }

    /// Returns the alert rules by name.
    async fn rules(&self) -> BTreeMap<String, Value> {
        let data = self.get("rules").await.expect("the rules");
        let groups = data["groups"].as_array().expect("groups").iter();
        let rules = groups.flat_map(|group| group["rules"].as_array().expect("rules"));
        rules.map(|rule| (text(&rule["name"]).to_owned(), rule.clone())).collect()
    }
}

fn text(value: &Value) -> &str {
    value.as_str().expect("a string")
}

fn dashboard_queries() -> Vec<String> {
    let dashboard: Value = serde_json::from_str(&read("grafana.json")).expect("JSON");
    let panels =
        dashboard["panels"].as_array().expect("panels").iter().filter(|panel| panel["type"] != "row");
    let targets = panels.flat_map(|panel| panel["targets"].as_array().expect("each panel has queries"));
    targets
        .map(|target| text(&target["expr"]).replace("$job", "quorate").replace("$__rate_interval", "1m"))
        .map(|query| query.replace("$release", ""))
        .collect()
}

#[tokio::test]
#[ignore = "needs Prometheus"]
async fn every_query_returns_data_and_the_alerts_notice_each_lost_machine() {
    // Only a program with a service of its own counts panics.
    let mut cluster = Cluster::with(Setup { program: Some(example("buggy")), ..Setup::nodes(1) }).await;
    ALL[1..].iter().for_each(|name| cluster.add(name));
    let a = cluster.server("S1");
    let token = async |name, permission| {
        a.admin(&format!("token create {name} --allow {permission}")).await.expect(0).stdout.trim().to_owned()
    };
    let targets = ALL.map(|name| scraped(cluster.server(name))).concat();
    let ca = a.data.join("ca.pem");
    let prometheus = Prometheus::start(&targets, &ca, &token("prometheus", "cluster=read").await);
    let ca = fs::read_to_string(ca).expect("the CA's certificate");
    let client =
        Http::with_keys(&Keys { ca, token: token("client", "counter=write --allow jobs=write").await });
    // Only a queue that exists has metrics.
    client.post(&format!("{}/v1/jobs/submit", a.url()), &json!({"payload": ""})).await.expect("a job");
    // Each checkpoint causes a flush.
    a.admin("cluster set checkpoint-interval 500ms").await.expect(0);
    let backups = a.data.with_file_name("backups").display().to_string();
    a.admin(&format!("backup create {backups}")).await.expect(0);
    cluster.join("S2", "S1").await;
    cluster.join("S3", "S1").await;
    cluster.settled().await;
    prometheus.until_values("sum(up)", &[12.0]).await;
    prometheus.until_values("sum(quorate_rm_acting)", &[1.0]).await;
    prometheus.until_values(r#"sum(quorate_gfd_server_state{state="alive"})"#, &[9.0]).await;

    let rules = prometheus.rules().await;
    // An alert's comparisons filter out healthy values. With `bool`, they return 0 instead.
    let comparison = Regex::new(" (==|<|>) ").expect("a pattern");
    let unfiltered =
        rules.values().map(|rule| comparison.replace_all(text(&rule["query"]), " $1 bool ").into());
    // An `or` would hide a misspelled name.
    let names = find_all(r"\b(quorate_\w+)", &(read("alerts.yml") + &read("grafana.json")));
    let counter = format!("{}/v1/counter", a.url());
    for query in dashboard_queries().into_iter().chain(unfiltered).chain(names) {
        until(&format!("{query} returns data"), async || {
            if !prometheus.values(&query).await?.is_empty() {
                return Ok(());
            }
            // Rates and quantiles need requests between two scrapes.
            client.post(&format!("{counter}/add"), &json!({"amount": 1})).await?;
            Err(client.ok(&format!("{counter}/get")).await?)
        })
        .await;
    }

    let query = |alert: &str| text(&rules[alert]["query"]);
    let critical = rules.values().filter(|rule| rule["labels"]["severity"] == "critical");
    for healthy in critical.map(|rule| text(&rule["query"])).chain([query("QuorateUnsettled")]) {
        prometheus.until_values(healthy, &[]).await;
    }
    cluster.kill9("S3");
    // An alert must last, so look only when the manager has done all that it will do.
    until_awaits(a, "S3").await;
    prometheus.until_values("quorate_absent_servers", &[1.0; 2]).await;
    for alert in ["QuorateNoFailureTolerated", "QuorateUnsettled"] {
        prometheus.until_values(query(alert), &[0.0]).await;
    }
    for quiet in ["QuorateNoPrimary", "QuorateServerAbsent", "QuorateNoManagerActs"] {
        prometheus.until_values(query(quiet), &[]).await;
    }
    a.admin("cluster set target-size 2").await.expect(0);
    prometheus.until_values(query("QuorateServerAbsent"), &[1.0]).await;
    prometheus.until_values(query("QuorateNoFailureTolerated"), &[]).await;
    cluster.kill9("S2");
    prometheus.until_values(query("QuorateNoPrimary"), &[0.0]).await;
    prometheus.until_values(query("QuorateTargetDown"), &[0.0; 8]).await;
    prometheus.until_values("max(quorate_failures_tolerated)", &[-1.0]).await;
}

#[tokio::test]
#[ignore = "needs Prometheus"]
async fn promtool_accepts_the_metrics_of_a_node() {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    let node = cluster.server("S1");
    let client = caller(node);
    for address in scraped(node) {
        let answer = client.get(format!("https://{address}/metrics")).send().await;
        let metrics = answer.expect("an answer").error_for_status().expect("200").text().await.expect("text");
        // Its unit is not a base unit, but released names stay.
        let metrics = metrics.replace("quorate_clock_ahead_ms", "quorate_clock_ahead");
        let mut command = cli::command("promtool");
        command.args(["check", "metrics"]).stdin(Stdio::piped()).stderr(Stdio::piped());
        let mut promtool = command.spawn().expect("promtool can be run");
        promtool.stdin.take().expect("a pipe").write_all(metrics.as_bytes()).expect("promtool reads");
        let output = promtool.wait_with_output().expect("promtool ends");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }
}

#[test]
#[ignore = "needs Prometheus"]
fn the_unit_tests_of_the_alerts_pass() {
    let output =
        cli::command("promtool").args(["test", "rules", "alerts.test.yml"]).current_dir(DIR).output();
    let output = output.expect("promtool can be run");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&[output.stdout, output.stderr].concat()));
}

#[test]
fn each_alert_fires_in_a_unit_test() {
    let alerts = find_all(r"- alert: (\w+)", &read("alerts.yml"));
    assert!(!alerts.is_empty());
    assert_eq!(find_all(r#"alertname="(\w+)""#, &read("alerts.test.yml")), alerts);
}

#[test]
fn no_panel_mixes_the_releases_of_the_chart() {
    for query in dashboard_queries() {
        assert_eq!(query.matches("job=").count(), query.matches("quorate=").count(), "{query}");
    }
}

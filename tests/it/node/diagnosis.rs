//! What three secured nodes say while their machines fail.

use std::fs;

use quorate_harness::cli::{self, quorate};
use quorate_harness::{Cluster, Port, Server, Setup, Signal, ensure, until};
use serde_json::{Value, json};

use super::peers::as_user;
use super::{ALL, until_settled};

/// The findings that depend on the machine of the test, or that a new cluster has.
const UNRELATED: [&str; 5] = ["slow_disk", "low_resources", "low_memory", "timeouts", "no_backup"];

/// Waits until the doctor has one finding, whose commands start the nodes that are `down`.
async fn until_finding(on: &Server, code: &str, down: &[&Server]) {
    let start = |it: &&Server| format!("quorate node --data {}  # on {}", it.data.display(), it.name);
    let commands = json!(Vec::from_iter(down.iter().map(start)));
    until(code, async || {
        let run = on.admin("doctor --json").await;
        let report: Value = serde_json::from_str(&run.stdout).unwrap_or_default();
        let findings = report["findings"].as_array().into_iter().flatten();
        match Vec::from_iter(findings.filter(|found| UNRELATED.iter().all(|code| found["code"] != *code)))[..]
        {
            [only] if only["code"] == code && only["commands"] == commands => Ok(()),
            _ => Err(format!("{run:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn each_stage_of_an_outage_has_one_finding_and_the_survivor_has_a_login() {
    let cluster = Cluster::with(Setup::nodes(3)).await;
    let [a, b, c] = ALL.map(|name| cluster.server(name));
    a.soon("cluster set stabilization 1s").await;
    until_settled(a).await;
    until_settled(b).await;

    c.stop(Signal::KILL).await;
    until_finding(b, "no_detector", &[c]).await;
    cluster.crash("S3");
    until_finding(b, "unreachable", &[c]).await;
    let backups = b.data.with_file_name("backups").display().to_string();
    // Another server writes the backup of the dead one, into a directory that they share.
    for on in [b, c] {
        on.admin(&format!("backup create {backups}")).await.expect(0);
    }
    cluster.kill9("S1");
    until_finding(b, "no_primary", &[a, c]).await;
    let plan = b.admin("recover plan").await.expect(0).stdout;
    assert!(plan.contains(&format!("apply --data {}", b.data.display())), "{plan}");

    b.admin("node dashboard --ttl 2h").await.expect(2);
    let (token, ca) = (b.data.with_file_name("token"), b.data.join("ca.pem"));
    let url = b.url();
    let login = ["--servers", &url, "--ca", ca.to_str().unwrap(), "--token-file", token.to_str().unwrap()];
    for signer in [b, c] {
        fs::write(&token, signer.admin("node dashboard").await.expect(0).stdout).unwrap();
        quorate(["cluster", "events"].into_iter().chain(login)).await.expect(0);
        quorate(["cluster", "version"].into_iter().chain(login)).await.expect(1);
    }

    cluster.kill9("S2");
    let start = format!("`quorate node --data {}`", b.data.display());
    for words in ["doctor --timeout=200ms", "cluster status --timeout=200ms", "rm explain"] {
        let error = b.admin(words).await.expect(1).stderr;
        assert!(error.contains(&start) && !error.contains("dev up"), "{error}");
    }
}

#[tokio::test]
async fn no_hint_says_to_start_a_node_that_runs() {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    let machine = cluster.server("S1");
    // After this, the server ends at each start.
    fs::remove_file(machine.data.join("state")).unwrap();
    cluster.crash(&machine.name);
    until("a hint without a command", async || {
        let run = machine.admin("cluster status --timeout=200ms").await;
        let hint = run.stderr.split_once("next:").map(|(_, hint)| hint);
        if hint.is_some_and(|hint| !hint.contains("`quorate")) { Ok(()) } else { Err(format!("{run:?}")) }
    })
    .await;
}

#[tokio::test]
async fn on_a_running_node_a_client_without_a_login_gets_a_command_that_logs_it_in() {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    // The default ports may belong to another test.
    let nobody = Port::reserve();
    let mut add = cli::quorate_command();
    add.args(["client", "add", "5", "--timeout=200ms", "--servers", &nobody.address()]);
    add.env("QUORATE_DATA", &cluster.server("S1").data);
    let error = cli::run(add).await.expect(1).stderr;
    let login = error.split('`').find_map(|part| part.strip_prefix("quorate ")).expect(&error);
    assert!(login.starts_with("login"), "{error}");
    as_user(&cluster, login).await.expect(0);
    assert_eq!(as_user(&cluster, "client add 5").await.expect(0).stdout, "5\n");
}

#[tokio::test]
async fn on_a_removed_machine_the_doctor_says_so_and_gives_commands_for_a_member() {
    let cluster = Cluster::with(Setup::nodes(3)).await;
    let [member, _, removed] = ALL.map(|name| cluster.server(name));
    until_settled(removed).await;
    member.soon("cluster transfer S1").await;
    cluster.kill9("S3");
    member.soon("cluster remove S3").await;
    let advises = async || {
        let report = removed.admin("doctor").await.stdout;
        let uses_own_keys = report.contains(&format!("--data {}", removed.data.display()));
        ensure(report.contains("S3 is not a member") && !uses_own_keys, report)
    };
    cluster.until("the doctor knows of the removal", advises).await;
}

#[tokio::test]
async fn the_doctor_finds_a_removed_server_that_still_runs() {
    let cluster = Cluster::start(3).await;
    let removed = cluster.backup().await;
    let admin = cluster.client().build().expect("a client");
    admin.retire_server(&removed, None).await.expect("a removal");
    let finds = async || {
        let report = cluster.cli("doctor").await.stdout;
        ensure(report.contains(&format!("{removed} is not a member")), report)
    };
    cluster.until("the doctor finds it", finds).await;
}

//! What three secured nodes say while their machines fail.

use std::fs;

use rustix::process::Signal;
use serde_json::{Value, json};

use super::machine::Machine;
use crate::support::cli::quorate;
use crate::support::until;

/// The findings that depend on the machine of the test, or that a new cluster has.
const UNRELATED: [&str; 5] = ["slow_disk", "low_resources", "low_memory", "timeouts", "no_backup"];

/// Waits until the doctor has one finding, whose commands start the nodes that are `down`.
async fn until_finding(on: &Machine, code: &str, down: &[&Machine]) {
    let start = |it: &&Machine| format!("quorate node --data {}  # on {}", it.data.display(), it.name);
    let commands = json!(Vec::from_iter(down.iter().map(start)));
    until(code, async || {
        let run = on.admin(&["doctor", "--json"]).await;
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
    let mut a = Machine::first("a").await;
    let [mut b, mut c] = ["b", "c"].map(Machine::new);
    for machine in [&mut b, &mut c] {
        machine.spawn(machine.join_command(&a, &a.token()));
    }
    a.until_settled(&["a", "b", "c"]).await;
    b.until_settled(&["a", "b", "c"]).await;

    c.stop(Signal::KILL).await;
    until_finding(&b, "no_detector", &[&c]).await;
    c.kill_server();
    until_finding(&b, "unreachable", &[&c]).await;
    let backups = b.data.with_file_name("backups").display().to_string();
    for (on, is_elsewhere) in [(&b, false), (&c, true)] {
        let note = on.admin(&["backup", "create", &backups]).await.expect(0).stderr;
        assert_eq!(note.contains("warning: this path"), is_elsewhere, "{note}");
    }
    a.stop(Signal::KILL).await;
    a.kill_server();
    until_finding(&b, "no_primary", &[&a, &c]).await;
    let plan = b.admin(&["recover", "plan"]).await.expect(0).stdout;
    assert!(plan.contains(&format!("apply --data {}", b.data.display())), "{plan}");

    b.admin(&["node", "dashboard", "--ttl", "2h"]).await.expect(2);
    let (token, ca) = (b.data.with_file_name("token"), b.data.join("ca.pem"));
    let url = format!("https://{}", b.ports[0].address());
    let login = ["--servers", &url, "--ca", ca.to_str().unwrap(), "--token-file", token.to_str().unwrap()];
    for signer in [&b, &c] {
        fs::write(&token, signer.admin(&["node", "dashboard"]).await.expect(0).stdout).unwrap();
        quorate(["cluster", "events"].into_iter().chain(login)).await.expect(0);
        quorate(["cluster", "version"].into_iter().chain(login)).await.expect(1);
    }

    b.stop(Signal::KILL).await;
    b.kill_server();
    let start = format!("`quorate node --data {}`", b.data.display());
    for words in
        [&["doctor", "--timeout=200ms"][..], &["cluster", "status", "--timeout=200ms"], &["rm", "explain"]]
    {
        let error = b.admin(words).await.expect(1).stderr;
        assert!(error.contains(&start) && !error.contains("dev up"), "{error}");
    }
}

#[tokio::test]
async fn no_hint_says_to_start_a_node_that_runs() {
    let machine = Machine::first("a").await;
    // After this, the server ends at each start.
    fs::remove_file(machine.data.join("state")).unwrap();
    machine.kill_server();
    until("a hint without a command", async || {
        let run = machine.admin(&["cluster", "status", "--timeout=200ms"]).await;
        let hint = run.stderr.split_once("next:").map(|(_, hint)| hint);
        if hint.is_some_and(|hint| !hint.contains("`quorate")) { Ok(()) } else { Err(format!("{run:?}")) }
    })
    .await;
}

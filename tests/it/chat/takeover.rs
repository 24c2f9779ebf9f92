//! Two clients on one device.

use std::path::Path;

use rustix::process::{Pid, Signal, kill_process};

use crate::support::Cluster;
use crate::support::running::Running;

const GREETING: &str = "/help lists the commands";

/// Starts a client of ada. Its session outlasts the test, so no login succeeds by an expiry.
fn start(cluster: &Cluster, cursor: &Path, flags: &[&str]) -> Running {
    let (url, cursor) = (cluster.url("S1"), cursor.display().to_string());
    let words = ["chat", "--name", "ada", "--session-ttl", "1h", "--timeout", "30s", "--servers", &url];
    Running::start("the chat", &[&words[..], &["--cursor", &cursor], flags].concat())
}

async fn says(cluster: &Cluster, chat: &mut Running, text: &str) {
    chat.types(text);
    chat.until_says(cluster, &format!("ada: {text}\n")).await;
}

async fn fails(cluster: &Cluster, chat: &mut Running, cause: &str) {
    assert_eq!(chat.ended(cluster).await, 1, "{}", chat.stderr());
    assert!(chat.stderr().contains(cause), "{}", chat.stderr());
}

fn signal(chat: &Running, signal: Signal) {
    kill_process(Pid::from_child(&chat.child), signal).expect("the process can be signalled");
}

#[tokio::test]
async fn only_a_takeover_replaces_a_live_client() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let (here, there) = (dir.path().join("here"), dir.path().join("there"));
    let mut phone = start(&cluster, &dir.path().join("phone"), &["--device", "phone"]);
    let mut first = start(&cluster, &here, &[]);
    says(&cluster, &mut first, "one").await;

    // A paused client keeps its lock and its login. A copy of its file is another machine's.
    signal(&first, Signal::STOP);
    std::fs::copy(&here, &there).expect("a copy");
    for cursor in [&here, &there] {
        fails(&cluster, &mut start(&cluster, cursor, &[]), "add --takeover").await;
    }
    let mut second = start(&cluster, &here, &["--takeover"]);
    says(&cluster, &mut second, "two").await;
    signal(&first, Signal::CONT);
    fails(&cluster, &mut first, "another client took over this device").await;

    // A client that has taken over can crash like any other.
    signal(&second, Signal::KILL);
    second.ended(&cluster).await;
    says(&cluster, &mut phone, "three").await;
    let mut third = start(&cluster, &here, &[]);
    third.until_says(&cluster, "ada: three\n").await;
    assert!(!third.stdout().contains("one"), "{}", third.stdout());

    // The first client ends even if the device is free again at once.
    let client = cluster.client().build().expect("a client");
    let (bot, _) = client.take_over_chat("ada", "default").await.expect("a login");
    bot.logout().await.expect("a logout");
    fails(&cluster, &mut third, "another client took over this device").await;

    // A program does not take the device back by itself.
    let (bot, _) = client.chat("ada", "default").await.expect("a login");
    let mut fourth = start(&cluster, &there, &["--takeover"]);
    fourth.until_says(&cluster, GREETING).await;
    assert!(bot.say(None, "lost").await.expect_err("a refusal").is_refusal("taken_over"));
    says(&cluster, &mut fourth, "four").await;
    says(&cluster, &mut phone, "five").await;
}

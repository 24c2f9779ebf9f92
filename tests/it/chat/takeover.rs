//! Two clients on one device.

use quorate_harness::{Cluster, Process, Signal};

use super::{GREETING, start};

async fn says(chat: &Process, text: &str) {
    chat.types(text);
    chat.until_says(&format!("ada: {text}\n")).await;
}

#[tokio::test]
async fn only_a_takeover_replaces_a_live_client() {
    let cluster = Cluster::start(1).await;
    let phone = start(&cluster, "ada", "phone", &["--device", "phone"]);
    let first = start(&cluster, "ada", "here", &[]);
    says(&first, "one").await;

    // A paused client keeps its lock and its login. A copy of its file is another machine's.
    first.signal(Signal::STOP);
    std::fs::copy(cluster.dir().join("here"), cluster.dir().join("there")).expect("a copy");
    for cursor in ["here", "there"] {
        start(&cluster, "ada", cursor, &[]).finish().await.fails(1, "add --takeover");
    }
    let second = start(&cluster, "ada", "here", &["--takeover"]);
    says(&second, "two").await;
    first.signal(Signal::CONT);
    first.finish().await.fails(1, "another client took over this device");

    // A client that has taken over can crash like any other.
    second.kill9();
    says(&phone, "three").await;
    let third = start(&cluster, "ada", "here", &[]);
    third.until_says("ada: three\n").await;
    assert!(!third.stdout().contains("one"), "{}", third.stdout());

    // The first client ends even if the device is free again at once.
    let client = cluster.client().build().expect("a client");
    let (bot, _) = client.take_over_chat("ada", "default").await.expect("a login");
    bot.logout().await.expect("a logout");
    third.finish().await.fails(1, "another client took over this device");

    // A program does not take the device back by itself.
    let (bot, _) = client.chat("ada", "default").await.expect("a login");
    let fourth = start(&cluster, "ada", "there", &["--takeover"]);
    fourth.until_says(GREETING).await;
    assert!(bot.say(None, "lost").await.expect_err("a refusal").is_refusal("taken_over"));
    says(&fourth, "four").await;
    says(&phone, "five").await;
}

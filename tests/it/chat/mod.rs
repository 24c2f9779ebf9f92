//! `quorate chat` on real processes. `scripts/scenarios/chat.sh` kills its servers and clients.
//!
//! One test simulates a crowd. `QUORATE_CROWD=100x1000` sets the number of clients, and of messages
//! from each.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures_util::future::try_join_all;
use quorate_client::{Chat, ChatEvent, Client};
use quorate_harness::cli::Run;
use quorate_harness::{Cluster, Process, ensure};

mod input;
mod paste;
mod takeover;

const GREETING: &str = "/help lists the commands";

/// Starts a client. Its session outlasts the test, so no login succeeds by an expiry.
fn start(cluster: &Cluster, name: &str, cursor: &str, flags: &[&str]) -> Process {
    let cursor = cluster.dir().join(cursor).display().to_string();
    let words = ["chat", "--name", name, "--session-ttl", "1h", "--timeout", "30s", "--cursor", &cursor];
    cluster.spawn("the chat", &[&words[..], flags].concat())
}

/// Runs a client with `lines` as its input.
async fn pipe(cluster: &Cluster, name: &str, flags: &[&str], lines: &str) -> Run {
    let chat = start(cluster, name, name, flags);
    lines.lines().for_each(|line| chat.types(line));
    chat.close_stdin();
    chat.finish().await
}

#[tokio::test]
async fn a_killed_client_receives_the_direct_message_that_it_missed() {
    let cluster = Cluster::start(1).await;
    let bob = start(&cluster, "bob", "bob", &[]);
    bob.until_says(GREETING).await;
    start(&cluster, "bob", "elsewhere", &[]).finish().await.fails(1, "already logged in on device");
    bob.kill9();
    pipe(&cluster, "ada", &[], ">> bob: where are you?").await.expect(0).says("where are you?");
    let missed = pipe(&cluster, "bob", &["--json"], "").await.expect(0).json();
    assert!(missed["message"]["text"] == "where are you?" && missed["repeated"] == false, "{missed}");
    pipe(&cluster, "bob", &[], "/history ada 1").await.expect(0).says("where are you?");
}

#[tokio::test]
async fn only_its_owner_or_an_administrator_deletes_an_account() {
    let cluster = Cluster::start(1).await;
    pipe(&cluster, "bob", &[], "").await.expect(0);
    // The client exits, and does not create the account again.
    let dora = start(&cluster, "dora", "dora", &[]);
    dora.types("/delete dora\nam I still here?");
    dora.finish().await.expect(0);
    let refused = pipe(&cluster, "root", &[], "/delete bob\n/list").await.fails(1, "not_yours");
    assert_eq!(refused.stdout, "bob\nroot (online)\n");
    let deleted = pipe(&cluster, "root", &["--admin"], "/delete bob\n/list").await.expect(0);
    assert_eq!(deleted.stdout, "root (online)\n");
}

fn crowd() -> (usize, usize) {
    let Ok(size) = std::env::var("QUORATE_CROWD") else { return (12, 60) };
    let numbers = size
        .split_once('x')
        .and_then(|(clients, messages)| Some((clients.parse().ok()?, messages.parse().ok()?)));
    numbers.expect("QUORATE_CROWD must have the form 100x1000")
}

/// Reads `count` events. Returns a hash of all messages in order, and their texts if `keeps` is
/// set.
async fn listen(chat: Chat, count: usize, keeps: bool) -> (u64, Vec<String>) {
    let mut events = chat.events(0);
    let (mut hash, mut texts, mut last) = (DefaultHasher::new(), Vec::new(), 0);
    while last < count as u64 {
        let ChatEvent::Message(message) = events.next().await.expect("an event") else { continue };
        assert_eq!(message.number, last + 1, "{}: a message is missing or repeated", chat.name());
        last = message.number;
        (&message.from, &message.text).hash(&mut hash);
        if keeps {
            texts.push(message.text);
        }
    }
    (hash.finish(), texts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crowd_chats_while_primaries_are_killed() {
    let (clients, messages) = crowd();
    let cluster = Cluster::for_failover().await;
    let mut chats: Vec<(Client, Chat)> = Vec::new();
    for number in 0..clients {
        let client = cluster.client().build().expect("a client");
        let (chat, _) = client.chat(&format!("c{number}"), "default").await.expect("a login");
        chats.push((client, chat));
    }
    let count = clients * messages;
    let said = Arc::new(AtomicUsize::new(0));
    let (mut listeners, mut talkers) = (Vec::new(), Vec::new());
    for (at, (_, chat)) in chats.iter().enumerate() {
        listeners.push(tokio::spawn(listen(chat.clone(), count, at == 0)));
        let (chat, said) = (chat.clone(), Arc::clone(&said));
        talkers.push(tokio::spawn(async move {
            for number in 0..messages {
                chat.say(None, &format!("{}-{number}", chat.name())).await.expect("said");
                said.fetch_add(1, Ordering::Relaxed);
            }
        }));
    }
    let mut deaths = 0;
    while said.load(Ordering::Relaxed) < count {
        // Kill the primary about five times.
        let next = count * (deaths + 1) / 6;
        cluster
            .until("more messages are sent", async || ensure(said.load(Ordering::Relaxed) >= next, &said))
            .await;
        let primary = cluster.primary().await;
        cluster.kill9(&primary);
        cluster.restart(&primary).await;
        deaths += 1;
    }
    try_join_all(talkers).await.expect("talkers that said everything");
    let shown = try_join_all(listeners).await.expect("listeners that were shown everything");
    let (first, texts) = &shown[0];
    assert!(shown.iter().all(|(hash, _)| hash == first), "clients received other messages, or another order");
    // All messages arrived, and those of each client in the order in which it sent them.
    let mut next = vec![0; clients];
    for text in texts {
        let (name, number) = text.split_once('-').expect("NAME-NUMBER");
        let at: usize = name[1..].parse().expect("c and a number");
        assert_eq!(number, next[at].to_string(), "{name}");
        next[at] += 1;
    }
    assert_eq!(next, vec![messages; clients]);
    for (client, _) in chats {
        client.close().await.expect("the end of the session");
    }
    cluster.wait_all_ready().await;
    cluster.equal_hashes().await;
    println!("{count} messages to each of {clients} clients, through {deaths} deaths of the primary");
}

//! Expiry, bounds, transactions and rate limits on the command line. The guide shows the usual cases.

use std::fs;

use quorate_client::ReadLevel;
use quorate_harness::cli::{Run, with_environment};
use quorate_harness::{Cluster, ensure, until};
use quorate_services::keys::{Expiry, Key, Operation};
use serde_json::json;

/// Runs a command with a fence in its environment.
async fn fenced(cluster: &Cluster, line: &str, fence: &str) -> Run {
    let url = cluster.url("S1");
    with_environment(line.split(' '), &[("QUORATE_SERVERS", url.as_str()), ("QUORATE_FENCE", fence)]).await
}

async fn prints(cluster: &Cluster, line: &str, value: &str) {
    assert_eq!(cluster.cli(line).await.expect(0).stdout, format!("{value}\n"), "{line}");
}

#[tokio::test]
async fn keys_expire_and_a_watch_from_the_list_sees_it() {
    let cluster = Cluster::start(1).await;
    prints(&cluster, "client register set up --name services/a --ttl 1h", "up").await;
    let list = cluster.cli("client register list --prefix services/ --json").await.expect(0).json();
    assert_eq!(list["registers"], json!([{"name": "services/a", "text": "up"}]));
    prints(&cluster, "client register set x --name other", "x").await;
    prints(&cluster, "client register expire 1ms --name services/a", "0.001s").await;
    let watch =
        format!("client watch --service register --prefix services/ --from {} --count 1", list["revision"]);
    assert!(cluster.cli(&watch).await.expect(0).stdout.ends_with("\tservices/a\t\texpired\n"));
    cluster.cli("client register ttl --name services/a").await.expect(0).complains(&["does not exist"]);

    let position = cluster.cli("client list --position").await.expect(0).stdout;
    prints(&cluster, "client set empty 0", "0").await;
    prints(&cluster, "client delete empty", "0").await;
    let watch = format!("client watch --from {} --count 2", position.trim());
    assert_eq!(cluster.cli(&watch).await.expect(0).stdout.matches("\tempty\t0\n").count(), 2);

    prints(&cluster, "client set -5", "-5").await;
    prints(&cluster, "client minus 1 --min -6", "-6").await;
    assert_eq!(cluster.cli("client minus 1 --min -6 --json").await.expect(1).json()["current"], -6);
    prints(&cluster, "client expire 1h", "3600s").await;
    prints(&cluster, "client persist", "none").await;
    prints(&cluster, "client expire default 1ms", "0.001s").await;
    let is_gone = async || ensure(cluster.cli("client get").await.stdout == "0\n", "not yet");
    until("the counter has expired", is_gone).await;
    for line in ["add 1 --ttl 0s", "add 1 --ttl 1s --lease 5", "expire", "expire 5", "get --fence 5"] {
        cluster.cli(&format!("client {line}")).await.expect(2);
    }
}

#[tokio::test]
async fn the_fence_of_the_environment_applies_to_each_change_and_to_no_read() {
    let cluster = Cluster::start(1).await;
    for line in ["add 1", "add 1 --max 5", "register set x", "loop --count 1"] {
        fenced(&cluster, &format!("client {line}"), "5").await.fails(1, "fenced");
    }
    cluster.cli("client register set x --fence 5").await.fails(1, "fenced");
    assert_eq!(fenced(&cluster, "client get", "5").await.expect(0).stdout, "0\n");
    fenced(&cluster, "client add 1", "soon").await.expect(2);
}

#[tokio::test]
async fn a_binary_value_is_shown_as_such() {
    let cluster = Cluster::start(1).await;
    let (client, key, bytes) =
        (cluster.client().build().expect("a client"), Key::register("b"), vec![0x80_u8, 0xff, 0]);
    client.change_key(Operation::set(key.clone(), bytes.clone(), Expiry::NONE)).await.expect("a set");
    let read = client.key(&key, ReadLevel::Linearizable).await.expect("a read");
    assert_eq!(read.value, Some(bytes.into()));
    let text = client.register("b").get(ReadLevel::Linearizable).await;
    assert!(text.is_err_and(|error| error.is_refusal("binary")));

    let shown = r#"{"base64":"gP8A"}"#;
    let get = cluster.cli("client register get --name b").await.expect(0);
    assert!(get.stdout == format!("{shown}\n") && get.stderr.contains("binary data"), "{get:?}");
    let watch = cluster.cli("client watch --service register --from 0 --count 1").await.expect(0);
    assert!(watch.stdout.ends_with("\tb\t(3 bytes of binary data)\n"), "{watch:?}");
    let cas = cluster.cli("client register cas old new --name b").await.expect(1);
    assert!(cas.stderr.contains("compare_failed") && !cas.stderr.contains("--absent"), "{cas:?}");
    for name in ["a", "c"] {
        client.register(name).set("text").await.expect("a set");
    }
    let list = cluster.cli("client register list").await.expect(0);
    assert_eq!(list.stdout, format!("a\ttext\nb\t{shown}\nc\ttext\n"));
}

#[tokio::test]
async fn a_transaction_file_can_come_from_any_editor() {
    let cluster = Cluster::start(1).await;
    let transact = async |content: &[u8]| {
        fs::write(cluster.dir().join("add.json"), content).expect("a file");
        cluster.cli("client transaction add.json").await
    };
    let text = "\u{feff}{\"if\": [{\"at_most\": {\"counter\": \"grün\", \"value\": 2}}],\r\n \
                \"then\": [{\"add\": {\"counter\": \"grün\", \"amount\": 1}}]}\r\n";
    let utf16 = |bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
    for (value, content) in (1..).zip([text.into(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)]) {
        assert_eq!(transact(&content).await.expect(0).stdout, format!("then\ngrün\t{value}\n"));
    }
    assert_eq!(transact(text.as_bytes()).await.expect(1).stdout, "else\n");

    let misspelled = text.replace("\"amount\"", "\"amount\": 1, \"maxi\"");
    transact(misspelled.as_bytes()).await.expect(2).complains(&["unknown field `maxi`", "at line 2"]);
    for (content, cause) in [
        ("", "it is empty"),
        ("// pay\n{}", "not plain JSON"),
        (r#"{"then":[{"get":{"counter":"a"},"delete":{"counter":"a"}}]}"#, "an object with one field"),
        (r#"{"then":[{"add":{"counter":"a","amount":"1"}}]}"#, "expected a whole number"),
    ] {
        transact(content.as_bytes()).await.expect(2).complains(&[cause]);
    }
    transact(&vec![b' '; (1 << 20) + 1]).await.expect(2);
}

#[tokio::test]
async fn a_take_waits_only_for_tokens_that_come_in_time() {
    let cluster = Cluster::start(1).await;
    prints(&cluster, "limit take daily --rate 1/d", "0").await;
    let refused = cluster.cli("limit take daily --rate 1/d --wait 1h --json").await.expect(1).json();
    assert!(refused["current"]["retry_after_ms"].as_u64() > Some(86_000_000), "{refused}");
    for _ in 0..3 {
        prints(&cluster, "limit take quick --rate 1/300ms --wait 30s", "0").await;
    }
    cluster.cli("limit take quick --rate 5/s --amount 6").await.expect(2);
}

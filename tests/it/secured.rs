//! The servers of a secured cluster: how they join, return and refuse strangers. And its tokens.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt as _;

use quorate_harness::cli::quorate;
use quorate_harness::{Cluster, Server, Setup};
use serde_json::{Value, json};

#[tokio::test]
async fn three_secured_servers_replace_a_lost_one_and_refuse_strangers() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::default() }).await;
    let client = cluster.client().build().unwrap();
    let hits = client.counter("hits");
    hits.add(5).await.unwrap();

    // A wiped server needs the token again, and gets new keys.
    let lost = cluster.primary().await;
    cluster.wipe(&lost);
    assert_eq!(hits.add(1).await.unwrap().value, 6);
    cluster.start_server(&lost);
    cluster.settle(&lost).await;

    // Without a token, a server gets no further than the TLS handshake.
    let dir = tempfile::tempdir().unwrap();
    let stranger = Server::new("S9", dir.path());
    stranger.serve(&cluster.server("S1").peer.address(), &[]);
    stranger.until_says("needs a token (--token-file)").await;
    cluster.until_logged("S1", "the other side does not use TLS").await;
    drop(stranger);

    cluster.kill9_all();
    cluster.restart_all().await;
    assert_eq!(hits.add(1).await.unwrap().value, 7);
    cluster.equal_hashes().await;

    // All servers have the same authority.
    let show = async |name: &str| {
        let data = cluster.server(name).data.display().to_string();
        quorate(["cluster", "ca", "show", "--data", &data]).await.expect(0).stdout
    };
    assert_eq!(show("S1").await, show(&lost).await);
}

#[tokio::test]
async fn a_server_does_not_serve_other_machines_without_security() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("S1").display().to_string();
    let addresses = ["--listen", "0.0.0.0:0", "--advertise", "http://host:1", "--peer-listen", "127.0.0.1:0"];
    let run =
        quorate([&["server", "--name", "S1", "--data", &data], &addresses[..]].concat()).await.expect(2);
    assert!(run.stderr.contains("--listen") && run.stderr.contains("--insecure"), "{run:?}");
}

/// Flags for a secured cluster do not secure a server that has joined another one.
#[tokio::test]
async fn a_token_does_not_permit_a_plain_server_to_serve_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("identity.json"), "{}").unwrap();
    let data = dir.path().display().to_string();
    let server = ["server", "--name", "S1", "--data", &data, "--token-file", "join.token"];
    let ports = ["--peer-listen", "127.0.0.1:0", "--listen", "0.0.0.0:0", "--advertise", "http://host:1"];
    let gfd = ["gfd", "--listen", "0.0.0.0:0", "--identity", &data];
    for words in [[&server[..], &ports].concat(), gfd.to_vec()] {
        quorate(words).await.expect(2).complains(&["not secured", "--insecure"]);
    }
}

/// These ports have no encryption and ask for no token, also in a secured cluster.
#[tokio::test]
async fn ports_without_tls_do_not_serve_other_machines() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("secrets"), "").unwrap();
    let data = dir.path().display().to_string();
    let server = ["server", "--name", "S1", "--data", &data, "--listen", "127.0.0.1:0"];
    let ports = ["--peer-listen", "127.0.0.1:0", "--text-listen", "0.0.0.0:0", "--insecure"];
    quorate([&server[..], &ports].concat()).await.expect(2).complains(&["--text-listen", "loopback"]);
    let run = quorate(["exchange", "front", "--listen", "0.0.0.0:0"]).await.expect(2);
    assert!(run.stderr.contains("--listen") && run.stderr.contains("--insecure"), "{run:?}");
}

#[tokio::test]
async fn a_file_that_gets_a_secret_or_an_export_becomes_private() {
    let cluster = Cluster::with(Setup::nodes(1)).await;
    let data = cluster.server("S1").data.display().to_string();
    let fresh = Server::new("S9", cluster.dir());
    let commands = [
        "node secret".to_owned(),
        format!("node secret --data {data}"),
        format!("node token --data {data}"),
        format!("node dashboard --data {data}"),
        format!("recover admin-token --data {data}"),
        "token create ada --allow counter=read".to_owned(),
        "token create --server --json".to_owned(),
        "token rotate ada".to_owned(),
        "export".to_owned(),
    ];
    let commands = commands.iter().map(|line| cluster.command(&Vec::from_iter(line.split(' '))));
    let path = cluster.dir().join("output");
    for mut command in commands.chain([fresh.node_with_ports(&["init", "--host", &fresh.listen.host])]) {
        let file = File::create(&path).unwrap();
        file.set_permissions(Permissions::from_mode(0o664)).unwrap();
        assert!(command.stdout(file).status().unwrap().success(), "{command:?}");
        let file = fs::metadata(&path).unwrap();
        assert!(file.len() > 0, "{command:?}");
        assert_eq!(file.permissions().mode() & 0o777, 0o600, "{command:?}");
    }
}

#[tokio::test]
async fn a_token_keeps_no_lock_key_or_chat_account_that_it_may_no_longer_write() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let token = cluster.cli("token create ada --allow *=write").await.expect(0).stdout;
    let ada = cluster.client().token(token.trim()).build().unwrap();
    let call = async |service: &str, name: &str, fields: Value| {
        ada.command::<Value>(service, name, &fields).await.map(|reply| reply.data)
    };
    let mut leases = Vec::new();
    for name in ["mine/a", "theirs/a"] {
        let lock = call("locks", "acquire", json!({"name": name, "ttl_ms": 600_000})).await.unwrap();
        leases.push(lock["lease"].clone());
        for value in [json!(1), json!("text")] {
            let lease =
                call("locks", "create_lease", json!({"ttl_ms": 600_000})).await.unwrap()["lease"].clone();
            let key = format!("{name}{}", leases.len());
            call("kv", "set", json!({"key": key, "value": value, "lease": lease})).await.unwrap();
            leases.push(lease);
        }
    }
    call("chat", "login", json!({"name": "theirs", "device": "d", "create": true})).await.unwrap();

    cluster.cli("token update ada --allow *:mine*=write --allow *=read").await.expect(0);
    for (index, lease) in leases.iter().enumerate() {
        match call("locks", "renew_lease", json!({"lease": lease})).await {
            Ok(_) => assert!(index < 3, "lease {index} was renewed"),
            Err(error) => assert!(index >= 3 && error.is_refusal("lease_forbidden"), "{index}: {error}"),
        }
    }
    let said = call("chat", "say", json!({"text": "hello"})).await;
    assert!(said.unwrap_err().is_refusal("account_forbidden"));
    call("chat", "logout", json!({})).await.unwrap();
}

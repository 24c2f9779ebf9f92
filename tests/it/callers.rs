//! A secured cluster, as its clients see it.

use std::path::Path;
use std::time::Duration;

use quorate_api::authority::Step;
use quorate_client::{Client, ReadLevel};
use quorate_harness::cli::{self, Run, quorate, run, with_environment};
use quorate_harness::http::{Keys, trusting};
use quorate_harness::{Cluster, PATIENCE, Port, Server, Setup, until};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::json;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;

use crate::support::front::Front;
use crate::support::watched::Watched;
use crate::support::{bench, fake_server};

#[tokio::test]
async fn a_secured_cluster_serves_clients_with_a_token_and_survives_a_loss() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::default() }).await;
    let client = cluster.client().build().unwrap();
    let mut watch = client.watch("counter", &["seen"], None);
    let hits = client.counter("hits");
    assert_eq!(hits.add(5).await.unwrap().value, 5);
    let killed = cluster.primary().await;
    cluster.kill9(&killed);
    assert_eq!(hits.add(1).await.unwrap().value, 6);
    cluster.restart(&killed).await;
    let alone = cluster.client().servers([cluster.url(&killed)]).build().unwrap();
    assert_eq!(alone.counter("hits").get(ReadLevel::Linearizable).await.unwrap().value, 6);
    watch_follows(&mut watch, &client).await;
    refused_clients_learn_the_cause(&cluster).await;
    commands_work(&cluster).await;
}

async fn watch_follows(watch: &mut quorate_client::Watch, client: &Client) {
    let adding = async {
        loop {
            client.counter("seen").add(1).await.expect("an add");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let following = async {
        tokio::select! {
            event = watch.next() => assert_eq!(event.expect("an event").topic, "seen"),
            () = adding => {}
        }
    };
    tokio::time::timeout(PATIENCE, following).await.expect("the watch receives an event");
}

async fn refused_clients_learn_the_cause(cluster: &Cluster) {
    let keys = cluster.keys.as_ref().expect("a secured cluster");
    let add = async |builder: quorate_client::ClientBuilder| {
        let client = builder.timeout(Duration::from_secs(20)).build().expect("a client");
        client.counter("hits").add(1).await.expect_err("refused")
    };
    let builder = || Client::builder().servers(cluster.urls());

    let error = add(builder().ca_pem(&keys.ca)).await;
    assert_eq!(error.code(), Some("unauthenticated"), "{error}");

    let plain = cluster.urls().into_iter().map(|url| url.replace("https://", "http://"));
    let error = add(Client::builder().servers(plain)).await;
    assert_eq!(error.code(), Some("tls_required"), "{error}");

    let dir = tempfile::tempdir().expect("a directory");
    let mut other = Server::new("S1", dir.path());
    other.secured = true;
    other.init();
    let error = add(builder().ca_pem(Keys::read(&other.data).ca).token(&keys.token)).await.to_string();
    assert!(error.contains("unknown authority") && error.contains("--ca"), "{error}");
    let error = add(builder()).await.to_string();
    assert!(error.contains("unknown authority"), "without an authority, no server is trusted: {error}");

    let address = fake_server("HTTP/1.1 400 Bad Request\r\ncontent-length: 0\r\n\r\n");
    let error = add(Client::builder().servers([address]).ca_pem(&keys.ca)).await.to_string();
    assert!(error.contains("does not use TLS"), "{error}");
}

/// Logs in, and then runs commands without further flags.
async fn commands_work(cluster: &Cluster) {
    let path = |file: &str| cluster.dir().join(file).display().to_string();
    let (ca, token, home) = (path("ca.pem"), path("admin.token"), path(""));
    let url = cluster.url("S1");
    quorate(["login", &url, "--token-file", &token]).await.expect(2).complains(&["--yes"]);
    let user = [("XDG_CONFIG_HOME", home.as_str())];
    with_environment(["login", &url, "--yes", "--token-file", &token], &user).await.expect(0);
    let run = with_environment(["client", "get", "--counter", "hits"], &user).await.expect(0);
    assert_eq!(run.stdout, "6\n");
    for (command, printed) in [
        ("jobs submit hello", ""),
        ("jobs work --name W1 --until-empty -- true", "done"),
        (&format!("chat --name ada --cursor {}", path("cursor")), ""),
        ("exchange catalog", "GameStart"),
    ] {
        with_environment(command.split(' '), &user).await.expect(0).says(printed);
    }
    let front = Front::start(cluster, &["--ca", &ca, "--token-file", &token]).await;
    cluster.http.ok(&format!("{}/stocks/GameStart", front.url)).await.expect("a stock");
    let keys = ["--servers", &url, "--ca", &ca, "--token-file", &token];
    for load in [&["--connections", "2"][..], &["--watches", "2"], &["--one-client"]] {
        let words = ["--clients", "4", "--secs", "0.2", "--warmup", "0.1"];
        bench::measure(&[&words, &keys[..], load].concat()).await;
    }
}

#[tokio::test]
async fn a_token_for_one_queue_does_its_work_until_an_administrator_ends_what_it_holds() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(1) }).await;
    let run = async |token_file: &str, line: &str| {
        let mut command = cluster.command(&Vec::from_iter(line.split(' ')));
        command.env("QUORATE_TOKEN_FILE", cluster.dir().join(token_file));
        cli::run(command).await.expect(0).stdout
    };
    let (admin, mail) = ("admin.token", "mail.token");
    let secret = run(admin, "token create mail --allow jobs:mail*=write").await;
    std::fs::write(cluster.dir().join(mail), &secret).unwrap();

    let working = async {
        loop {
            run(mail, "jobs work --queue mail --name W1 --until-empty -- cat").await;
        }
    };
    run(mail, "jobs submit --queue mail first").await;
    tokio::select! {
        result = run(mail, "jobs submit --queue mail --wait 60s hello") => assert!(result.contains("hello"), "{result}"),
        () = working => {}
    }

    let client = cluster.client().token(&secret).build().unwrap();
    client.jobs().purge("mail").await.unwrap();
    assert!(run(admin, "cluster sessions list --owner mail").await.contains(" mail "));
    assert_ne!(run(admin, "cluster sessions close --owner mail").await, "0\n");

    let join = run(admin, "token create --server --uses 7").await;
    assert!(run(admin, "token list").await.contains("uses left: 7, created by admin"));
    for token in [join, secret] {
        assert_eq!(run(admin, &format!("token revoke {}", token.trim())).await, "the token is revoked\n");
    }
    let list = run(admin, "token list").await;
    assert!(!list.contains("uses left: 7") && !list.contains("mail"), "{list}");
}

#[tokio::test]
async fn a_server_without_a_majority_writes_snapshots_but_does_not_show_its_log() {
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(2) }).await;
    cluster.kill9("S1");
    let url = format!("{}/v1/cluster/snapshot", cluster.url("S2"));
    let snapshot = cluster.http.post(&url, &json!({})).await.unwrap();
    assert_eq!(snapshot.status, 200, "{snapshot:?}");
    cluster.kill9("S2");
    cluster.start_server("S2");
    cluster.until("S2 has started", async || cluster.status("S2").await.map(drop)).await;
    // It cannot know which tokens were revoked since.
    let log = cluster.http.get(&format!("{}/v1/log", cluster.url("S2"))).await.unwrap();
    assert_eq!(log.status, 503, "{log:?}");
}

#[tokio::test]
async fn detectors_and_managers_of_a_secured_cluster_use_its_certificates() {
    let watched =
        Watched::launch(Cluster::new(Setup { secured: true, ..Setup::bare(1) }).await, &[], &[]).await;
    watched.rm.start();
    watched.kill_and_await_relaunch(0).await;
    let keys = Keys::read(&watched.server(0).data);
    let stranger = trusting(&keys.ca).build().unwrap();
    watched.until_ready(0).await;
    let web = watched.cluster.cli("token create web --allow counter=write").await.expect(0).stdout;
    for (url, open) in [(watched.lfds[0].url(), "lfd"), (watched.gfd.url(), "view"), (watched.rm.url(), "rm")]
    {
        let status = async |path: &str| {
            let answer = stranger.get(format!("{url}/{path}")).send().await.unwrap();
            answer.status().as_u16()
        };
        assert_eq!([status("healthz").await, status(&format!("v1/{open}")).await], [200, 401], "{url}");
        for (method, path, wanted) in
            [("GET", &*format!("v1/{open}"), 200), ("GET", "metrics", 403), ("POST", "v1/stop", 403)]
        {
            let status = async || {
                let request = stranger.request(method.parse().unwrap(), format!("{url}/{path}"));
                let status = request.bearer_auth(web.trim()).send().await.unwrap().status();
                if status == 503 { Err(status.to_string()) } else { Ok(status) }
            };
            assert_eq!(until("a server checks the token", status).await, wanted, "{url}/{path}");
        }
    }
    let launch = stranger.post(format!("{}/v1/stop", watched.lfds[0].url())).send().await.unwrap();
    assert_eq!(launch.status(), 401);
    // Only a detector sends heartbeats. The LFD would believe that it hears the GFD.
    let heartbeat = format!("{}/v1/heartbeat?from=GFD&number=1", watched.lfds[0].url());
    let heartbeat = stranger.get(heartbeat).header("Quorate-Process", "gfd").bearer_auth(&keys.token);
    assert_eq!(heartbeat.send().await.unwrap().status(), 403);
    // The administrator's token is accepted.
    assert_eq!(watched.post_lfd(0, "hold", json!({})).await.status, 200);
    // A revoked one is not, although the LFD has just accepted it.
    let former = watched.cluster.cli("token create former --allow *=admin").await.expect(0).stdout;
    let hold = async || {
        let request = stranger.post(format!("{}/v1/hold", watched.lfds[0].url())).json(&json!({}));
        let status = request.bearer_auth(former.trim()).send().await.unwrap().status();
        if status == 503 { Err(status.to_string()) } else { Ok(status) }
    };
    assert_eq!(until("a server checks the token", hold).await, 200);
    let watch = async || {
        let request = stranger.get(format!("{}/v1/view/watch", watched.gfd.url())).timeout(PATIENCE);
        request
            .bearer_auth(former.trim())
            .send()
            .await
            .unwrap()
            .error_for_status()
            .map_err(|error| error.to_string())
    };
    let views = until("a server checks the token", watch).await;
    watched.cluster.cli("token revoke former").await.expect(0);
    assert_eq!(until("a server checks the token", hold).await, 401);
    views.text().await.expect("the watch ends");
    watched.manager().await.unwrap();
}

/// Runs a program in `dir`. The words of `line` contain no spaces.
async fn program(dir: &Path, line: &str) -> Run {
    let mut command = cli::command("env");
    command.args(line.split(' ')).current_dir(dir);
    run(command).await
}

#[tokio::test]
#[ignore = "needs openssl"]
async fn openssl_gets_only_tls_13_and_the_certificate_of_the_operator() {
    let dir = tempfile::tempdir().unwrap();
    let (dir, redis) = (dir.path(), Port::reserve());
    let issue = "openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=operator \
                 -addext subjectAltName=IP:127.0.0.1";
    program(dir, issue).await.expect(0);
    let flags = vec![
        format!("--http-cert={}/cert.pem", dir.display()),
        format!("--http-key={}/key.pem", dir.display()),
        format!("--redis-listen={}", redis.address()),
    ];
    let cluster = Cluster::with(Setup { secured: true, flags, ..Setup::bare(1) }).await;
    let server = cluster.server("S1");
    for port in [&server.listen, &server.peer, &redis] {
        let connect = format!("openssl s_client -brief -connect {}", port.address());
        let new = program(dir, &connect).await;
        assert!(new.stderr.contains("Protocol version: TLSv1.3"), "{new:?}");
        program(dir, &format!("{connect} -tls1_2")).await.fails(1, "alert protocol version");
    }
    // Strict clients accept the cluster's certificates, also with the earlier authority during a change.
    std::fs::copy(server.data.join("ca.pem"), dir.join("old.pem")).unwrap();
    cluster.client().build().unwrap().replace_authority(Step::Begin).await.unwrap();
    std::fs::copy(server.data.join("ca.pem"), dir.join("new.pem")).unwrap();
    for ca in ["old.pem", "new.pem"] {
        let connect =
            format!("openssl s_client -brief -x509_strict -CAfile {ca} -connect {}", redis.address());
        let strict = program(dir, &connect).await;
        assert!(strict.stderr.contains("Verification: OK"), "{ca}: {strict:?}");
    }
    let curl = format!("curl -fsS --noproxy * --cacert cert.pem {}/healthz", server.url());
    program(dir, &curl).await.expect(0);
    program(dir, issue).await.expect(0);
    let renewed = async || program(dir, &curl).await.ok();
    cluster.until("the server presents the renewed certificate", renewed).await;
    // Quorate's own client still gets the certificate of the cluster.
    cluster.client().build().unwrap().counter("hits").add(1).await.unwrap();
}

#[tokio::test]
async fn ten_thousand_half_open_connections_do_not_lock_out_clients_or_members() {
    let files = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: files, maximum: files }).unwrap();
    let cluster = Cluster::with(Setup { secured: true, ..Setup::bare(2) }).await;
    let server = cluster.server("S1");
    let mut open = Vec::new();
    for round in 0..files.map_or(10_000, |files| (files / 2).min(10_000)) / 100 {
        for port in [&server.listen, &server.peer].repeat(50) {
            let mut stream = TcpStream::connect(port.address()).await.unwrap();
            // The header of a handshake record of 512 bytes.
            let _ = stream.write_all(&[22, 3, 1, 2, 0]).await;
            open.push(stream);
        }
        let client = cluster.client().servers([server.url()]).build().unwrap();
        assert_eq!(client.counter("hits").add(1).await.unwrap().previous, round.cast_signed());
    }
    cluster.kill9("S2");
    cluster.restart("S2").await;
}

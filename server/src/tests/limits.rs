//! The limits that clients share: reserves, shares, what ends with a token, and long pipelines.

use futures_util::stream::{FuturesUnordered, StreamExt as _};
use quorate_backup::Credentials;
use quorate_ports::origin::Allowed;
use quorate_ports::slots::Limits;
use quorate_ports::threads::Threads;
use quorate_ports::transcript::Transcript;
use tokio::net::{TcpListener, TcpSocket};
use tokio::sync::watch;

use super::*;
use crate::backups::Backups;
use crate::http::{self, HttpOptions};
use crate::redis::{Listeners, RedisPort};
use crate::scripts::Scripts;

/// A further port of a server, with low limits.
struct SmallPort {
    address: String,
    _stop: watch::Sender<bool>,
}

impl SmallPort {
    /// Starts a server with the tokens `ada` and `bob`, and with this share for each.
    async fn server(share: &str) -> (Secured, Pipeline, TcpListener) {
        let secured = Secured::start(coordinating).await;
        for name in ["ada", "bob"] {
            secured.create(name, &["counter=write", "redis=write", "quorate-locks=write"], None).await;
        }
        let set = json!({ "principal-share": share });
        assert_eq!(secured.ask("admin", "POST", "/v1/cluster/settings", set).await.0, 200);
        let pipeline = Pipeline::new(secured.server.node().clone(), Hooked::default());
        (secured, pipeline, TcpListener::bind("127.0.0.1:0").await.unwrap())
    }

    /// It has three slots, of these two for watches, and one spare slot.
    async fn http(share: &str) -> (Secured, Self) {
        let (secured, pipeline, listener) = Self::server(share).await;
        let (address, (stop, stopped)) = (listener.local_addr().unwrap().to_string(), watch::channel(false));
        let options = HttpOptions {
            is_managed: false,
            restore_check: Default::default(),
            name: "S1".to_owned(),
            pid: std::process::id(),
            incarnation: 0,
            transcript: Transcript::default(),
            view: None,
            allowed: Allowed::default(),
            dashboard: http::Dashboard::new(None, None),
            quarters: 0,
            threads: Threads::default(),
            certificate: None,
            metrics_open: false,
            insecure: false,
            text: None,
            routes: axum::Router::new(),
        };
        let backups =
            Backups::start(pipeline.clone(), Credentials::default(), Default::default(), stopped.clone());
        tokio::spawn(http::serve(listener.into(), pipeline, backups, None, options, stopped));
        (secured, Self { address, _stop: stop })
    }

    async fn redis(share: &str, slots: usize) -> (Secured, Self) {
        let (secured, pipeline, listener) = Self::server(share).await;
        let (address, (stop, stopped)) = (listener.local_addr().unwrap().to_string(), watch::channel(false));
        let limits = Limits { port: "redis", slots, spare: 0, silence: 600, stall: 600 };
        let scripts = Scripts::start(pipeline.clone(), false);
        let listeners =
            Listeners { redis: Some((listener.into(), address.parse().unwrap())), sentinel: None };
        let port = RedisPort::new(pipeline, limits, listeners, None, scripts);
        tokio::spawn(port.serve(None, Threads::default(), stopped));
        (secured, Self { address, _stop: stop })
    }

    /// Sends the head of a request on a new connection. A `POST` stays in progress, because its body
    /// never comes.
    async fn begin(&self, caller: &str, request: &str) -> (u16, Peer) {
        let body =
            if request.starts_with("POST") { "content-length: 9\r\nexpect: 100-continue\r\n" } else { "" };
        let head = format!("host: localhost\r\nauthorization: Bearer {}\r\n{body}", token(caller));
        let mut peer = Peer::to(&self.address).await;
        let status = peer.say(&format!("{request} HTTP/1.1\r\n{head}")).await;
        (status.split(' ').nth(1).unwrap().parse().unwrap(), peer)
    }

    /// Sends a whole request on a new connection, and returns the status of the response.
    async fn post(&self, caller: &str, path: &str, body: Value) -> u16 {
        let client = Secured::http_client();
        let request = client.post(format!("http://{}{path}", self.address)).bearer_auth(token(caller));
        answer(request.body(body.to_string())).await.0
    }

    async fn log_in(&self, caller: &str) -> (String, Peer) {
        let mut peer = Peer::to(&self.address).await;
        (peer.say(&format!("AUTH {}", token(caller))).await, peer)
    }
}

/// A connection with small buffers.
struct Peer(BufReader<TcpStream>);

impl Peer {
    async fn to(address: &str) -> Self {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(256 << 10).unwrap();
        socket.set_send_buffer_size(256 << 10).unwrap();
        Self(BufReader::new(socket.connect(address.parse().unwrap()).await.unwrap()))
    }

    /// Sends all of `text` and a line end, and only then reads a line.
    async fn say(&mut self, text: &str) -> String {
        let sent = timeout(2 * PATIENCE, self.0.write_all(format!("{text}\r\n").as_bytes())).await;
        sent.expect("the server reads on").unwrap();
        self.line().await
    }

    async fn line(&mut self) -> String {
        let mut line = String::new();
        timeout(PATIENCE, self.0.read_line(&mut line)).await.unwrap().unwrap();
        line.trim_end().to_owned()
    }

    /// Waits until the server closes the connection, and returns what it has sent until then.
    async fn rest(mut self) -> String {
        let mut rest = String::new();
        timeout(PATIENCE, self.0.read_to_string(&mut rest)).await.expect("it is closed").unwrap();
        rest
    }
}

const WATCH: &str = "GET /v1/watch";
const READ: &str = "GET /v1/counter/get";
const ENDLESS: &str = "POST /v1/counter/add";

#[tokio::test]
async fn administrators_have_a_reserve_of_watches_and_http_connections() {
    let (_secured, port) = SmallPort::http("off").await;
    let mut open = Vec::new();
    for (caller, request, wanted) in [
        ("ada", WATCH, 200),
        ("ada", WATCH, 200),
        ("bob", WATCH, 429),
        ("admin", WATCH, 200),
        // Only the spare slot is left.
        ("bob", READ, 503),
        ("bob", "GET /v1/status", 200),
        ("admin", WATCH, 200),
        // Only the reserved slots are left.
        ("bob", "GET /v1/status", 503),
        ("unknown", "GET /healthz", 503),
        ("admin", READ, 200),
    ] {
        let (status, peer) = port.begin(caller, request).await;
        assert_eq!(status, wanted, "{request} by {caller}, after {} others", open.len());
        open.push(peer);
    }
}

#[tokio::test]
async fn a_token_has_a_share_of_watches_and_http_connections_which_end_with_it() {
    // One watch, and two connections.
    let (secured, port) = SmallPort::http("50%").await;
    let (status, watch) = port.begin("ada", WATCH).await;
    assert_eq!(status, 200);
    let (status, idle) = port.begin("ada", WATCH).await;
    assert_eq!(status, 429);
    let (status, endless) = port.begin("ada", ENDLESS).await;
    assert_eq!(status, 100);
    let refusal = idle.rest().await;
    assert!(refusal.contains("principal-share"), "{refusal}");
    assert_eq!(port.begin("ada", READ).await.0, 429);
    let (status, _other) = port.begin("bob", WATCH).await;
    assert_eq!(status, 200);
    secured.revoke("ada").await;
    endless.rest().await;
    // The end of the watch alone would leave its connection open.
    watch.rest().await;
}

#[tokio::test]
async fn renewals_and_releases_pass_when_a_share_or_the_port_is_full() {
    // Two connections for each token, and three in all.
    let (secured, port) = SmallPort::http("50%").await;
    let session = secured.post("ada", "/v1/sessions", json!({})).await["session"].clone();
    let claim = secured.post("ada", "/v1/locks/acquire", json!({ "name": "x", "ttl_ms": 60_000 })).await;
    let mut busy = Vec::new();
    for (callers, refused) in [(&["ada", "ada"][..], 429), (&["bob"][..], 503)] {
        for caller in callers {
            let (status, peer) = port.begin(caller, ENDLESS).await;
            assert_eq!(status, 100);
            busy.push(peer);
        }
        for (path, body, wanted) in [
            ("/v1/locks/acquire", json!({ "name": "y" }), refused),
            ("/v1/locks/renew_lease", json!({ "lease": claim["lease"] }), 200),
            ("/v1/locks/release", json!({ "name": "x", "token": claim["token"] }), 200),
            (&*format!("/v1/sessions/{session}/keepalive"), json!({}), 200),
        ] {
            assert_eq!(port.post("ada", path, body).await, wanted, "{path} with {} busy", busy.len());
        }
    }
}

#[tokio::test]
async fn long_polls_have_the_share_of_watches_and_leave_room_for_other_requests() {
    let (secured, port) = SmallPort::http("50%").await;
    let token = secured.acquire("ada", "x").await;
    let poll = format!("GET /v1/locks/held?token={token}&wait_ms=60000");
    let (status, _watch) = port.begin("ada", WATCH).await;
    assert_eq!((status, port.begin("ada", &poll).await.0), (200, 429));
    let mut polls = FuturesUnordered::from_iter([port.begin("bob", &poll), port.begin("bob", &poll)]);
    assert_eq!(polls.next().await.unwrap().0, 429);
    assert_eq!(port.post("ada", "/v1/counter/add", json!({ "amount": 1 })).await, 200);
}

#[tokio::test]
async fn administrators_have_a_reserve_of_redis_connections() {
    let (_secured, port) = SmallPort::redis("off", 1).await;
    let (_, mut busy) = port.log_in("ada").await;
    let set = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$200000\r\n{}", "x".repeat(200_000));
    assert_eq!(busy.say(&set).await, "+OK");
    // It reads no more of the replies.
    assert_eq!(busy.say(&"GET a\r\n".repeat(500)).await, "$200000");
    let (refusal, refused) = port.log_in("bob").await;
    assert!(refusal.starts_with("-ERR max number of clients"), "{refusal}");
    refused.rest().await;
    let (reply, mut administrator) = port.log_in("admin").await;
    assert_eq!((&*reply, &*administrator.say("INCR n").await), ("+OK", ":1"));
}

#[tokio::test]
async fn a_token_has_a_share_of_redis_connections_which_end_with_it_like_its_cursors() {
    let (secured, port) = SmallPort::redis("25%", 4).await;
    let (_, mut bob) = port.log_in("bob").await;
    assert_eq!([bob.say("SET a 1").await, bob.say("SET b 1").await], ["+OK", "+OK"]);
    let (_, first) = port.log_in("ada").await;
    let (_, mut second) = port.log_in("ada").await;
    assert_eq!(first.rest().await, "", "the second connection replaces it");
    second.say("SCAN 0 COUNT 1").await;
    second.line().await;
    let cursor = second.line().await;
    secured.revoke("ada").await;
    second.rest().await;
    let reply = bob.say(&format!("SCAN {cursor}")).await;
    assert!(reply.starts_with("-ERR unknown cursor"), "{reply}");
}

#[tokio::test]
async fn text_connections_end_with_the_token_of_their_port() {
    let address = free_address();
    let secured = Secured::start(|builder| builder.text_listen(&address).text_token(&secret("ada"))).await;
    secured.create("ada", &["counter=write"], None).await;
    let mut peer = Peer::to(&address).await;
    assert_eq!(peer.say("<C1, S1, 1, add 1, request>").await, "<C1, S1, 1, 1, reply>");
    secured.revoke("ada").await;
    let last = peer.rest().await;
    assert!(last.contains("revoked") && last.ends_with("refused>\n"), "{last}");
}

/// So many lines of 4,000 bytes, and their replies, do not fit into the buffers of the sockets.
const LONG: usize = 6_000;

#[tokio::test]
async fn a_redis_client_may_send_a_long_pipeline_before_it_reads() {
    let address = free_address();
    let _server = Secured::plain(|builder| builder.redis(&address)).await;
    let (mut peer, text) = (Peer::to(&address).await, "x".repeat(4_000));
    let pipeline = format!("*2\r\n$4\r\nECHO\r\n$4000\r\n{text}\r\n").repeat(LONG);
    assert_eq!(peer.say(&format!("INCR n\r\n{pipeline}INCR n")).await, ":1");
    for _ in 0..LONG {
        assert_eq!([peer.line().await, peer.line().await], ["$4000", &text]);
    }
    assert_eq!(peer.line().await, ":2");
}

#[tokio::test]
async fn a_text_client_may_send_many_lines_before_it_reads() {
    let address = free_address();
    let _server = Secured::plain(|builder| builder.text_listen(&address)).await;
    let (mut peer, heartbeat) = (Peer::to(&address).await, format!("<LFD1, S1, {:04000}, heartbeat>", 7));
    let lines = format!("{heartbeat}\n").repeat(LONG);
    let reply = peer.say(&format!("<C1, S1, 1, add 1, request>\n{lines}<C1, S1, 2, add 1, request>")).await;
    assert_eq!(reply, "<C1, S1, 1, 1, reply>");
    for _ in 0..LONG {
        assert_eq!(peer.line().await, heartbeat);
    }
    assert_eq!(peer.line().await, "<C1, S1, 2, 2, reply>");
}

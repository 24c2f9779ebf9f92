//! A server whose cluster has an authority, but no TLS: what each caller may do on each port.

mod atomic;
mod blocked;
mod changes;
mod copies;
mod dashboard;
mod fences;
mod holdings;
mod inputs;
mod kv;
mod limits;
mod local;
mod many_keys;
mod memory;
mod metrics;
mod needs;
mod nodes;
mod outages;
mod overload;
mod panics;
mod redis;
mod schedules;
pub(crate) mod simulated;
mod space;
mod tokens;
mod versions;
mod waits;

use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use futures_util::future::join_all;
use quorate_api::tokens::Hash;
use quorate_cluster::clock::SystemClock;
use quorate_cluster::error::Code;
use quorate_cluster::founding::secure_on;
use quorate_machine::SystemCommand;
use quorate_machine::access::{AccessCommand, Authority, Level};
use quorate_machine::delta::{ACCESS_SERVICE, Command, DeltaResult, SYSTEM_SERVICE};
use quorate_machine::versions::Versions;
use quorate_ports::Caller;
use quorate_service::codec;
use quorate_services::chat::Chat;
use quorate_services::counter::Counter;
use quorate_services::jobs::Jobs;
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::locks::Locks;
use quorate_services::queues::Queues;
use quorate_services::redis::Redis;
use quorate_services::register::Register;
use quorate_services::schedules::Schedules;
use quorate_storage::identity::Identity;
use quorate_storage::medium::Medium;
use quorate_storage::node_disk::{self, Founding};
use quorate_storage::raft_types::NodeInfo;
use quorate_tls::rustls::ClientConfig;
use quorate_tls::{Role, Secret, Subject, distrusting_config};
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::hooks::Hooked;
use crate::http::routes::{self, Needs};
use crate::pipeline::{ErrorKind, Pipeline, RequestError};
use crate::{Handle, Server, ServerError};

/// Time limit for everything that should happen soon.
const PATIENCE: Duration = Duration::from_secs(20);

/// The token of `name` in tests. A server only knows its hash.
fn token(name: &str) -> String {
    let secret: Vec<u8> = name.bytes().chain([b'.'; 32]).take(32).collect();
    format!("q1.{}", URL_SAFE_NO_PAD.encode(secret))
}

fn secret(name: &str) -> Secret {
    token(name).parse().expect("a token")
}

fn hash(name: &str) -> [u8; 32] {
    secret(name).hash()
}

fn builder(name: &str, dir: &TempDir) -> crate::Builder {
    Server::builder(name, dir.path().join(name)).service(Counter).service(Register).service(Redis)
}

/// Adds the services for locks, for keys that expire, and for all commands of Redis.
fn coordinating(builder: crate::Builder) -> crate::Builder {
    builder.service(Locks).service(Keys).service(Store)
}

/// Adds the services for jobs and their schedules.
fn queueing(builder: crate::Builder) -> crate::Builder {
    builder.service(Jobs).service(Queues).service(Schedules)
}

struct Secured {
    server: Handle,
    http: reqwest::Client,
    dir: TempDir,
}

/// A response: the status, and the body as JSON or text.
type Answer = (u16, Value);

impl Secured {
    /// Starts a server with the token `admin`, which may do everything.
    async fn start(configure: impl FnOnce(crate::Builder) -> crate::Builder) -> Self {
        Self::plain(configure).await.with_admin().await
    }

    async fn with_admin(self) -> Self {
        let authority = Authority { certificates: vec![vec![1]], sealed_key: vec![2] };
        self.propose(AccessCommand::SetAuthority(authority)).await;
        self.create("admin", &["*=admin"], None).await;
        self
    }

    /// Starts a server, and adds no authority.
    async fn plain(configure: impl FnOnce(crate::Builder) -> crate::Builder) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let bound = configure(builder("S1", &dir)).bind().await.unwrap();
        bound.init_cluster().await.unwrap();
        let server = bound.start().await.unwrap();
        await_ready(&server).await;
        Self { server, http: Self::http_client(), dir }
    }

    /// Like [`Self::plain`], in a cluster that began with older versions.
    async fn with_versions(
        change: impl FnOnce(&mut Versions),
        configure: impl FnOnce(crate::Builder) -> crate::Builder,
    ) -> Self {
        let model = Self::plain(|builder| builder).await;
        let state = model.server.node().state();
        let mut versions = state.registry().versions().clone();
        change(&mut versions);
        let init = codec::encode(&SystemCommand::Init { base: 0, versions });
        let identity = Identity::read(state.dir()).unwrap().unwrap();
        let dir = tempfile::tempdir().unwrap();
        let bound = configure(builder("S1", &dir)).bind().await.unwrap();
        let (url, peer) = (bound.url().to_owned(), bound.peer().to_owned());
        let info = NodeInfo { name: "S1".to_owned(), url, peer, witness: false };
        let founding = Founding { commands: vec![Command::sessionless(SYSTEM_SERVICE, init)], ..info.into() };
        node_disk::create(&dir.path().join("S1"), &identity, Some(founding)).await.unwrap();
        let server = bound.start().await.unwrap();
        until("the server leads", async || server.node().is_in_sync()).await;
        server
            .node()
            .read_point(quorate_cluster::node::ReadLevel::Linearizable, crate::pipeline::deadline())
            .await
            .unwrap();
        Self { server, http: Self::http_client(), dir }
    }

    fn http_client() -> reqwest::Client {
        client_with(&distrusting_config())
    }

    async fn propose(&self, command: AccessCommand) {
        propose(&self.server, &command).await;
    }

    async fn create(&self, name: &str, allow: &[&str], ttl_ms: Option<u64>) {
        let allow = allow.iter().map(|grant| grant.parse().unwrap()).collect();
        let (name, hash) = (name.to_owned(), hash(name));
        self.propose(AccessCommand::CreateToken { name, hash, allow, ttl_ms }).await;
    }

    async fn revoke(&self, name: &str) {
        self.propose(AccessCommand::RevokeToken { name: name.to_owned() }).await;
    }

    fn request(&self, caller: &str, method: &str, path: &str) -> reqwest::RequestBuilder {
        let url = format!("{}{path}", self.server.url());
        let request = self.http.request(method.parse().unwrap(), url);
        match caller {
            "" => request,
            name => request.bearer_auth(token(name)),
        }
    }

    /// Sends a request with the token of `caller`, or without one.
    async fn ask(&self, caller: &str, method: &str, path: &str, body: Value) -> Answer {
        let request = self.request(caller, method, path);
        let request = if method == "POST" { request.body(body.to_string()) } else { request };
        answer(request).await
    }

    async fn get(&self, caller: &str, path: &str) -> Answer {
        self.ask(caller, "GET", path, Value::Null).await
    }

    /// Sends a request that must succeed, and returns the body of the answer.
    async fn post(&self, caller: &str, path: &str, body: Value) -> Value {
        let (status, body) = self.ask(caller, "POST", path, body).await;
        assert!((200..300).contains(&status), "{path}: {status} {body}");
        body
    }

    /// Takes a free lock for an hour, and returns its fencing token.
    async fn acquire(&self, caller: &str, name: &str) -> u64 {
        let claim =
            self.post(caller, "/v1/locks/acquire", json!({ "name": name, "ttl_ms": 3_600_000 })).await;
        claim["token"].as_u64().expect("a grant")
    }

    async fn add(&self, caller: &str, name: &str) -> Answer {
        self.ask(caller, "POST", "/v1/counter/add", json!({ "name": name, "amount": 1 })).await
    }
}

/// Waits until the server has caught up and knows a primary.
pub(crate) async fn await_ready(server: &Handle) {
    until("the server becomes ready", async || server.is_ready()).await;
}

async fn until(what: &str, mut condition: impl AsyncFnMut() -> bool) {
    let polling = async {
        while !condition().await {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    timeout(3 * PATIENCE, polling).await.expect(what);
}

async fn start_ready(builder: crate::Builder) -> Handle {
    let server = builder.bind().await.unwrap().start().await.unwrap();
    await_ready(&server).await;
    server
}

/// Returns an HTTP client with this TLS configuration.
fn client_with(config: &ClientConfig) -> reqwest::Client {
    let mut tls = config.clone();
    tls.alpn_protocols.clear();
    reqwest::Client::builder().no_proxy().tls_backend_preconfigured(tls).build().unwrap()
}

fn detail(problem: &Value) -> &str {
    problem["detail"].as_str().expect("a problem")
}

async fn answer(request: reqwest::RequestBuilder) -> Answer {
    let response = timeout(PATIENCE, request.send()).await.unwrap().unwrap();
    let status = response.status().as_u16();
    let text = timeout(PATIENCE, response.text()).await.unwrap().unwrap();
    (status, serde_json::from_str(&text).unwrap_or(Value::String(text)))
}

#[tokio::test]
async fn a_server_that_has_keys_but_no_permissions_yet_refuses_unauthenticated_callers() {
    let dir = tempfile::tempdir().unwrap();
    let bound = Server::builder("S1", dir.path()).service(Counter).bind().await.unwrap();
    bound.init_cluster().await.unwrap();
    let identity = Identity::read(dir.path()).unwrap().unwrap();
    let (url, peer) = (bound.url().to_owned(), bound.peer().to_owned());
    let info = NodeInfo { name: "S1".to_owned(), url, peer, witness: false };
    // The commands that this returns are not applied.
    secure_on(&Medium::default().fs, dir.path(), &identity, &info, &SystemClock).unwrap();
    let server = bound.start().await.unwrap();
    let pipeline = Pipeline::new(server.node().clone(), Hooked::default());
    assert!(pipeline.is_secured());
    for caller in [Caller::Anonymous, Caller::Token(hash("admin"))] {
        assert_eq!(*pipeline.identify(&caller).await.unwrap_err().kind(), ErrorKind::Node(Code::NotReady));
    }
    let own = Caller::Member(server.node().keyring().unwrap().subject());
    assert!(pipeline.identify(&own).await.is_ok());
}

#[tokio::test]
async fn a_certificate_permits_nothing_after_its_server_was_removed() {
    let secured = Secured::start(|builder| builder).await;
    let node = secured.server.node();
    let pipeline = Pipeline::new(node.clone(), Hooked::default());
    for (node_id, kind) in [(node.node_id(), None), (node.node_id() + 1, Some(&ErrorKind::Unauthenticated))] {
        let cluster = node.cluster_id().to_owned();
        let subject = Subject { cluster, role: Role::Server, node_id, name: "S1".into(), hosts: vec![] };
        let refused = pipeline.identify(&Caller::Member(subject)).await.err();
        assert_eq!(refused.as_ref().map(RequestError::kind), kind);
    }
}

/// What a token is good for in the table below.
enum Holder {
    Nobody,
    Reader,
    Other,
    Admin,
}

#[tokio::test]
async fn every_route_needs_its_permission() {
    let secured = Secured::start(coordinating).await;
    secured.create("reader", &["*=read"], None).await;
    secured.create("other", &["counter:other/*=write"], None).await;
    secured.create("expired", &["*=admin"], Some(1)).await;
    secured.create("revoked", &["*=admin"], None).await;
    assert_eq!(secured.add("revoked", "hits").await.0, 200);
    secured.revoke("revoked").await;
    until("the token expires", async || secured.add("expired", "hits").await.0 == 401).await;
    let callers = [
        ("", Holder::Nobody),
        ("unknown", Holder::Nobody),
        ("expired", Holder::Nobody),
        ("revoked", Holder::Nobody),
        ("reader", Holder::Reader),
        ("other", Holder::Other),
        ("admin", Holder::Admin),
    ];
    let open = routes::all().into_iter().filter(|route| route.needs == Needs::Nothing);
    assert_eq!(
        open.map(|route| route.path).collect::<Vec<_>>(),
        ["/healthz", "/readyz", "/v1/cluster/whoami"]
    );
    for route in routes::all() {
        let (method, needs) = (route.method_name(), route.needs);
        let path = match method {
            "GET" => route.path.replace("{service}/{name}", "counter/get?name=hits"),
            _ => route.path.replace("{service}/{name}", "counter/add").replace("{id}", "1"),
        };
        let body = match &*path {
            "/v1/counter/add" => json!({ "name": "hits", "amount": 1 }),
            "/v1/batch" => json!([{ "counter": { "add": { "name": "hits", "amount": 1 } } }]),
            "/v1/kv/get_many" => json!({ "keys": ["hits"] }),
            _ => json!({}),
        };
        for (caller, holder) in &callers {
            let request = secured.request(caller, method, &path);
            let request = if method == "POST" { request.body(body.to_string()) } else { request };
            // A watch has no end, so this does not read the body.
            let status = timeout(PATIENCE, request.send()).await.unwrap().unwrap().status().as_u16();
            let wanted = match (needs, holder) {
                // It needs no token, but checks one that it gets.
                (_, Holder::Nobody) if path == "/v1/cluster/whoami" && !caller.is_empty() => Some(401),
                (Needs::Nothing, _) | (_, Holder::Admin) => None,
                (_, Holder::Nobody) => Some(401),
                (Needs::Write, Holder::Reader) => Some(403),
                (Needs::Token | Needs::Write, _) | (Needs::Cluster(Level::Read), Holder::Reader) => None,
                (Needs::Checked, Holder::Reader) if method == "GET" || path == "/v1/kv/get_many" => None,
                // Each of its queries is refused by itself.
                (Needs::Checked, _) if path == "/v1/batch/read" => None,
                (Needs::Checked | Needs::Cluster(_), _) => Some(403),
            };
            let refused = Some(status).filter(|status| matches!(status, 401 | 403));
            assert_eq!(refused, wanted, "{method} {path} by {caller:?}: {status}");
        }
    }
}

#[tokio::test]
async fn a_token_permits_names_with_its_prefix() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a/*=write", "register:a/*=read"], None).await;
    assert_eq!(secured.add("ada", "a/x").await.1["value"], 1);
    let (status, problem) = secured.add("ada", "b").await;
    assert_eq!(
        (status, &problem["code"], &problem["outcome"]),
        (403, &json!("forbidden"), &json!("not_applied"))
    );
    assert!(detail(&problem).contains("ada lacks the permission counter:b*=write"), "{problem}");
    for (path, status) in [
        ("/v1/counter/get?name=a/x", 200),
        ("/v1/counter/get?name=b", 403),
        ("/v1/counter/list?prefix=a/", 200),
        ("/v1/counter/list", 403),
        ("/v1/counter/list?prefix=a/&nonsense=1", 400),
        ("/v1/counter/nonsense", 404),
        ("/v1/register/get?name=a/y&read=stale", 200),
        ("/v1/watch?service=counter&topic=b", 403),
        ("/v1/watch?service=redis", 403),
    ] {
        assert_eq!(secured.get("ada", path).await.0, status, "{path}");
    }
    // One forbidden command refuses its batch, unless each has its own sequence.
    let add = |name: &str| json!({ "counter": { "add": { "name": name, "amount": 1 } } });
    let (status, problem) = secured.ask("ada", "POST", "/v1/batch", json!([add("a/x"), add("b")])).await;
    assert_eq!((status, detail(&problem).split(':').next()), (403, Some("item 1")));
    let session = secured.ask("ada", "POST", "/v1/sessions", json!({})).await.1["session"].clone();
    let batch = secured.request("ada", "POST", "/v1/batch").header("Quorate-Session", session.to_string());
    let batch = batch.header("Quorate-Sequence", "1-2").body(json!([add("a/x"), add("b")]).to_string());
    let (status, replies) = answer(batch).await;
    assert_eq!((status, &replies[0]["value"]), (200, &json!(2)), "{replies}");
    assert_eq!(replies[1]["refused"]["status"], 403, "{replies}");
}

#[tokio::test]
async fn sessions_and_their_names_belong_to_a_principal() {
    let secured = Secured::start(|builder| builder).await;
    for name in ["ada", "bob"] {
        secured.create(name, &["counter=write"], None).await;
    }
    let open = async |caller: &str| {
        secured.ask(caller, "POST", "/v1/sessions", json!({ "name": "desk" })).await.1["session"].clone()
    };
    let (ada, bob) = (open("ada").await, open("bob").await);
    assert_ne!(ada, bob);
    assert_eq!(open("ada").await, ada);
    let add = async |caller: &str| {
        let request = secured.request(caller, "POST", "/v1/counter/add").body(r#"{"amount":1}"#);
        answer(request.header("Quorate-Session", ada.to_string()).header("Quorate-Sequence", "1")).await
    };
    assert_eq!(add("ada").await.1["value"], 1);
    assert_eq!(add("bob").await.1["code"], "session_expired");
    assert_eq!(secured.ask("bob", "DELETE", &format!("/v1/sessions/{ada}"), Value::Null).await.0, 410);
    assert_eq!(add("ada").await.1["value"], 1, "a retry");
    // A retry needs the permission, too. A principal that is created again inherits nothing.
    secured.revoke("ada").await;
    let (status, problem) = add("ada").await;
    assert_eq!((status, &problem["outcome"]), (401, &json!("not_applied")));
    secured.create("ada", &["counter=write"], None).await;
    assert_eq!(add("ada").await.1["code"], "session_expired");
}

/// The machine refuses commands that were checked before a token was revoked. The pipeline checks
/// and proposes them again.
#[tokio::test]
async fn commands_are_applied_once_while_other_tokens_are_revoked() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a*=write"], None).await;
    let adding = async {
        for value in 1..=200 {
            let (status, reply) = secured.add("ada", "a").await;
            assert_eq!((status, &reply["value"]), (200, &json!(value)), "{reply}");
        }
    };
    let revoking = async {
        loop {
            secured.create("bob", &["*=read"], None).await;
            secured.revoke("bob").await;
        }
    };
    tokio::select! {
        () = adding => {}
        () = revoking => {}
    }
}

#[tokio::test]
async fn a_watch_shows_what_its_caller_may_read_and_ends_with_its_token() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter:a*=read"], None).await;
    let from = secured.add("admin", "b").await.1["revision"].clone();
    let watch = secured.request("ada", "GET", &format!("/v1/watch?from={from}")).send();
    let mut watch = watch.await.unwrap();
    assert_eq!(watch.status(), 200);
    for name in ["b", "a", "b", "a2"] {
        assert_eq!(secured.add("admin", name).await.0, 200);
    }
    assert_eq!(waits::topics_until(&mut watch, "a2").await, ["a", "a2"]);
    secured.revoke("ada").await;
    assert_eq!(secured.add("admin", "a").await.0, 200);
    while let Some(chunk) = timeout(PATIENCE, watch.chunk()).await.unwrap().unwrap() {
        assert!(!String::from_utf8_lossy(&chunk).contains("event"), "an event after the end of the token");
    }
}

#[tokio::test]
async fn the_log_names_principals_and_hides_what_the_caller_may_not_read() {
    let secured = Secured::start(|builder| builder.service(Chat)).await;
    secured.create("ada", &["counter:a*=write", "chat:ada*=write"], None).await;
    let from = secured.add("ada", "a").await.1["revision"].clone();
    // It is refused, because nobody has logged in, but it is in the log.
    secured.ask("admin", "POST", "/v1/chat/say", json!({ "to": "bob", "text": "secret" })).await;
    let page = async |caller: &str| {
        let (_, page) = secured.get(caller, &format!("/v1/log?from={from}")).await;
        let line = |delta: &Value| format!("{} {} {}", delta["principal"], delta["service"], delta["hidden"]);
        page["deltas"].as_array().unwrap().iter().map(line).collect::<Vec<_>>()
    };
    assert_eq!(page("ada").await, [r#""ada" "counter" null"#, "null null true"]);
    secured.revoke("ada").await;
    let all = [r#""ada" "counter" null"#, r#""admin" "chat" null"#, r#"null "access" null"#];
    assert_eq!(page("admin").await, all);
}

#[tokio::test]
async fn an_administrator_manages_tokens_and_sees_who_did_what() {
    let secured = Secured::start(|builder| builder).await;
    let hex = |name: &str| Hash(hash(name)).to_string();
    let change = async |body: Value| secured.ask("admin", "POST", "/v1/cluster/tokens", body).await;
    let create = |allow: &str| json!({ "create": { "name": "ada", "hash": hex("ada"), "allow": [allow] } });
    for (allow, cause) in [("conter=write", "there is no service conter"), ("counter", "it has no level")] {
        let (status, problem) = change(create(allow)).await;
        assert_eq!(status, 400);
        assert!(detail(&problem).contains(cause), "{problem}");
    }
    for _ in 0..2 {
        assert_eq!(change(create("counter=write")).await.0, 200, "a retry has no effect");
    }
    assert_eq!(secured.add("ada", "a").await.0, 200);
    assert_eq!(change(json!({ "rotate": { "name": "ada", "hash": hex("ada2") } })).await.0, 200);
    assert_eq!((secured.add("ada", "a").await.0, secured.add("ada2", "a").await.0), (401, 200));
    let list = secured.get("admin", "/v1/cluster/tokens").await.1;
    assert_eq!(list["tokens"][1]["name"], "ada");
    assert_eq!(list["tokens"][1]["allow"], json!(["counter=write"]));
    assert_eq!(change(json!({ "revoke": { "name": "ada" } })).await.0, 200);
    assert_eq!(change(json!({ "revoke": { "name": "ada" } })).await.0, 404);
    let set = secured.ask("admin", "POST", "/v1/cluster/settings", json!({ "restart": "never" })).await;
    assert_eq!(set.0, 200);
    let audit = secured.get("admin", "/v1/cluster/audit").await.1;
    let line = |act: &Value| format!("{} {} {}", act["by"], act["act"], act["subject"]).replace('"', "");
    let acts: Vec<String> = audit["acts"].as_array().unwrap().iter().map(line).collect();
    let wanted = [
        "null set_authority ",
        "null create_token admin *=admin",
        "admin create_token ada counter=write",
        "admin rotate_token ada",
        "admin revoke_token ada",
        "admin set restart never",
    ];
    assert_eq!(acts, wanted);
}

/// Sends lines to a port, and returns the next `count` lines of its answer.
async fn lines(address: &str, lines: &str, count: usize) -> Vec<String> {
    let mut stream = BufReader::new(TcpStream::connect(address).await.unwrap());
    stream.write_all(lines.as_bytes()).await.unwrap();
    let mut answers = Vec::new();
    for _ in 0..count {
        let mut answer = String::new();
        timeout(PATIENCE, stream.read_line(&mut answer)).await.unwrap().unwrap();
        answers.push(answer.trim_end().to_owned());
    }
    answers
}

#[tokio::test]
async fn unauthenticated_callers_do_not_learn_why_a_server_is_not_ready() {
    let secured = Secured::start(|builder| builder).await;
    secured.server.node().drain();
    let (status, problem) = secured.get("", "/readyz").await;
    assert_eq!((status, &problem["code"]), (503, &json!("not_ready")));
    assert!(!detail(&problem).contains("shutting down"), "{problem}");
}

#[tokio::test]
async fn the_bodies_of_unauthenticated_callers_are_not_read() {
    let secured = Secured::start(|builder| builder).await;
    let address = secured.server.url().trim_start_matches("http://");
    for path in ["/v1/counter/add", "/v1/batch"] {
        // The body never arrives.
        let head = format!("POST {path} HTTP/1.1\r\nhost: {address}\r\ncontent-length: 99\r\n\r\n");
        assert_eq!(lines(address, &head, 1).await, ["HTTP/1.1 401 Unauthorized"], "{path}");
    }
    let metrics = secured.get("admin", "/metrics").await.1;
    assert!(metrics.as_str().unwrap().contains("\nquorate_unauthenticated_requests_total 2\n"), "{metrics}");
}

/// An address for a server of this test. A socket stays bound to it without listening, so the kernel
/// gives the port to nobody else, but a listener that names it can still bind it.
fn free_address() -> String {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.set_reuseaddr(true).unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    Box::leak(Box::new(socket)).local_addr().unwrap().to_string()
}

#[tokio::test]
async fn clients_of_the_text_port_act_for_its_token() {
    for (name, wanted) in [("ada", "<C1, S1, 1, 1, reply>"), ("unknown", "refused>")] {
        let address = free_address();
        let secured = Secured::start(|builder| builder.text_listen(&address).text_token(&secret(name))).await;
        secured.create("ada", &["counter=write"], None).await;
        let answers = lines(&address, "<C1, S1, 1, add 1, request>\n", 1).await;
        assert!(answers[0].ends_with(wanted), "{answers:?}");
    }
}

#[tokio::test]
async fn batches_in_flight_are_applied_wholly_or_refused_when_their_token_ends() {
    let secured = Secured::start(|builder| builder).await;
    secured.create("ada", &["counter=write"], None).await;
    let add = json!({ "counter": { "add": { "name": "hits", "amount": 1 } } });
    let adding = async |client| {
        let mut added = 0;
        loop {
            match secured.ask("ada", "POST", "/v1/batch", json!([add, add])).await {
                (200, _) => added += 2,
                (401, _) => return added,
                other => panic!("{other:?}"),
            }
            if (client, added) == (0, 20) {
                secured.revoke("ada").await;
            }
        }
    };
    let added: u64 = join_all((0..8).map(adding)).await.iter().sum();
    assert_eq!(secured.add("admin", "hits").await.1["previous"], added);
}

#[tokio::test]
async fn a_quiet_watch_ends_when_its_token_expires() {
    let secured = Secured::start(|builder| builder).await;
    // On a busy machine, a token may expire before the watch has begun.
    for ttl_ms in [500, 10_000] {
        secured.create("ada", &["*=read"], Some(ttl_ms)).await;
        if secured.get("ada", "/v1/watch").await.0 == 200 {
            return;
        }
    }
    panic!("the watch was refused");
}

#[tokio::test]
async fn a_flood_of_wrong_tokens_does_not_lock_out_a_valid_one_from_the_same_address() {
    let secured = Secured::start(|builder| builder).await;
    let guess = async |_| {
        let response = secured.request("unknown", "GET", "/v1/status").send().await.unwrap();
        assert_eq!(response.status(), 401);
        response.headers().contains_key("connection")
    };
    let flood = async { while !join_all((0..60).map(guess)).await.contains(&true) {} };
    timeout(PATIENCE, flood).await.expect("the server closes connections");
    assert_eq!(secured.add("admin", "hits").await.0, 200);
}

#[tokio::test]
async fn open_metrics_open_nothing_else() {
    let secured = Secured::start(|builder| builder.metrics_open(true)).await;
    assert_eq!(secured.get("", "/metrics").await.0, 200);
    assert_eq!(secured.get("", "/v1/status").await.0, 401);
}

#[tokio::test]
async fn an_embedded_server_serves_other_machines_without_security_only_on_request() {
    let dir = tempfile::tempdir().unwrap();
    let builder = Server::builder("S1", dir.path()).peer_listen("0.0.0.0:0");
    assert!(matches!(builder.clone().bind().await, Err(ServerError::Exposed(_))));
    assert!(builder.clone().secured(true).bind().await.is_ok());
    let bound = builder.insecure(true).bind().await.unwrap();
    bound.init_cluster().await.unwrap();
    assert!(bound.start().await.unwrap().status().unwrap().insecure);
}

async fn propose(server: &Handle, command: &AccessCommand) {
    let command = Command::sessionless(ACCESS_SERVICE, codec::encode(command));
    let outcome = server.node().propose(command, tokio::time::Instant::now() + PATIENCE).await;
    let result = outcome.unwrap().result;
    assert!(matches!(result, DeltaResult::Reply(_)), "{result:?}");
}

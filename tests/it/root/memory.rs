//! The most expensive legal requests, several at a time, against a server with 256 MiB of memory.

use axum::http::header::CONTENT_LENGTH;
use axum::http::{Request, Response};
use bytes::Bytes;
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt as _};
use h2::{RecvStream, SendStream};
use quorate_harness::wire::Connection;
use quorate_harness::{Cluster, PATIENCE, Setup, http, seed};
use rand::rngs::StdRng;
use rand::seq::SliceRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

const MEMORY: u64 = 256 << 20;
/// Together, they are larger than the memory.
const DOCUMENTS: usize = 1_200;
const DOCUMENT_BYTES: usize = 250_000;
/// A hundred responses of this many bytes are larger than the memory.
const LONG_RESPONSE: usize = 3_200_000;

/// The number of commands in a batch, and each of them.
type Costly = (usize, fn(usize) -> Value);

const COSTLY: [Costly; 11] = [
    (4_096, |n| json!({"keys": {"expire": {"register": document(n), "ttl_ms": 86_400_000}}})),
    (4_096, |_| json!({"keys": {"get": {"register": "read"}}})),
    (4_096, |n| {
        let expire = |k| json!({"expire": {"register": document(4 * n + k), "ttl_ms": 86_400_000}});
        json!({"keys": {"transaction": {"then": Value::from_iter((0..4).map(expire))}}})
    }),
    (4_096, |n| json!({"register": {"append": {"name": document(n), "text": "x"}}})),
    (32, |n| json!({"register": {"set": {"name": document(n), "text": "x".repeat(DOCUMENT_BYTES)}}})),
    (4_096, |n| json!({"counter": {"add": {"name": format!("{n:0250}"), "amount": 1}}})),
    (120, |_| json!({"jobs": {"submit": {"queue": "q", "payload": "x".repeat(65_000)}}})),
    (4_096, |n| json!({"locks": {"acquire": {"name": format!("{n:0200}"), "value": "x".repeat(1_000)}}})),
    (4_096, |n| json!({"limits": {"take": {"name": format!("{n:0200}"), "rate": 1, "per_ms": 60_000}}})),
    (4_096, |n| json!({"exchange": {"add_stock": {"name": format!("S{n}"), "price": 1, "quantity": 1}}})),
    (4_096, |n| json!({"chat": {"retain": {"messages": 100 + n}}})),
];

fn document(n: usize) -> String {
    format!("doc{}", n % DOCUMENTS)
}

async fn send(cluster: &Cluster, (count, command): Costly, is_atomic: bool) {
    let commands = Value::from_iter((0..if is_atomic { count.min(1_024) } else { count }).map(command));
    let client = http::plain().timeout(PATIENCE).build().expect("a client");
    let request = client.post(format!("{}/v1/batch", cluster.url("S1"))).json(&commands);
    // A busy server may close the connection before a refused body has arrived.
    let Ok(answer) = request.header("Quorate-Atomic", is_atomic.to_string()).send().await else { return };
    let (status, body) = (answer.status().as_u16(), answer.text().await.unwrap_or_default());
    // Any of them may be refused or time out, but not because it is malformed.
    assert!([200, 409, 413, 429, 503, 504].contains(&status), "{status} {body:.300}");
}

/// Gives 190 documents a TTL in one transaction, which is nearly as much work as Redis commands may do.
async fn send_transaction(cluster: &Cluster) {
    let expires = String::from_iter((0..190).map(|n| format!("EXPIRE {} 86400\r\n", document(n))));
    let mut connection = ask_redis(cluster, &format!("MULTI\r\n{expires}EXEC\r\nPING\r\n")).await;
    connection.read_until("+PONG").await.expect("the replies");
}

/// Runs a script that takes all the memory that it gets.
async fn send_greedy_script(cluster: &Cluster) {
    let script = "local all = {} for n = 1, 1000 do all[n] = string.rep('x', 1000000) .. n end";
    let mut connection = ask_redis(cluster, &format!("EVAL \"{script}\" 0\r\nPING\r\n")).await;
    connection.read_until("+PONG").await.expect("the replies");
}

/// Sends a Redis pipeline of half the memory, and reads none of the replies.
async fn send_long_pipeline(cluster: &Cluster) -> Connection {
    let port = cluster.server("S1").redis.as_ref().expect("a Redis port");
    let mut connection = Connection::open(&port.address()).await.expect("a connection");
    let part = "GET read\r\n".repeat(100_000);
    for _ in 0..MEMORY as usize / 2 / part.len() {
        connection.send(part.as_bytes()).await.expect("sent");
    }
    connection
}

/// Asks for a document many times, and reads none of the answers.
async fn stall_readers(cluster: &Cluster) -> Vec<Connection> {
    let request = format!("GET /v1/register/get?name={} HTTP/1.1\r\nhost: localhost\r\n\r\n", document(0));
    let mut readers = Vec::new();
    for _ in 0..50 {
        let mut reader =
            Connection::open(&cluster.server("S1").listen.address()).await.expect("a connection");
        reader.send(request.repeat(40).as_bytes()).await.expect("sent");
        readers.push(reader);
    }
    readers
}

/// Returns an HTTP request for a [`LONG_RESPONSE`]. A command may read only 32 KiB.
async fn long_batch(cluster: &Cluster, path: &str) -> String {
    let body = json!({"name": "read", "text": "x".repeat(LONG_RESPONSE / 100)});
    crate::support::until_applied(cluster, "S1", "register/set", body).await;
    let batch = json!(vec![json!({"keys": {"get": {"register": "read"}}}); 100]).to_string();
    format!("POST {path} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n{batch}", batch.len())
}

async fn ask_redis(cluster: &Cluster, requests: &str) -> Connection {
    let port = cluster.server("S1").redis.as_ref().expect("a Redis port");
    let mut connection = Connection::open(&port.address()).await.expect("a connection");
    connection.send(requests.as_bytes()).await.expect("sent");
    connection
}

/// Sends a request 10,000 times over HTTP/2, with the start of its `body`. Reads only the heads of the
/// responses.
async fn flood_http2(cluster: &Cluster, request: Request<()>, body: Option<Bytes>) -> Flood {
    let mut streams = Vec::new();
    for _ in 0..10 {
        let socket = TcpStream::connect(cluster.server("S1").listen.address()).await.expect("a connection");
        let handshake = h2::client::Builder::new().initial_window_size(0).handshake::<_, Bytes>(socket);
        let (mut sender, connection) = handshake.await.expect("an HTTP/2 connection");
        tokio::spawn(connection);
        for _ in 0..1_000 {
            sender = sender.ready().await.expect("an open connection");
            let (response, mut stream) = sender.send_request(request.clone(), body.is_none()).expect("sent");
            if let Some(body) = &body {
                // The server may have refused the request already.
                let _ = stream.send_data(body.clone(), false);
            }
            streams.push(async move { (response.await, stream) });
        }
    }
    let answers = timeout(PATIENCE, join_all(streams)).await.expect("all responses");
    Flood(answers.into_iter().filter_map(|(response, stream)| Some((response.ok()?, stream))).collect())
}

/// The responses stay unread until this is dropped.
struct Flood(Vec<(Response<RecvStream>, SendStream<Bytes>)>);

impl Flood {
    fn has_status(&self, status: u16) -> bool {
        self.0.iter().any(|(response, _)| response.status() == status)
    }
}

async fn check_peak(cluster: &Cluster, work: impl Future<Output = ()>) {
    let peak = cluster.peak_memory(work).await;
    assert!((1..=MEMORY).contains(&peak), "the server has used {} MiB", peak >> 20);
    println!("the server has used {} MiB", peak >> 20);
}

async fn start() -> Cluster {
    let mut cluster = Cluster::new(Setup { redis: true, secured: false, ..Setup::bare(1) }).await;
    cluster.use_memory(MEMORY);
    cluster.launch().await;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn many_connections_with_long_replies_stay_within_the_memory() {
    let cluster = start().await;
    let body = json!({"name": "long", "text": "x".repeat(DOCUMENT_BYTES) + "END"});
    crate::support::until_applied(&cluster, "S1", "register/set", body).await;
    let (address, post) = (cluster.server("S1").listen.address(), long_batch(&cluster, "/v1/batch").await);
    let work = async {
        // A pool of idle connections, each of which has had one long response.
        let mut pool = Vec::new();
        for _ in 0..100 {
            let mut connection = Connection::open(&address).await.expect("a connection");
            connection.send(post.as_bytes()).await.expect("sent");
            assert!(connection.answer().await.expect("the response").body.len() > LONG_RESPONSE);
            pool.push(connection);
        }
        // More than the sockets hold.
        let reads = "MGET long long long long long long long long\r\n".repeat(4);
        let _readers = join_all((0..150).map(|_| ask_redis(&cluster, &reads))).await;
        ask_redis(&cluster, "STRLEN long\r\n").await.read_until(":250003").await.expect("a short reply");
        cluster.check_serves().await;
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn unread_replies_to_transactions_stay_within_the_memory() {
    let cluster = start().await;
    let body = json!({"name": "long", "text": "x".repeat(DOCUMENT_BYTES)});
    crate::support::until_applied(&cluster, "S1", "register/set", body).await;
    let transactions = format!("MULTI\r\n{}EXEC\r\n", "GET long\r\n".repeat(15)).repeat(3);
    let work = async {
        let _readers = join_all((0..150).map(|_| ask_redis(&cluster, &transactions))).await;
        ask_redis(&cluster, "STRLEN long\r\n").await.read_until(":250000").await.expect("a short reply");
        cluster.check_serves().await;
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn unread_responses_with_integers_as_strings_stay_within_the_memory() {
    let cluster = start().await;
    let address = cluster.server("S1").listen.address();
    let post = long_batch(&cluster, "/v1/batch?ints=string").await;
    let work = async {
        let (mut readers, mut refused) = (Vec::new(), 0);
        for _ in 0..100 {
            let mut reader = Connection::open_narrow(&address).await.expect("a connection");
            reader.send(post.as_bytes()).await.expect("sent");
            refused += usize::from(reader.head().await.expect("a response").starts_with("HTTP/1.1 429"));
            readers.push(reader);
        }
        assert!((1..100).contains(&refused), "{refused} responses were refused");
        cluster.check_serves().await;
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn unfinished_small_bodies_on_http2_leave_half_of_the_memory_to_the_data() {
    let cluster = start().await;
    let request = Request::post(format!("{}/v1/batch", cluster.url("S1"))).header(CONTENT_LENGTH, 16_384);
    let work = async {
        let body = Bytes::from(vec![b' '; 16_383]);
        let flood = flood_http2(&cluster, request.body(()).expect("a request"), Some(body)).await;
        assert!(flood.has_status(408), "no body has waited");
    };
    let peak = cluster.peak_memory(work).await;
    assert!((1..=MEMORY / 2).contains(&peak), "the server has used {} MiB", peak >> 20);
    cluster.check_serves().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn unread_medium_responses_on_http2_stay_within_the_memory() {
    let cluster = start().await;
    let body = json!({"name": "medium", "text": "x".repeat(60_000)});
    crate::support::until_applied(&cluster, "S1", "register/set", body).await;
    let request = Request::get(format!("{}/v1/register/get?name=medium", cluster.url("S1")));
    let work = async {
        let request = request.body(()).expect("a request");
        // On a busy machine, most reads of one flood time out before its responses have filled their share.
        let mut floods = Vec::<Flood>::new();
        while !floods.iter().any(|flood| flood.has_status(429)) {
            assert!(floods.len() < 5, "no request was refused");
            floods.push(flood_http2(&cluster, request.clone(), None).await);
        }
        assert!(floods[0].has_status(200), "no request was served");
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn concurrent_lists_of_all_keys_stay_within_the_memory() {
    let cluster = start().await;
    for round in 0..20 {
        let pairs = String::from_iter((0..1_000).map(|n| format!("SET {:01000} 1\r\n", 1_000 * round + n)));
        ask_redis(&cluster, &(pairs + "PING\r\n")).await.read_until("+PONG").await.expect("the replies");
    }
    let list = async || {
        let mut connection = ask_redis(&cluster, "KEYS *\r\n").await;
        connection.until_readable().await.expect("a reply");
        connection.read_until("*20000\r\n").await.expect("the beginning of the list");
    };
    let work = async {
        // The server collects the lists in turn, so the time limit is for each of them.
        let mut lists = FuturesUnordered::from_iter((0..20).map(|_| list()));
        while timeout(PATIENCE, lists.next()).await.expect("the next list").is_some() {}
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn stalled_watches_stay_within_the_memory_and_a_healthy_one_gets_all_events() {
    let cluster = start().await;
    let set = |n| json!({"register": {"set": {"name": format!("r{n}."), "text": "x".repeat(1_000)}}});
    for first in [0, 1_000] {
        let batch = Value::from_iter((first..first + 1_000).map(set));
        crate::support::until_applied(&cluster, "S1", "batch", batch).await;
    }
    let address = cluster.server("S1").listen.address();
    let watch = async |mut connection: Connection, prefix: &str| {
        let path = format!("/v1/watch?service=register&prefix={prefix}&from=1");
        let request = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
        connection.send(request.as_bytes()).await.expect("sent");
        connection
    };
    let work = async {
        let mut stalled = Vec::new();
        for _ in 0..700 {
            let mut connection =
                watch(Connection::open_narrow(&address).await.expect("a connection"), "r").await;
            assert!(connection.head().await.expect("a response").starts_with("HTTP/1.1 200"));
            stalled.push(connection);
        }
        let mut healthy = watch(Connection::open(&address).await.expect("a connection"), "r19").await;
        let events = healthy.read_until("r1999.").await.expect("the last event");
        assert!((1_900..2_000).all(|n| events.contains(&format!("r{n}."))));
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn no_request_takes_a_server_beyond_its_memory() {
    let cluster = start().await;
    let set = async |name: String, bytes| {
        let body = json!({"name": name, "text": "x".repeat(bytes)});
        crate::support::until_applied(&cluster, "S1", "register/set", body).await;
    };
    set("read".to_owned(), 32_000).await;
    for n in 0..DOCUMENTS {
        set(document(n), DOCUMENT_BYTES).await;
    }
    let mut random = StdRng::seed_from_u64(seed());
    let mut requests = [COSTLY, COSTLY].concat();
    requests.shuffle(&mut random);
    let work = async {
        for some in requests.chunks(4) {
            let batches = join_all(some.iter().map(|costly| send(&cluster, *costly, random.random())));
            tokio::join!(
                batches,
                send_transaction(&cluster),
                send_greedy_script(&cluster),
                stall_readers(&cluster)
            );
        }
        tokio::join!(send_long_pipeline(&cluster), send_long_pipeline(&cluster));
        cluster.check_serves().await;
    };
    check_peak(&cluster, work).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "needs root"]
async fn an_idle_redis_connection_stays_within_its_share_of_the_memory() {
    let cluster = start().await;
    let memory = || quorate_harness::wire::memory(cluster.server("S1").pid()).now;
    let echo = format!("*2\r\n$4\r\nECHO\r\n$60003\r\n{}END\r\n", "x".repeat(60_000));
    let before = memory();
    let mut pool = Vec::new();
    for _ in 0..400 {
        let mut connection = ask_redis(&cluster, &echo).await;
        connection.read_until("END").await.expect("the reply");
        pool.push(connection);
    }
    let each = memory().saturating_sub(before) / pool.len() as u64;
    assert!(each < 64 << 10, "a connection takes {each} bytes");
}

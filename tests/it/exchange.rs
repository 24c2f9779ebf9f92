//! The exchange and its front end, on real processes.

use quorate_harness::cli::{Run, quorate};
use quorate_harness::relay::{Mode, Relay};
use quorate_harness::{Cluster, Process, Signal, ensure, http};
use serde_json::{Value, json};

use crate::support::front::Front;
use crate::support::until_json;

async fn exchange(cluster: &Cluster, words: &[&str]) -> Run {
    let servers = cluster.urls().join(",");
    let words = [&["exchange"], words, &["--timeout", "20s", "--servers", &servers]].concat();
    quorate(words).await
}

/// Returns how many lines of a trader's log file have this event.
fn events(log: &str, event: &str) -> usize {
    std::fs::read_to_string(log).unwrap_or_default().matches(&format!(r#""event":"{event}""#)).count()
}

async fn until_logged(cluster: &Cluster, log: &str, event: &str, count: usize) {
    let check = async || ensure(events(log, event) >= count, events(log, event));
    cluster.until(&format!("the log has {count} events `{event}`"), check).await;
}

#[tokio::test]
async fn the_front_end_caches_stocks_and_receives_their_changes() {
    let cluster = Cluster::for_failover().await;
    let front = Front::start(&cluster, &[]).await;
    let legacy = Front::start(&cluster, &["--legacy-codes", "--cache", "off"]).await;
    let stock = format!("{}/stocks/GameStart", front.url);
    assert_eq!(cluster.http.json(&stock).await.unwrap()["quantity"], 100);
    let cache = format!("{}/cache", front.url);
    cluster
        .until("look-ups are answered from the cache", async || {
            cluster.http.json(&stock).await?;
            let cache = cluster.http.json(&cache).await?;
            if cache["hits"].as_u64() > Some(0) { Ok(()) } else { Err(cache.to_string()) }
        })
        .await;
    // Another client places an order.
    let order = exchange(&cluster, &["order", "buy", "GameStart", "3", "--account", "ada"]).await.expect(0);
    assert_eq!(order.stdout, "0\n");
    until_json(&cluster, &stock, |stock| stock["quantity"] == 97).await;
    until_json(&cluster, &cache, |cache| cache["pushes"].as_u64() > Some(0)).await;
    let order = json!({"stock": "GameStart", "side": "buy", "quantity": 7, "client": "bob"});
    let client = http::plain().build().unwrap();
    let post = async |front: &Front, body: &Value| -> (u16, Value) {
        let answer = client.post(format!("{}/orders", front.url)).json(body).send().await.unwrap();
        (answer.status().as_u16(), answer.json().await.unwrap())
    };
    let (status, ordered) = post(&front, &order).await;
    assert!(status == 200 && ordered["number"] == 1 && ordered["price"] == 10_000, "{status}: {ordered}");
    let logged = cluster.http.json(&format!("{}/orders/1", front.url)).await.unwrap();
    assert_eq!((&logged["client"], &logged["quantity"]), (&json!("bob"), &json!(7)));
    for path in ["orders/1,99,0", "orders?numbers=1,99,0"] {
        let page = cluster.http.json(&format!("{}/{path}", front.url)).await.unwrap();
        assert_eq!((&page["orders"][0], &page["orders"][1]["client"]), (&logged, &json!("ada")), "{page}");
        assert_eq!(page["missing"], json!([99]));
    }
    let numbers = |count| (0..count).map(|number: u32| number.to_string()).collect::<Vec<_>>().join(",");
    let page = cluster.http.json(&format!("{}/orders?numbers={}", front.url, numbers(1000))).await.unwrap();
    assert_eq!(page["missing"].as_array().unwrap().len(), 998);
    cluster
        .until("the cache lists the stock, and the front end names the leader", async || {
            let revision = cluster.http.json(&stock).await?["revision"].clone();
            let entries = cluster.http.json(&cache).await?["entries"].clone();
            let leader = cluster.http.json(&format!("{}/leader", front.url)).await?;
            let primary = cluster.primary().await;
            let is_named = leader["leader"] == primary && leader["url"] == cluster.url(&primary);
            let is_listed = entries == json!([{"name": "GameStart", "revision": revision}]);
            if is_named && is_listed { Ok(()) } else { Err(format!("{entries}, {leader}")) }
        })
        .await;
    assert_eq!(cluster.http.json(&format!("{}/cache", legacy.url)).await.unwrap()["entries"], json!([]));
    // Refusals, with the current and with the legacy status codes.
    let too_many = json!({"stock": "GameStart", "side": "buy", "quantity": 91});
    let unknown = json!({"stock": "NoCo", "side": "buy", "quantity": 1});
    for (front, wanted) in [(&front, [409, 404, 400]), (&legacy, [404, 402, 400])] {
        let answers =
            [post(front, &too_many).await, post(front, &unknown).await, post(front, &json!({})).await];
        assert_eq!(answers.clone().map(|(status, _)| status), wanted, "{answers:?}");
        assert_eq!(answers[0].1["code"], "not_enough");
        let missing = client.get(format!("{}/stocks/NoCo", front.url)).send().await.unwrap();
        assert_eq!(missing.status(), wanted[1]);
        assert_eq!(client.get(format!("{}/orders/99", front.url)).send().await.unwrap().status(), 404);
        // Unknown paths, methods and values also return an error with a detail.
        for (method, path, status) in [
            ("GET", "/", 404),
            ("DELETE", "/orders", 405),
            ("GET", "/orders/abc", 400),
            ("GET", "/orders/0,,1", 400),
            ("GET", "/orders?number=1", 400),
            ("GET", &format!("/orders/{}", numbers(1001)), 400),
            ("GET", "/stocks/%ff", 400),
        ] {
            let request = client.request(method.parse().unwrap(), format!("{}{path}", front.url));
            let answer = request.send().await.unwrap();
            let answer = (answer.status().as_u16(), answer.json::<Value>().await.unwrap());
            assert!(answer.0 == status && answer.1["detail"].is_string(), "{path}: {answer:?}");
        }
    }
    cluster.equal_hashes().await;
}

#[tokio::test]
async fn front_ends_place_an_order_with_an_idempotency_key_once() {
    let cluster = Cluster::start(1).await;
    let fronts = [Front::start(&cluster, &[]).await, Front::start(&cluster, &[]).await];
    let buy = async |front: &Front, quantity: u64| {
        let order = json!({ "stock": "GameStart", "side": "buy", "quantity": quantity });
        let request = http::Request::new("POST", &format!("{}/orders", front.url)).body(&order);
        let answer = cluster.http.raw(&request.header("Idempotency-Key", "order-17")).await;
        (answer.status, answer.body)
    };
    let first = buy(&fronts[0], 3).await;
    assert_eq!(first.0, 200, "{first:?}");
    assert_eq!(buy(&fronts[1], 3).await, first);
    assert_eq!(buy(&fronts[0], 4).await.0, 422);
    let stock = cluster.http.json(&format!("{}/stocks/GameStart", fronts[0].url)).await.unwrap();
    assert_eq!(stock["quantity"], 97);
}

#[tokio::test]
async fn the_command_line_can_change_the_catalog() {
    let cluster = Cluster::start(1).await;
    let file = cluster.dir().join("stocks.toml").display().to_string();
    let load = async |price: &str| {
        let stock = format!("[[stocks]]\nname = 'TurtleCo'\nprice = {price}\nquantity = 40\n");
        std::fs::write(&file, stock).expect("a file");
        exchange(&cluster, &["load", &file]).await
    };
    // A file has prices in the same unit as `add` and `reprice`.
    for (price, cents) in [("13", 1300), ("\"0.5\"", 50), ("12.50", 1250)] {
        assert_eq!(load(price).await.expect(0).stdout, "1 stocks\n");
        let turtle = exchange(&cluster, &["lookup", "TurtleCo", "--json"]).await.expect(0).json();
        assert_eq!(turtle["price"], json!(cents), "{price}");
    }
    for price in ["12.345", "-1", "true", "[1]", "1e300", "nan"] {
        load(price).await.expect(2).complains(&["TurtleCo", "12.50"]);
    }
    // What Excel saves as "Unicode text".
    let sheet = cluster.dir().join("stocks.txt").display().to_string();
    let text = "\u{feff}Name\tPrice\tQuantity\r\nGrün\t1.234,50\t2.000\r\n\t\t\r\n";
    std::fs::write(&sheet, text.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<u8>>())
        .expect("a file");
    exchange(&cluster, &["load", &sheet]).await.expect(0);
    let green = exchange(&cluster, &["lookup", "Grün", "--json"]).await.expect(0).json();
    assert_eq!((&green["price"], &green["quantity"]), (&json!(123_450), &json!(2000)), "{green}");
    exchange(&cluster, &["add", "FrogCo", "0.5", "7"]).await.expect(0);
    exchange(&cluster, &["reprice", "FrogCo", "2"]).await.expect(0);
    let frog = exchange(&cluster, &["lookup", "FrogCo", "--json"]).await.expect(0).json();
    assert_eq!((&frog["price"], &frog["quantity"]), (&json!(200), &json!(7)), "{frog}");
    exchange(&cluster, &["lookup", "GameStart"]).await.fails(1, "unknown_stock");
    exchange(&cluster, &["order", "buy", "FrogCo", "-3"]).await.fails(2, "this argument cannot be negative");
    std::fs::write(&file, "stocks = 7").expect("a file");
    exchange(&cluster, &["load", &file]).await.expect(2);
}

/// Somebody else places an order in the trader's name, so the trader's own record differs from the
/// log.
#[tokio::test]
async fn a_trader_reports_differences_from_the_log() {
    let cluster = Cluster::start(1).await;
    let (log, url) = (cluster.dir().join("ada.jsonl").display().to_string(), cluster.url("S1"));
    let words = ["exchange", "trade", "--seconds", "600", "--account", "ada", "--timeout", "20s"];
    let trader = Process::quorate("the trader", &[&words[..], &["--log", &log, "--servers", &url]].concat());
    until_logged(&cluster, &log, "done", 1).await;
    let meddle = ["order", "sell", "GameStart", "99", "--account", "ada"];
    exchange(&cluster, &meddle).await.expect(0);
    let trade = trader.stop(Signal::INT).await;
    // An order after the trader's end is no difference.
    exchange(&cluster, &meddle).await.expect(0);
    for run in [trade.expect(1), exchange(&cluster, &["compare", &log]).await.expect(1)] {
        assert!(run.stdout.contains("not sent by this trader"), "{run:?}");
        assert!(run.stdout.contains("; 1 differences") && run.stderr.contains("1 orders differ"), "{run:?}");
    }
    let again = exchange(&cluster, &["trade", "--log", &log]).await.expect(2);
    assert!(again.stderr.contains("exists already") && events(&log, "start") == 1, "{again:?}");
}

#[tokio::test]
async fn a_trader_sends_no_order_again_whose_reply_from_the_front_end_was_lost() {
    let cluster = Cluster::start(1).await;
    let front = Front::start(&cluster, &["--timeout", "20s"]).await;
    let proxy = Relay::in_front_of(front.url.replace("http://", ""), Mode::Lossy).await;
    // Look-ups and orders alternate, so this hits orders.
    proxy.lose_every(4);
    let (log, url) = (cluster.dir().join("log").display().to_string(), proxy.url());
    let words = ["exchange", "trade", "--seconds", "600", "--probability", "1", "--json", "--timeout", "20s"];
    // The trader needs no server.
    let flags = ["--front", &url, "--log", &log, "--servers", "127.0.0.1:1"];
    let trader = Process::quorate("the trader", &[&words[..], &flags[..]].concat());
    until_logged(&cluster, &log, "unknown", 5).await;
    assert_eq!(trader.stop(Signal::INT).await.expect(0).json()["differences"], 0);
    for flags in [&[][..], &["--front", &url]] {
        let compared = exchange(&cluster, &[&["compare", &log], flags].concat()).await.expect(0).stdout;
        let orders = compared.lines().filter(|line| line.starts_with("order ")).count();
        assert_eq!(orders + events(&log, "refused"), events(&log, "sent"), "{compared}");
        assert!(compared.contains("ok; its reply was lost"), "{compared}");
    }
    exchange(&cluster, &["trade", "--front", &url, "--copies", "all"]).await.expect(2);
    exchange(&cluster, &["trade", "--front", &cluster.url("S1")])
        .await
        .fails(1, "needs the address of `quorate exchange front`");
}

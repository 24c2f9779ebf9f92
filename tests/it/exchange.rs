//! The exchange on real processes: traders that place random orders while each server is killed in
//! turn, and the front end.

use std::cell::Cell;

use serde_json::{Value, json};

use crate::support::Cluster;
use crate::support::cli::{Run, quorate};
use crate::support::front::Front;

async fn exchange(cluster: &Cluster, words: &[&str]) -> Run {
    let servers = cluster.urls().join(",");
    let words = [&["exchange"], words, &["--timeout", "20s", "--servers", &servers]].concat();
    quorate(words).await
}

/// Waits until 200 more commands are applied, or a trader has ended.
async fn until_traded(cluster: &Cluster, trading: &Cell<bool>) {
    let mut begin = None;
    cluster
        .until("the traders have placed more orders", async || {
            if !trading.get() {
                return Ok(());
            }
            let status = cluster.status(&cluster.primary().await).await?;
            let now = status["revision"].as_u64().ok_or_else(|| status.to_string())?;
            let begin = *begin.get_or_insert(now);
            if now >= begin + 200 { Ok(()) } else { Err(format!("from revision {begin} to {now}")) }
        })
        .await;
}

/// Runs two traders for 20 seconds, and kills each server in turn. Returns how many orders each
/// trader has placed.
async fn trade_while_servers_are_killed(cluster: &Cluster) -> [u64; 2] {
    let trading = Cell::new(true);
    let traders = ["on", "off"].map(|cache| {
        let words = ["trade", "--seconds", "20", "--json", "--cache", cache];
        let trading = &trading;
        async move {
            let report = exchange(cluster, &words).await;
            trading.set(false);
            report
        }
    });
    let [first, second] = traders;
    let kills = async {
        for name in cluster.names() {
            until_traded(cluster, &trading).await;
            cluster.kill9(&name);
            until_traded(cluster, &trading).await;
            cluster.restart(&name).await;
        }
    };
    let (first, second, ()) = tokio::join!(first, second, kills);
    [first, second].map(|trader| {
        let report = trader.expect(0).json();
        assert_eq!(report["differences"], 0, "{report}");
        report["orders"].as_u64().expect("a number")
    })
}

#[tokio::test]
async fn traders_agree_with_the_log_while_servers_are_killed() {
    let cluster = Cluster::start(3).await;
    // A few orders would prove little. A slow machine may need several rounds for enough of them.
    let (mut placed, mut rounds) = ([0, 0], 0);
    while placed.iter().any(|orders| *orders <= 100) {
        assert!(rounds < 3, "the traders placed only {placed:?} orders in {rounds} rounds");
        let [first, second] = trade_while_servers_are_killed(&cluster).await;
        placed = [placed[0] + first, placed[1] + second];
        rounds += 1;
    }
    let carried_out: u64 = placed.iter().sum();
    cluster.equal_hashes().await;

    // The order numbers have no gap, and the quantities add up.
    let (mut orders, mut since) = (Vec::new(), Some(0));
    while let Some(from) = since {
        let page =
            exchange(&cluster, &["orders", "--json", "--limit", "1000", "--since", &from.to_string()]).await;
        let page = page.expect(0).json();
        orders.extend(page["orders"].as_array().unwrap().clone());
        since = page["next"].as_u64();
    }
    assert!(orders.len() as u64 >= carried_out);
    assert!(
        orders.iter().zip(0..).all(|(order, number)| order["number"] == number),
        "the order numbers have a gap"
    );
    let catalog = exchange(&cluster, &["catalog", "--json"]).await.expect(0).json();
    for stock in catalog["stocks"].as_array().unwrap() {
        let of = |side: &str| -> u64 {
            let own = |order: &&Value| order["stock"] == stock["name"] && order["side"] == side;
            orders.iter().filter(own).map(|order| order["quantity"].as_u64().unwrap()).sum()
        };
        assert_eq!(100 + of("sell") - of("buy"), stock["quantity"].as_u64().unwrap(), "{stock}");
        assert_eq!(of("sell") + of("buy"), stock["volume"].as_u64().unwrap(), "{stock}");
    }
}

#[tokio::test]
async fn the_front_end_caches_stocks_and_receives_their_changes() {
    let cluster = Cluster::start(3).await;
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
    cluster
        .until("the change is pushed", async || {
            let (stock, cache) = (cluster.http.json(&stock).await?, cluster.http.json(&cache).await?);
            let is_pushed = cache["pushes"].as_u64() > Some(0);
            if stock["quantity"] == 97 && is_pushed { Ok(()) } else { Err(format!("{stock}, {cache}")) }
        })
        .await;
    let order = json!({"stock": "GameStart", "side": "buy", "quantity": 7, "client": "bob"});
    let client = crate::support::http::plain().build().unwrap();
    let post = async |front: &Front, body: &Value| -> (u16, Value) {
        let answer = client.post(format!("{}/orders", front.url)).json(body).send().await.unwrap();
        (answer.status().as_u16(), answer.json().await.unwrap())
    };
    let (status, ordered) = post(&front, &order).await;
    assert_eq!(
        (status, &ordered["number"], &ordered["price"]),
        (200, &json!(1), &json!(10_000)),
        "{ordered}"
    );
    let logged = cluster.http.json(&format!("{}/orders/1", front.url)).await.unwrap();
    assert_eq!((&logged["client"], &logged["quantity"]), (&json!("bob"), &json!(7)));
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
async fn the_command_line_can_change_the_catalog() {
    let cluster = Cluster::start(1).await;
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    let file = dir.path().join("stocks.toml").display().to_string();
    std::fs::write(&file, "[[stocks]]\nname = 'TurtleCo'\nprice = 12.50\nquantity = 40\n").expect("a file");
    assert_eq!(exchange(&cluster, &["load", &file]).await.expect(0).stdout, "1 stocks\n");
    // A file has prices in the same unit as `add` and `reprice`.
    for (price, cents) in [("13", 1300), ("\"0.5\"", 50), ("12.50", 1250)] {
        let stock = format!("[[stocks]]\nname = 'TurtleCo'\nprice = {price}\nquantity = 40\n");
        std::fs::write(&file, stock).expect("a file");
        exchange(&cluster, &["load", &file]).await.expect(0);
        let turtle = exchange(&cluster, &["lookup", "TurtleCo", "--json"]).await.expect(0).json();
        assert_eq!(turtle["price"], json!(cents), "{price}");
    }
    for price in ["12.345", "-1", "true", "[1]", "1e300", "nan"] {
        let stock = format!("[[stocks]]\nname = 'TurtleCo'\nprice = {price}\nquantity = 40\n");
        std::fs::write(&file, stock).expect("a file");
        let refused = exchange(&cluster, &["load", &file]).await.expect(2);
        assert!(refused.stderr.contains("TurtleCo") && refused.stderr.contains("12.50"), "{refused:?}");
    }
    exchange(&cluster, &["add", "FrogCo", "0.5", "7"]).await.expect(0);
    exchange(&cluster, &["reprice", "FrogCo", "2"]).await.expect(0);
    let frog = exchange(&cluster, &["lookup", "FrogCo", "--json"]).await.expect(0).json();
    assert_eq!((&frog["price"], &frog["quantity"]), (&json!(200), &json!(7)), "{frog}");
    let gone = exchange(&cluster, &["lookup", "GameStart"]).await.expect(1);
    assert!(gone.stderr.contains("unknown_stock"), "{gone:?}");
    let refused = exchange(&cluster, &["order", "buy", "FrogCo", "-3"]).await.expect(2);
    assert!(refused.stderr.contains("this argument cannot be negative"), "{refused:?}");
    std::fs::write(&file, "stocks = 7").expect("a file");
    exchange(&cluster, &["load", &file]).await.expect(2);
}

/// Somebody else places an order in the trader's name, so the trader's own record differs from the
/// log.
#[tokio::test]
async fn a_trader_reports_differences_from_the_log() {
    let cluster = Cluster::start(1).await;
    let trade = exchange(&cluster, &["trade", "--seconds", "10", "--account", "ada"]);
    let meddle = async {
        cluster
            .until("the trader has placed an order", async || {
                let orders = exchange(&cluster, &["orders", "--account", "ada"]).await.expect(0).stdout;
                if orders.lines().count() > 1 { Ok(()) } else { Err(orders) }
            })
            .await;
        exchange(&cluster, &["order", "sell", "GameStart", "99", "--account", "ada"]).await.expect(0);
    };
    let (trade, ()) = tokio::join!(trade, meddle);
    let trade = trade.expect(1);
    assert!(trade.stdout.contains("not sent by this trader"), "{trade:?}");
    assert!(trade.stdout.contains("1 differences") && trade.stderr.contains("1 orders differ"), "{trade:?}");
}

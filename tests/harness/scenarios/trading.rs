//! Ada trades through the front end and its cache, and Bob directly, while each server dies in turn.

use quorate_client::CacheStats;
use quorate_harness::{Cluster, Port, Signal, ensure, ok, step};
use quorate_services::exchange::{Order, Side, StockRow};
use serde::Deserialize as _;

use crate::common::{bare, compare_replicas, read};

pub(crate) async fn run() {
    step!("Start three servers, the front end and two traders");
    let (cluster, port) = (Cluster::with(bare(3)).await, Port::reserve());
    let _front = cluster.spawn("front", &["exchange", "front", "--listen", &port.address()]);
    let url = format!("http://{}", port.address());
    let front = async |path: &str| {
        cluster
            .until("the front end answers", async || cluster.http.json(&format!("{url}/{path}")).await)
            .await
    };
    front("leader").await;
    let traders = [("ada", &*format!("--front={url}")), ("bob", "--cache=off")].map(|(name, route)| {
        cluster.spawn(name, &["exchange", "trade", "--seconds=600", "--account", name, "--log", name, route])
    });
    let placed = || ["ada", "bob"].map(|log| read(&cluster, log).matches(r#""event":"done""#).count());
    let trading_continues = async |fact: &str| {
        let before = placed();
        let have_traded = || placed().into_iter().zip(before).all(|(now, before)| now >= before + 20);
        cluster.until("both place 20 more orders", async || ensure(have_traded(), placed())).await;
        ok!("{fact}; orders of Ada and Bob so far: {:?}", placed());
    };
    trading_continues("both trade").await;

    for name in cluster.names() {
        step!("Make {name} the leader, and kill it");
        cluster.soon(&format!("cluster transfer {name}")).await;
        let leads = async || front("leader").await["leader"] == name;
        cluster.until("the front end names the leader", async || ensure(leads().await, &name)).await;
        cluster.kill9(&name);
        let next = &front("leader").await["leader"];
        assert!(next.is_string() && *next != name, "the front end names {next} as the leader");
        trading_continues(&format!("the front end names the new leader, {next}")).await;
        cluster.restart(&name).await;
        ok!("{name} is back");
    }

    step!("Stop the traders, and compare their log files with the cluster's log");
    for trader in &traders {
        trader.stop(Signal::INT).await.expect(0);
        let compared = cluster.run(&["exchange", "compare", &trader.name, "--quiet"]).await.expect(0);
        ok!("{}", compared.stdout.trim());
    }
    let (mut orders, mut next) = (Vec::new(), Some(0));
    while let Some(since) = next {
        let page = front(&format!("orders?since={since}&limit=1000")).await;
        orders.extend(Vec::<Order>::deserialize(&page["orders"]).expect("orders"));
        next = page["next"].as_u64();
    }
    assert!(orders.len() >= placed().iter().sum::<usize>(), "the cluster lists too few orders");
    assert!(orders.iter().zip(0..).all(|(order, number)| order.number == number), "the numbers have a gap");
    ok!("the {} orders are numbered without a gap", orders.len());

    step!("Check the cache and the replicas");
    for name in ["BoarCo", "FishCo", "GameStart", "MenhirCo"] {
        let [bought, sold] = [Side::Buy, Side::Sell].map(|side| {
            orders.iter().filter(|o| o.stock == name && o.side == side).map(|o| o.quantity).sum::<u64>()
        });
        let stock: StockRow = cluster.run(&["exchange", "lookup", name, "--json"]).await.expect(0).parse();
        assert_eq!((stock.quantity, stock.volume), (100 + sold - bought, sold + bought), "{name}");
        let is_current = async || {
            let served = StockRow::deserialize(front(&format!("stocks/{name}")).await).expect("a stock");
            let cache = front("cache").await;
            let is_cached = cache["entries"].as_array().expect("a list").iter().any(|e| e["name"] == name);
            ensure(served == stock && is_cached, (served, cache))
        };
        cluster.until("the cache is current", is_current).await;
    }
    let CacheStats { hits, pushes, .. } = CacheStats::deserialize(front("cache").await).expect("counts");
    assert!(hits > 0 && pushes > 0, "the cache had {hits} hits and {pushes} updates");
    ok!("each stock equals the sum of its orders, also in the cache ({hits} hits, {pushes} updates)");
    compare_replicas(&cluster).await;
}

//! The Sentinel port. `failover` tests the answers to `SENTINEL` on the Redis port.

use quorate_harness::{Cluster, Setup, ensure};

use super::Redis;

/// Servers with both ports. The cluster's status has their addresses.
pub(super) fn setup(servers: usize) -> Setup {
    Setup { redis: true, ..Setup::bare(servers) }.flags(&["--sentinel-listen", "127.0.0.1:0"])
}

/// Waits until an answer contains all `parts`. A busy machine can delay what a sentinel learns.
pub(super) async fn until_answer(cluster: &Cluster, redis: &mut Redis, question: &str, parts: &[&str]) {
    let probe = async || {
        let answer = redis.say(question).await;
        ensure(parts.iter().all(|part| answer.contains(part)), answer)
    };
    cluster.until(&format!("the answer to {question} has {parts:?}"), probe).await;
}

fn fields(address: &str) -> String {
    format!(r#""ip" "{}""#, address.replace(':', r#"" "port" ""#))
}

#[tokio::test]
async fn each_address_has_the_role_that_a_sentinel_gives_it() {
    let mut cluster = Cluster::new(setup(3)).await;
    // A sentinel needs no Redis port.
    cluster.server_mut("S3").redis = None;
    cluster.launch().await;
    cluster.soon("cluster transfer S1").await;
    let status = cluster.until_status("all ports are shown", |it| it.sentinel.len() == 3).await;
    assert!(status.redis.keys().eq(["S1", "S2"]), "{status:?}");
    let (first, second) = (&status.redis["S1"], &status.redis["S2"]);

    for (name, address) in &status.sentinel {
        let mut sentinel = Redis::connect(address).await;
        let master = [&fields(first), r#""num-slaves" "0" "num-other-sentinels" "2""#];
        until_answer(&cluster, &mut sentinel, "SENTINEL MASTER x", &master).await;
        let others = sentinel.say("SENTINEL SENTINELS x").await;
        for (other, address) in &status.sentinel {
            assert_eq!(others.contains(&fields(address)), other != name, "{others}");
        }
        let summary = format!("name=mymaster,status=ok,address={first},slaves=0,sentinels=3");
        until_answer(&cluster, &mut sentinel, "INFO", &["redis_mode:sentinel", &summary]).await;
        until_answer(&cluster, &mut sentinel, "SENTINEL CKQUORUM x", &["+OK"]).await;
        assert_eq!(sentinel.say("ROLE").await, r#"["sentinel" ["mymaster" "quorate" "x"]]"#);
        assert_eq!(sentinel.say("SENTINEL REPLICAS x").await, "[]");
        assert_eq!(sentinel.say("COMMAND INFO get").await, "[nil]");
        for line in ["GET a", "MULTI", "SELECT 1", "EVAL x 0", "QUORATE SESSION 1 1 INCR a", "CONFIG GET *"] {
            assert!(sentinel.say(line).await.starts_with("-ERR unknown command"), "{line}");
        }
    }

    // A follower in passive mode calls itself a replica, but refuses reads.
    let mut sentinel = Redis::connect(&status.sentinel["S3"]).await;
    let mut follower = Redis::connect(second).await;
    cluster.set("mode", "passive").await;
    until_answer(&cluster, &mut follower, "HELLO", &[r#""role" "replica""#]).await;
    assert_eq!(sentinel.say("SENTINEL REPLICAS x").await, "[]");
    let mut subscriber = Redis::connect(&status.sentinel["S3"]).await;
    assert_eq!(subscriber.say("SUBSCRIBE own").await, r#"["subscribe" "own" :1]"#);
    assert_eq!(subscriber.say("SUBSCRIBE +switch-master").await, r#"["subscribe" "+switch-master" :2]"#);
    cluster.soon("cluster transfer S2").await;
    let message = subscriber.reply().await.expect("a message");
    assert!(message.contains(&format!("mymaster {first} {second}").replace(':', " ")), "{message}");
    until_answer(&cluster, &mut follower, "ROLE", &[r#"["master" "#]).await;

    cluster.kill9("S1");
    cluster.kill9("S2");
    until_answer(&cluster, &mut sentinel, "SENTINEL GET-MASTER-ADDR-BY-NAME x", &["-IDONTKNOW"]).await;
}

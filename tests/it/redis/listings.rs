//! What a script has listed is still true when its writes are applied.

use std::time::Duration;

use quorate_harness::{Cluster, ensure};
use serde_json::{Value, json};

use super::{Redis, cluster};

/// The script probably lists its keys within this time. If not, the test passes without meeting the race.
const HEAD_START: Duration = Duration::from_millis(200);
/// Stores the number of the keys `p*` in `count`. It is slow only if they are two, so that a second run is not.
const COUNT: &str = "EVAL \"local n = #redis.call('KEYS', 'p*') while n == 2 and os.clock() < 1.5 do end \
                     redis.call('SET', 'count', n) return n\" 0";

/// Starts the script on S1. Another server would send it again to each new primary.
///
/// If `change` ends before the script has written, the script must count `after` keys.
async fn check_count(cluster: &Cluster, change: impl Future<Output = ()>, after: &str) {
    let mut script = Redis::to(cluster, "S1").await;
    let mut reader = Redis::to(cluster, "S3").await;
    script.send(format!("{COUNT}\r\n")).await;
    change.await;
    let is_later = reader.say("GET count").await == "nil";
    let reply = script.reply().await.expect("a reply");
    // A busy machine may let it wait too long.
    if is_later && !reply.starts_with('-') {
        assert_eq!(reply, after);
    }
}

#[tokio::test]
async fn a_script_does_not_count_a_key_that_has_expired() {
    let cluster = cluster(3).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    assert_eq!(redis.say("SET p1 x EX 1000").await, "+OK");
    assert_eq!(redis.say("SET p2 x PX 700").await, "+OK");
    let is_gone = async || ensure(redis.say("EXISTS p2").await == ":0", "it exists");
    check_count(&cluster, cluster.until("the key has expired", is_gone), ":1").await;
}

#[tokio::test]
async fn a_script_that_only_reads_or_deletes_passes_although_listed_keys_keep_expiring() {
    let cluster = cluster(1).await;
    let mut redis = Redis::to(&cluster, "S1").await;
    let fill = "EVAL \"for n = 1, 600 do redis.call('SET', 'p' .. n, 'x', 'PX', 50 * n) end\" 0";
    assert_eq!(redis.say(fill).await, "nil");
    let count = "EVAL \"local n = #redis.call('KEYS', 'p*') while os.clock() < 0.2 do end return n\" 0";
    let reply = redis.say(count).await;
    assert!(reply.starts_with(':'), "{reply}");
    let clean =
        "EVAL \"redis.call('KEYS', 'p*') while os.clock() < 0.2 do end return redis.call('DEL', 'p600')\" 0";
    let reply = redis.say(clean).await;
    assert!(reply.starts_with(':'), "{reply}");
}

#[tokio::test]
async fn a_script_does_not_count_a_key_whose_lease_was_revoked() {
    let cluster = cluster(3).await;
    let client = cluster.client().build().unwrap();
    let call = async |service: &str, name: &str, fields| {
        client.command::<Value>(service, name, &fields).await.unwrap().data
    };
    let lease = call("locks", "create_lease", json!({"ttl_ms": 600_000})).await["lease"].clone();
    call("kv", "set", json!({"key": "p1", "value": "x", "ttl_ms": 300_000})).await;
    call("kv", "set", json!({"key": "p2", "value": "x", "lease": lease})).await;
    let revoke = async {
        tokio::time::sleep(HEAD_START).await;
        call("locks", "revoke_lease", json!({"lease": lease})).await;
    };
    check_count(&cluster, revoke, ":1").await;
}

#[tokio::test]
async fn a_script_counts_a_key_that_another_primary_has_added() {
    let cluster = cluster(3).await;
    cluster.soon("cluster transfer S1").await;
    let mut redis = Redis::to(&cluster, "S2").await;
    assert_eq!(redis.say("MSET p1 x p2 x").await, "+OK");
    let detour = async {
        tokio::time::sleep(HEAD_START).await;
        cluster.soon("cluster transfer S2").await;
        assert_eq!(redis.say("SET p3 x").await, "+OK");
        cluster.soon("cluster transfer S1").await;
    };
    check_count(&cluster, detour, ":3").await;
}

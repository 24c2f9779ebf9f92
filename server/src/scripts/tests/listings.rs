//! Scripts that list and delete many keys.

use super::*;

/// Deletes the keys that match a pattern, and counts them in `n`.
const CLEAR: &str =
    "local n = 0 for _, key in ipairs(redis.call('KEYS', KEYS[1])) do n = n + redis.call('DEL', key) end";

#[tokio::test(start_paused = true)]
async fn scan_returns_10_000_keys_at_once_and_then_a_cursor_for_any_script() {
    let members = start().await;
    let pairs = Vec::from_iter((0..10_000).map(|number| format!("k{number:04} 1")));
    members[0].plain(&format!("MSET {}", pairs.join(" "))).await;
    let first = "local page = redis.call('SCAN', 0, 'MATCH', 'k*', 'COUNT', 5)
        assert(#page[2] == 10000) return tostring(tonumber(page[1]))";
    assert_eq!(number(members[1].eval(first, "").await), 0);
    members[0].plain("MSET kb 1 kc 1 other 1").await;
    assert_eq!(number(members[1].eval("return #redis.call('KEYS', 'k*')", "").await), 10_002);
    let cursor = number(members[1].eval(first, "").await).to_string();
    let rest = "redis.call('MSET', 'k0', 1, 'ka', 1) redis.call('DEL', 'kb')
        local page = redis.call('SCAN', KEYS[1], 'MATCH', 'k*') return page[1] .. table.concat(page[2])";
    assert_eq!(members[2].eval(rest, &cursor).await, Reply::bulk("0kakc"));
    assert_error(&members[2].eval(rest, &u64::MAX.to_string()).await, "unknown cursor");
}

#[tokio::test(start_paused = true)]
async fn only_a_script_that_just_lists_and_deletes_may_exceed_a_transaction() {
    let members = start().await;
    let follower = &members[1];
    // Their values exceed the limit, at less cost than 16,385 keys.
    for number in 0..33 {
        follower.plain(&format!("SETRANGE k{number} 1048575 x")).await;
    }
    follower.plain("SET other 1").await;
    for call in ["'GET', 'k0'", "'SET', 'k0', 1"] {
        assert_error(&follower.eval(&format!("{CLEAR} redis.call({call})"), "k*").await, "changed nothing");
    }
    let clear = script(&format!("{CLEAR} return n"), "k*");
    let stamp = Stamp { session: follower.open_session().await, sequence: 1, acked: 0 };
    assert_error(&follower.scripts.eval(ANYBODY, stamp, 0, clear.clone()).await.unwrap(), "changed nothing");
    let replies = follower.scripts.eval_each(ANYBODY, 0, &[clear, script(ADD, "k0")]).await;
    assert_eq!(Vec::from_iter(replies.into_iter().map(|reply| number(reply.unwrap()))), [33, 1]);
    assert_eq!(number(follower.plain("DBSIZE").await), 2);
}

//! A Redis client that never resends, so each increment counts once, and each error must be true.

use std::io;
use std::time::Duration;

use quorate_client::ReadLevel;
use quorate_harness::checkers::Tally;
use redis::Value;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufStream};
use tokio::time::timeout;

use super::Verdict;
use super::actor::{Actor, pause};
use super::proxy::{Tls, connect};

/// Longer than a server waits for a primary.
const TIMEOUT: Duration = Duration::from_secs(6);
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

/// Uses one connection to any server, up to its first error. Then reads the counter over HTTP.
pub(super) async fn increments(actor: &Actor) -> Verdict {
    pause(200).await;
    let (key, server, mut tally) = (actor.key(), actor.any_server(), Tally::default());
    let login = async {
        let mut stream = BufStream::new(connect(&server.redis, &actor.access.ca_pem()).await?);
        call(&mut stream, &["AUTH", &actor.access.token]).await?.extract_error().map_err(io::Error::other)?;
        io::Result::Ok(stream)
    };
    let Ok(mut stream) = login.await.inspect_err(|error| actor.log(error)) else { return Ok(()) };
    for _ in (0..100).take_while(|_| actor.goes_on()) {
        let words: &[&str] = if rand::random() { &["INCR", &key] } else { &["EVAL", SCRIPT, "1", &key] };
        let (begin, reply) = (actor.now(), call(&mut stream, words).await);
        let Ok(Value::Int(value)) = reply else {
            actor.sample(begin, Some(format_args!("{}: {reply:?}", server.name)));
            let is_not_applied = matches!(reply, Ok(Value::ServerError(error)) if error.code() != "UNKNOWN");
            tally.unknown += i64::from(!is_not_applied);
            break;
        };
        actor.shared.timeline.sample(actor.name, begin, true);
        tally.check(1, value)?;
        actor.pace(150).await;
    }
    let counter = actor.client.counter(key);
    tally.check(0, actor.insist(|| counter.get(ReadLevel::Linearizable)).await?.value)?;
    actor.insist(|| counter.delete()).await.map(drop)
}

/// Sends a command whose reply is one line.
async fn call(stream: &mut BufStream<Tls>, words: &[&str]) -> io::Result<Value> {
    stream.write_all(&redis::Cmd::new().arg(words).get_packed_command()).await?;
    stream.flush().await?;
    let mut line = Vec::new();
    timeout(TIMEOUT, stream.read_until(b'\n', &mut line)).await??;
    redis::parse_redis_value(&line).map_err(io::Error::other)
}

//! Tests of the sandbox, with a stand-in for the commands.

mod isolation;
mod limits;
mod patterns;
mod replies;

use bytes::Bytes;
use quorate_redis::Reply;

use crate::{Aborted, STACK_BYTES, Sandbox, Script};

/// Answers a few commands as an empty Redis does.
fn empty_redis(words: Vec<Bytes>) -> Result<Reply, Aborted> {
    Ok(match &*words[0] {
        b"ping" => Reply::simple("PONG"),
        b"echo" => Reply::Bulk(words[1].clone()),
        b"get" => Reply::Null,
        b"mget" => Reply::Array(vec![Reply::Null; words.len() - 1]),
        b"dbsize" => Reply::Integer(0),
        b"select" => Reply::error("value is not an integer or out of range"),
        _ => panic!("no stand-in for {words:?}"),
    })
}

fn script(source: &str) -> Script {
    Script::new(Bytes::copy_from_slice(source.as_bytes())).unwrap()
}

fn run(sandbox: &mut Sandbox, source: &str) -> Result<Reply, Aborted> {
    sandbox.run(&script(source), &["k1".into(), "k2".into()], &["a1".into()], &mut empty_redis)
}

/// Returns the error reply of a script that fails by itself.
#[track_caller]
fn error(sandbox: &mut Sandbox, source: &str) -> String {
    match run(sandbox, source) {
        Ok(Reply::Error(text)) => text,
        other => panic!("{source}: {other:?}"),
    }
}

/// Runs a test on half the stack that the crate asks for, which shows that there is a margin.
fn on_large_stack(test: impl FnOnce() + Send) {
    std::thread::scope(|scope| {
        std::thread::Builder::new().stack_size(STACK_BYTES / 2).spawn_scoped(scope, test).unwrap();
    });
}

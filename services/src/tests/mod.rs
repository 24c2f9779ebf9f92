//! Runs the services on a real machine: golden scripts, models, and checks of the stored bytes.

mod batches;
mod chat_model;
mod exchange_model;
mod fence_lists;
mod head_start;
mod idempotency;
mod job_fences;
mod jobs_model;
mod keys;
mod keys_model;
mod keyspace;
mod kv;
mod lease_orphans;
mod lease_turns;
mod limits_model;
mod locks_bugs;
mod locks_model;
mod locks_support;
mod model;
mod names;
mod pools_model;
mod redis_model;
mod refusals;
mod restore;
mod revisions;
#[cfg(feature = "schemas")]
mod schemas;
mod step_limits;
mod stored_bytes;

use quorate_machine::delta::{Command, DeltaResult, SESSION_SERVICE, SYSTEM_SERVICE};
use quorate_machine::{Registry, SessionCommand, SessionReply, SystemCommand};
use quorate_service::codec;
use quorate_testing::Script;
use test_each_file::test_each_path;

use crate::{chat, counter, exchange, jobs, limits, locks, redis, register};

fn registry() -> Registry {
    let numbers = Registry::new().with(counter::Counter).with(register::Register);
    let first = numbers.with(exchange::Exchange).with(chat::Chat).with(jobs::Jobs).with(redis::Redis);
    let coordination = first.with(locks::Locks).with(crate::keys::Keys).with(limits::Limits);
    coordination
        .with(crate::keyspace::Store)
        .with(crate::queues::Queues)
        .with(crate::schedules::Schedules)
        .with(crate::kv::Kv)
}

fn system(command: SystemCommand) -> Command {
    Command::sessionless(SYSTEM_SERVICE, codec::encode(&command))
}

fn tick() -> Command {
    system(SystemCommand::Tick)
}

fn open() -> Command {
    Command::sessionless(SESSION_SERVICE, codec::encode(&SessionCommand::Open { name: None, ttl_ms: None }))
}

fn session_in(result: &DeltaResult) -> u64 {
    decoded::<SessionReply>(result).unwrap().session
}

/// The bytes of the reply, or the code of the refusal.
fn reply_in(result: &DeltaResult) -> Result<&[u8], String> {
    match result {
        DeltaResult::Reply(reply) => Ok(&reply[..]),
        DeltaResult::Refused(refusal) => Err(refusal.code.clone()),
        other => panic!("{other:?}"),
    }
}

fn decoded<R: serde::de::DeserializeOwned>(result: &DeltaResult) -> Result<R, String> {
    Ok(codec::decode(reply_in(result)?).unwrap())
}

fn as_json(registry: &Registry, service: &str, result: &DeltaResult) -> Result<serde_json::Value, String> {
    let mut json = Vec::new();
    registry.get(service).unwrap().reply_to_json(reply_in(result)?, &mut json).unwrap();
    Ok(serde_json::from_slice(&json).unwrap())
}

// After an intended change, run `UPDATE_GOLDENFILES=1 scripts/test.sh quorate_services::` and review
// the diff.
test_each_path! { in "services/src/testdata" as scripts => run }

fn run(path: &std::path::Path) {
    Script::run(registry().with(head_start::HeadStart), path);
}

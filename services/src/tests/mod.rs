//! Runs the services on a real machine: golden scripts, models, and checks of the stored bytes.

mod batches;
mod chat_model;
mod exchange_model;
mod jobs_model;
mod keys;
mod keys_model;
mod keyspace;
mod lease_turns;
mod locks_bugs;
mod locks_model;
mod locks_support;
mod model;
mod names;
mod redis_model;
mod refusals;
mod restore;
#[cfg(feature = "schemas")]
mod schemas;
mod stored_bytes;

use quorate_machine::Registry;
use quorate_testing::Script;
use test_each_file::test_each_path;

use crate::{chat, counter, exchange, jobs, limits, locks, redis, register};

fn registry() -> Registry {
    let numbers = Registry::new().with(counter::Counter).with(register::Register);
    let first = numbers.with(exchange::Exchange).with(chat::Chat).with(jobs::Jobs).with(redis::Redis);
    first.with(locks::Locks).with(crate::keys::Keys).with(limits::Limits).with(crate::keyspace::Store)
}

// After an intended change, run `UPDATE_GOLDENFILES=1 scripts/test.sh quorate_services::` and review
// the diff.
test_each_path! { in "services/src/testdata" as scripts => run }

fn run(path: &std::path::Path) {
    Script::run(registry(), path);
}

//! The services that ship with Quorate.

use quorate_machine::Registry;
use quorate_services::{
    chat, counter, exchange, jobs, keys, keyspace, limits, locks, queues, redis, register, schedules,
};

/// Returns a registry with all of them.
///
/// The crate that adds a service to a registry compiles its decoders, so this one does it for all callers.
pub fn built_in_services() -> Registry {
    Registry::new()
        .with(counter::Counter)
        .with(register::Register)
        .with(exchange::Exchange)
        .with(chat::Chat)
        .with(jobs::Jobs)
        .with(redis::Redis)
        .with(locks::Locks)
        .with(keys::Keys)
        .with(limits::Limits)
        .with(keyspace::Store)
        .with(queues::Queues)
        .with(schedules::Schedules)
}

//! The services that ship with Quorate.

use quorate_machine::Registry;
use quorate_service::Service as _;
use quorate_services::{
    chat, counter, exchange, jobs, keys, keyspace, kv, limits, locks, queues, redis, register, schedules,
};

/// Returns a registry with all of them.
///
/// The crate that adds a service to a registry compiles its decoders, so this one does it for all callers.
pub fn built_in_services() -> Registry {
    let services = Registry::new()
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
        .with(schedules::Schedules);
    with_facades(services)
}

/// Adds the facades of those services that the registry has.
pub(crate) fn with_facades(registry: Registry) -> Registry {
    if registry.get(keys::Keys::NAME).is_some() { registry.with_facade(kv::Kv) } else { registry }
}

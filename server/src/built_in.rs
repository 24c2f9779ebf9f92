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
    with_kv(services)
}

/// Adds the service `kv`, if the registry has `keys`. A program that picks its services need not name both.
#[doc(hidden)]
pub fn with_kv(registry: Registry) -> Registry {
    let lacks_kv = registry.get(keys::Keys::NAME).is_some() && registry.get(kv::Kv::NAME).is_none();
    if lacks_kv { registry.with(kv::Kv) } else { registry }
}

//! The services that ship with Quorate.

use quorate_machine::Registry;
pub use quorate_services::*;

/// Returns a registry with all services that ship with Quorate. To add your own:
/// `services::registry().with(Tickets)`.
pub fn registry() -> Registry {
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
}

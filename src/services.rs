//! The services that ship with Quorate.

use quorate_machine::Registry;
pub use quorate_services::*;

/// Returns a registry with all services that ship with Quorate. To add your own:
/// `services::registry().with(Tickets)`.
pub fn registry() -> Registry {
    quorate_server::built_in_services()
}

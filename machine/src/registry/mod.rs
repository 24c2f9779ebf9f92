//! The services of a build, by name. They accept and return bytes (in the log) or JSON (in the
//! API).

mod batch;
pub mod breadth;
mod describe;
mod erased;
mod params;
mod reply;
pub mod strict;

use std::sync::Arc;

pub use self::batch::EncodedCommands;
pub use self::describe::{OperationDescription, ServiceDescription};
pub use self::erased::{BadRequest, ErasedService};
pub use self::params::from_params;
use crate::access::AccessCommand;
use crate::delta::{
    ACCESS_SERVICE, BATCH_SERVICE, RESERVED_PREFIX, SESSION_SERVICE, SYSTEM_SERVICE, is_service_name,
};
use crate::sessions::SessionCommand;
use crate::system::SystemCommand;
use crate::versions::{CLUSTER_VERSION, ServiceVersion, Versions};

/// The services that a node runs. All nodes of a cluster must register the same services in the
/// same order.
#[derive(Clone)]
pub struct Registry {
    services: Vec<Arc<dyn ErasedService>>,
    versions: Arc<Versions>,
}

impl Default for Registry {
    fn default() -> Self {
        let built_in = [
            (ACCESS_SERVICE, ServiceVersion::with_commands::<AccessCommand>(1)),
            (SESSION_SERVICE, ServiceVersion::with_commands::<SessionCommand>(1)),
            (SYSTEM_SERVICE, ServiceVersion::with_commands::<SystemCommand>(1)),
        ];
        let services = built_in.map(|(name, version)| (name.to_owned(), version)).into();
        Self { services: Vec::new(), versions: Arc::new(Versions { cluster: CLUSTER_VERSION, services }) }
    }
}

impl Registry {
    /// Creates an empty registry.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a service.
    ///
    /// # Panics
    /// If the name is already used, is reserved, or does not consist of lower-case letters.
    #[must_use]
    pub fn with(self, service: impl ErasedService + 'static) -> Self {
        self.with_shared(Arc::new(service))
    }

    /// Adds a service that is also used elsewhere.
    ///
    /// # Panics
    /// As [`Self::with`].
    #[must_use]
    pub fn with_shared(mut self, service: Arc<dyn ErasedService>) -> Self {
        let name = service.name();
        assert!(is_service_name(name), "the service name {name:?} must consist of lower-case letters");
        let reserved = [
            SESSION_SERVICE,
            SYSTEM_SERVICE,
            ACCESS_SERVICE,
            BATCH_SERVICE,
            "event",
            // Segments of the HTTP API.
            "sessions",
            "watch",
            "log",
            "cluster",
            "status",
        ];
        assert!(!reserved.contains(&name), "the service name {name:?} is reserved");
        assert!(self.get(name).is_none(), "two services have the name {name:?}");
        Arc::make_mut(&mut self.versions).services.insert(name.to_owned(), service.service_version());
        self.services.push(service);
        self
    }

    /// The highest versions that this build supports.
    pub fn versions(&self) -> &Versions {
        &self.versions
    }

    /// Claims support for the next cluster version, to test upgrades before that version exists.
    #[doc(hidden)]
    #[must_use]
    pub fn with_next_version(mut self) -> Self {
        Arc::make_mut(&mut self.versions).cluster += 1;
        self
    }

    /// Whether the calls of any service need a dry run.
    pub fn has_dry_runs(&self) -> bool {
        self.iter().any(|service| service.has_dry_run())
    }

    /// The service with this name, if it is registered.
    pub fn get(&self, name: &str) -> Option<&Arc<dyn ErasedService>> {
        self.iter().find(|service| service.name() == name)
    }

    /// The service that a user means by this name: the one that has it, or else the one for which it is
    /// short, as `locks` is for `quorate-locks`.
    pub fn resolve(&self, name: &str) -> Option<&Arc<dyn ErasedService>> {
        self.get(name).or_else(|| {
            self.iter().find(|service| service.name().strip_prefix(RESERVED_PREFIX) == Some(name))
        })
    }

    /// The shortest name that [resolves](Self::resolve) to the service `name`.
    pub fn short_name<'a>(&self, name: &'a str) -> &'a str {
        name.strip_prefix(RESERVED_PREFIX).filter(|short| self.get(short).is_none()).unwrap_or(name)
    }

    /// Describes the services that HTTP offers, in order. This takes some milliseconds, and runs their
    /// `Deserialize` code, so call it on demand, and keep the result.
    pub fn describe(&self) -> Vec<ServiceDescription> {
        self.iter().filter_map(|service| service.api_description(self.short_name(service.name()))).collect()
    }

    /// The index of the service with this name.
    pub(super) fn place_of(&self, name: &str) -> Option<usize> {
        self.services.iter().position(|service| service.name() == name)
    }

    /// The service at an index from [`Self::place_of`].
    pub(super) fn at(&self, place: usize) -> &dyn ErasedService {
        &*self.services[place]
    }

    /// Like [`Self::at`], for a caller that must not borrow the registry.
    pub(super) fn shared_at(&self, place: usize) -> &Arc<dyn ErasedService> {
        &self.services[place]
    }

    /// The names of all services, in order.
    pub fn names(&self) -> Vec<String> {
        self.iter().map(|service| service.name().to_owned()).collect()
    }

    /// All services, in order.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<dyn ErasedService>> {
        self.services.iter()
    }
}

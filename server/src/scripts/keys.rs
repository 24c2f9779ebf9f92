//! The keys that a turn keeps other commands from changing.

use std::collections::BTreeSet;
use std::ops::Bound;

use bytes::Bytes;
use quorate_machine::Registry;
use quorate_machine::delta::Command;
use quorate_machine::envelope::{self, Part};
use quorate_service::{Level, Names, Service as _};
use quorate_services::counter::Counter;
use quorate_services::redis::Redis;
use quorate_services::register::Register;

/// Names of keys, in any database.
#[derive(Debug, Clone, Default)]
pub(super) struct Keys {
    pub(super) names: BTreeSet<Bytes>,
    /// Each stands for all keys that begin with it.
    pub(super) prefixes: BTreeSet<Bytes>,
}

impl Keys {
    pub(super) fn extend(&mut self, other: &Self) {
        self.names.extend(other.names.iter().cloned());
        self.prefixes.extend(other.prefixes.iter().cloned());
    }

    /// Whether a command may change one of the keys. The permissions that it needs show that.
    pub(super) fn may_be_changed_by(&self, registry: &Registry, command: &Command) -> bool {
        !envelope::all_parts(&command.service, &command.body, |part| !self.are_written_by(registry, part))
    }

    fn are_written_by(&self, registry: &Registry, part: Part<'_>) -> bool {
        // A user's service has only its own tables.
        let Some(service) = registry.get(part.service).filter(|service| service.is_built_in()) else {
            return false;
        };
        let mut changes = false;
        service.check_command(part.body, &mut |need| {
            changes |= need.level >= Level::Write
                && [Redis::NAME, Counter::NAME, Register::NAME].contains(&need.service)
                && match need.names {
                    Names::All | Names::Any => true,
                    Names::Prefix(prefix) => self.overlaps(prefix.as_bytes()),
                    Names::Each(names) => names.iter().any(|name| self.overlaps(name.as_bytes())),
                };
        });
        changes
    }

    /// Whether one of the keys may begin with `prefix`.
    fn overlaps(&self, prefix: &[u8]) -> bool {
        let mut later = self.names.range::<[u8], _>((Bound::Included(prefix), Bound::Unbounded));
        later.next().is_some_and(|name| name.starts_with(prefix))
            || self.prefixes.iter().any(|own| own.starts_with(prefix) || prefix.starts_with(own))
    }
}

//! Sorts the commands that pass a low disk by what limits them.
//!
//! Only the primary knows whether a ration is used up, and it refuses an entry as a whole. So commands of
//! different rations must not share their last attempt: a refused claim would take a renewal with it.

use quorate_machine::delta::Command;
use quorate_machine::envelope::{self, Part};
use quorate_machine::{LOCKS_SERVICE, Registry, passes_low_disk};

use crate::node::Node;

/// A longer remedy brings data, unless it frees space.
const SMALL_COMMAND: usize = 256;

/// What limits a remedy during one shortage.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Ration {
    /// Nothing limits deletes, renewals and the like.
    Unlimited,
    /// The growth of the data limits the results of jobs.
    Data,
    /// Their number limits new claims and leases.
    Claims,
}

impl Ration {
    pub(super) const COUNT: usize = 3;

    /// The ration of a request. This decodes its commands, so ask only in a shortage or under overload.
    pub(super) fn of(registry: &Registry, commands: &[Command]) -> Self {
        let is_small = |command: &Command| {
            envelope::all_parts(&command.service, &command.body, |part| !brings_data(registry, part))
        };
        if !commands.iter().all(|command| passes_low_disk(registry, &command.service, &command.body)) {
            Self::Claims
        } else if commands.iter().all(is_small) {
            Self::Unlimited
        } else {
            Self::Data
        }
    }
}

pub(super) fn brings_data(registry: &Registry, Part { service, body }: Part<'_>) -> bool {
    body.len() > SMALL_COMMAND
        && service != LOCKS_SERVICE
        && registry.get(service).is_some_and(|service| !service.frees_space(body))
}

impl Node {
    /// Returns whether a cluster that is short of disk space accepts the command, however long that has lasted.
    pub fn is_unlimited_remedy(&self, command: &Command) -> bool {
        Ration::of(self.state().registry(), std::slice::from_ref(command)) == Ration::Unlimited
    }
}

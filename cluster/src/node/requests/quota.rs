//! Sorts the commands that pass a low disk by what limits them.
//!
//! Only the primary knows whether a quota is used up, and it refuses an entry as a whole. So commands of
//! different quotas must not share their last attempt: a refused claim would take a renewal with it.

use quorate_machine::delta::Command;
use quorate_machine::envelope::{self, Part};
use quorate_machine::{LOCKS_SERVICE, Registry, passes_low_disk};

use crate::node::Node;

/// On a full disk, a longer command counts as growth, unless it frees space.
const SMALL_COMMAND: usize = 256;

/// What limits a command that may pass a low disk, until the disk has space again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Quota {
    /// Nothing limits deletes, renewals and the like.
    Unlimited,
    /// The growth of the data limits the results of jobs.
    Data,
    /// Their number limits new claims and leases.
    Claims,
}

impl Quota {
    pub(super) const COUNT: usize = 3;

    /// The quota of a request. This decodes its commands, so ask only in a shortage or under overload.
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
        Quota::of(self.state().registry(), std::slice::from_ref(command)) == Quota::Unlimited
    }
}

//! Who sent a request, and what it may do.
//!
//! A port reads the token or the certificate of the [`Caller`]. The pipeline then looks up the
//! `User` for whom the request acts, with its permissions. In a cluster that is not secured,
//! everybody may do everything.

use std::collections::HashMap;
use std::sync::Arc;

use crate::panics::contain;
use foldhash::fast::RandomState;
use parking_lot::Mutex;
use quorate_machine::access::{CLUSTER, Grant, Level, Principal};
use quorate_machine::delta::{Author, Command, Delta};
use quorate_machine::{Reader, Registry, Share, envelope};
use quorate_ports::shares::Claimant;
pub use quorate_ports::{Caller, Missing};
use quorate_redis::Reply;
use quorate_service::tables::Damage;
use quorate_service::{Names, Need, Service as _};
use quorate_services::redis::Redis;

/// Maximum number of tokens in the cache [`Known`]. When the cache is full, it is cleared.
const MAX_KNOWN: usize = 4096;

/// Who a request acts for, at a certain revision of the permissions.
#[derive(Debug, Clone)]
pub(crate) enum User {
    /// May do everything: a server of the cluster, or anybody if the cluster is not secured.
    Unlimited,
    /// The holder of a token.
    Holder {
        principal: Arc<Principal>,
        /// The revision of the permissions at which the token was valid.
        checked: u64,
    },
}

impl User {
    /// The author of the user's commands.
    pub(crate) fn author(&self) -> Author {
        match self {
            Self::Unlimited => Author::default(),
            Self::Holder { principal, checked } => Author { principal: principal.id, checked: *checked },
        }
    }

    /// The permissions of a token.
    pub(crate) fn grants(&self) -> Option<&[Grant]> {
        match self {
            Self::Unlimited => None,
            Self::Holder { principal, .. } => Some(&principal.allow),
        }
    }

    /// Describes `caller`, who is this user in the state of `reader`, to the shared limits.
    pub(crate) fn claimant(&self, reader: &Reader<'_>, caller: &Caller) -> Result<Claimant, Damage> {
        let Self::Holder { principal, .. } = self else {
            return Ok(if matches!(caller, Caller::Member(_)) {
                Claimant::SERVER
            } else {
                Claimant::default()
            });
        };
        let is_administrator = principal.is_admin();
        let share = Some(reader.settings()?.principal_share());
        let share = share.filter(|share| !is_administrator && *share != Share::default());
        Ok(Claimant { token: caller.token(), is_administrator, share })
    }

    /// Checks a permission for names of a service, or for [`CLUSTER`].
    pub(crate) fn check(&self, service: &str, names: Names<'_>, level: Level) -> Result<(), Missing> {
        match self {
            Self::Unlimited => Ok(()),
            Self::Holder { principal, .. } => principal
                .check(service, names, level)
                .map_err(|grant| Missing { principal: principal.name.clone(), grant }),
        }
    }

    /// Checks the permission for a command.
    pub(crate) fn check_command(&self, registry: &Registry, command: &Command) -> Result<(), Missing> {
        self.check_body(registry, &command.service, &command.body, Level::Write)
    }

    /// Returns whether the user may send commands to some service. Nobody else needs a session.
    pub(crate) fn may_write(&self, registry: &Registry) -> bool {
        let may = |service: &String| self.check(service, Names::Any, Level::Write).is_ok();
        matches!(self, Self::Unlimited) || registry.names().iter().any(may)
    }

    /// Returns whether the user may see a command in the log. Of an atomic batch, it sees all or nothing.
    pub(crate) fn may_see(&self, registry: &Registry, delta: &Delta<'_>) -> bool {
        envelope::all_parts(delta.service, delta.body, |part| {
            self.check_body(registry, part.service, part.body, Level::Read).is_ok()
        })
    }

    fn check_body(
        &self,
        registry: &Registry,
        service: &str,
        body: &[u8],
        level: Level,
    ) -> Result<(), Missing> {
        if matches!(self, Self::Unlimited) {
            return Ok(());
        }
        // Commands of the machine itself, such as a change of a setting, concern the cluster.
        let Some(found) = registry.get(service) else { return self.check(CLUSTER, Names::All, level) };
        // Most permissions are for whole services. Then the names need not be decoded.
        if !found.states_needs() && self.check(service, Names::All, level).is_ok() {
            return Ok(());
        }
        self.check_needs(|check| {
            found.check_command(body, &mut |need| match level {
                // With `Any`, the session decides what a command may do. It does not decide who may
                // see the command.
                Level::Read if need.names == Names::Any => check(Need::read(need.service, Names::All)),
                Level::Read => check(Need::read(need.service, need.names)),
                Level::Write | Level::Admin => check(need),
            });
        })
    }

    /// Checks each need that `state` passes to its argument. The error is the first missing one.
    pub(crate) fn check_needs(&self, state: impl FnOnce(&mut dyn FnMut(Need<'_>))) -> Result<(), Missing> {
        let mut checked = Ok(());
        state(&mut |need| {
            if checked.is_ok() {
                checked = self.check(need.service, need.names, need.level);
            }
        });
        checked
    }

    /// Checks the permission for a query with URL parameters.
    pub(crate) fn check_query(
        &self,
        registry: &Registry,
        service: &str,
        name: &str,
        params: &str,
    ) -> Result<(), Missing> {
        if matches!(self, Self::Unlimited) {
            return Ok(());
        }
        let whole = || self.check(service, Names::All, Level::Read);
        let Some(found) = registry.get(service) else { return whole() };
        if !found.states_needs() && whole().is_ok() {
            return Ok(());
        }
        self.check_needs(|check| found.check_query(name, params, check))
    }

    /// Checks the permission for the events of a topic.
    pub(crate) fn check_topic(&self, registry: &Registry, service: &str, topic: &str) -> Result<(), Missing> {
        if matches!(self, Self::Unlimited) {
            return Ok(());
        }
        let names = || registry.get(service).map_or(Names::All, |service| service.topic_names(topic));
        let names = contain("the permission check of a topic", service, names).unwrap_or(Names::All);
        self.check(service, names, Level::Read)
    }
}

/// The error for a Redis command that lacks a permission. Only a flush needs one of another service.
pub(crate) fn denial(missing: &Missing) -> Reply {
    if missing.grant.service.as_deref() == Some(Redis::NAME) {
        return Reply::Error(format!("NOPERM {missing}"));
    }
    Reply::Error(format!(
        "NOPERM a flush of database 0 deletes all counters and registers, so the token {} would also need \
         counter=write and register=write: nothing was done. Give a cache another database, such as database 1 \
         (redis://HOST:PORT/1), and use FLUSHDB there",
        missing.principal
    ))
}

/// A cache of tokens that were used recently, with their users.
#[derive(Debug, Clone, Default)]
pub(crate) struct Known(Arc<Mutex<HashMap<[u8; 32], User, RandomState>>>);

impl Known {
    /// Returns the user of a token, if it was valid at this revision of the permissions.
    pub(crate) fn get(&self, hash: &[u8; 32], permissions: u64) -> Option<User> {
        let users = self.0.lock();
        users.get(hash).filter(|user| user.author().checked == permissions).cloned()
    }

    pub(crate) fn insert(&self, hash: [u8; 32], user: User) {
        let mut users = self.0.lock();
        if users.len() >= MAX_KNOWN {
            users.clear();
        }
        users.insert(hash, user);
    }
}

//! The common path of client requests from any port to the node. The ports parse requests and
//! format responses. The pipeline checks who the caller is and what it may do, finds the service,
//! checks whether this server serves clients, waits for a primary, calls the hooks, sets the time
//! limits, and converts replies to JSON.
//!
//! For example, `POST /v1/counter/add` and Redis's `INCRBY` arrive in different forms, but each becomes a
//! command here. So a new check, such as a permission or a limit, is written once, and no port can miss it.
//!
//! Permissions are checked in the state that a request uses. A query is checked in the state that it
//! reads. A command is checked here before it is proposed, and refused by the machine if a token was
//! revoked since. Then it is checked and proposed again.
//!
//! | module | job |
//! |---|---|
//! | `error` | the errors, which each port turns into replies of its own protocol |
//! | `auth` | finds out who the caller is, and follows revocations |
//! | `auth_failures` | counts and slows down requests without a valid token |
//! | `lookups` | checks permissions for objects that a request names by id |
//! | `commands` | checks and proposes the commands of services |
//! | `atomic` | proposes several commands as one delta |
//! | `idempotency` | proposes an atomic batch with an idempotency key |
//! | `postponed` | proposes the commands again for which their entry had no room |
//! | `copies` | waits until more servers than a majority have a command |
//! | `sessions` | opens, extends and closes sessions |
//! | `admin` | changes tokens, and records administrative acts |
//! | `reads` | waits until the state is fresh enough for a query |
//! | `refusals` | counts what was refused, by reason |
//! | `versions` | keeps the server out of service until an old cluster is finalized |
//! | `failover` | waits and retries for clients that cannot do that themselves |

mod admin;
mod atomic;
mod auth;
mod auth_failures;
mod commands;
mod copies;
mod error;
mod failover;
mod idempotency;
pub(crate) mod lookups;
mod postponed;
mod reads;
mod refusals;
mod sessions;
mod shared_names;
mod versions;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::node::{MemoryUse, Node};
use quorate_machine::{ErasedService, Reader, Registry};
use quorate_service::tables::Damage;
use tokio::time::Instant;

pub(crate) use self::atomic::Replies;
pub(crate) use self::auth_failures::Afterwards;
use self::auth_failures::AuthFailures;
pub(crate) use self::commands::{Rejects, Results, no_outcome, only, push_reply};
pub(crate) use self::copies::PendingCopies;
pub(crate) use self::error::{ErrorKind, RequestError};
use self::failover::Failover;
pub(crate) use self::failover::{later_step, unless_hung_up};
pub(crate) use self::idempotency::IdempotencyKey;
pub(crate) use self::postponed::reply_bytes;
use self::refusals::Refusals;
pub(crate) use self::sessions::{MAX_SEQUENCE, check_session_name};
use self::versions::OlderMembers;
pub(crate) use self::versions::ROLL_BACK;
use crate::access::Known;
use crate::cursors::Cursors;
use crate::hooks::Hooked;
use crate::metrics::Metrics;

/// Every request is answered within this time.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a request waits for a primary. This is longer than an election, but shorter than a
/// client's default time limit for one attempt.
pub(crate) const NO_PRIMARY_PATIENCE: Duration = Duration::from_millis(800);

/// Returns the deadline of a request that begins now.
pub(crate) fn deadline() -> Instant {
    Instant::now() + REQUEST_TIMEOUT
}

/// Returns the service that a client calls `name`, which may be a short name such as `locks`.
///
/// # Errors
/// If there is none. The error names the services that exist.
pub(crate) fn find_service<'a>(
    node: &'a Node,
    name: &str,
) -> Result<&'a Arc<dyn ErasedService>, RequestError> {
    let registry = node.state().registry();
    registry.resolve(name).ok_or_else(|| RequestError::unknown_service(name, registry))
}

/// The names of all services, as clients write them.
pub(crate) fn service_names(registry: &Registry) -> Vec<&str> {
    registry.iter().map(|service| registry.short_name(service.name())).collect()
}

/// Makes the node fail because its state cannot be read, and returns the error for the client.
pub(crate) fn failed(node: &Node, error: impl ToString) -> RequestError {
    let text = error.to_string();
    node.fail(&text);
    NodeError { code: Code::ShuttingDown, ..NodeError::failed(Attempt::NotApplied, text) }.into()
}

/// Passes client requests to the node.
#[derive(Clone)]
pub(crate) struct Pipeline {
    node: Node,
    hooked: Hooked,
    /// Whether this server has seen a cluster version at which it serves clients.
    is_served: Arc<AtomicBool>,
    older_members: OlderMembers,
    known: Known,
    auth_failures: Arc<AuthFailures>,
    failover: Arc<Failover>,
    metrics: Arc<Metrics>,
    refusals: Arc<Refusals>,
    cursors: Arc<Cursors>,
    shared_names: Arc<shared_names::Search>,
}

impl Pipeline {
    pub(crate) fn new(node: Node, hooked: Hooked) -> Self {
        let older_members = OlderMembers::gate_readiness(&node);
        let (known, auth_failures) = (Known::default(), Arc::default());
        let failover = Arc::new(Failover::new(node.state().memory()));
        let (metrics, refusals) = (Arc::new(Metrics::new(&node)), Arc::default());
        let cursors = Arc::new(Cursors::new());
        node.share_cursors(Arc::<Cursors>::clone(&cursors));
        Self {
            node,
            hooked,
            is_served: Arc::default(),
            older_members,
            known,
            auth_failures,
            failover,
            metrics,
            refusals,
            cursors,
            shared_names: Arc::default(),
        }
    }

    pub(crate) fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    /// The cursors of `SCAN`, which the Redis port shares with scripts.
    pub(crate) fn cursors(&self) -> &Cursors {
        &self.cursors
    }

    pub(crate) fn refusals(&self) -> &Refusals {
        &self.refusals
    }

    /// The requests without a valid token. The ports report them, because they know the addresses.
    pub(crate) fn auth_failures(&self) -> &AuthFailures {
        &self.auth_failures
    }

    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    pub(crate) fn memory_use(&self) -> Result<MemoryUse, RequestError> {
        self.node.memory_use().map_err(|error| failed(&self.node, error))
    }

    pub(crate) fn hooked(&self) -> &Hooked {
        &self.hooked
    }

    /// Whether the cluster is secured, so that callers need tokens.
    pub(crate) fn is_secured(&self) -> bool {
        // A server that has just joined has its keys before it has the permissions.
        self.node.state().permissions() != 0 || self.node.keyring().is_some()
    }

    /// Reads this server's state as it is now.
    ///
    /// # Errors
    /// If a row cannot be read. Then the server stops.
    pub(crate) fn read_state<R>(
        &self,
        read: impl FnOnce(&Reader<'_>) -> Result<R, Damage>,
    ) -> Result<R, RequestError> {
        match self.node.state().read(read) {
            Ok(Ok(result)) => Ok(result),
            Ok(Err(damage)) => Err(failed(&self.node, damage)),
            Err(error) => Err(failed(&self.node, error)),
        }
    }

    /// Waits for a primary. If there is none after [`NO_PRIMARY_PATIENCE`], the client gets an
    /// error before it gives up by itself.
    pub(crate) async fn primary(&self) -> Result<(), RequestError> {
        Ok(self.node.await_primary(NO_PRIMARY_PATIENCE).await?)
    }

    /// Checks that this server serves clients. A witness does not, and neither does a follower in
    /// passive mode, or any server of a cluster that must be finalized first.
    async fn serves(&self) -> Result<(), RequestError> {
        self.node.check_serves(NO_PRIMARY_PATIENCE).await?;
        self.check_served().await
    }

    /// Whether [`Self::admit`] would succeed at once.
    fn admits(&self) -> bool {
        self.is_served.load(Ordering::Relaxed) && self.node.admits()
    }

    /// Checks that this server serves clients, and waits for a primary.
    async fn admit(&self) -> Result<(), RequestError> {
        if self.admits() {
            return Ok(());
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        Box::pin(async {
            self.serves().await?;
            self.primary().await
        })
        .await
    }
}

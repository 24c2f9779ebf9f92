//! Authentication: who a request acts for, in this server's state.

use std::collections::HashSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_cluster::error::Code;
use quorate_cluster::node::ReadLevel;
use quorate_machine::Reader;
use quorate_machine::access::{CLUSTER, Level};
use quorate_ports::Caller;
use quorate_ports::shares::{Claimant, TokenHash};
use quorate_service::Names;
use quorate_service::tables::Damage;
use tokio::time::Instant;

use super::{ErrorKind, NO_PRIMARY_PATIENCE, Pipeline, RequestError};
use crate::access::User;

/// When a client may retry if this server cannot check its token yet.
const RETRY_MS: u64 = 100;
/// How often a port looks for tokens that have ended.
const REVOCATIONS_PERIOD: Duration = Duration::from_secs(1);
/// How long the connections of a token that has ended stay open, so that requests in progress get
/// their answers. No new request succeeds in this time.
const LAST_ANSWERS: Duration = Duration::from_secs(2);

impl Pipeline {
    /// Returns who a request acts for.
    ///
    /// # Errors
    /// If the caller needs a valid token and has none, or this server cannot check tokens yet.
    pub(crate) async fn identify(&self, caller: &Caller) -> Result<User, RequestError> {
        let permissions = self.node.state().permissions();
        if permissions == 0 && self.node.keyring().is_none() {
            return Ok(User::Unlimited);
        }
        if let Caller::Token(hash) = caller
            && let Some(user) = self.known.get(hash, permissions)
        {
            self.check_expiry(&user)?;
            return Ok(user);
        }
        // Boxed, because it is rare, and would make the future of every request larger.
        Box::pin(self.find_user(caller)).await
    }

    async fn find_user(&self, caller: &Caller) -> Result<User, RequestError> {
        if let Ok(user) = self.read_state_as(caller, |_, user| Ok(user.clone())) {
            return Ok(user);
        }
        if self.node.state().permissions() == 0 {
            let text = "this server has just joined the cluster, and cannot check tokens yet: nothing was \
                        done. Use another server, or retry later";
            return Err(RequestError::new(ErrorKind::Node(Code::NotReady), text).retry_after(RETRY_MS));
        }
        if !matches!(caller, Caller::Anonymous) {
            // The token or the member may be so new that this server does not know it yet.
            let deadline = Instant::now() + self.node.patience(NO_PRIMARY_PATIENCE);
            self.node.read_point(ReadLevel::Linearizable, deadline).await?;
        }
        self.read_state_as(caller, |_, user| Ok(user.clone()))
    }

    /// Looks up who the caller is, in the state of `reader`.
    fn user(&self, reader: &Reader<'_>, caller: &Caller) -> Result<Option<User>, Damage> {
        let checked = reader.permissions();
        let hash = match caller {
            Caller::Member(member) => {
                return Ok(self.node.trusts(member).then_some(User::Unlimited));
            }
            _ if checked == 0 => return Ok(self.node.keyring().is_none().then_some(User::Unlimited)),
            Caller::Anonymous => return Ok(None),
            Caller::Token(hash) => hash,
        };
        if let Some(user) = self.known.get(hash, checked) {
            return Ok(Some(user));
        }
        let Some(principal) = reader.principal(hash)? else { return Ok(None) };
        let user = User::Holder { principal: Arc::new(principal), checked };
        self.known.insert(*hash, user.clone());
        Ok(Some(user))
    }

    /// Checks that the caller has a permission for the cluster itself.
    ///
    /// # Errors
    /// If it has no valid token, or lacks the permission.
    pub(crate) async fn check_cluster(&self, caller: &Caller, level: Level) -> Result<(), RequestError> {
        Ok(self.identify(caller).await?.check(CLUSTER, Names::All, level)?)
    }

    /// Reads this server's state as it is now, for the caller.
    ///
    /// # Errors
    /// If the caller has no valid token in this state, or a row cannot be read.
    pub(crate) fn read_state_as<R>(
        &self,
        caller: &Caller,
        read: impl FnOnce(&Reader<'_>, &User) -> Result<R, Damage>,
    ) -> Result<R, RequestError> {
        self.read_state(|reader| {
            let Some(user) = self.user(reader, caller)? else {
                return Ok(Err(RequestError::unauthenticated()));
            };
            match self.check_expiry(&user) {
                Ok(()) => read(reader, &user).map(Ok),
                Err(error) => Ok(Err(error)),
            }
        })?
    }

    /// Only a tick removes an expired token from the state, and ticks need a majority of servers and of clocks.
    fn check_expiry(&self, user: &User) -> Result<(), RequestError> {
        if let User::Holder { principal, .. } = user
            && let Some(expires) = principal.expires
        {
            self.node.check_token_expiry(expires)?;
        }
        Ok(())
    }

    /// Returns who a request counts against in the shared limits; `None` if this server does not know
    /// the caller. Unlike [`Self::identify`], this never waits for the primary.
    pub(crate) fn claimant(&self, caller: &Caller) -> Option<Claimant> {
        match caller {
            Caller::Token(_) => self.read_state_as(caller, |reader, user| user.claimant(reader, caller)).ok(),
            // The others include the heartbeats of detectors, which must not wait for the state.
            Caller::Member(member) => self.node.trusts(member).then_some(Claimant::SERVER),
            Caller::Anonymous => (!self.is_secured()).then(Claimant::default),
        }
    }

    /// Calls `end` whenever tokens have been revoked, rotated or have expired, with those of the
    /// `held` ones that are no longer valid. The call comes [`LAST_ANSWERS`] later.
    pub(crate) async fn follow_revocations(
        &self,
        held: impl Fn() -> HashSet<TokenHash>,
        end: impl Fn(&HashSet<TokenHash>),
    ) -> Infallible {
        let mut seen = self.node.state().permissions();
        loop {
            tokio::time::sleep(REVOCATIONS_PERIOD).await;
            let permissions = self.node.state().permissions();
            if std::mem::replace(&mut seen, permissions) == permissions {
                continue;
            }
            let mut ended = held();
            ended.retain(|token| self.read_state_as(&Caller::Token(*token), |_, _| Ok(())).is_err());
            if !ended.is_empty() {
                tokio::time::sleep(LAST_ANSWERS).await;
                end(&ended);
            }
        }
    }
}

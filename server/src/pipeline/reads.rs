//! Waits until this server's state is fresh enough for a query, and limits the age of stale reads.

use std::convert::Infallible;
use std::time::Duration;

use quorate_cluster::error::Code;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_cluster::stages::{self, Stage};
use quorate_ports::Caller;
use tokio::time::Instant;

use super::{NO_PRIMARY_PATIENCE, Pipeline, RequestError, deadline};

/// Maximum age of the state that a secured cluster reads without asking the primary. A
/// server that is cut off does not learn that a token was revoked.
const MAX_STALE: Duration = Duration::from_secs(60);
/// How often a server of a secured cluster confirms with the primary that its state is current.
const CONFIRM_PERIOD: Duration = Duration::from_secs(5);

impl Pipeline {
    /// Waits until this server's state is fresh enough to answer the caller's query at `level`.
    ///
    /// # Errors
    /// If the caller has no valid token, this server does not serve clients, or it cannot confirm in
    /// time that its state is fresh enough.
    pub(crate) async fn read_point(
        &self,
        caller: &Caller,
        level: ReadLevel,
    ) -> Result<ReadPoint, RequestError> {
        self.identify(caller).await?;
        let level = match level {
            ReadLevel::Stale { max_age } if self.is_secured() => {
                ReadLevel::Stale { max_age: Some(max_age.map_or(MAX_STALE, |age| age.min(MAX_STALE))) }
            }
            level => level,
        };
        let note = |error: &RequestError| self.refusals.note(error, 1);
        let admitted = match level {
            ReadLevel::Stale { .. } => self.admit_stale().await,
            ReadLevel::Linearizable | ReadLevel::Lease => self.admit().await,
        };
        admitted.inspect_err(note)?;
        self.confirm(level, deadline()).await.inspect_err(note)
    }

    /// Checks the outage first, so that a witness names the same cause as the data servers.
    async fn admit_stale(&self) -> Result<(), RequestError> {
        if !self.knows_revocations() {
            // Boxed, because it is rare, and would make the future of every query larger.
            Box::pin(self.await_primary_for_tokens()).await?;
        }
        self.serves().await
    }

    /// Whether this server knows which tokens were revoked, except in the last [`MAX_STALE`].
    fn knows_revocations(&self) -> bool {
        !self.is_secured() || self.node.state_age().is_some_and(|age| age <= MAX_STALE)
    }

    /// Waits for a primary that can confirm this server's tokens. The error comes before the client gives up.
    async fn await_primary_for_tokens(&self) -> Result<(), RequestError> {
        self.node.await_primary(NO_PRIMARY_PATIENCE).await.map_err(|mut error| {
            if error.code == Code::NoPrimary {
                error.detail = format!(
                    "this server cannot check whether the token was revoked, because no primary has confirmed its \
                     state in the last {} s; {}",
                    MAX_STALE.as_secs(),
                    error.detail
                );
            }
            error.into()
        })
    }

    /// Asks the node for a read point, and measures how long a confirmation takes.
    pub(super) async fn confirm(
        &self,
        level: ReadLevel,
        deadline: Instant,
    ) -> Result<ReadPoint, RequestError> {
        let begun = Instant::now();
        stages::end_at(Stage::Prepare, begun);
        let point = self.node.read_point(level, deadline).await?;
        if !matches!(level, ReadLevel::Stale { .. }) {
            self.metrics.read_confirmations.observe(begun.elapsed().as_secs_f64());
        }
        Ok(point)
    }

    /// Waits for the next entry, after a read at `revision` has met a deadline that has passed only on the
    /// primary's clock. The key must not be shown, but it could reappear after a failover until a
    /// committed entry has passed its deadline. Then read again, with the same [`ReadPoint`].
    ///
    /// # Errors
    /// If no entry comes in time.
    pub(crate) async fn await_tick(&self, revision: u64) -> Result<(), RequestError> {
        // Boxed, because it is rare, and would make the future of every query larger.
        Ok(Box::pin(self.node.await_entry_after(revision, deadline())).await?)
    }

    /// Waits until this server [knows which tokens were revoked](Self::knows_revocations).
    ///
    /// # Errors
    /// If it had no contact to the primary for longer.
    pub(crate) async fn check_recent(&self) -> Result<(), RequestError> {
        if !self.knows_revocations() {
            self.await_primary_for_tokens().await?;
            self.node.read_point(ReadLevel::Stale { max_age: Some(MAX_STALE) }, deadline()).await?;
        }
        Ok(())
    }

    /// Renews the confirmation of this server's state. So stale reads continue for nearly
    /// [`MAX_STALE`] after the loss of the majority, even if clients have only written until then.
    pub(crate) async fn keep_recent(&self) -> Infallible {
        loop {
            tokio::time::sleep(CONFIRM_PERIOD).await;
            if self.is_secured()
                && let Err(error) = self.node.read_point(ReadLevel::Linearizable, deadline()).await
            {
                tracing::debug!(%error, "state not confirmed by the primary, retrying");
            }
        }
    }
}

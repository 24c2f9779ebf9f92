//! The peers and the secret with which a node founds or joins its cluster. This is internal to Quorate.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use quorate_cluster::node::{Backups, Bootstrap};
use quorate_cluster::transport::tls::Handshakes;
use quorate_ports::client::Keys;
use quorate_tls::ClusterSecret;

use super::bound::Bound;
use super::builder::Builder;
use super::error::ServerError;
use crate::restore_check::RestoreCheck;
use crate::{http, redis};

impl Builder {
    /// The secret with which the server joins or rejoins, without a token. This method is not stable.
    #[doc(hidden)]
    pub fn secret(self, secret: Option<ClusterSecret>) -> Self {
        Self { secret, ..self }
    }

    /// The name for a cluster that has none yet. This method is not stable.
    #[doc(hidden)]
    pub fn cluster_name(self, cluster_name: Option<String>) -> Self {
        Self { cluster_name, ..self }
    }

    /// Whether the server is part of a node. `/readyz` then waits for its vote. This method is not stable.
    #[doc(hidden)]
    pub fn managed(self, is_managed: bool) -> Self {
        Self { is_managed, ..self }
    }

    /// This method is not stable.
    #[doc(hidden)]
    pub fn restore_check(self, restore_check: RestoreCheck) -> Self {
        Self { restore_check, ..self }
    }
}

impl Bound {
    /// Answers only `/healthz` until `work` is done, and closes the ports. This method is not stable.
    #[doc(hidden)]
    pub async fn answer_while<T>(self, doing: &str, work: impl Future<Output = T>) -> Result<T, ServerError> {
        let Self { options, info, listener, peer_listener, redis_listeners, .. } = self;
        drop((peer_listener, redis_listeners));
        let http_options = options.http_options(&info, &Keys::default(), false, None, Default::default())?;
        let medium = &options.host.medium;
        let answering = http::starting::answer(
            &listener,
            || doing.to_owned(),
            medium,
            &options.data,
            None,
            &http_options,
        );
        tokio::select! {
            done = work => Ok(done),
            never = answering => match never {},
        }
    }

    /// Gives the empty data directory a replica, as [`Bootstrap`] describes, and closes the ports.
    /// `/healthz` answers meanwhile. Returns false if `interrupt` has ended the wait. This method is not
    /// stable.
    #[doc(hidden)]
    pub async fn bootstrap(
        self,
        backups: Option<Arc<dyn Backups>>,
        interrupt: BoxFuture<'_, ()>,
    ) -> Result<bool, ServerError> {
        let Self { options, info, listener, peer_listener, redis_listeners, .. } = self;
        let http_options = options.http_options(&info, &Keys::default(), false, None, Default::default())?;
        let bootstrap =
            Bootstrap::new(options.node_options(info, peer_listener, Handshakes::default()), backups)?;
        let (keys, idle) = (bootstrap.keyring().cloned(), bootstrap.idle());
        let (is_secured, medium) = (keys.is_some(), &options.host.medium);
        // Anybody can read this, so the other reasons for the wait are only in the log.
        let notice = bootstrap.notice();
        let doing = || {
            let notice = notice.borrow().as_ref().map(|notice| format!("; {notice}")).unwrap_or_default();
            format!("has no data, and is waiting for its peers{notice}")
        };
        tokio::select! {
            biased;
            done = bootstrap.run() => Ok(done.map(|()| true)?),
            () = async { interrupt.await; idle.await } => Ok(false),
            never = http::starting::answer(&listener, doing, medium, &options.data, keys, &http_options) => match never {},
            never = redis::refuse(&redis_listeners, is_secured) => match never {},
        }
    }
}

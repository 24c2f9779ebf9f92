//! Tells the other servers that the primary has exited, so that they need not wait for a timeout.
//!
//! Only the end of the process counts. A server that is merely silent may still serve lease reads.

use futures_util::future::join_all;
use quorate_api::deaths::DeathNotice;
use quorate_api::{headers, paths};
use quorate_ports::identity::ServerIdentity;

use super::{Lfd, servers};
use crate::host::{Launcher, Process};

/// What to send when the server's process ends.
#[derive(PartialEq, Eq)]
pub(super) struct Notice {
    cluster_id: String,
    body: DeathNotice,
}

impl<L: Launcher> Lfd<L> {
    /// Prepares the notice for a server that says that it leads.
    pub(super) fn prepare_notice(&mut self, says: &ServerIdentity) {
        let notice = says.replica.as_ref().zip(says.leads).map(|(replica, term)| Notice {
            cluster_id: replica.cluster_id.clone(),
            body: DeathNotice::new(replica.node_id, term),
        });
        // The pid of a server in another container can belong to an unrelated process here.
        let is_server = |process: &L::Process| {
            !process.is_adopted() || self.launcher.is_server(process.pid()) == Some(true)
        };
        if notice != self.notice && self.process.as_ref().is_some_and(is_server) {
            self.notice = notice;
        }
    }

    /// Sends the notice once. A server that misses it waits for its election timeout.
    pub(super) fn send_notice(&mut self) {
        let Some(Notice { cluster_id, body }) = self.notice.take() else { return };
        tracing::info!(server = self.args.server, term = body.term, "primary exited, notifying the others");
        let (client, limit, urls) =
            (self.client.clone(), self.args.timeout, servers(&self.client, &self.args)());
        tokio::spawn(async move {
            let send = async |url: String| {
                let request = client.post(paths::url(&url, paths::cluster::DEATHS)).timeout(limit);
                let answer = client.send(request.header(headers::CLUSTER, &cluster_id).json(&body)).await;
                if let Err(error) = answer.and_then(reqwest::Response::error_for_status) {
                    tracing::debug!(%error, url, "notice not delivered");
                }
            };
            join_all(urls.await.into_iter().map(send)).await;
        });
    }
}

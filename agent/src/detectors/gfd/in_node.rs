//! Lets the global fault detector of a node watch all members of the cluster. The other nodes' local
//! detectors report only to their own global detector, so this one asks them.

use std::convert::Infallible;
use std::sync::Arc;

use quorate_api::nodes::Node;
use quorate_cluster::clock::{Clock as _, SystemClock};
use tokio::sync::watch;

use super::{Gfd, Watched};

/// What the global detector of a node knows in addition.
pub(crate) struct InNode {
    /// The name of the node's own server, whose detector reports by itself.
    pub(crate) name: String,
    pub(crate) members: watch::Receiver<Vec<Node>>,
}

pub(super) async fn follow(gfd: &Arc<Gfd>, in_node: Option<InNode>) -> Infallible {
    if let Some(InNode { name, mut members }) = in_node {
        while members.changed().await.is_ok() {
            let members = members.borrow_and_update().clone();
            members.iter().filter(|member| member.name != name).for_each(|member| expect(gfd, member));
            forget_silent(gfd, |other| other != name && members.iter().all(|member| member.name != other));
        }
    }
    std::future::pending().await
}

/// Watches a member if it is new, or has other addresses.
fn expect(gfd: &Arc<Gfd>, member: &Node) {
    let (name, url) = (&member.name, &member.url);
    let lfd_url = member.detectors.as_ref().map_or("", |detectors| &detectors.lfd);
    let is_same = |known: &Watched| known.url == *url && (known.lfd_url == lfd_url || lfd_url.is_empty());
    if gfd.lfds.lock().get(name).is_some_and(|(known, _)| is_same(known)) {
        return;
    }
    let watched = Watched { lfd: format!("LFD-{name}"), lfd_url: lfd_url.to_owned(), url: url.clone() };
    match gfd.watch(name, watched.clone()) {
        Ok(()) => gfd.update(|views| {
            views.expected(name, url, (&watched.lfd, lfd_url), SystemClock.wall());
            true
        }),
        Err(refusal) => tracing::debug!(server = name, why = refusal.1, "cannot watch a member"),
    }
}

/// Stops watching former members. One stays in the view while its detector answers, because it may be
/// held down, or about to be taken back.
fn forget_silent(gfd: &Gfd, is_former: impl Fn(&str) -> bool) {
    let view = gfd.view.borrow().clone();
    for gone in view.members.iter().filter(|member| member.lfd_silent && is_former(&member.name)) {
        if let Some((_, task)) = gfd.lfds.lock().remove(&gone.name) {
            task.abort();
        }
        gfd.update(|views| views.forget(&gone.name));
    }
}

//! `--cluster-name`: gives a name to a cluster that has none.

use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_machine::CLUSTER_NAME;
use tokio::sync::watch;

use crate::pipeline::deadline;

const POLL: Duration = Duration::from_millis(200);

/// Returns when the cluster has a name, or `stop` becomes true. An old cluster gets it after `finalize`.
pub(crate) async fn propose(node: Node, name: String, mut stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        if node.ready()
            && let Ok(Ok(settings)) = node.state().read(|reader| reader.settings())
        {
            match settings.cluster_name() {
                Some(current) if current == name => return,
                Some(current) => {
                    let hint = "to rename it: quorate cluster set cluster-name NAME";
                    return tracing::warn!(
                        current,
                        given = name,
                        hint,
                        "the cluster has another name than --cluster-name"
                    );
                }
                // The next round shows whether it has worked.
                None => drop(node.set(CLUSTER_NAME, &name, deadline()).await),
            }
        }
        if tokio::time::timeout(POLL, stop.changed()).await.is_ok() {
            return;
        }
    }
}

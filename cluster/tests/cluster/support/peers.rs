//! Empty servers that bootstrap a cluster together.

use quorate_cluster::node::{Bootstrap, NodeOptions, StartError};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::net::Net;
use super::{Cluster, Options, PATIENCE};

/// An empty server that waits for its peers.
pub(crate) struct EmptyPeer {
    pub(crate) name: String,
    task: JoinHandle<Result<(), StartError>>,
}

impl Cluster {
    /// Three servers with empty disks. None of them runs.
    pub(crate) fn of_empty_peers() -> Self {
        let mut cluster = Self::without_servers(&Net::default(), Options::plain());
        for name in ["S1", "S2", "S3"] {
            cluster.add_server(name, cluster.net.new_address());
        }
        cluster
    }

    /// Runs an empty server that has all servers as its peers.
    pub(crate) fn run_empty(&self, name: &str) -> EmptyPeer {
        let join = self.servers.values().map(|server| server.address.clone()).collect();
        let bootstrap = Bootstrap::new(NodeOptions { join, ..self.node_options(name) }, None).unwrap();
        EmptyPeer { name: name.to_owned(), task: tokio::spawn(bootstrap.run()) }
    }
}

impl EmptyPeer {
    pub(crate) fn is_waiting(&self) -> bool {
        !self.task.is_finished()
    }

    /// Waits until the server has a replica, and returns its name.
    pub(crate) async fn await_replica(self) -> String {
        timeout(PATIENCE, self.task).await.expect("the server gets no replica").unwrap().unwrap();
        self.name
    }

    /// Starts the server as soon as it has a replica, and returns its name.
    pub(crate) async fn start(self, cluster: &Cluster) -> String {
        let name = self.await_replica().await;
        cluster.start(&name).await;
        name
    }

    /// Kills the server, and returns its name.
    pub(crate) async fn kill(self, cluster: &Cluster) -> String {
        self.task.abort();
        assert!(self.task.await.is_err(), "the server no longer waits");
        cluster.kill(&self.name).await;
        self.name
    }
}

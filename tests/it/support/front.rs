//! The front end of the exchange.

use quorate_harness::{Cluster, Port, Process};

/// A `quorate exchange front` process, killed when dropped.
#[derive(Debug)]
pub(crate) struct Front {
    _process: Process,
    pub(crate) url: String,
    // Reserved until the process has ended.
    _port: Port,
}

impl Front {
    /// Starts the process and waits until it answers.
    pub(crate) async fn start(cluster: &Cluster, flags: &[&str]) -> Self {
        let port = Port::reserve();
        let listen = port.address();
        let words = [&["exchange", "front", "--listen", &listen], flags].concat();
        let process =
            Process::quorate("front", &[&words[..], &["--servers", &cluster.urls().join(",")]].concat());
        let front = Self { _process: process, url: format!("http://{listen}"), _port: port };
        let health = format!("{}/healthz", front.url);
        cluster.until("the front end answers", async || cluster.http.ok(&health).await).await;
        front
    }
}

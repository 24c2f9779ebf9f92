//! Fetches the global fault detector's view for the cluster's status.

use std::time::Duration;

use quorate_api::paths;
use quorate_api::view::{Managers, View};
use quorate_cluster::node::Node;
use quorate_ports::client::{Client, chain};
use quorate_ports::identity::Kind;
use quorate_ports::probe::why;
use reqwest::Url;
use serde::de::DeserializeOwned;

/// The time limit for the detector's answer. It is short, because the status must not wait for a
/// detector that is down.
const ASK: Duration = Duration::from_millis(300);

/// The global fault detector that provides the view.
#[derive(Debug, Clone)]
pub struct ViewSource {
    client: Client,
    url: Url,
}

impl ViewSource {
    /// Uses the global fault detector at `url`.
    pub fn new(client: Client, url: Url) -> Self {
        Self { client, url }
    }

    /// Fetches the current view.
    ///
    /// # Errors
    /// A message if the detector does not answer.
    pub(super) async fn get(&self, node: &Node) -> Result<View, String> {
        self.fetch(node, paths::gfd::VIEW).await
    }

    /// Fetches the number of managers that follow the view. Fails like [`Self::get`].
    pub(super) async fn managers(&self, node: &Node) -> Result<u64, String> {
        self.fetch(node, paths::gfd::MANAGERS).await.map(|Managers { managers }| managers)
    }

    async fn fetch<T: DeserializeOwned>(&self, node: &Node, path: &str) -> Result<T, String> {
        let limit = node.patience(ASK);
        match tokio::time::timeout(limit, self.ask(path)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => {
                let error = format!(
                    "the request to the global fault detector at {} failed: {}",
                    self.url,
                    chain(&error)
                );
                Err(why(&self.client, &self.url, Kind::Gfd, limit, error).await)
            }
            Err(_) => Err(format!("the global fault detector at {} does not answer", self.url)),
        }
    }

    async fn ask<T: DeserializeOwned>(&self, path: &str) -> reqwest::Result<T> {
        let url = paths::url(&self.url, path);
        self.client.send(self.client.get(url)).await?.error_for_status()?.json().await
    }
}

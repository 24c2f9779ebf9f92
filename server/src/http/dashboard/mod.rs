//! The server's side of the dashboard: its files, and the routes that it needs. All of them work
//! without a majority, on a witness, and on a follower in passive mode.

mod dev;
mod doctor;
mod overview;
pub(super) mod page;
mod processes;
mod whoami;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use quorate_api::dev::DevProcess;
use quorate_cluster::node::Node;
use quorate_ports::client::{Client, chain};
use quorate_ports::origin::MemberOrigins;
use reqwest::RequestBuilder;
use serde::de::DeserializeOwned;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout};

pub(super) use self::dev::dev;
pub(super) use self::doctor::doctor;
pub(super) use self::overview::overview;
pub(super) use self::processes::memory;
pub(super) use self::whoami::whoami;
use super::App;
use crate::dev::DevControl;

/// How often the members' origins are updated.
const ORIGINS_PERIOD: Duration = Duration::from_millis(500);
/// Maximum number of `quorate dev` commands that run for one server at a time.
const MAX_DEV_ACTIONS: usize = 4;
/// How long the overview waits for an answer over HTTP. The status waits longer for a silent member.
const POLL_LIMIT: Duration = Duration::from_millis(400);

/// What the dashboard needs besides the node.
#[derive(Debug, Clone)]
pub struct Dashboard {
    pub(crate) origins: MemberOrigins,
    /// Calls the manager and the other servers. `None` if it could not be created.
    client: Option<Client>,
    dev: Option<Arc<dyn DevControl>>,
    dev_actions: Arc<Semaphore>,
}

impl Dashboard {
    pub(crate) fn new(client: Option<Client>, dev: Option<Arc<dyn DevControl>>) -> Self {
        let dev_actions = Arc::new(Semaphore::new(MAX_DEV_ACTIONS));
        Self { origins: MemberOrigins::default(), client, dev, dev_actions }
    }

    /// Keeps the origins up to date. Requests cannot do that: a member may be removed before its page
    /// sends the first one here.
    pub(super) async fn follow_members(&self, node: &Node) -> Infallible {
        loop {
            let members = node.members().into_values().map(|info| info.url);
            let of_dev = self.dev.iter().flat_map(|dev| dev.server_urls());
            self.origins.update(members.chain(of_dev), Instant::now());
            sleep(ORIGINS_PERIOD).await;
        }
    }
}

/// Returns the processes, if `quorate dev` has started this server.
async fn dev_processes(app: &App) -> Option<Vec<DevProcess>> {
    let dev = app.options.dashboard.dev.clone()?;
    app.node.state().blocking().run(move || dev.processes()).await.ok()
}

/// Sends a request to another process of this cluster. The error says why there is no answer.
async fn ask<T: DeserializeOwned>(
    app: &App,
    limit: Duration,
    request: impl FnOnce(&Client) -> RequestBuilder,
) -> Result<T, String> {
    let client = app.options.dashboard.client.as_ref().ok_or("this server has no HTTP client")?;
    // Another cluster may have taken the port of a process that is down.
    let request = request(client).header(quorate_api::headers::CLUSTER, app.node.cluster_id());
    let answer = async { client.send(request).await?.error_for_status()?.json().await };
    match timeout(limit, answer).await {
        Ok(answer) => answer.map_err(|error: reqwest::Error| chain(&error)),
        Err(_) => Err(format!("no answer within {limit:?}")),
    }
}

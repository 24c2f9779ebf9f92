//! The detectors and the manager of a `quorate dev` cluster.

use std::time::Duration;

use quorate_api::view::{Health, View};
use quorate_harness::{Cluster, Setup, ensure, http, step};

use crate::report::read;

pub(crate) const SERVERS: [&str; 4] = ["S1", "S2", "S3", "W"];
pub(crate) const CONTROL: [&str; 6] = ["LFD1", "LFD2", "LFD3", "LFDW", "GFD", "RM"];

pub(crate) async fn start(servers: usize) -> Cluster {
    step!("Start {servers} servers, the witness, the detectors and the manager");
    let cluster = Cluster::with(Setup { secured: false, ..Setup::dev(servers).production_timing() }).await;
    cluster.settled().await;
    cluster
}

/// The file `log` or `pid` of a process.
pub(crate) fn file_of(cluster: &Cluster, name: &str, file: &str) -> String {
    read(cluster.dir().join("dev").join(name).join(file))
}

pub(crate) fn pid_of(cluster: &Cluster, name: &str) -> u32 {
    let pid = file_of(cluster, name, "pid").split(' ').next().and_then(|pid| pid.parse().ok());
    pid.unwrap_or_else(|| panic!("{name} does not run"))
}

/// Waits until three `wanted` servers vote and no repair is left to do. Returns the voters.
pub(crate) async fn until_repaired(cluster: &Cluster, wanted: impl Fn(&[String]) -> bool) -> Vec<String> {
    let probe = async || {
        let status = cluster.manager().await?;
        let voters = Vec::from_iter(status.members.iter().filter(|it| it.voter).map(|it| it.name.clone()));
        ensure(status.repaired && voters.len() == 3 && wanted(&voters), status).map(|()| voters)
    };
    cluster.until("the manager has repaired the cluster", probe).await
}

/// Every version of the GFD's view.
pub(crate) struct Views {
    stream: reqwest::Response,
    unread: String,
}

impl Views {
    pub(crate) async fn watch(cluster: &Cluster) -> Self {
        let server = cluster.server("S1");
        let url = server.url_of(&server.control[1]) + "/v1/view/watch";
        let request = http::plain().build().expect("a client").get(url);
        Self { stream: request.timeout(Duration::MAX).send().await.expect("the GFD"), unread: String::new() }
    }

    /// The dead servers in the next version.
    pub(crate) async fn next_dead(&mut self) -> Vec<String> {
        loop {
            while let Some(end) = self.unread.find('\n') {
                if let Some(data) = self.unread.drain(..=end).as_str().strip_prefix("data:") {
                    let members = serde_json::from_str::<View>(data).expect("a view").members.into_iter();
                    return members.filter(|it| it.state == Health::Dead).map(|it| it.name).collect();
                }
            }
            let chunk = self.stream.chunk().await.expect("the GFD").expect("an endless stream");
            self.unread += &String::from_utf8_lossy(&chunk);
        }
    }
}

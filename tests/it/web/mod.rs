//! Access to each port: by web pages, under unknown host names, and by clients that speak another
//! protocol or send nothing.

mod browser;
mod javascript;
mod places;
mod requests;

use quorate_harness::http::Request;
use quorate_harness::{Cluster, Port, Setup, until};

use crate::support::front::Front;
use crate::support::watched::Watched;

/// A process of each kind: a server with its detectors, a manager, and the front end of the
/// exchange.
struct Roles {
    watched: Watched,
    text: Port,
    front: Front,
}

impl Roles {
    /// Starts all processes with these flags.
    async fn start(flags: &[&str]) -> Self {
        let text = Port::reserve();
        let setup = Setup { secured: false, ..Setup::bare(1) }.flags(&["--text-listen", &text.address()]);
        let watched = Watched::launch(Cluster::new(setup).await, &[], flags).await;
        watched.rm.start();
        watched.until_ready(0).await;
        let roles = Self { front: Front::start(&watched.cluster, flags).await, watched, text };
        for (role, address) in roles.http_ports() {
            let request = Request::new("GET", &format!("http://{address}/healthz"));
            let names_cluster = async || {
                roles.watched.http.ok(&format!("http://{address}/healthz")).await?;
                let answer = roles.watched.http.raw(&request).await;
                answer.cluster().map(drop).ok_or_else(|| format!("{answer:?}"))
            };
            until(&format!("{role} answers with its cluster id"), names_cluster).await;
        }
        roles
    }

    /// The roles and the addresses of their HTTP ports.
    fn http_ports(&self) -> Vec<(&'static str, String)> {
        let address = |url: String| url.strip_prefix("http://").unwrap_or_default().to_owned();
        vec![
            ("server", address(self.watched.server(0).url())),
            ("LFD", address(self.watched.lfds[0].url())),
            ("GFD", address(self.watched.gfd.url())),
            ("RM", address(self.watched.rm.url())),
            ("front", address(self.front.url.clone())),
        ]
    }

    fn address(&self, role: &str) -> String {
        let ports = self.http_ports();
        ports.into_iter().find(|(name, _)| *name == role).map(|(_, address)| address).expect("a role")
    }

    /// Checks that none of the refused requests had an effect.
    async fn check_unchanged(&self) {
        assert_eq!(self.counter("web").await, 0);
        let view = self.watched.view().await.expect("a view");
        assert_eq!(view["members"].as_array().map(Vec::len), Some(1), "{view}");
        assert_eq!(view["members"][0]["held"], false, "{view}");
        let orders = format!("http://{}/v1/exchange/orders", self.address("server"));
        assert_eq!(self.watched.http.json(&orders).await.expect("orders")["orders"], serde_json::json!([]));
    }

    /// Reads a counter.
    async fn counter(&self, name: &str) -> i64 {
        let url = format!("{}/v1/counter/get?name={name}", self.watched.server(0).url());
        self.watched.http.json(&url).await.expect("a counter")["value"].as_i64().expect("a number")
    }
}

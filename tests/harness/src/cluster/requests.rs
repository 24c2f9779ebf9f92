//! Requests that outlast an election.

use serde_json::json;

use super::Cluster;
use crate::ensure;
use crate::http::{Numbered, Reply};

impl Cluster {
    /// Changes a cluster setting.
    pub async fn set(&self, setting: &str, value: &str) {
        self.until(&format!("{setting} is set"), async || {
            let url = format!("{}/v1/cluster/settings", self.url(&self.primary().await));
            let reply = self.http.post(&url, &json!({ setting: value })).await?;
            ensure(reply.status == 200, reply)
        })
        .await;
    }

    /// Makes all servers flush within half a second after a write, because they flush at each
    /// checkpoint. By default, that takes up to 20 seconds.
    pub async fn flush_often(&self) {
        self.set("checkpoint-interval", "500ms").await;
    }

    /// Adds 1 to the default counter through `via` until an add succeeds.
    pub async fn until_writable(&self, via: &str) {
        let url = format!("{}/v1/counter/add", self.url(via));
        self.until("writes work", async || {
            let reply = self.http.post(&url, &json!({"amount": 1})).await?;
            if reply.status == 200 { Ok(()) } else { Err(format!("{reply:?}")) }
        })
        .await;
    }

    /// Opens a session through `via`.
    pub async fn session(&self, via: &str, ttl_ms: u64) -> u64 {
        let (url, body) = (format!("{}/v1/sessions", self.url(via)), json!({"ttl_ms": ttl_ms}));
        let open = async || self.http.post(&url, &body).await?.if_final();
        let reply = self.until(&format!("{via} opens a session"), open).await;
        assert_eq!(reply.status, 201, "{reply:?}");
        reply.json()["session"].as_u64().expect("a session's number")
    }

    /// Sends a request to `via` until the reply is final.
    pub async fn send(&self, via: &str, request: &Numbered) -> Reply {
        let url = self.url(via);
        let send = async || self.http.numbered(&url, request).await?.if_final();
        self.until(&format!("{via} answers {request:?}"), send).await
    }

    /// Checks that all servers still serve requests.
    pub async fn check_serves(&self) {
        for name in self.names() {
            self.wait_ready(&name).await;
            self.until_writable(&name).await;
            self.http.ok(&format!("{}/healthz", self.url(&name))).await.expect("the server is alive");
        }
    }
}

//! Plain HTTP requests to one server, without the retries of a client library.

use std::path::Path;
use std::time::Duration;

use quorate_tls::rustls::ClientConfig;
use reqwest::header::AUTHORIZATION;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::wait::{ensure, until};

/// Longer than a server needs for its slowest reply.
const TIMEOUT: Duration = Duration::from_secs(7);

#[derive(Debug, Clone)]
pub struct Http {
    client: reqwest::Client,
}

/// The keys with which an administrator reaches a secured cluster.
#[derive(Debug, Clone)]
pub struct Keys {
    /// The certificate of the cluster's authority, in PEM.
    pub ca: String,
    pub token: String,
}

impl Keys {
    /// Reads the files that `quorate cluster init` has written into the server's directory.
    pub fn read(data: &Path) -> Self {
        let read = |file: &str| std::fs::read_to_string(data.join(file)).expect("a secured cluster");
        Self { ca: read("ca.pem"), token: read("admin.token").trim().to_owned() }
    }
}

/// Configures a client without TLS. reqwest needs a configuration of TLS all the same.
pub fn plain() -> reqwest::ClientBuilder {
    configured(&quorate_tls::distrusting_config())
}

/// Configures a client that trusts the authority `ca`.
pub fn trusting(ca: &str) -> reqwest::ClientBuilder {
    configured(&quorate_tls::client_config(ca).expect("a certificate"))
}

/// A builder of clients with this TLS configuration.
pub fn configured(config: &ClientConfig) -> reqwest::ClientBuilder {
    let builder = reqwest::Client::builder().no_proxy().timeout(TIMEOUT).tcp_nodelay(true);
    builder.tls_backend_preconfigured(config.clone())
}

/// A reply with its unparsed body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reply {
    pub status: u16,
    pub body: String,
}

impl Reply {
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|e| panic!("{self:?} is not JSON: {e}"))
    }

    /// The `code` of a problem; empty for other replies.
    pub fn code(&self) -> String {
        let body: Value = serde_json::from_str(&self.body).unwrap_or_default();
        body["code"].as_str().unwrap_or_default().to_owned()
    }

    /// Whether a later attempt may succeed.
    pub fn is_passing(&self) -> bool {
        matches!(self.status, 421 | 429 | 503 | 504)
    }

    /// Returns the reply if it is final. Otherwise returns an error, so that `until` tries again.
    pub fn if_final(self) -> Result<Self, String> {
        if self.is_passing() { Err(format!("{self:?}")) } else { Ok(self) }
    }
}

/// The reason for a missing reply.
#[derive(Debug, Clone)]
pub struct NoReply {
    /// Whether the server may have received the request.
    pub sent: bool,
    cause: String,
}

impl From<NoReply> for String {
    fn from(error: NoReply) -> Self {
        error.cause
    }
}

impl From<reqwest::Error> for NoReply {
    fn from(error: reqwest::Error) -> Self {
        Self { sent: !error.is_connect(), cause: format!("{error:?}") }
    }
}

/// A numbered request of a session.
#[derive(Debug, Clone)]
pub struct Numbered {
    pub session: u64,
    pub sequence: u64,
    pub acked: u64,
    /// Service and command, such as `counter/add`.
    pub command: &'static str,
    pub body: Value,
}

impl Numbered {
    pub fn add(session: u64, sequence: u64, name: &str, amount: i64) -> Self {
        let body = json!({"name": name, "amount": amount});
        Self { session, sequence, acked: 0, command: "counter/add", body }
    }
}

impl Default for Http {
    fn default() -> Self {
        Self::new()
    }
}

impl Http {
    pub fn new() -> Self {
        Self { client: plain().build().expect("an HTTP client") }
    }

    /// Sends all requests as this administrator.
    pub fn with_keys(keys: &Keys) -> Self {
        let token = format!("Bearer {}", keys.token).parse().expect("a header");
        let client = trusting(&keys.ca).default_headers([(AUTHORIZATION, token)].into_iter().collect());
        Self { client: client.build().expect("an HTTP client") }
    }

    /// Sends a `GET`. Returns the body, or an error unless the status is 2xx.
    pub async fn ok(&self, url: &str) -> Result<String, String> {
        let reply = self.get(url).await?;
        match reply.status {
            200..300 => Ok(reply.body),
            status => Err(format!("{url}: {status} {}", reply.body)),
        }
    }

    pub async fn json(&self, url: &str) -> Result<Value, String> {
        self.typed(url).await
    }

    pub async fn typed<T: DeserializeOwned>(&self, url: &str) -> Result<T, String> {
        serde_json::from_str(&self.ok(url).await?).map_err(|e| format!("{url}: {e}"))
    }

    pub async fn get(&self, url: &str) -> Result<Reply, NoReply> {
        Self::send(self.client.get(url)).await
    }

    pub async fn post(&self, url: &str, body: &Value) -> Result<Reply, NoReply> {
        Self::send(self.client.post(url).json(body)).await
    }

    /// Opens a session on the server at `url`. On a busy machine, an election may come in between.
    pub async fn session(&self, url: &str, ttl_ms: u64) -> u64 {
        let reply = until("a session is open", async || {
            let reply = self.post(&format!("{url}/v1/sessions"), &json!({"ttl_ms": ttl_ms})).await;
            let reply = reply.expect("a session");
            ensure(reply.status != 503, &reply).map(|()| reply)
        })
        .await;
        assert_eq!(reply.status, 201, "{reply:?}");
        reply.json()["session"].as_u64().expect("a session's number")
    }

    /// Sends a numbered request once, to the server at `url`.
    pub async fn numbered(&self, url: &str, request: &Numbered) -> Result<Reply, NoReply> {
        let builder = self.client.post(format!("{url}/v1/{}", request.command)).json(&request.body);
        let builder = builder
            .header("quorate-session", request.session)
            .header("quorate-sequence", request.sequence)
            .header("quorate-acked", request.acked);
        Self::send(builder).await
    }

    /// Opens a stream of server-sent events.
    pub async fn stream(&self, url: &str, last_event_id: Option<&str>) -> Result<reqwest::Response, String> {
        let mut builder = self.client.get(url).timeout(Duration::from_secs(600));
        if let Some(id) = last_event_id {
            builder = builder.header("last-event-id", id);
        }
        let response = builder.send().await.map_err(|e| format!("{e:?}"))?;
        match response.status().as_u16() {
            200 => Ok(response),
            status => Err(format!("{url}: {status}")),
        }
    }

    /// Sends a request. Fails the test if there is no response.
    pub async fn raw(&self, request: &Request) -> Answer {
        let mut builder = self.client.request(request.method.clone(), &request.url);
        for (name, value) in &request.headers {
            builder = builder.header(name, value);
        }
        let response = builder.body(request.body.clone()).send().await.expect("an answer");
        let (status, headers) = (response.status().as_u16(), response.headers().clone());
        let stream = headers.get("content-type").is_some_and(|kind| kind == "text/event-stream");
        let body = if stream { String::new() } else { response.text().await.expect("a body") };
        Answer { status, headers, body }
    }

    async fn send(builder: reqwest::RequestBuilder) -> Result<Reply, NoReply> {
        let response = builder.send().await?;
        Ok(Reply { status: response.status().as_u16(), body: response.text().await? })
    }
}

/// A request with custom headers.
#[derive(Debug, Clone)]
pub struct Request {
    method: reqwest::Method,
    url: String,
    headers: Vec<(String, String)>,
    body: String,
}

impl Request {
    pub fn new(method: &str, url: &str) -> Self {
        let method = method.parse().expect("a method");
        Self { method, url: url.to_owned(), headers: Vec::new(), body: String::new() }
    }

    pub fn header(mut self, name: &str, value: &str) -> Self {
        self.headers.push((name.to_owned(), value.to_owned()));
        self
    }

    pub fn body(self, body: &Value) -> Self {
        self.text(&body.to_string())
    }

    pub fn text(mut self, body: &str) -> Self {
        self.body = body.to_owned();
        self
    }
}

/// A response with its headers. The body of a stream is empty.
#[derive(Debug)]
pub struct Answer {
    pub status: u16,
    headers: reqwest::header::HeaderMap,
    pub body: String,
}

impl Answer {
    pub fn cluster(&self) -> Option<&str> {
        self.headers.get("quorate-cluster").map(|id| id.to_str().expect("text"))
    }

    pub fn content_type(&self) -> &str {
        self.headers.get("content-type").map_or("", |kind| kind.to_str().expect("text"))
    }

    pub fn code(&self) -> String {
        Reply { status: self.status, body: self.body.clone() }.code()
    }
}

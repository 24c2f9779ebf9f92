//! Local calls: requests to the routes that a program adds to the server that it embeds.
//!
//! They are not replicated and have no session. So the client sends each one once, and never retries.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures_util::future::join_all;
use quorate_api::local::PREFIX;
use reqwest::{Method, Url};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::Instant;

use super::error::{Error, History, Refused};
use super::problem::{ErrorAction, wrong_cluster};
use super::servers;
use super::transport::Attempt;
use super::{Client, Result, bad_request, encode};

/// A request to a route of an embedded server.
#[derive(Debug, Clone)]
pub struct LocalRequest {
    method: String,
    route: String,
    body: Option<Bytes>,
}

impl LocalRequest {
    /// Creates a request with an HTTP method such as `POST`. `route` is the path in the server's router,
    /// with any parameters, as in a URL: `/load?unit=ms`.
    pub fn new(method: &str, route: &str) -> Self {
        Self { method: method.to_ascii_uppercase(), route: route.to_owned(), body: None }
    }

    /// Adds a JSON body.
    ///
    /// # Errors
    /// If `body` cannot be written as JSON.
    pub fn json(self, body: &(impl Serialize + ?Sized)) -> Result<Self> {
        Ok(Self { body: Some(encode(body)?), ..self })
    }

    /// Returns the method, and the URL at `server`.
    fn target(&self, server: &Url) -> Result<(Method, Url)> {
        let Self { method, route, .. } = self;
        let method = Method::from_bytes(method.as_bytes())
            .map_err(|_| bad_request(format!("{method:?} is not an HTTP method, such as GET or POST")))?;
        // `..` could lead to a path of the API.
        let is_local = |url: &Url| url.path().strip_prefix(PREFIX).is_some_and(|rest| rest.starts_with('/'));
        let url = server.join(&format!("{PREFIX}{route}")).ok().filter(is_local);
        let url =
            url.ok_or_else(|| bad_request(format!("{route:?} is not the path of a route, such as /load")))?;
        Ok((method, url))
    }
}

/// The response of a route's handler.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct LocalReply {
    /// The HTTP status, as the handler has set it. It may be that of an error.
    pub status: u16,
    /// The body, at most 64 MiB.
    pub body: Vec<u8>,
}

impl LocalReply {
    /// Returns the body as text. Bytes that are not UTF-8 become U+FFFD.
    pub fn text(&self) -> String {
        String::from_utf8_lossy(&self.body).into_owned()
    }

    /// Parses the body as JSON.
    pub fn json<T: DeserializeOwned>(&self) -> serde_json::Result<T> {
        serde_json::from_slice(&self.body)
    }
}

impl Client {
    /// Calls a route of an embedded server: of the one that [`Client::node`] names, or else of any. The
    /// call is not replicated, and the client does not retry it.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::LocalRequest;
    ///
    /// let reply = client.node("S2").call_local(&LocalRequest::new("GET", "/load")).await?;
    /// println!("{}: {}", reply.status, reply.text());
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the server does not answer, or answers with an error of the HTTP API, such as `not_found` for
    /// an unknown route. An error status of the handler is a reply.
    pub async fn call_local(&self, request: &LocalRequest) -> Result<LocalReply> {
        let deadline = self.deadline();
        if self.node.is_none() {
            // Afterwards, the client prefers a server that answers.
            self.inner.transport.fetch_members(deadline).await?;
        }
        self.call_local_at(self.route(deadline).await?.current(), request, deadline).await
    }

    /// Calls a route on all members of the cluster at once, also on learners and witnesses. Waits until
    /// each one has replied or failed, at most for the client's time limit. Returns the results by the
    /// servers' names.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::LocalRequest;
    ///
    /// for (server, result) in client.call_local_all(&LocalRequest::new("GET", "/load")).await? {
    ///     match result {
    ///         Ok(reply) => println!("{server}: {}", reply.text()),
    ///         Err(error) => println!("{server} failed: {error}"),
    ///     }
    /// }
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the client cannot get the list of members. It has then called none.
    pub async fn call_local_all(
        &self,
        request: &LocalRequest,
    ) -> Result<BTreeMap<String, Result<LocalReply>>> {
        let (transport, deadline) = (&self.inner.transport, self.deadline());
        transport.fetch_members(deadline).await?;
        let calls = transport.servers.names().into_iter().map(|name| async move {
            let result = match transport.address_of(&name, deadline).await {
                Ok(server) => self.call_local_at(&server, request, deadline).await,
                Err(error) => Err(error),
            };
            (name, result)
        });
        Ok(join_all(calls).await.into_iter().collect())
    }

    async fn call_local_at(
        &self,
        server: &Url,
        request: &LocalRequest,
        deadline: Instant,
    ) -> Result<LocalReply> {
        let transport = &self.inner.transport;
        transport.check_servers(deadline).await?;
        let target = request.target(server)?;
        let changes = !target.0.is_safe();
        let failed = match transport.send_once(target, request.body.clone(), server, deadline).await {
            Ok((status, body)) => return Ok(LocalReply { status, body: body.into() }),
            Err(failed) => failed,
        };
        // The server may have a new address.
        transport.moved.notify_one();
        let (name, mut history) = (servers::name(server), History::default());
        let refused = |status, problem| Err(Error::Refused(Box::new(Refused::by(&name, status, problem))));
        let maybe_applied = match failed {
            Attempt::Error(status, ErrorAction::Final(received) | ErrorAction::SessionLost(received)) => {
                return refused(status, *received);
            }
            Attempt::WrongCluster { cluster, .. } => {
                return refused(409, wrong_cluster(transport.cluster_id().unwrap_or_default(), &cluster));
            }
            Attempt::Error(_, ErrorAction::Retry { problem, maybe_applied, .. }) => {
                history.add(&name, problem.detail, Some(problem.code.into_owned()));
                maybe_applied
            }
            Attempt::Broken { cause, sent, how } => {
                history.add_broken(&name, cause, how, sent);
                sent
            }
            Attempt::Distrusted(cause) => {
                history.add_distrusted(&name, cause);
                false
            }
            Attempt::NotHttp(cause) => {
                history.add_not_http(&name, &cause);
                true
            }
            Attempt::Reply(_) => true,
        };
        let cause = "the call has failed, and local calls are not retried".to_owned();
        let error = if changes { history.fail(maybe_applied, cause) } else { history.fail_query(cause) };
        Err(error.at_named_server(&transport.servers.name_of(&name)))
    }
}

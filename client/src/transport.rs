//! Executes a request, from its first attempt to its reply or error.
//!
//! Each *attempt* sends the request to one server. A reply or a refusal ends the request. Anything else leads
//! to the next attempt, at the primary if the server has named one, until the deadline. The request remembers
//! whether any attempt may have been applied, because that decides its error:
//!
//! ```text
//! S1  the connection breaks after the request was sent   may be applied
//! S2  no_primary                                         not applied
//! S3  the reply, from the session if S1 has applied it   done
//! ```
//!
//! Had the deadline come before S3, the error would be [`Error::Unknown`](crate::Error::Unknown), although S2
//! has applied nothing.
//!
//! Invariant: a request that may have been applied is only retried if that is safe, because it
//! changes nothing or has a session and sequence. Otherwise, it fails at once with an unknown
//! outcome.

mod attempt;
mod combine;
mod http2;
mod names;
mod overlap;
mod replacement;
mod simulated;

use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_api::problem::code;
use quorate_api::{headers, paths};
use quorate_resolver::Resolver;
use quorate_resolver::http::Pools;
use reqwest::header::{AUTHORIZATION, CONTENT_TYPE};
use reqwest::{Method, StatusCode, Url};
use tokio::sync::{Notify, OnceCell, Semaphore, SemaphorePermit, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, timeout_at};
use tracing::warn;

pub(crate) use self::attempt::Attempt;
use self::attempt::{has_type, read_answer, read_body, read_slowly, unconfirmed};
use self::combine::{Combiner, Turn};
use self::http2::Http2;
use self::overlap::OpenAttempts;
use self::replacement::ReplacementCheck;
pub use self::simulated::Execute;
use self::simulated::Simulated;
use super::access::{self, Access};
use super::background::Background;
use super::error::{AttemptEnd, Error};
use super::hooks::{Call, Hooks};
use super::pin::{Pin, is_cluster_id};
use super::problem::{ErrorAction, Received, means_wrong_address};
use super::request::{Answer, Path, Repeat, Request};
use super::retry::{Retries, limit_of_wait};
use super::servers::{self, Route, Servers};
use super::ticket::Ticket;
use super::token::Token;

/// The maximum number of requests in flight, besides one for each server that gets combined
/// commands. Further requests wait. With HTTP/1.1, each has a connection. Urgent requests have the same
/// limit for themselves, and long polls have none.
const CONNECTIONS_MAX: usize = 256;
/// How long an idle connection is kept. Servers keep it longer, so no request uses a connection
/// that is being closed.
const IDLE_MAX: Duration = Duration::from_secs(30);

/// The least time between two long polls that try again. Each opens a connection, and the handshakes of thousands
/// would delay the renewals of their leases.
const POLL_SPACING: Duration = Duration::from_millis(1);

/// The connections to all servers. All requests of a client share them.
#[derive(Debug)]
pub(crate) struct Transport {
    http: Pools,
    http2: Http2,
    /// If it is set, `http` only builds the requests.
    simulated: Option<Simulated>,
    pub(crate) servers: Servers,
    connections: Semaphore,
    urgent_connections: Semaphore,
    combiner: Combiner,
    attempt_timeout: Duration,
    /// Notified when a request had to leave its first server, so that the client fetches the
    /// membership again.
    pub(crate) moved: Arc<Notify>,
    hooks: Option<Arc<dyn Hooks>>,
    pin: Pin,
    /// Whether the addresses belong to one cluster, once a server has answered. A refusal is permanent.
    pub(super) survey: OnceCell<Result<(), Error>>,
    access: Access,
    /// For background tasks.
    pub(super) me: Weak<Self>,
    /// The task that follows the membership.
    pub(super) follower: Mutex<Option<Background>>,
    /// Whether that task has fetched the membership once.
    pub(super) refreshed: watch::Sender<bool>,
    probes: Mutex<JoinSet<()>>,
    /// The last server that was found to hang. Long polls leave it.
    hung: watch::Sender<Option<Url>>,
    /// When the next long poll may try again.
    next_poll: tokio::sync::Mutex<Option<Instant>>,
    replacement: ReplacementCheck,
}

impl Transport {
    pub(crate) fn new(
        servers: Servers,
        attempt_timeout: Duration,
        hooks: Option<Arc<dyn Hooks>>,
        pin: Pin,
        access: Access,
        simulated: Option<Execute>,
    ) -> Result<Arc<Self>, reqwest::Error> {
        let trust = access.clone();
        let http = Pools::new(Resolver::system(), move || {
            trust.secure(http_client(attempt_timeout), access::HTTP1)
        })?;
        let is_unambiguous = pin.id().is_some() || servers.given().len() == 1;
        Ok(Arc::new_cyclic(|me| Self {
            http: http.with_growing_limit(connect_timeout(attempt_timeout)),
            http2: Http2::default(),
            simulated: simulated.map(Simulated),
            servers,
            connections: Semaphore::new(CONNECTIONS_MAX),
            urgent_connections: Semaphore::new(CONNECTIONS_MAX),
            combiner: Combiner::default(),
            attempt_timeout,
            moved: Arc::default(),
            hooks,
            pin,
            survey: OnceCell::new_with(is_unambiguous.then_some(Ok(()))),
            access,
            me: me.clone(),
            follower: Mutex::default(),
            refreshed: watch::Sender::default(),
            probes: Mutex::default(),
            hung: watch::Sender::default(),
            next_poll: tokio::sync::Mutex::default(),
            replacement: ReplacementCheck::default(),
        }))
    }

    /// Runs a probe in the background, at most until [`Self::release`].
    pub(super) fn spawn(&self, probe: impl Future<Output = ()> + Send + 'static) {
        let mut probes = self.probes.lock();
        while probes.try_join_next().is_some() {}
        probes.spawn(probe);
    }

    /// Ends the background tasks, and closes the connections. Requests in flight continue.
    pub(crate) fn release(&self) {
        *self.follower.lock() = None;
        self.probes.lock().abort_all();
        self.disconnect_all();
    }

    /// Drops the idle connections to an address after a timeout. Through a load balancer, they may lead
    /// to the same hung server.
    pub(super) fn timed_out(&self, server: &Url) -> Attempt {
        self.http.renew(server, self.attempt_timeout);
        Attempt::timed_out()
    }

    fn disconnect_all(&self) {
        self.http.disconnect_all();
        self.http2.disconnect_all();
    }

    /// Returns the id of this client's cluster, once it is known.
    pub(super) fn cluster_id(&self) -> Option<&str> {
        self.pin.id()
    }

    pub(super) fn has_answered(&self) -> bool {
        self.pin.has_answered()
    }

    /// Records that a server of another cluster answered at this address. Logs a warning if this is
    /// new.
    pub(super) fn note_foreign(&self, url: &Url, cluster: &str) {
        if self.servers.note_foreign(url, cluster) {
            let (server, ours) = (servers::name(url), self.pin.id().unwrap_or_default());
            warn!(server, %cluster, ours, "skipping a server of another cluster; check --servers");
        }
    }

    /// Sends a request, and retries it until it is answered or refused, or its deadline has passed.
    pub(crate) async fn call(&self, request: &Request<'_>, deadline: Instant) -> Result<Answer, Error> {
        self.check_servers(deadline).await?;
        self.call_along(request, deadline, self.servers.route()).await
    }

    /// Like [`Transport::call`], but only uses the servers of `route`.
    pub(crate) async fn call_along(
        &self,
        request: &Request<'_>,
        deadline: Instant,
        route: Route,
    ) -> Result<Answer, Error> {
        let result = self.call_on(request, deadline, route).await;
        if let Some(ticket) = request.ticket {
            self.report_reply(ticket, &result);
        }
        result
    }

    /// Calls [`Hooks::after_reply`] if the result is a reply. A refusal by the service counts as
    /// one.
    pub(crate) fn report_reply(&self, ticket: &Ticket, result: &Result<Answer, Error>) {
        let server = match result {
            Ok(answer) => &answer.server,
            Err(Error::Refused(refused)) if refused.is_by_service() => &refused.server,
            Err(_) => return,
        };
        self.call_hooks(ticket, server, |hooks, call| hooks.after_reply(call));
    }

    /// Like [`Transport::call_along`], but does not report the reply to the hooks.
    pub(crate) async fn call_on(
        &self,
        request: &Request<'_>,
        deadline: Instant,
        route: Route,
    ) -> Result<Answer, Error> {
        if request.patience.is_some()
            && route.is_pinned()
            && let Some(name) = route.current().domain().filter(|_| self.simulated.is_none())
        {
            // A slow name server must not use up the patience with the server. The attempt reports errors.
            let _ = Box::pin(timeout_at(deadline, Resolver::system().resolve(name))).await;
        }
        let mut retries =
            Retries::new((&self.servers, &self.pin), request, deadline, route, self.attempt_timeout);
        let (mut connection, mut open) = (None, OpenAttempts::default());
        loop {
            if retries.history.attempts() > 0 && request.ticket.is_some_and(Ticket::is_settled) {
                return Err(retries.give_up("another server has replied".to_owned()));
            }
            if retries.history.attempts() > 0 {
                self.reroute(&mut retries.route);
            }
            let server = retries.route.current().clone();
            if let Some(ticket) = request.ticket.filter(|_| self.hooks.is_some()) {
                self.call_hooks(ticket, &servers::name(&server), |hooks, call| hooks.before_call(call));
            }
            let asked = Instant::now();
            let attempt = tokio::select! {
                biased;
                attempt = self.attempt_in_turn(request, &server, &retries, asked, &mut connection, &mut open) => attempt,
                left = self.until_replaced(&retries.route, asked), if replacement::may_leave(request, &retries.route) => {
                    Some(left)
                }
            };
            let Some(attempt) = attempt else {
                return Err(retries.give_up("no connection was free before the deadline".to_owned()));
            };
            let server = open.answered_by.take().unwrap_or(server);
            let attempt = match attempt {
                Attempt::Reply(_) => attempt,
                // Boxed, so that it takes no memory in requests that succeed.
                _ => match Box::pin(self.unless_directory(attempt, &mut retries.route, deadline)).await {
                    Some(attempt) => attempt,
                    None => continue,
                },
            };
            // A request for one server cannot move, but that server may have been replaced.
            if retries.route.is_pinned() && attempt.may_have_left() {
                self.moved.notify_one();
            }
            match attempt {
                Attempt::Reply(body) => {
                    if retries.history.attempts() > 0 {
                        self.moved.notify_one();
                    }
                    // A long poll may have begun long ago, or have gone to any server with room for it.
                    if retries.route.is_pinned() || request.wait_until.is_some() {
                        self.servers.answered(&server);
                    } else {
                        self.servers.prefer(&server);
                    }
                    self.follow_members();
                    let attempts = retries.history.attempts() + 1;
                    return Ok(Answer { body, server: servers::name(&server), attempts, asked });
                }
                Attempt::Error(status, ErrorAction::Final(received))
                    if means_wrong_address(&received.problem.code) =>
                {
                    retries.stranger(&server, status, received).await?;
                }
                Attempt::Error(status, ErrorAction::Final(received)) => {
                    return Err(retries.refused(&server, status, received));
                }
                Attempt::Error(_, ErrorAction::SessionLost(received)) => {
                    // If another server has already replied, this answer is expected, and the
                    // session is still valid.
                    if let Some(ticket) = request.ticket.filter(|ticket| !ticket.is_settled()) {
                        ticket.session_lost();
                    }
                    return Err(retries.session_lost(&server, received.problem));
                }
                // The caller wants this server, and not the one that it points to.
                Attempt::Error(status, ErrorAction::Retry { problem, .. })
                    if retries.route.is_named() && problem.code == code::NOT_PRIMARY =>
                {
                    return Err(retries.refused(&server, status, Box::new(Received::of(*problem))));
                }
                Attempt::Error(_, ErrorAction::Retry { problem, maybe_applied, wait }) => {
                    Box::pin(self.check_hint(problem.primary.as_deref(), &mut retries.route, deadline)).await;
                    retries.problem(&server, problem, maybe_applied, wait).await?;
                }
                Attempt::NotHttp(cause) => retries.not_http(&server, cause).await?,
                Attempt::Distrusted(cause) => retries.distrusted(&server, cause).await?,
                Attempt::WrongCluster { cluster, maybe_applied } => {
                    self.note_foreign(&server, &cluster);
                    retries.wrong_cluster(&server, &cluster, maybe_applied).await?;
                }
                Attempt::Broken { cause, sent, how } => {
                    retries.broken(&server, cause, sent, how).await?;
                }
            }
        }
    }

    /// Makes one attempt, alone or combined with other commands. Returns `None` if no connection
    /// was free before the request's deadline.
    async fn attempt_in_turn<'t>(
        &'t self,
        request: &'t Request<'_>,
        server: &Url,
        retries: &Retries<'_>,
        mut now: Instant,
        connection: &mut Option<SemaphorePermit<'t>>,
        open: &mut OpenAttempts<'t>,
    ) -> Option<Attempt> {
        if request.wait_until.is_some() && retries.history.attempts() > 0 {
            // After the deadline, the attempt fails at once.
            let _ = Box::pin(timeout_at(retries.deadline, self.await_poll_turn())).await;
            now = Instant::now();
        }
        let extra = self.http.extra_time(server).unwrap_or_default();
        let until = retries.attempt_deadline(now, extra);
        if request.wait_until.is_some() {
            return Some(Box::pin(self.poll(request, server, until)).await);
        }
        let _alone = match self.combiner.turn(self, request, server, until) {
            Turn::Alone(alone) => alone,
            Turn::Combined(place) => match place.outcome().await {
                None => None,
                result => return result,
            },
        };
        if connection.is_none() {
            let connections = if request.is_urgent { &self.urgent_connections } else { &self.connections };
            *connection = Some(timeout_at(retries.deadline, connections.acquire()).await.ok()?.ok()?);
        }
        let until = retries.attempt_deadline(Instant::now(), extra);
        Some(if request.is_urgent || request.repeat == Repeat::Harmless {
            self.attempt_beside(open, request, server, until, retries.deadline).await
        } else {
            self.attempt(request, server, until).await
        })
    }

    /// Waits until a long poll may try again. Each waits for the one before it, and not for a fixed time, so
    /// the polls slow down if their handshakes keep this process busy.
    async fn await_poll_turn(&self) {
        let mut next = self.next_poll.lock().await;
        if let Some(turn) = next.filter(|turn| *turn > Instant::now()) {
            tokio::time::sleep_until(turn).await;
        }
        *next = Some(Instant::now() + POLL_SPACING);
    }

    /// Makes one attempt of a long poll. If one poll finds that the server hangs, all leave it.
    async fn poll(&self, request: &Request<'_>, server: &Url, until: Instant) -> Attempt {
        // A new client must learn of other servers before its first answer, which may never come.
        self.follow_members();
        let mut hung = self.hung.subscribe();
        let hangs = async { while hung.changed().await.is_ok() && hung.borrow().as_ref() != Some(server) {} };
        let attempt = tokio::select! {
            biased;
            attempt = self.attempt(request, server, until) => attempt,
            () = hangs => return Attempt::timed_out(),
        };
        if matches!(attempt, Attempt::Broken { how: AttemptEnd::NetworkTimeout, sent: true, .. })
            && self.servers.take_for_hung(server, self.attempt_timeout)
        {
            self.hung.send_replace(Some(server.clone()));
        }
        attempt
    }

    /// Runs `call` with the hooks, if there are any, and with the command's data.
    pub(crate) fn call_hooks(&self, ticket: &Ticket, server: &str, call: impl FnOnce(&dyn Hooks, &Call)) {
        if let Some(hooks) = &self.hooks {
            call(&**hooks, &ticket.call_to(self.servers.name_of(server)));
        }
    }

    /// Returns the number of requests in flight, without combined commands and long polls.
    fn in_flight(&self) -> usize {
        2 * CONNECTIONS_MAX
            - self.connections.available_permits()
            - self.urgent_connections.available_permits()
    }

    pub(super) async fn attempt(&self, request: &Request<'_>, server: &Url, until: Instant) -> Attempt {
        if let Some(cause) = self.access.objection(server) {
            // The check for HTTP/2 must not use the address either.
            return Attempt::Distrusted(cause);
        }
        if let Err(unresolved) = self.resolve(server, until).await {
            return unresolved;
        }
        // Long polls would use up the streams of the shared connection.
        let http2 = if request.wait_until.is_none() { self.http2.client(self, server) } else { None };
        let http = http2.as_deref().unwrap_or(&self.http);
        let mut unread = None;
        let attempt = timeout_at(until, self.exchange(http, request, server, &mut unread)).await;
        let attempt = match unread {
            Some(response) => Box::pin(read_slowly(*response)).await,
            None => attempt.unwrap_or_else(|_| self.timed_out(server)),
        };
        if let (Some(client), Attempt::Broken { .. }) = (&http2, &attempt) {
            self.http2.broken(server, client);
        }
        if attempt.is_from_stranger() {
            http.disconnect(server);
        }
        attempt
    }

    /// Leaves a response in `unread` if its body has no time limit.
    async fn exchange(
        &self,
        http: &Pools,
        request: &Request<'_>,
        server: &Url,
        unread: &mut Option<Box<reqwest::Response>>,
    ) -> Attempt {
        let build = || request.fill(http.request(request.method.clone(), request.url(server)));
        let response = self.send(http, &build, server).await;
        // Some other paths need no token.
        if let (Ok(response), Path::Service(..)) = (&response, &request.path)
            && response.status().is_success()
            && let Some(token) = self.access.token_for(server)
        {
            token.accepted();
        }
        match response {
            Ok(response) if request.copies.is_some() && !response.headers().contains_key(headers::COPIES) => {
                unconfirmed(read_answer(response).await)
            }
            Ok(response) if request.may_arrive_slowly() && response.status().is_success() => {
                *unread = Some(Box::new(response));
                Attempt::Reply(Bytes::new())
            }
            Ok(response) if request.binary.is_some() && has_type(&response, headers::BINARY) => {
                let attempt = read_answer(response).await;
                if let (Attempt::Reply(body), Some(binary)) = (&attempt, request.binary) {
                    binary.get_or_init(|| body.clone());
                }
                attempt
            }
            Ok(response) => match request.lines {
                Some(lines) if response.status().is_success() && has_type(&response, headers::JSON_LINES) => {
                    lines.get_or_init(|| response);
                    Attempt::Reply(Bytes::new())
                }
                _ => read_answer(response).await,
            },
            Err(failed) => failed,
        }
    }

    /// Sends a request with the client's token. If the token or the server's certificate is refused,
    /// reads its file again, and sends the request once more.
    async fn send(
        &self,
        http: &Pools,
        build: &(dyn Fn() -> reqwest::RequestBuilder + Sync),
        server: &Url,
    ) -> Result<reqwest::Response, Attempt> {
        if let Some(cause) = self.access.objection(server) {
            return Err(Attempt::Distrusted(cause));
        }
        let token = self.access.token_for(server);
        let (mut may_repeat, mut may_reload) = (true, self.access.has_ca_source());
        loop {
            let sent = token.map(Token::header);
            let builder = match &sent {
                Some(sent) => build().header(AUTHORIZATION, sent),
                None => build(),
            };
            let response = match self.execute(http, builder).await {
                // Even if the file is unchanged: another request may just have read it.
                Err(Attempt::Distrusted(_)) if may_reload => {
                    may_reload = false;
                    if Box::pin(self.access.reload_ca()).await {
                        self.disconnect_all();
                    }
                    http.disconnect(server);
                    continue;
                }
                response => response?,
            };
            let Some((token, sent)) = token.zip(sent) else { return Ok(response) };
            if response.status() != StatusCode::UNAUTHORIZED || !has_type(&response, headers::PROBLEM_JSON) {
                return Ok(response);
            }
            // Boxed, so that it takes no memory in requests that succeed.
            let mut attempt = Box::pin(read_answer(response)).await;
            if let Attempt::Error(_, ErrorAction::Final(received)) = &mut attempt
                && received.problem.code == code::UNAUTHENTICATED
            {
                if std::mem::take(&mut may_repeat) && token.replace(&sent).await {
                    continue;
                }
                if token.refused() {
                    received.await_token();
                }
            }
            return Err(attempt);
        }
    }

    /// Sends a request with the cluster's id, if it is known. Returns the head of the response, unless
    /// that comes from another cluster.
    async fn execute(
        &self,
        http: &Pools,
        mut builder: reqwest::RequestBuilder,
    ) -> Result<reqwest::Response, Attempt> {
        let id = self.pin.id();
        if let Some(id) = id {
            builder = builder.header(headers::CLUSTER, id);
        }
        let request = builder.build().map_err(|error| Attempt::broken(&error))?;
        let response = self.transmit(http, request).await.map_err(|error| Attempt::broken(&error))?;
        match self.pin.check(response.status(), response.headers()) {
            Ok(()) => Ok(response),
            Err(cluster) => Err(Attempt::WrongCluster { cluster, maybe_applied: id.is_none() }),
        }
    }

    async fn transmit(&self, http: &Pools, request: reqwest::Request) -> reqwest::Result<reqwest::Response> {
        match &self.simulated {
            None => http.execute(request).await,
            Some(Simulated(execute)) => execute(request).await,
        }
    }

    /// Returns the id of the cluster that serves at an address. This sends no token, and does not bind the client.
    pub(super) async fn cluster_at(&self, server: &Url) -> Option<String> {
        let url = Request::get(paths::HEALTH, Vec::new()).url(server);
        let request = self.http.request(Method::GET, url).build().ok()?;
        // An error may come from a peer port.
        let response = self.transmit(&self.http, request).await.ok()?.error_for_status().ok()?;
        let id = response.headers().get(headers::CLUSTER)?.to_str().ok()?.to_ascii_lowercase();
        // The connection can be used again only after the body.
        let _ = read_body(response).await;
        is_cluster_id(&id).then_some(id)
    }

    /// Sends a request that is not part of the API. Returns the status and the body of any response,
    /// except for an error of the API.
    pub(super) async fn send_once(
        &self,
        (method, url): (Method, Url),
        body: Option<Bytes>,
        server: &Url,
        deadline: Instant,
    ) -> Result<(u16, Bytes), Attempt> {
        let Ok(_connection) = timeout_at(deadline, self.connections.acquire()).await else {
            let cause = "no connection was free before the deadline".to_owned();
            return Err(Attempt::Broken { cause, sent: false, how: AttemptEnd::NetworkTimeout });
        };
        let build = || {
            let builder = self.http.request(method.clone(), url.clone());
            match &body {
                Some(body) => builder.header(CONTENT_TYPE, "application/json").body(body.clone()),
                None => builder,
            }
        };
        let exchange = async {
            let response = self.send(&self.http, &build, server).await?;
            let status = response.status();
            if !status.is_success() && has_type(&response, headers::PROBLEM_JSON) {
                return Err(read_answer(response).await);
            }
            Ok((status.as_u16(), read_body(response).await?))
        };
        timeout_at(deadline, exchange).await.unwrap_or_else(|_| Err(Attempt::timed_out()))
    }

    /// Opens a stream of server-sent events on one server, after a number of `timeouts`. Any other
    /// response is an error.
    pub(crate) async fn open_stream(
        &self,
        request: &Request<'_>,
        server: &Url,
        last_event_id: Option<String>,
        timeouts: u32,
    ) -> Result<reqwest::Response, Attempt> {
        let content_type = "text/event-stream";
        let build = || {
            let builder = self
                .http
                .request(Method::GET, request.url(server))
                .header("accept", content_type)
                .header(headers::PREFER, headers::KEEP_ALIVE);
            match &last_event_id {
                Some(id) => builder.header("last-event-id", id),
                None => builder,
            }
        };
        let extra = self.http.extra_time(server).unwrap_or_default();
        let until = Instant::now() + limit_of_wait(self.attempt_timeout, timeouts) + extra;
        self.resolve(server, until).await?;
        let response = timeout_at(until, self.send(&self.http, &build, server))
            .await
            .map_err(|_| self.timed_out(server))??;
        if !response.status().is_success() {
            return Err(timeout_at(until, read_answer(response))
                .await
                .unwrap_or_else(|_| Attempt::timed_out()));
        }
        if !has_type(&response, content_type) {
            return Err(Attempt::Reply(Bytes::new()));
        }
        if let Some(token) = self.access.token_for(server) {
            token.accepted();
        }
        Ok(response)
    }
}

/// The first time limit for a connection. It is shorter than an attempt, so that a failed connection
/// is reported as such. That is the only proof that the request was not sent.
pub(crate) fn connect_timeout(attempt_timeout: Duration) -> Duration {
    attempt_timeout.mul_f64(0.8)
}

/// The settings for HTTP/1.1 and HTTP/2.
fn http_client(attempt_timeout: Duration) -> reqwest::ClientBuilder {
    quorate_resolver::http::builder()
        .tcp_nodelay(true)
        .connect_timeout(connect_timeout(attempt_timeout))
        .pool_max_idle_per_host(CONNECTIONS_MAX)
        .pool_idle_timeout(IDLE_MAX)
}

//! Watches: the events of a service, in order and without duplicates.
//!
//! Every event has a [`Position`], which is the same on all servers. If a server fails, the watch
//! continues on another one after the position of the last event that it returned. So no event is
//! missing or repeated.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{self, BoxStream, Stream, StreamExt as _};
use quorate_api::problem::code;
use quorate_api::watch::{Event, Position};
use quorate_api::{headers, paths};
use serde_json::Value;
use tokio::time::{Instant, sleep};

use super::error::{AttemptEnd, Error, History, NONE_TRUSTED, Refused};
use super::problem::{ErrorAction, Received, means_wrong_address, wrong_cluster};
use super::request::Request;
use super::servers::{self, Route};
use super::sse::{SILENCE_MAX, SILENT, ServerSent, events, events_within};
use super::transport::Attempt;
use super::{Client, CounterValue, ReadLevel, Result, waiting};

/// The pause after all servers have been tried. It doubles up to [`PAUSE_MAX`].
const PAUSE_FIRST: Duration = Duration::from_millis(50);
const PAUSE_MAX: Duration = Duration::from_millis(250);
/// A server that has promised a keep-alive every second hangs if it is silent for this long.
const SILENCE: Duration = Duration::from_millis(1500);

type Events = BoxStream<'static, Result<ServerSent, String>>;

/// A watch. It only makes progress in [`Watch::next`], and buffers no events in the background.
pub struct Watch {
    client: Client,
    service: String,
    topics: Vec<String>,
    /// Empty if there are `topics`.
    prefix: String,
    position: Option<Position>,
    /// Whether `position` is from a server.
    resumed: bool,
    open: Option<Events>,
    /// The servers to try, in order. `None`: in the client's order.
    route: Option<Route>,
    /// The limit for the first bytes of a stream. It grows while streams stay empty.
    first_silence: Duration,
    /// The number of attempts to connect that have timed out in a row.
    timeouts: u32,
}

impl fmt::Debug for Watch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Watch")
            .field("service", &self.service)
            .field("topics", &self.topics)
            .field("prefix", &self.prefix)
            .field("position", &self.position)
            .finish_non_exhaustive()
    }
}

impl Client {
    /// Watches the events of a service on these topics, or on all topics if there are none. The
    /// watch begins after the position `from`. With `None`, it begins at the first call of `next`.
    ///
    /// To miss no change, read the value first, and watch from its revision:
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::{Position, ReadLevel};
    ///
    /// let now = client.counter("hits").get(ReadLevel::Linearizable).await?;
    /// let mut watch = client.watch("counter", &["hits"], Some(Position::after(now.revision)));
    /// let event = watch.next().await?;
    /// println!("{} at {}", event.data["value"], event.position);
    ///
    /// // A new watch resumes after the last event that the old one returned.
    /// let mut resumed = client.watch("counter", &["hits"], watch.position());
    /// println!("{}", resumed.next().await?.data["value"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch(&self, service: &str, topics: &[&str], from: Option<Position>) -> Watch {
        Watch {
            client: self.clone(),
            service: service.to_owned(),
            topics: topics.iter().map(ToString::to_string).collect(),
            prefix: String::new(),
            position: from,
            resumed: false,
            open: None,
            route: None,
            first_silence: SILENCE,
            timeouts: 0,
        }
    }

    /// Like [`Client::watch`], for all topics that begin with `prefix`.
    ///
    /// To miss no change, list the names first, and watch from the revision of the *first* page. The
    /// watch may then repeat changes that later pages already show.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_client::{CounterRows, Position, ReadLevel, Reply};
    ///
    /// let params = [("prefix", "stock/")];
    /// let page: Reply<CounterRows> = client.query("counter", "list", &params, ReadLevel::Linearizable).await?;
    /// let mut watch = client.watch_prefix("counter", "stock/", Some(Position::after(page.revision)));
    /// let event = watch.next().await?;
    /// println!("{} is now {}", event.topic, event.data["value"]);
    /// # Ok(())
    /// # }
    /// ```
    pub fn watch_prefix(&self, service: &str, prefix: &str, from: Option<Position>) -> Watch {
        Watch { prefix: prefix.to_owned(), ..self.watch(service, &[], from) }
    }
}

impl Watch {
    /// The position up to which the watch has returned all events. It also advances while there are
    /// only events of other topics. `None` if the watch has no `from`, and [`Watch::next`] has not
    /// been called yet.
    pub fn position(&self) -> Option<Position> {
        self.position
    }

    /// Waits for the next event, without a time limit.
    ///
    /// # Errors
    /// If no server can be reached within the client's time limit, or if the cluster refuses the
    /// watch. The code `compacted` means that some events after the position are no longer kept;
    /// [`Refused::oldest`] is the first position where a watch can begin. After an error, the next
    /// call continues at the same position.
    pub async fn next(&mut self) -> Result<Event> {
        loop {
            if self.open.is_none() {
                match self.connect().await {
                    // A token that has never worked is wrong, and not being rotated.
                    Err(error) if error.awaits_token() && self.client.cluster_id().is_some() => {
                        waiting::pause(&error).await;
                    }
                    connected => self.open = Some(connected?),
                }
            }
            let Some(events) = &mut self.open else { continue };
            match events.next().await {
                Some(Ok(event)) => {
                    self.first_silence = SILENCE;
                    if let Some(event) = self.accept(event) {
                        return Ok(event);
                    }
                }
                Some(Err(cause)) => self.leave(cause == SILENT),
                None => self.leave(false),
            }
        }
    }

    /// Gives up a stream that has failed, ended, or is silent. The next server has the same events.
    fn leave(&mut self, is_silent: bool) {
        self.open = None;
        let transport = &self.client.inner.transport;
        let last = self.route.take().map(|route| route.current().clone());
        if let Some(last) = last.as_ref().filter(|_| is_silent) {
            transport.servers.avoid(last, true);
            transport.timed_out(last);
        }
        // The membership may have changed since the last route.
        let mut route = transport.servers.route();
        if Some(route.current()) == last.as_ref() {
            route.next();
        }
        // A named server stays the only one.
        self.route = Some(route).filter(|_| self.client.node.is_none());
        transport.moved.notify_one();
    }

    /// Reads a stream. A proxy may drop the wish for frequent keep-alives.
    fn events(&mut self, response: reqwest::Response) -> Events {
        if response
            .headers()
            .get(headers::PREFERENCE_APPLIED)
            .is_none_or(|value| value != headers::KEEP_ALIVE)
        {
            return events(response);
        }
        let first = self.first_silence;
        self.first_silence = SILENCE_MAX.min(first * 2);
        events_within(response, first, SILENCE)
    }

    /// Returns the events as a stream. It continues after an error, like [`Watch::next`].
    pub fn into_stream(self) -> Pin<Box<dyn Stream<Item = Result<Event>> + Send>> {
        Box::pin(stream::unfold(self, |mut watch| async move {
            let next = watch.next().await;
            Some((next, watch))
        }))
    }

    /// Converts an event from the stream, and notes its position. Returns `None` if the watch has
    /// already returned it, or if it only has a position.
    fn accept(&mut self, event: ServerSent) -> Option<Event> {
        let position = event.id.parse::<Position>().ok()?;
        if self.position.is_some_and(|seen| covers(seen, position)) {
            return None;
        }
        self.position = Some(position);
        self.resumed = true;
        let data = event.data?;
        let data = serde_json::from_str(&data).unwrap_or(Value::String(data));
        Some(Event { position, topic: event.name, data })
    }

    /// Returns the revision after which a watch without a position begins.
    async fn current_revision(&mut self) -> Result<u64> {
        match self.client.query::<CounterValue>("counter", "get", &[], ReadLevel::Linearizable).await {
            // The cluster has no counters, or the token may not read them. The status is only the
            // second choice, because it waits for servers that are down, and may be outdated
            // without a primary.
            Err(error) if matches!(error.code(), Some(code::UNKNOWN_SERVICE | code::FORBIDDEN)) => {
                let servers = self.client.cluster().await?.data.servers;
                Ok(servers.iter().filter_map(|member| member.server.revision).max().unwrap_or(0))
            }
            answer => Ok(answer?.revision),
        }
    }

    async fn connect(&mut self) -> Result<Events> {
        if self.position.is_none() {
            // Find out the current revision first. Otherwise, a retry would begin later and miss
            // events.
            self.position = Some(Position::after(self.current_revision().await?));
        }
        self.client.await_names().await;
        let deadline = self.client.deadline();
        let transport = Arc::clone(&self.client.inner.transport);
        let mut route = match self.route.take() {
            Some(route) => route,
            None => self.client.route(deadline).await?,
        };
        let mut history = History::default();
        let mut pause = PAUSE_FIRST;
        loop {
            let connected = self.connect_to_current(&mut route, &mut history, deadline).await;
            match connected {
                Ok(events) => {
                    transport.servers.answered(route.current());
                    self.timeouts = 0;
                    self.route = Some(route);
                    // The watch may be the client's only request, and it must survive a failure of
                    // this server.
                    transport.know_members(deadline).await;
                    return Ok(events);
                }
                Err(Some(error)) => return Err(error),
                Err(None) => {}
            }
            if Instant::now() >= deadline {
                history.time_is_up();
                let cause = "no server answered with an event stream".to_owned();
                let error = history.fail_query(cause);
                return Err(match &self.client.node {
                    Some(name) => error.at_named_server(name),
                    None => error,
                });
            }
            if history.attempts() as usize >= route.len() {
                sleep(pause.mul_f64(rand::random_range(0.5..1.0))).await;
                pause = (pause * 2).min(PAUSE_MAX);
            }
            transport.reroute(&mut route);
        }
    }

    /// Makes one attempt. `Err(None)` means that the next server should be tried.
    async fn connect_to_current(
        &mut self,
        route: &mut Route,
        history: &mut History,
        deadline: Instant,
    ) -> Result<Events, Option<Error>> {
        let mut query = vec![("service", self.service.clone())];
        query.extend(self.topics.iter().map(|topic| ("topic", topic.clone())));
        if !self.prefix.is_empty() {
            query.push(("prefix", self.prefix.clone()));
        }
        let position = self.position.map(|position| position.to_string());
        let last_event_id = position.clone().filter(|_| self.resumed);
        if last_event_id.is_none() {
            query.extend(position.map(|position| ("from", position)));
        }
        let request = Request::get(paths::WATCH, query);
        let server = route.current().clone();
        let transport = Arc::clone(&self.client.inner.transport);
        let failed = match transport.open_stream(&request, &server, last_event_id, self.timeouts).await {
            Ok(response) => return Ok(self.events(response)),
            Err(failed) => failed,
        };
        let failed = transport.unless_directory(failed, route, deadline).await.ok_or(None)?;
        let name = servers::name(&server);
        match failed {
            Attempt::Error(_, ErrorAction::Final(received))
                if means_wrong_address(&received.problem.code) && history.others_left(route) =>
            {
                history.add_stranger(&name, received.problem.detail);
                route.next();
            }
            Attempt::NotHttp(cause) => {
                let others_left = history.others_left(route);
                history.add_not_http(&name, &cause);
                route.next();
                if !others_left {
                    return Err(Some(std::mem::take(history).fail_query("no server was found".to_owned())));
                }
            }
            Attempt::Distrusted(cause) => {
                let others_left = history.others_left(route);
                history.add_distrusted(&name, cause);
                route.next();
                if !others_left {
                    return Err(Some(std::mem::take(history).fail_query(NONE_TRUSTED.to_owned())));
                }
            }
            Attempt::WrongCluster { cluster, .. } => {
                transport.note_foreign(&server, &cluster);
                history.add_foreign(&name, &cluster);
                if transport.servers.all_foreign(route) {
                    let problem = wrong_cluster(transport.cluster_id().unwrap_or_default(), &cluster);
                    return Err(Some(Error::Refused(Box::new(Refused::by(&name, 409, problem)))));
                }
                route.next();
            }
            Attempt::Error(status, ErrorAction::Final(received) | ErrorAction::SessionLost(received)) => {
                return Err(Some(Error::Refused(Box::new(Refused::by(&name, status, *received)))));
            }
            Attempt::Error(status, ErrorAction::Retry { problem, .. })
                if route.is_named() && problem.code == code::NOT_PRIMARY =>
            {
                return Err(Some(Error::Refused(Box::new(Refused::by(
                    &name,
                    status,
                    Received::of(*problem),
                )))));
            }
            Attempt::Error(_, ErrorAction::Retry { problem, .. }) => {
                transport.check_hint(problem.primary.as_deref(), route, deadline).await;
                let cause = format!("{}: {}", problem.code, problem.detail);
                history.add(&name, cause, Some(problem.code.into_owned()));
                match &problem.primary {
                    Some(primary) => {
                        route.follow(primary);
                    }
                    None => route.next(),
                }
            }
            Attempt::Reply(_) => {
                let cause = "its answer is not an event stream; check that this is a Quorate server";
                history.add(&name, cause.to_owned(), None);
                route.next();
            }
            Attempt::Broken { cause, sent, how } => {
                history.add_broken(&name, cause, how, sent);
                let timed_out = how == AttemptEnd::NetworkTimeout;
                self.timeouts += u32::from(timed_out);
                transport.servers.avoid(&server, timed_out);
                route.leave();
            }
        }
        Err(None)
    }
}

/// Whether `position` is at or before `seen`. A position without an event number stands for all
/// events of its revision.
fn covers(seen: Position, position: Position) -> bool {
    let key = |position: Position| (position.revision, position.event.unwrap_or(u32::MAX));
    key(position) <= key(seen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_position_covers_all_events_up_to_it() {
        let position = |text: &str| text.parse::<Position>().unwrap();
        assert!(covers(position("42"), position("42.3")), "a whole revision covers all its events");
        assert!(covers(position("42.3"), position("42.3")));
        assert!(!covers(position("42.3"), position("42.4")));
        assert!(!covers(position("42.3"), position("43")));
    }
}

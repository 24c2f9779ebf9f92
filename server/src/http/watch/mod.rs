//! Watches: streams of server-sent events.
//!
//! A watch gets new events from the [`Hub`], and older ones from the replicated table of events. So
//! any server can resume any watch.

pub(super) mod changes;
mod delta;
mod format;
mod hub;
mod index;
mod keys;
mod permissions;
mod supervisor;

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::header::{CACHE_CONTROL, CONTENT_TYPE};
use axum::http::{HeaderMap, Uri};
use axum::response::{AppendHeaders, IntoResponse as _};
use futures_util::stream;
use quorate_api::headers;
use quorate_api::problem::code;
use quorate_api::watch as api;
use quorate_cluster::node::{Node, ReadLevel};
use quorate_machine::{Compacted, EventFilter, Position, Reader};
use quorate_ports::shares::Permit;
use quorate_ports::sse::{Events, UNBUFFERED};
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_service::tables::Damage;
use quorate_service::{Event, Service as _};
use quorate_services::keys::Keys;
use quorate_services::keyspace::Store;
use quorate_services::kv::Kv;
use quorate_services::queues::Queues;
use quorate_services::schedules::Schedules;
use schemars::{Schema, SchemaGenerator, json_schema};
use tokio::time::{Instant, timeout_at};

use self::format::Format;
pub(super) use self::hub::{Hub, Subscription};
use self::hub::{News, Next};
use self::keys::KeyWatch;
use self::permissions::{check_filter, check_keys, check_not_narrowed, has_narrowed};
pub(super) use self::supervisor::keep;
use super::options::StringInts;
use super::responses::Backlog;
use super::{Answer, App, Shared};
use crate::access::User;
use crate::pipeline::{failed, find_service};

/// Maximum number of topics in one watch.
const MAX_TOPICS: usize = 16;
/// Maximum length of a prefix, in bytes.
const MAX_PREFIX: usize = 1024;
/// Maximum size of all topics of a watch, on a server with ample memory. No URL is longer.
const TOPIC_BYTES: usize = 64 << 10;
/// Maximum number of events that are read from the table at once.
const PAGE: usize = 256;
/// A chunk of the stream ends when it has this many bytes.
const CHUNK_BYTES: usize = 256 << 10;
/// The same while the unread chunks of all watches fill their memory.
const SHORT_CHUNK_BYTES: usize = 4 << 10;
/// A watch without events sends something this often, so that a client can detect a dead
/// connection.
const KEEP_ALIVE: Duration = Duration::from_secs(5);
/// The same for a client that prefers [`headers::KEEP_ALIVE`].
const FAST_KEEP_ALIVE: Duration = Duration::from_secs(1);

/// The parameters of a watch.
#[derive(Debug, Default)]
struct Params {
    filter: EventFilter,
    from: Option<String>,
    /// The id of the cluster that `from` belongs to.
    cluster: Option<String>,
    /// Which event names the stream uses; `None` stands for the default.
    events: Option<Events>,
}

impl Params {
    /// Reads the parameters in the URL. Only `topic` may be repeated.
    fn read(pairs: Vec<(String, String)>) -> Result<Self, ErrorResponse> {
        let (mut params, mut prefix) = (Self::default(), None);
        for (name, value) in pairs {
            let once = match name.as_str() {
                "service" => params.filter.service.replace(value).is_none(),
                "prefix" => prefix.replace(value).is_none(),
                "from" => params.from.replace(value).is_none(),
                "cluster" => params.cluster.replace(value).is_none(),
                "events" => {
                    let events = match &*value {
                        "topic" => Events::Topic,
                        "message" => Events::Message,
                        _ => {
                            let text =
                                format!("unknown value events={value}; use events=topic or events=message");
                            return Err(ErrorResponse::bad_request(text));
                        }
                    };
                    params.events.replace(events).is_none()
                }
                "topic" if params.filter.topics.len() < MAX_TOPICS => {
                    params.filter.topics.push(value);
                    true
                }
                "topic" => {
                    return Err(ErrorResponse::bad_request(format!(
                        "a watch may have at most {MAX_TOPICS} topics; leave out `topic` to watch all of them"
                    )));
                }
                _ => {
                    let text = format!(
                        "unknown parameter {name:?}; a watch has service, topic, prefix, from, cluster, \
                         events and ints"
                    );
                    return Err(ErrorResponse::bad_request(text));
                }
            };
            if !once {
                return Err(ErrorResponse::bad_request(format!(
                    "the URL has more than one {name}; send it once"
                )));
            }
        }
        if prefix.is_some() && !params.filter.topics.is_empty() {
            return Err(ErrorResponse::bad_request("a watch has either topics or a prefix; leave one out"));
        }
        params.filter.prefix = prefix.unwrap_or_default();
        if params.filter.prefix.len() > MAX_PREFIX {
            return Err(ErrorResponse::bad_request(format!("a prefix may have at most {MAX_PREFIX} bytes")));
        }
        Ok(params)
    }
}

/// Describes what [`Params::read`] accepts.
pub(super) fn parameters(generator: &mut SchemaGenerator) -> Schema {
    let mut from = generator.subschema_for::<api::Position>();
    let text =
        "The position after which the watch begins: a `revision`, or the `id` of an event. By default, now.";
    from.insert("description".to_owned(), text.into());
    json_schema!({"properties": {
        "service": {
            "description": "Only events of this service. The changes of `keys` are events of `counter` and `register`. \
                            With `kv`, an event has the new values of several keys, and `from=0` begins with all keys.",
            "type": "string",
        },
        "topic": {
            "description": format!("Only events with this topic, such as the name of a counter. Up to {MAX_TOPICS} times."),
            "type": "array",
            "items": {"type": "string"},
            "maxItems": MAX_TOPICS,
        },
        "prefix": {
            "description": format!(
                "Instead of `topic`: only topics that begin with this text, of at most {MAX_PREFIX} bytes. The token \
                 must be allowed to read all of them."
            ),
            "type": "string",
            "maxLength": MAX_PREFIX,
        },
        "from": from,
        "cluster": {
            "description": "The id of the cluster that `from` belongs to. Another cluster refuses the watch.",
            "type": "string",
        },
        "events": {
            "description": "With `message`, events have no names, and their data contains `service` and `topic`. \
                            With `topic`, the default, the name of an event is its topic.",
            "enum": ["topic", "message"],
        },
    }})
}

/// `GET /v1/watch`
pub(super) async fn watch(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    uri: Uri,
    headers: HeaderMap,
    string_ints: Option<Extension<StringInts>>,
) -> Answer {
    let mut params = Params::read(input::params(&uri)?)?;
    let most = app.node.state().memory().scale(TOPIC_BYTES);
    if params.filter.topics.iter().map(String::len).sum::<usize>() > most {
        let text = format!("with this server's memory, the topics of a watch may have {most} bytes in all");
        return Err(ErrorResponse::bad_request(text));
    }
    let after = begin(&headers, &params)?;
    if let Some(id) = &params.cluster {
        app.cluster.check_id("cluster", id)?;
    }
    // A server without a quorum must not accept a watch, because the client would take its silence for news.
    app.pipeline.read_point(&caller, ReadLevel::Linearizable).await?;
    if let Some(service) = &mut params.filter.service {
        *service = find_service(&app.node, service)?.name().to_owned();
        let instead = match service.as_str() {
            Keys::NAME | Store::NAME => Some("counter or register"),
            Queues::NAME | Schedules::NAME => Some("jobs"),
            _ => None,
        };
        if let Some(instead) = instead {
            let name = app.node.state().registry().short_name(service);
            let text = format!("the service {name} has no events of its own; watch the service {instead}");
            return Err(ErrorResponse::bad_request(text));
        }
    }
    let is_of_keys = params.filter.service.take_if(|service| service == Kv::NAME).is_some();
    let user = app.pipeline.identify(&caller).await?;
    let after = after.unwrap_or_else(|| (revision(&app.node), u32::MAX));
    if is_of_keys {
        check_keys(&app.node, &user, &params.filter)?;
    } else {
        check_filter(&app.node, &user, &params.filter)?;
        check_not_narrowed(&app.node, &user, &params.filter, after)?;
    }
    check_reached(&app.node, after)?;
    let keys = is_of_keys.then(|| KeyWatch::resume(after));
    let after = keys.as_ref().map_or(after, KeyWatch::after);
    let permit = permit(&app, &caller)?;
    let subscription = app.hub.open(&params.filter);
    let format = Format { events: params.events.unwrap_or_default(), string_ints: string_ints.is_some() };
    let mut watch = Watch {
        app: Arc::clone(&app),
        caller,
        user,
        subscription,
        filter: params.filter,
        format,
        keys,
        after,
        acknowledged: None,
        has_ended: false,
        is_fast: prefers_fast_keep_alive(&headers),
        backlog: Backlog::default(),
        _permit: permit,
    };
    let applied = AppendHeaders(watch.is_fast.then_some((headers::PREFERENCE_APPLIED, headers::KEEP_ALIVE)));
    // An error here still sets the status of the response.
    let first = watch.read()?;
    let first = (!first.is_empty()).then(|| app.responses.chunks.count(first, Some(&watch.backlog)));
    let events = stream::unfold((watch, first), |(mut watch, ready)| async move {
        let chunk = match ready {
            Some(chunk) => chunk,
            None => watch
                .next()
                .await
                .map(|chunk| watch.app.responses.chunks.count(chunk, Some(&watch.backlog)))?,
        };
        Some((Ok::<_, Infallible>(chunk), (watch, None)))
    });
    let headers = [(CONTENT_TYPE, "text/event-stream"), (CACHE_CONTROL, "no-cache")];
    Ok((UNBUFFERED, headers, applied, Body::from_stream(events)).into_response())
}

fn prefers_fast_keep_alive(request: &HeaderMap) -> bool {
    let lists = request.get_all(headers::PREFER).iter().filter_map(|list| list.to_str().ok());
    lists.flat_map(|list| list.split(',')).any(|wish| wish.trim().eq_ignore_ascii_case(headers::KEEP_ALIVE))
}

/// Counts a watch or a long poll against the server's limit and the caller's share.
pub(super) fn permit(app: &App, caller: &Caller) -> Result<Permit, ErrorResponse> {
    let claimant = app.pipeline.claimant(caller).ok_or_else(ErrorResponse::unauthenticated)?;
    let permit = app.watches.take(claimant);
    permit.map_err(|full| ErrorResponse::new(429, code::OVERLOADED, full.describe("watches and long polls")))
}

/// Waits until the topics of a long poll may have had an event.
///
/// # Errors
/// If the caller's token has ended, or the client has to continue at another server.
pub(super) async fn next_event(
    app: &App,
    caller: &Caller,
    subscription: &Subscription,
) -> Result<(), ErrorResponse> {
    loop {
        match subscription.news().await {
            News::Events => return Ok(()),
            News::Reminder => app.pipeline.identify(caller).await.map(drop)?,
            News::End if app.node.draining() => {
                let text = "this server is shutting down; wait at another server";
                return Err(ErrorResponse::new(503, code::SHUTTING_DOWN, text));
            }
            News::End => {
                let text =
                    "this server has lost the primary, or no longer serves clients; wait at another server";
                return Err(ErrorResponse::new(503, code::NOT_READY, text));
            }
        }
    }
}

/// Returns the position after which the watch begins. `Last-Event-ID` takes precedence over `from`,
/// because a browser that reconnects repeats the original URL.
fn begin(headers: &HeaderMap, params: &Params) -> Result<Option<Position>, ErrorResponse> {
    let from = params.from.as_deref().map(position).transpose()?;
    let mut ids = headers.get_all("last-event-id").iter();
    let Some(id) = ids.next() else { return Ok(from) };
    if ids.next().is_some() {
        return Err(ErrorResponse::bad_request(
            "the request has more than one Last-Event-ID header; send it once",
        ));
    }
    position(id.to_str().unwrap_or("?")).map(Some)
}

/// Returns the last revision that this server has applied.
fn revision(node: &Node) -> u64 {
    node.state().applied().borrow().revision
}

/// Refuses a position that the cluster has not reached yet: such a watch might never show an event.
fn check_reached(node: &Node, (from, _): Position) -> Result<(), ErrorResponse> {
    let current = revision(node);
    if from <= current {
        return Ok(());
    }
    Err(ErrorResponse::bad_request(format!(
        "the watch starts after revision {from}, but the cluster is only at revision {current}. Use a \
         revision up to {current}, or leave it out to start now. A position from another cluster is not \
         valid here"
    )))
}

/// Parses `REVISION`, which stands for all events of that delta, or `REVISION.N`.
fn position(text: &str) -> Result<Position, ErrorResponse> {
    let api::Position { revision, event } = text.parse().map_err(|_| {
        ErrorResponse::bad_request(format!("{text:?} is not a position: use REVISION or REVISION.N"))
    })?;
    Ok((revision, event.unwrap_or(u32::MAX)))
}

/// Events from the table, and the position after them.
type Page = (Vec<(Position, Event)>, Position);

/// An open watch.
///
/// It ends if the client is so slow that events are deleted before it has read them. The client
/// then gets a 410 when it resumes the watch. It also ends, so that the client continues at another
/// server, if this server
///
/// - cannot confirm its state with a quorum, because it is cut off, far behind or removed,
/// - is shutting down, or is a backup in passive mode.
///
/// And it ends when the caller's token is revoked, expires, or loses a permission that the watch uses.
struct Watch {
    app: Arc<App>,
    caller: Caller,
    /// The caller, as of the last change of the permissions.
    user: User,
    subscription: Subscription,
    filter: EventFilter,
    format: Format,
    /// Only for a watch of the service `kv`.
    keys: Option<KeyWatch>,
    /// The client has all events up to here.
    after: Position,
    /// The position in the last sign of life.
    acknowledged: Option<Position>,
    /// Whether the last part of the stream was returned.
    has_ended: bool,
    /// Whether [`FAST_KEEP_ALIVE`] applies.
    is_fast: bool,
    backlog: Backlog,
    _permit: Permit,
}

impl Watch {
    /// Waits for the next part of the stream. `None` at its end.
    async fn next(&mut self) -> Option<Vec<u8>> {
        if self.has_ended {
            return None;
        }
        // One chunk at a time, so that a client that has stopped reading holds little memory.
        self.backlog.sent().await;
        let due = self.is_fast.then(|| Instant::now() + FAST_KEEP_ALIVE);
        let mut is_reminded = false;
        loop {
            let events = self.read().ok()?;
            if !events.is_empty() {
                return Some(events);
            }
            if is_reminded {
                return Some(self.sign_of_life());
            }
            let news = match due {
                Some(due) => timeout_at(due, self.subscription.news()).await.unwrap_or(News::Reminder),
                None => self.subscription.news().await,
            };
            match news {
                News::Events => {}
                News::Reminder => is_reminded = true,
                News::End => {
                    // So the client resumes from now, and not from the last sign of life.
                    self.has_ended = true;
                    let events = self.read().ok()?;
                    return Some(if events.is_empty() { self.sign_of_life() } else { events });
                }
            }
        }
    }

    /// Returns the next events, encoded; nothing if there are none yet.
    fn read(&mut self) -> Result<Vec<u8>, ErrorResponse> {
        let most_bytes = if self.app.responses.chunks.is_full() { SHORT_CHUNK_BYTES } else { CHUNK_BYTES };
        loop {
            let permissions = self.check_user()?;
            if self.keys.is_some() {
                return self.read_keys(most_bytes);
            }
            let before = self.after;
            let events = self.read_events(most_bytes)?;
            // The position must not pass a change of the permissions that was not checked.
            if self.app.node.state().permissions() == permissions {
                return Ok(events);
            }
            self.after = before;
        }
    }

    fn read_events(&mut self, most_bytes: usize) -> Result<Vec<u8>, ErrorResponse> {
        let mut out = Vec::new();
        loop {
            match self.subscription.next(self.after, most_bytes) {
                Next::Events(events, next) => {
                    let visible = events
                        .iter()
                        .filter(|published| self.may_see(&published.event.service, &published.event.topic));
                    visible.for_each(|event| out.extend_from_slice(event.encoded(self.format)));
                    self.after = next;
                    // If the caller may read none of them, there may be more.
                    if !out.is_empty() || events.is_empty() {
                        return Ok(out);
                    }
                }
                Next::InTable => {
                    if self.read_table(&mut out, most_bytes)? {
                        return Ok(out);
                    }
                }
            }
        }
    }

    /// Like [`Self::read`], for a watch of keys.
    fn read_keys(&mut self, most_bytes: usize) -> Result<Vec<u8>, ErrorResponse> {
        let mut out = Vec::new();
        let Some(keys) = &mut self.keys else { return Ok(out) };
        let mut part = None;
        if keys.note_hub(&self.subscription, most_bytes) {
            part = read_state(&self.app.node, |machine| keys.read(machine, &self.filter, most_bytes))?;
        }
        match part {
            Some((position, changes)) => self.format.push_changes(position, &changes, &mut out),
            None => keys.note_idle(),
        }
        self.after = keys.after();
        Ok(out)
    }

    /// Looks the caller up again if the permissions have changed. Returns their revision.
    fn check_user(&mut self) -> Result<u64, ErrorResponse> {
        let changed = self.app.node.state().permissions();
        let is_current = match &self.user {
            User::Unlimited => match &self.caller {
                Caller::Member(member) => self.app.node.trusts(member),
                _ => changed == 0,
            },
            User::Holder { checked, .. } => *checked == changed,
        };
        if is_current {
            return Ok(changed);
        }
        let node = &self.app.node;
        let user = self.app.pipeline.read_state_as(&self.caller, |_, user| Ok(user.clone()))?;
        if self.keys.is_some() {
            check_keys(node, &user, &self.filter)?;
        } else {
            check_filter(node, &user, &self.filter)?;
            if has_narrowed(node, &self.user, &user, &self.filter) {
                return Err(ErrorResponse::new(403, code::FORBIDDEN, "the token has lost a permission"));
            }
        }
        self.user = user;
        Ok(changed)
    }

    fn may_see(&self, service: &str, topic: &str) -> bool {
        self.user.check_topic(self.app.node.state().registry(), service, topic).is_ok()
    }

    /// Returns a page of events from the table, and the position after it.
    fn page(&self, machine: &Reader<'_>) -> Result<Result<Page, Compacted>, Damage> {
        let reached = (machine.revision(), u32::MAX);
        if !machine.may_have_events(self.after, &self.filter) {
            return Ok(Ok((Vec::new(), reached)));
        }
        let page = machine.events_by_topic(self.after, PAGE, |service, topic| {
            self.filter.accepts(service, topic) && self.may_see(service, topic)
        })?;
        Ok(page.map(|(events, next)| {
            let next = if events.len() < PAGE { reached } else { next };
            (events, next)
        }))
    }

    /// Reads events from the table, until `out` has `most_bytes`. Returns whether there may be more.
    fn read_table(&mut self, out: &mut Vec<u8>, most_bytes: usize) -> Result<bool, ErrorResponse> {
        match read_state(&self.app.node, |machine| self.page(machine))? {
            Ok((events, next)) => {
                for (position, event) in &events {
                    self.format.push(*position, event, out);
                    if out.len() >= most_bytes {
                        self.after = *position;
                        return Ok(true);
                    }
                }
                self.after = self.after.max(next);
                Ok(events.len() == PAGE)
            }
            Err(Compacted { oldest: (revision, n) }) => {
                let text = format!(
                    "events up to {revision}.{n} are no longer kept; read the state, then watch from there"
                );
                Err(ErrorResponse::new(410, code::COMPACTED, text)
                    .with_oldest(api::Position { revision, event: Some(n) }))
            }
        }
    }

    /// Returns something to send when there are no events: the position that the watch has reached,
    /// or a comment if the client knows that position, or still lacks keys before it.
    fn sign_of_life(&mut self) -> Vec<u8> {
        if self.acknowledged == Some(self.after) || self.keys.as_ref().is_some_and(KeyWatch::is_within_group)
        {
            return b":\n\n".to_vec();
        }
        self.acknowledged = Some(self.after);
        format!("id: {}\n\n", self.after.0).into_bytes()
    }
}

fn read_state<R>(
    node: &Node,
    read: impl FnOnce(&Reader<'_>) -> Result<R, Damage>,
) -> Result<R, ErrorResponse> {
    let result = node.state().read(read).map_err(|error| failed(node, error))?;
    result.map_err(|damage| failed(node, damage).into())
}

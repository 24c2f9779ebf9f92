//! `GET /v1/kv/changes`: a long poll for the keys that have changed since a revision.
//!
//! The client asks when it is ready, so a slow one skips states instead of queueing them. Each answer is read
//! from one state. If the changes do not fit into one answer, a [`Cursor`] carries all that the next request
//! needs, so any server can continue.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use axum::extract::{Extension, Request, State};
use quorate_api::problem::code;
use quorate_api::service::MAX_WAIT;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_machine::registry::from_params;
use quorate_machine::{EventFilter, Position, Reader};
use quorate_ports::{Caller, ErrorResponse};
use quorate_service::Service as _;
use quorate_service::tables::Damage;
use quorate_services::kv::{Changed, Kv, has_overdue_keys};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use super::delta::{KeyDelta, Listed, PartLimit};
use super::{MAX_PREFIX, check_keys, next_event, permit};
use crate::http::{Answer, App, Shared, query};
use crate::pipeline::find_service;

/// The name of this query of the service `kv`.
pub(in crate::http) const NAME: &str = "changes";
/// The size of an answer, on a server with ample memory. Keys that change all the time must fit into one, or a
/// slow client never reaches one state.
const ANSWER_BYTES: usize = 8 << 20;
const CHANGED_KEYS: usize = 16_384;
const LISTED_KEYS: u32 = 1_000;
/// A request fails once this many answers have left the client further behind.
const MAX_SETBACKS: u32 = 16;

/// The parameters, besides those of the read level.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub(in crate::http) struct Params {
    /// Only keys that begin with this text, of at most 1024 bytes. The token must be allowed to read all of them.
    #[serde(default)]
    prefix: String,
    /// Instead of `prefix`: only this key.
    key: Option<String>,
    /// Only keys after this name.
    after: Option<String>,
    /// The `revision` of the state that the client has. With 0, the default, the answer has all keys.
    #[serde(default)]
    since: u64,
    /// Instead of `since`: the `next` of the last answer.
    cursor: Option<String>,
    /// How long to wait for a change, at most 60,000. By default, the server answers at once.
    #[serde(default)]
    wait_ms: u64,
}

/// Where the next answer continues. As text: `REVISION.N:LAG:SETBACKS`, and `:NAME` during a listing.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cursor {
    after: Position,
    listed: Listed,
    /// By how many revisions `after` was behind the server.
    lag: u64,
    /// How often the lag has grown, or the listing has begun anew.
    setbacks: u32,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { after: (revision, event), listed, lag, setbacks } = self;
        write!(f, "{revision}.{event}:{lag}:{setbacks}")?;
        match listed {
            Listed::Through(name) => write!(f, ":{name}"),
            Listed::Nothing | Listed::All => Ok(()),
        }
    }
}

impl FromStr for Cursor {
    type Err = ErrorResponse;

    fn from_str(text: &str) -> Result<Self, ErrorResponse> {
        let parse = || {
            let mut fields = text.splitn(4, ':');
            let (revision, event) = fields.next()?.split_once('.')?;
            Some(Self {
                after: (revision.parse().ok()?, event.parse().ok()?),
                lag: fields.next()?.parse().ok()?,
                setbacks: fields.next()?.parse().ok().filter(|setbacks| *setbacks <= MAX_SETBACKS)?,
                listed: fields.next().map_or(Listed::All, |name| Listed::Through(name.to_owned())),
            })
        };
        parse()
            .ok_or_else(|| ErrorResponse::bad_request("the cursor is invalid; pass the `next` of an answer"))
    }
}

/// The route. Most requests reach [`answer`] as a query of the service instead.
pub(in crate::http) async fn get(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    mut request: Request,
) -> Answer {
    app.pipeline.identify(&caller).await?;
    query::ask(&app, &caller, find_service(&app.node, Kv::NAME)?.name(), NAME, &mut request).await
}

/// Returns the JSON of the answer. `fields` are the URL's parameters, without those of the read level.
pub(in crate::http) async fn answer(
    app: &App,
    caller: &Caller,
    level: ReadLevel,
    fields: &str,
    is_http2: bool,
) -> Result<Vec<u8>, ErrorResponse> {
    let params: Params =
        from_params(fields).map_err(|error| ErrorResponse::bad_request(error.to_string()))?;
    let until = Instant::now() + MAX_WAIT.min(Duration::from_millis(params.wait_ms));
    let mut poll = Poll::new(app, caller, level, params)?;
    let point = app.pipeline.read_point(caller, level).await?;
    let first = poll.read(point).await?;
    if first.has_news() || Instant::now() >= until {
        return poll.finish(first, point).await;
    }
    let _permit = permit(app, caller)?;
    let _parked = is_http2.then(|| app.slots.park());
    let subscription = app.hub.open_poll(&poll.filter);
    loop {
        // Also right after subscribing: the event may have come just before.
        let read = poll.read(point).await?;
        if read.has_news() {
            let is_stale = matches!(level, ReadLevel::Stale { .. });
            let point = if is_stale { app.pipeline.read_point(caller, level).await? } else { point };
            return poll.finish(read, point).await;
        }
        match timeout_at(until, next_event(app, caller, &subscription)).await {
            Ok(woken) => woken?,
            Err(_) => break,
        }
    }
    // A server that is cut off must not claim that nothing has happened.
    let point = app.pipeline.read_point(caller, level).await?;
    let last = poll.read(point).await?;
    poll.finish(last, point).await
}

/// The result of one read of the state.
enum Step {
    Done(Changed),
    /// More events are to be noted. The state is released in between, so that commands can run.
    Again,
    /// A key has expired by the primary's clock, but not yet in the state at this revision.
    AwaitTick(u64),
    /// The state has only this revision, and the client has a later one.
    Behind(u64),
    TooFast,
}

struct Poll<'a> {
    app: &'a App,
    caller: &'a Caller,
    level: ReadLevel,
    filter: EventFilter,
    /// The parameter `after`.
    first_after: Option<String>,
    start: Cursor,
    has_cursor: bool,
    delta: KeyDelta,
    limit: PartLimit,
}

impl<'a> Poll<'a> {
    fn new(
        app: &'a App,
        caller: &'a Caller,
        level: ReadLevel,
        params: Params,
    ) -> Result<Self, ErrorResponse> {
        let Params { prefix, key, after: first_after, since, cursor, .. } = params;
        if prefix.len() > MAX_PREFIX {
            return Err(ErrorResponse::bad_request(format!("a prefix may have at most {MAX_PREFIX} bytes")));
        }
        if let Some(key) = &key {
            quorate_services::keys::Key::any(key).check()?;
            if !prefix.is_empty() || first_after.is_some() {
                return Err(ErrorResponse::bad_request("with `key`, leave out `prefix` and `after`"));
            }
        }
        let has_cursor = cursor.is_some();
        let start = match cursor {
            Some(_) if since != 0 => {
                return Err(ErrorResponse::bad_request("pass either `since` or `cursor`"));
            }
            Some(cursor) => cursor.parse()?,
            None => {
                let listed = if since == 0 { Listed::Nothing } else { Listed::All };
                Cursor { after: (since, u32::MAX), listed, lag: u64::MAX, setbacks: 0 }
            }
        };
        let bytes = app.node.state().memory().scale(ANSWER_BYTES);
        Ok(Self {
            app,
            caller,
            level,
            filter: EventFilter { service: None, topics: key.into_iter().collect(), prefix },
            first_after,
            delta: KeyDelta::new(start.after, start.listed.clone()),
            start,
            has_cursor,
            limit: PartLimit { bytes, changed: CHANGED_KEYS, listed: LISTED_KEYS },
        })
    }

    /// Reads the next answer. One without news moves the poll to its revision.
    async fn read(&mut self, point: ReadPoint) -> Result<Changed, ErrorResponse> {
        let Self { app, caller, .. } = *self;
        loop {
            let step = app.pipeline.look_as(caller, |machine, user| {
                match check_keys(&app.node, user, &self.filter) {
                    Ok(()) => self.step(machine, point).map(Ok),
                    Err(missing) => Ok(Err(missing)),
                }
            });
            match step?? {
                Step::Done(read) => return Ok(read),
                Step::Again => tokio::task::yield_now().await,
                Step::AwaitTick(revision) => app.pipeline.await_tick(revision).await?,
                Step::Behind(revision) => return Err(self.behind(revision)),
                Step::TooFast => {
                    let text = "these keys change faster than this connection can read them, so they never \
                                arrive as one state. Read a longer prefix, or use a faster connection";
                    return Err(ErrorResponse::new(409, code::TOO_FAST, text));
                }
            }
        }
    }

    /// Encodes the answer. While expired keys have no events yet, only a list shows that they are gone.
    async fn finish(mut self, mut changed: Changed, point: ReadPoint) -> Result<Vec<u8>, ErrorResponse> {
        let is_overdue =
            |machine: &Reader<'_>| Ok(machine.view_at(Kv::NAME, point.clocks, has_overdue_keys)?.0);
        if !self.has_cursor && !changed.all && self.app.pipeline.look(is_overdue)? {
            self.delta = KeyDelta::new(self.delta.after(), Listed::Nothing);
            let listed = self.read(point).await?;
            if self.filter.topics.is_empty() || listed.keys.iter().any(|row| row.value.is_none()) {
                changed = listed;
            }
        }
        changed.age_ms = point.age.map(|age| age.as_millis() as u64);
        // This type always has a JSON form.
        Ok(serde_json::to_vec(&changed).unwrap_or_default())
    }

    fn step(&mut self, machine: &Reader<'_>, point: ReadPoint) -> Result<Step, Damage> {
        let revision = machine.revision();
        let now = (revision, u32::MAX);
        if self.delta.after() > now {
            return Ok(Step::Behind(revision));
        }
        if !self.delta.is_full(self.limit) {
            self.delta.note_table(machine, &self.filter)?;
            if self.delta.after() < now {
                return Ok(Step::Again);
            }
        }
        let all = *self.delta.listed() == Listed::Nothing;
        let skipping = match &self.first_after {
            Some(name) if all => Some(KeyDelta::new(now, Listed::Through(name.clone()))),
            _ => None,
        };
        let delta = skipping.as_ref().unwrap_or(&self.delta);
        let (part, waits) =
            machine.view_at(Kv::NAME, point.clocks, |view| delta.read(view, &self.filter, self.limit))?;
        if waits.uptime.is_some() {
            return Ok(Step::AwaitTick(revision));
        }
        let mut changed = Changed::default();
        changed.keys = self.delta.advance(part);
        changed.all = all;
        changed.revision = revision;
        changed.keys.retain(|row| Some(&row.key) > self.first_after.as_ref());
        changed.keys.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        if all && !self.filter.topics.is_empty() {
            self.keep_news_of_key(&mut changed);
        }
        if !self.delta.is_empty_at(revision) {
            let Some(cursor) = self.cursor(revision, all) else { return Ok(Step::TooFast) };
            changed.next = Some(cursor.to_string());
        }
        Ok(Step::Done(changed))
    }

    /// Corrects a listing of one key. If its events are no longer kept, its revision shows whether it has changed.
    fn keep_news_of_key(&self, changed: &mut Changed) {
        let (since, _) = self.start.after;
        changed.all = since == 0;
        changed.keys.retain(|row| match row.value {
            None => since > 0,
            Some(_) => row.mod_revision.is_none_or(|written| written > since),
        });
    }

    /// `None` if the client does not catch up.
    fn cursor(&self, revision: u64, has_begun_anew: bool) -> Option<Cursor> {
        let after = self.delta.resume_after();
        let lag = revision - after.0;
        let is_setback = lag > self.start.lag || has_begun_anew;
        let setbacks = self.start.setbacks + u32::from(is_setback);
        (setbacks <= MAX_SETBACKS).then(|| Cursor {
            after,
            listed: self.delta.listed().clone(),
            lag,
            setbacks,
        })
    }

    fn behind(&self, revision: u64) -> ErrorResponse {
        let (wanted, _) = self.start.after;
        if matches!(self.level, ReadLevel::Stale { .. }) {
            let text = format!("this server has not reached revision {wanted}; ask another server");
            return ErrorResponse::new(503, code::NOT_READY, text);
        }
        ErrorResponse::bad_request(format!(
            "the changes since revision {wanted} are unknown, because the cluster is only at revision {revision}. \
             A revision from another cluster is not valid here"
        ))
    }
}

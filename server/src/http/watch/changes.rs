//! `GET /v1/kv/changes`: a long poll for the keys that have changed since a revision.
//!
//! The client asks when it is ready, so a slow one skips states instead of queueing them. Each answer is read
//! from one state. If the changes do not fit into one answer, it lists all keys instead, which costs no more than
//! their size. A [`Cursor`] carries all that the next part of a list needs, so any server can continue.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use quorate_api::problem::code;
use quorate_api::service::MAX_WAIT;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_machine::registry::from_params;
use quorate_machine::{EventFilter, Reader};
use quorate_ports::{Caller, ErrorResponse};
use quorate_service::tables::Damage;
use quorate_service::{Refusal, Service as _};
use quorate_services::kv::{Changed, Kv};
use schemars::JsonSchema;
use serde::Deserialize;
use tokio::time::{Instant, timeout_at};

use super::delta::{KeyDelta, Listed, PartLimit};
use super::{MAX_PREFIX, check_keys, next_event, permit};
use crate::http::App;

/// The name of this query of the service `kv`.
pub(in crate::http) const NAME: &str = "changes";
/// The size of an answer, on a server with ample memory. Keys that change all the time must fit into one, or a
/// slow client never reaches one state.
const ANSWER_BYTES: usize = 8 << 20;
const CHANGED_KEYS: usize = 16_384;
const LISTED_KEYS: u32 = 1_000;
/// A request fails once its list would begin more often than this.
const MAX_LISTS: u32 = 8;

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

/// Where a list continues. As text: `REVISION:LISTS:NAME`.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Cursor {
    /// The client has the keys up to `name`, as they were at this revision.
    revision: u64,
    /// How often the list has begun.
    lists: u32,
    name: String,
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { revision, lists, name } = self;
        write!(f, "{revision}:{lists}:{name}")
    }
}

impl FromStr for Cursor {
    type Err = ErrorResponse;

    fn from_str(text: &str) -> Result<Self, ErrorResponse> {
        let parse = || {
            let mut fields = text.splitn(3, ':');
            Some(Self {
                revision: fields.next()?.parse().ok()?,
                lists: fields.next()?.parse().ok().filter(|lists| (1..=MAX_LISTS).contains(lists))?,
                name: fields.next()?.to_owned(),
            })
        };
        parse()
            .ok_or_else(|| ErrorResponse::bad_request("the cursor is invalid; pass the `next` of an answer"))
    }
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
    let is_last = Instant::now() >= until;
    let first = poll.read(point, is_last).await?;
    if is_last || first.has_news() {
        return Ok(encode(first, point));
    }
    let _permit = permit(app, caller)?;
    let _parked = is_http2.then(|| app.slots.park());
    let subscription = app.hub.open_poll(&poll.filter);
    loop {
        // Also right after subscribing: the event may have come just before.
        let read = poll.read(point, false).await?;
        if read.has_news() {
            let is_stale = matches!(level, ReadLevel::Stale { .. });
            let point = if is_stale { app.pipeline.read_point(caller, level).await? } else { point };
            return Ok(encode(read, point));
        }
        match timeout_at(until, next_event(app, caller, &subscription)).await {
            Ok(woken) => woken?,
            Err(_) => break,
        }
    }
    // A server that is cut off must not claim that nothing has happened.
    let point = app.pipeline.read_point(caller, level).await?;
    Ok(encode(poll.read(point, true).await?, point))
}

fn encode(mut changed: Changed, point: ReadPoint) -> Vec<u8> {
    changed.age_ms = point.age.map(|age| age.as_millis() as u64);
    // This type always has a JSON form.
    serde_json::to_vec(&changed).unwrap_or_default()
}

/// The result of one read of the state.
enum Step {
    Done(Changed),
    /// More events are to be noted. The state is released in between, so that commands can run.
    Again,
    /// A key has expired by the primary's clock, but not yet in the state at this revision. Or too many expired
    /// keys await their removal.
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
    /// The revision of the client's keys.
    since: u64,
    /// How often the client's list has begun; 0 without a cursor.
    lists: u32,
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
        let (since, lists, listed) = match cursor {
            Some(_) if since != 0 => {
                return Err(ErrorResponse::bad_request("pass either `since` or `cursor`"));
            }
            Some(cursor) => {
                let Cursor { revision, lists, name } = cursor.parse()?;
                (revision, lists, Listed::Through(name))
            }
            None if since == 0 => (0, 0, Listed::Nothing),
            None => (since, 0, Listed::All),
        };
        let bytes = app.node.state().memory().scale(ANSWER_BYTES);
        Ok(Self {
            app,
            caller,
            level,
            filter: EventFilter { service: None, topics: key.into_iter().collect(), prefix },
            first_after,
            since,
            lists,
            delta: KeyDelta::new((since, u32::MAX), listed),
            limit: PartLimit { bytes, changed: CHANGED_KEYS, listed: LISTED_KEYS },
        })
    }

    /// Reads the next answer. One without news moves the poll to its revision. Keys that have expired without an
    /// event are no news unless the read `is_last`, because each further request would find them again at once.
    async fn read(&mut self, point: ReadPoint, is_last: bool) -> Result<Changed, ErrorResponse> {
        let Self { app, caller, .. } = *self;
        loop {
            let step = app.pipeline.read_state_as(caller, |machine, user| {
                match check_keys(&app.node, user, &self.filter) {
                    Ok(()) => self.step(machine, point, is_last).map(Ok),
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
                    return Err(Refusal::new("too_fast", text).into());
                }
            }
        }
    }

    fn step(&mut self, machine: &Reader<'_>, point: ReadPoint, is_last: bool) -> Result<Step, Damage> {
        let revision = machine.revision();
        let now = (revision, u32::MAX);
        if self.delta.after() > now {
            return Ok(Step::Behind(revision));
        }
        self.delta.note_table(machine, &self.filter)?;
        if self.delta.is_full(self.limit) {
            self.delta.list_anew(now);
        }
        if self.delta.after() < now {
            return Ok(Step::Again);
        }
        let mut changed = Changed::default();
        changed.revision = revision;
        if self.lists == 0 && !is_last && !self.delta.has_keys() {
            return Ok(Step::Done(changed));
        }
        let all = *self.delta.listed() == Listed::Nothing;
        let lists = self.lists + u32::from(all);
        if lists > MAX_LISTS {
            return Ok(Step::TooFast);
        }
        let skipping = match &self.first_after {
            Some(name) if all => Some(KeyDelta::new(now, Listed::Through(name.clone()))),
            _ => None,
        };
        let delta = skipping.as_ref().unwrap_or(&self.delta);
        let (part, waits) =
            machine.view_at(Kv::NAME, point.clocks, |view| delta.read(view, &self.filter, self.limit))?;
        if part.is_none() && lists == 0 && self.filter.topics.is_empty() {
            // Too many keys have expired to name them.
            self.delta.list_anew(now);
            return Ok(Step::Again);
        }
        let Some(part) = part.filter(|_| waits.uptime.is_none()) else {
            return Ok(Step::AwaitTick(revision));
        };
        if !self.delta.fits_into(&part) {
            self.delta.list_anew(now);
            return Ok(Step::Again);
        }
        changed.keys = self.delta.advance(part);
        changed.all = all;
        changed.keys.retain(|row| Some(&row.key) > self.first_after.as_ref());
        changed.keys.sort_unstable_by(|one, other| one.key.cmp(&other.key));
        if !self.filter.topics.is_empty() {
            self.keep_news_of_key(machine, &mut changed)?;
        }
        if let Listed::Through(name) = self.delta.listed() {
            changed.next = Some(Cursor { revision, lists, name: name.clone() }.to_string());
        }
        Ok(Step::Done(changed))
    }

    /// For one key, the revision decides. The events may be gone, or may be older than a key without a stamp.
    fn keep_news_of_key(&self, machine: &Reader<'_>, changed: &mut Changed) -> Result<(), Damage> {
        let since = self.since;
        let is_lost = changed.all && machine.predecessor()?.is_some_and(|old| old.has_lost(since));
        changed.all = since == 0;
        changed.keys.retain(|row| match row.value {
            None => since > 0,
            Some(_) => is_lost || row.mod_revision > Some(since),
        });
        Ok(())
    }

    fn behind(&self, revision: u64) -> ErrorResponse {
        let wanted = self.since;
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

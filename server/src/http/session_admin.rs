//! Lets administrators list and close the sessions of all tokens.

use std::cmp::Reverse;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::Uri;
use quorate_api::problem::code;
use quorate_api::session::{
    CloseSessions, MAX_SESSIONS_PER_REQUEST, OpenSession, SessionOwner, SessionPage, SessionQuery,
    SessionsClosed,
};
use quorate_cluster::error::{Code, NodeError};
use quorate_machine::access::unknown_token;
use quorate_machine::delta::{Command, DeltaResult, Outcome, SESSION_SERVICE};
use quorate_machine::{Reader, SessionCommand};
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_service::codec;
use quorate_service::tables::Damage;

use super::cluster::parse;
use super::{Answer, App, Shared, to_json};
use crate::pipeline::lookups::catch_up;

/// The number of sessions on a page, unless the request sets a limit.
const PAGE: usize = 100;

/// `GET /v1/cluster/sessions`
pub(super) async fn list(State(app): Shared, Extension(caller): Extension<Caller>, uri: Uri) -> Answer {
    let SessionQuery { owner, after, limit, .. } = input::params(&uri)?;
    let limit = limit.map_or(PAGE, |limit| (limit as usize).clamp(1, MAX_SESSIONS_PER_REQUEST));
    catch_up(&app.pipeline).await?;
    let owners = owner.map(|name| principals_called(&app, &name)).transpose()?;
    let page = app.pipeline.read_state_as(&caller, |reader, _| {
        let mut page = SessionPage::default();
        let mut ids = reader.session_ids(owners.as_deref(), after.unwrap_or(0), limit + 1)?;
        if ids.len() > limit {
            ids.pop();
            page.next = ids.last().copied();
        }
        for found in ids.into_iter().filter_map(|id| reader.session(id).transpose()) {
            let (found, mut shown) = (found?, OpenSession::default());
            (shown.session, shown.ttl_ms, shown.last_used_ms) =
                (found.session, found.ttl_ms, found.last_used);
            shown.name = found.name.map(|name| quorate_machine::secrets::redact(&name).into_owned());
            shown.owner = (found.owner != 0).then(|| name_of(reader, found.owner)).transpose()?;
            page.sessions.push(shown);
        }
        for (id, sessions) in reader.session_owners() {
            let mut owner = SessionOwner::default();
            (owner.name, owner.sessions) = (name_of(reader, id)?, sessions as u64);
            page.owners.push(owner);
        }
        page.owners.sort_by_key(|owner| Reverse(owner.sessions));
        page.open = reader.session_count()?;
        Ok(page)
    })?;
    to_json(&page)
}

/// `POST /v1/cluster/sessions`
pub(super) async fn close(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let request: CloseSessions = parse(&app, body).await?;
    catch_up(&app.pipeline).await?;
    let mut answer = SessionsClosed::default();
    let (ids, subject) = match request {
        CloseSessions::Close { sessions } => {
            check_open(&app, &sessions)?;
            let subject = Vec::from_iter(sessions.iter().map(u64::to_string)).join(" ");
            (sessions, subject)
        }
        CloseSessions::CloseAll { owner } => {
            let owners = principals_called(&app, &owner)?;
            let (ids, held) = app.pipeline.read_state(|reader| {
                let held = reader.session_owners().into_iter().filter(|(id, _)| owners.contains(id));
                let held: usize = held.map(|(_, sessions)| sessions).sum();
                Ok((reader.session_ids(Some(&owners), 0, MAX_SESSIONS_PER_REQUEST)?, held))
            })?;
            answer.left = (held - ids.len()) as u64;
            let subject = format!("{} of {}", ids.len(), quorate_machine::secrets::redact(&owner));
            (ids, subject)
        }
        _ => return Err(ErrorResponse::bad_request("this server cannot close sessions in this way")),
    };
    if !ids.is_empty() {
        let outcomes = close_foreign(&app, &caller, &ids, &subject).await?;
        answer.closed =
            outcomes.iter().filter(|outcome| matches!(outcome.result, DeltaResult::Reply(_))).count() as u64;
    }
    to_json(&answer)
}

/// Closes sessions of any principal for an administrator. The audit names the administrator; the
/// commands are the server's own, because a principal sees only its own sessions.
pub(super) async fn close_foreign(
    app: &App,
    caller: &Caller,
    ids: &[u64],
    subject: &str,
) -> Result<Vec<Outcome>, ErrorResponse> {
    app.pipeline.note(caller, "close_sessions", subject).await?;
    let close = |&session: &u64| {
        Command::sessionless(SESSION_SERVICE, codec::encode(&SessionCommand::Close { session }))
    };
    let outcomes = app.pipeline.propose_own(caller, ids.iter().map(close).collect()).await?;
    let open = outcomes.iter().filter(|outcome| outcome.result.is_postponed()).count();
    if open > 0 {
        let text =
            format!("{open} of these sessions are still open, because a service loops at their end; retry");
        return Err(NodeError::unknown(Code::Timeout, text).into());
    }
    Ok(outcomes)
}

fn check_open(app: &App, ids: &[u64]) -> Result<(), ErrorResponse> {
    if !(1..=MAX_SESSIONS_PER_REQUEST).contains(&ids.len()) {
        let text = format!("the request has {} sessions; send 1 to {MAX_SESSIONS_PER_REQUEST}", ids.len());
        return Err(ErrorResponse::bad_request(text));
    }
    for id in ids {
        if app.pipeline.read_state(|reader| reader.session(*id))?.is_none() {
            let text = format!(
                "there is no session {id}: nothing was closed. `quorate cluster sessions list` shows all"
            );
            return Err(ErrorResponse::new(404, code::NOT_FOUND, text));
        }
    }
    Ok(())
}

/// The principals with this name that hold sessions. A revoked token may have had the name, too.
fn principals_called(app: &App, name: &str) -> Result<Vec<u64>, ErrorResponse> {
    let found = app.pipeline.read_state(|reader| {
        let mut ids = Vec::new();
        for id in reader.session_owners().into_keys() {
            ids.extend((name_of(reader, id)? == name).then_some(id));
        }
        let is_known = !ids.is_empty() || reader.principals()?.iter().any(|principal| principal.name == name);
        Ok(is_known.then_some(ids))
    })?;
    found.ok_or_else(|| unknown_token(name).into())
}

/// The name of a principal, or its id as `#7` if the name is no longer known.
fn name_of(reader: &Reader<'_>, id: u64) -> Result<String, Damage> {
    Ok(reader.principal_name(id)?.unwrap_or_else(|| format!("#{id}")))
}

//! Handles single commands: converts them from JSON to the encoding in the log, and their replies
//! back to JSON.
//!
//! The gateway knows no service. It finds one by the name in the path, and that service's types decode the
//! body. So a user's own service gets its HTTP API without any code here, and a malformed command never
//! reaches the log:
//!
//! ```text
//! POST /v1/counter/add            the service, and the variant of its command
//! Quorate-Session: 7              these two identify a retry
//! Quorate-Sequence: 3
//! {"name":"hits","amount":5}      the fields of the variant
//! ```
//!
//! The [pipeline](crate::pipeline) then checks and proposes the command, as it does for the other ports.

use std::mem::take;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Bytes;
use axum::extract::{Extension, Path, Request, State};
use axum::http::{HeaderMap, HeaderValue, Uri};
use quorate_api::problem::code;
use quorate_api::service::FENCED_QUERY;
use quorate_api::{headers, paths};
use quorate_cluster::stages;
use quorate_machine::delta::{Command, DeltaResult, Outcome};
use quorate_machine::envelope::Form;
use quorate_machine::number::whole;
use quorate_machine::{BadRequest, ErasedService, envelope};
use quorate_ports::{Caller, ErrorResponse, input};

use super::copies::{self, Awaited};
use super::fences::Fences;
use super::{Answer, App, Shared, idempotency, json_for, release_head};
use crate::panics::decoding;
use crate::pipeline::{MAX_SEQUENCE, Rejects, Replies, RequestError, find_service, only, push_reply};

/// [`FENCED_QUERY`] as OpenAPI clients send it, which know no parameters without a value.
const FENCED_FLAG: &str = "fenced=true";

/// The headers that become part of a request's commands. The numbers are 0 without a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct CommandHeaders {
    pub(super) session: u64,
    pub(super) sequence: u64,
    pub(super) acked: u64,
}

impl CommandHeaders {
    /// Also returns the request's fences.
    pub(super) fn read(headers: &HeaderMap) -> Result<(Self, Fences), ErrorResponse> {
        let [mut session, mut sequence, mut acked] = [None; 3];
        let mut fences = Fences::default();
        // One pass is cheaper than hashing four names.
        for (name, value) in headers {
            let field = match name.as_str() {
                headers::SESSION => &mut session,
                headers::SEQUENCE => &mut sequence,
                headers::ACKED => &mut acked,
                headers::FENCE => {
                    fences = Fences::from_header(value)?;
                    continue;
                }
                _ => continue,
            };
            *field = Some(parse_number(name.as_str(), value)?);
        }
        let acked = acked.unwrap_or(0);
        match (session, sequence) {
            (None, None) => Ok((Self::default(), fences)),
            (Some(_), Some(sequence)) if sequence > MAX_SEQUENCE => Err(ErrorResponse::bad_request(format!(
                "Quorate-Sequence is {sequence}, above the maximum {MAX_SEQUENCE}; number a session's \
                 requests from 1"
            ))),
            (Some(session), Some(sequence)) if session > 0 && sequence > 0 => {
                if acked >= sequence {
                    return Err(ErrorResponse::bad_request(
                        "Quorate-Acked must be less than Quorate-Sequence, because the reply to this command \
                         cannot have arrived yet",
                    ));
                }
                Ok((Self { session, sequence, acked }, fences))
            }
            _ => Err(ErrorResponse::bad_request(
                "a request in a session needs both Quorate-Session and Quorate-Sequence, each at least 1",
            )),
        }
    }
}

pub(super) fn parse_number(name: &str, value: &HeaderValue) -> Result<u64, ErrorResponse> {
    value.to_str().ok().and_then(whole).ok_or_else(|| {
        ErrorResponse::bad_request(format!("the header {name} is not a whole number from 0 to {}", u64::MAX))
    })
}

/// Returns the service and the name in `/v1/{service}/{name}`, or `None` if the path is another one
/// or the service does not exist.
pub(super) fn named<'a, 'u>(app: &'a App, uri: &'u Uri) -> Option<(&'a Arc<dyn ErasedService>, &'u str)> {
    let (service, name) = uri.path().strip_prefix(paths::API)?.split_once('/')?;
    let service = app.node.state().registry().resolve(service)?;
    // axum decodes a name with escapes.
    (!name.contains(['/', '%'])).then_some((service, name))
}

/// `POST /v1/{service}/{command}`
pub(super) async fn command(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    Path((service, name)): Path<(String, String)>,
    mut request: Request,
) -> Answer {
    app.pipeline.identify(&caller).await?;
    run(&app, &caller, find_service(&app.node, &service)?, &name, &mut request).await
}

/// Runs the command `name` of `service`, and measures it.
pub(super) async fn run(
    app: &App,
    caller: &Caller,
    service: &Arc<dyn ErasedService>,
    name: &str,
    request: &mut Request,
) -> Answer {
    let (answer, stages) = stages::timed(pin!(execute(app, caller, &**service, name, request))).await;
    let requests = &app.pipeline.metrics().requests;
    requests.finished(requests.series("http", service.name()), name, &stages);
    answer
}

async fn execute(
    app: &App,
    caller: &Caller,
    service: &dyn ErasedService,
    name: &str,
    request: &mut Request,
) -> Answer {
    let user = app.pipeline.identify(caller).await?;
    input::check_not_atomic(request.headers())?;
    let (session, fences) = CommandHeaders::read(request.headers())?;
    let copies = copies::read(request.headers())?;
    check_url(request.uri(), &fences, || {
        let text =
            "this command has fields in its URL: nothing was done. Send a command's fields in its JSON body";
        as_query(service, name).unwrap_or_else(|| ErrorResponse::bad_request(text))
    })?;
    let key = idempotency::read(request.headers(), Form::Command)?;
    release_head(request);
    let encoded = {
        let fields = app.bodies.read(take(request.body_mut())).await?;
        decoding(service.name(), || service.command_from_json(name, &fields)).map_err(RequestError::from)?
    };
    let encoded = encoded.map_err(|e| match e {
        BadRequest::UnknownName(_) => as_query(service, name).unwrap_or_else(|| bad(service.name(), e)),
        BadRequest::Fields(_) => bad(service.name(), e),
    })?;
    let mut awaited = Awaited::begin(app, copies).await?;
    let Replies { results, is_replay } = if let Some(key) = &key {
        let commands = vec![command_of(session, &[], service.name(), encoded.into())];
        let batch = app.pipeline.run_atomic(caller, &user, commands, &fences, Some(key));
        Box::pin(batch).await.map_err(RequestError::without_item)?
    } else {
        let commands = vec![command_of(session, &fences, service.name(), encoded.into())];
        Replies {
            results: app.pipeline.run(caller, &user, commands, Rejects::Command).await?,
            is_replay: false,
        }
    };
    let outcome = only(results)?;
    if let Some(error) = RequestError::of_result(&outcome.result) {
        return Err(error.into());
    }
    let mut reply = Vec::with_capacity(96);
    push_outcome(service, &outcome, &mut reply)?;
    if app.options.transcript.on {
        transcribe(app, session, &reply);
    }
    let reply = app.responses.admit(reply).map_err(ErrorResponse::unknown)?;
    awaited.note([&outcome]);
    awaited.respond(|| idempotency::mark(json_for(request, reply), is_replay)).await
}

/// Checks that the URL of a write has no parameter but `fenced`. `unknown` gives the error for any other one.
pub(super) fn check_url(
    uri: &Uri,
    fences: &[u64],
    unknown: impl FnOnce() -> ErrorResponse,
) -> Result<(), ErrorResponse> {
    match uri.query().unwrap_or_default() {
        "" => Ok(()),
        FENCED_QUERY | FENCED_FLAG if !fences.is_empty() => Ok(()),
        FENCED_QUERY | FENCED_FLAG => {
            let text = "the URL says that this command is fenced, but it has no header Quorate-Fence: nothing was \
                        done. Send the token, and let a proxy pass the header on";
            Err(ErrorResponse::bad_request(text))
        }
        _ => Err(unknown()),
    }
}

/// The error for a query that was sent as a command, if `name` is one.
fn as_query(service: &dyn ErasedService, name: &str) -> Option<ErrorResponse> {
    let text = format!("{name} is a query, not a command: send it with GET, its fields in the URL");
    let is_query = decoding(service.name(), || service.has_query(name)).unwrap_or(false);
    is_query.then(|| bad(service.name(), BadRequest::UnknownName(text)))
}

/// Prints what a command did to the transcript.
pub(super) fn transcribe(app: &App, session: CommandHeaders, reply: &[u8]) {
    let name = app.node.state().read(|machine| machine.session_name(session.session));
    let client = match name {
        Ok(Ok(Some(name))) => name,
        _ => session.session.to_string(),
    };
    let (own, number) = (app.node.name(), session.sequence);
    app.options.transcript.processed(own, reply, || format!("<{client}, {own}, {number}, request>"));
}

/// Runs `work` on another thread if it is `large`: long work on the node's own thread would
/// delay other requests.
pub(super) async fn aside<R: Send + 'static>(
    app: &App,
    large: bool,
    work: impl FnOnce() -> Result<R, ErrorResponse> + Send + 'static,
) -> Result<R, ErrorResponse> {
    if !large {
        return work();
    }
    let done = app.node.state().blocking().compute(work).await;
    done.unwrap_or_else(|e| Err(ErrorResponse::new(500, code::FAILED, e.to_string())))
}

#[inline]
pub(super) fn command_of(
    session: CommandHeaders,
    fences: &[u64],
    service: &'static str,
    body: Bytes,
) -> Command {
    let CommandHeaders { session, sequence, acked } = session;
    envelope::fenced(Command { session, sequence, acked, ..Command::sessionless(service, body) }, fences)
}

pub(super) fn bad(what: &str, error: BadRequest) -> ErrorResponse {
    match error {
        BadRequest::UnknownName(text) => ErrorResponse::new(404, code::NOT_FOUND, format!("{what}: {text}")),
        BadRequest::Fields(text) => ErrorResponse::bad_request(format!("{what}: {text}")),
    }
}

/// Appends the reply as JSON, with its revision.
pub(super) fn push_outcome(
    service: &dyn ErasedService,
    outcome: &Outcome,
    out: &mut Vec<u8>,
) -> Result<(), ErrorResponse> {
    let DeltaResult::Reply(reply) = &outcome.result else {
        return Err(ErrorResponse::new(500, code::FAILED, "a refusal is not a reply").unknown());
    };
    let start = out.len();
    push_reply(service, reply, out)?;
    push_fields(out, start, outcome.revision, None);
    Ok(())
}

/// Adds `revision`, and `age_ms` if there is an age, to the JSON from `start` to the end of `out`. If
/// that is no object, it becomes the field `value`.
pub(super) fn push_fields(out: &mut Vec<u8>, start: usize, revision: u64, age: Option<Duration>) {
    if out.get(start) == Some(&b'{') {
        out.pop();
    } else {
        out.splice(start..start, *b"{\"value\":");
    }
    let push = |out: &mut Vec<u8>, key: &[u8], number: u64| {
        if out.last() != Some(&b'{') {
            out.push(b',');
        }
        out.extend_from_slice(key);
        // Writing to a Vec cannot fail.
        let _ = serde_json::to_writer(&mut *out, &number);
    };
    push(out, b"\"revision\":", revision);
    if let Some(age) = age {
        push(out, b"\"age_ms\":", age.as_millis() as u64);
    }
    out.push(b'}');
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fields_are_added_to_objects() {
        let text = |object: &str, age| {
            let mut out = object.as_bytes().to_vec();
            push_fields(&mut out, 0, 7, age);
            String::from_utf8(out).unwrap()
        };
        assert_eq!(text("{}", None), r#"{"revision":7}"#);
        assert_eq!(text(r#"{"a":1}"#, Some(Duration::from_millis(3))), r#"{"a":1,"revision":7,"age_ms":3}"#);
    }

    #[test]
    fn session_headers_are_checked() {
        let read = |pairs: &[(&'static str, &str)]| {
            let mut headers = HeaderMap::new();
            for (name, value) in pairs {
                headers.insert(*name, value.parse().unwrap());
            }
            CommandHeaders::read(&headers).map(|(session, _)| session)
        };
        assert_eq!(read(&[]).unwrap(), CommandHeaders::default());
        let all = [("quorate-session", "4"), ("quorate-sequence", "9"), ("quorate-acked", "8")];
        assert_eq!(read(&all).unwrap(), CommandHeaders { session: 4, sequence: 9, acked: 8 });
        assert!(read(&[("quorate-session", "4")]).is_err());
        assert!(read(&[("quorate-session", "4"), ("quorate-sequence", "0")]).is_err());
        assert!(read(&[("quorate-session", "4"), ("quorate-sequence", "-1")]).is_err());
        let sequence = |sequence| read(&[("quorate-session", "4"), ("quorate-sequence", sequence)]);
        assert!(sequence("9007199254740991").is_ok() && sequence("9007199254740992").is_err());
        assert!(
            read(&[("quorate-session", "4"), ("quorate-sequence", "2"), ("quorate-acked", "2")]).is_err()
        );
        assert_eq!(read(&[("quorate-acked", "2")]).unwrap(), CommandHeaders::default());
        assert!(read(&[("quorate-session", "+4"), ("quorate-sequence", "2")]).is_err());
    }
}

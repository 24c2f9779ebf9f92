//! `POST /v1/kv/get_many`: reads many keys from one state. Like any query, it writes no log entry.

use std::mem::take;

use axum::extract::{Extension, Request, State};
use axum::http::Method;
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_service::Service as _;
use quorate_services::kv::{GetMany, Kv};

use super::{level_of, timed};
use crate::http::gateway::{aside, push_fields};
use crate::http::{Answer, App, Shared, json_for};

/// The name of this query of the service `kv`.
pub(in crate::http) const NAME: &str = "get_many";
/// Larger values, in bytes, are converted to JSON on a blocking thread.
const LARGE: usize = 256 << 10;

pub(in crate::http) async fn post(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    mut request: Request,
) -> Answer {
    ask(&app, &caller, &mut request).await
}

pub(in crate::http) async fn ask(app: &App, caller: &Caller, request: &mut Request) -> Answer {
    app.pipeline.identify(caller).await?;
    if request.method() != Method::POST {
        return Err(ErrorResponse::bad_request(
            r#"send get_many with POST, and a body such as {"keys":["a","b"]}"#,
        ));
    }
    let level = level_of(request.uri())?;
    let query: GetMany = input::json(&app.bodies.read(take(request.body_mut())).await?)?;
    query.check()?;
    let read = async {
        let point = app.pipeline.read_point(caller, level).await?;
        loop {
            let (revision, (answer, waits)) = app.pipeline.read_state_as(caller, |machine, user| {
                if let Err(missing) = user.check_needs(|need| query.needs(need)) {
                    return Ok(Err(missing));
                }
                let read = machine.view_at(Kv::NAME, point.clocks, |view| query.answer(view))?;
                Ok(Ok((machine.revision(), read)))
            })??;
            if waits.uptime.is_none() {
                return Ok::<_, ErrorResponse>((answer?, revision, point.age));
            }
            app.pipeline.await_tick(revision).await?;
        }
    };
    let (answer, revision, age) = timed(app, Kv::NAME, NAME, read).await?;
    let bytes: usize =
        answer.values.iter().flatten().filter_map(|value| value.as_bytes()).map(<[u8]>::len).sum();
    // This type always has a JSON form.
    let mut json =
        aside(app, bytes > LARGE, move || Ok(serde_json::to_vec(&answer).unwrap_or_default())).await?;
    push_fields(&mut json, 0, revision, age);
    Ok(json_for(request, app.responses.admit(json)?))
}

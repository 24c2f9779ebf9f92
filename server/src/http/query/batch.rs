//! `POST /v1/batch/read`: independent queries that share a request.
//!
//! The clients combine the reads that their callers start together. The server confirms its state once, after the
//! request has arrived, and then runs each query as if it had come alone. So each answer is linearizable, but two
//! answers may be from different revisions.

use axum::extract::{Extension, Request, State};
use quorate_api::batch::{MAX_QUERIES, Outcome};
use quorate_api::problem::code;
use quorate_cluster::node::{ReadLevel, ReadPoint};
use quorate_ports::{Caller, ErrorResponse, input};

use super::{Json, Query, level_of, timed};
use crate::http::{Answer, App, Shared, json};
use crate::pipeline::find_service;

/// Once the answers have this many bytes, the other queries are refused.
const ANSWER_BYTES: usize = 1 << 20;

pub(in crate::http) async fn post(
    State(app): Shared,
    Extension(caller): Extension<Caller>,
    request: Request,
) -> Answer {
    app.pipeline.identify(&caller).await?;
    let level = level_of(request.uri())?;
    let queries: Vec<String> = input::json(&app.bodies.read(request.into_body()).await?)?;
    if queries.len() > MAX_QUERIES {
        let text = format!("a request may have at most {MAX_QUERIES} queries; send the rest in another one");
        return Err(ErrorResponse::new(413, code::TOO_LARGE, text));
    }
    let point = app.pipeline.read_point(&caller, level).await?;
    let mut out = vec![b'['];
    for query in &queries {
        let answer = if out.len() < ANSWER_BYTES {
            answer(&app, &caller, query, level, point).await
        } else {
            let text = "the answers before this query are too large; send it in another request";
            Err(ErrorResponse::new(413, code::TOO_LARGE, text))
        };
        if out.len() > 1 {
            out.push(b',');
        }
        match answer {
            Ok(answer) => out.extend_from_slice(&answer),
            // Writing to a Vec cannot fail.
            Err(error) => {
                drop(serde_json::to_writer(&mut out, &Outcome::Refused { refused: error.into_item() }))
            }
        }
        // Lets other requests run between many slow queries.
        tokio::task::coop::consume_budget().await;
    }
    out.push(b']');
    Ok(json(app.responses.admit(out)?))
}

/// Answers `SERVICE/QUERY?PARAMETERS`. A long poll does not wait.
async fn answer(app: &App, caller: &Caller, query: &str, level: ReadLevel, point: ReadPoint) -> Json {
    let (path, fields) = query.split_once('?').unwrap_or((query, ""));
    let Some((service, name)) = path.split_once('/') else {
        return Err(ErrorResponse::bad_request(
            "write each query as SERVICE/QUERY?PARAMETERS, such as kv/get?key=a",
        ));
    };
    let service = find_service(&app.node, service)?.name();
    let query = Query { app, caller, service, name, fields, level };
    let (answer, _) = timed(app, service, name, query.answer(point)).await?;
    answer
}

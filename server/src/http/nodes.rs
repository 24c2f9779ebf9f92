//! Answers the detectors: lists and stores their addresses, and takes their notices of deaths.

use std::collections::BTreeMap;

use axum::body::Body;
use axum::extract::{Extension, State};
use quorate_api::deaths::{DeathNotice, Succession};
use quorate_api::nodes::{Detectors, Node, Nodes, Publish};
use quorate_api::problem::code;
use quorate_machine::detectors::{Addresses, MAX_URL_BYTES, Update};
use quorate_machine::{SystemCommand, secrets};
use quorate_ports::{Caller, ErrorResponse};
use quorate_tls::Role;
use reqwest::Url;

use super::cluster::parse;
use super::{Answer, App, Shared, to_json};
use crate::pipeline::deadline;
use crate::pipeline::lookups::catch_up;

/// `GET /v1/cluster/nodes`. It reads only this server's state, because detectors need the addresses
/// most when there is no quorum.
pub(super) async fn list(State(app): Shared) -> Answer {
    to_json(&nodes(&app)?)
}

pub(super) fn nodes(app: &App) -> Result<Nodes, ErrorResponse> {
    let mut rows = app.pipeline.read_state(|reader| reader.detectors())?;
    // Node ids grow, so the new replica of a wiped server replaces its old one here.
    let mut by_name = BTreeMap::new();
    for (node_id, info) in app.node.members() {
        let mut node = Node::default();
        (node.node_id, node.url, node.peer, node.witness) = (node_id, info.url, info.peer, info.witness);
        node.name = info.name.clone();
        node.detectors = rows.remove(&node_id).map(|row| Detectors::new(row.lfd, row.gfd, row.rm));
        by_name.insert(info.name, node);
    }
    let mut answer = Nodes::default();
    answer.nodes = by_name.into_values().collect();
    Ok(answer)
}

/// `POST /v1/cluster/nodes`
pub(super) async fn publish(State(app): Shared, body: Body) -> Answer {
    let Publish { name, detectors: Detectors { lfd, gfd, rm, .. }, .. } = parse(&app, body).await?;
    let addresses =
        Addresses { lfd: checked("lfd", lfd)?, gfd: checked("gfd", gfd)?, rm: checked("rm", rm)? };
    if name != app.node.name() {
        let text = format!(
            "this server is called {}, and stores only the addresses of its own node: nothing was done. Send \
             the request to the server that it names",
            app.node.name()
        );
        return Err(ErrorResponse::new(409, code::REFUSED, text));
    }
    // With an old membership, this server would delete the rows of new members.
    catch_up(&app.pipeline).await?;
    let rows = app.pipeline.read_state(|reader| reader.detectors())?;
    let (node_id, members) = (app.node.node_id(), app.node.members());
    let removed: Vec<u64> = rows.keys().copied().filter(|id| !members.contains_key(id)).collect();
    if rows.get(&node_id) != Some(&addresses) || !removed.is_empty() {
        let command = SystemCommand::SetDetectors(Update { node_id, addresses, removed });
        app.node.run_system(&command, deadline()).await?;
        // The primary may reply before this server has applied the command. It is stored either way.
        let _ = catch_up(&app.pipeline).await;
    }
    to_json(&nodes(&app)?)
}

/// `POST /v1/cluster/deaths`
pub(super) async fn death(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let DeathNotice { node_id, term, .. } = parse(&app, body).await?;
    let is_its_detector = matches!(&caller, Caller::Member(sender) if sender.node_id == node_id && sender.role != Role::Administrator);
    if app.pipeline.is_secured() && !is_its_detector {
        let text = "only a server's own detector may report its death, with its certificate: nothing was done. \
                    To choose another primary, run `quorate cluster transfer`";
        return Err(ErrorResponse::new(403, code::FORBIDDEN, text));
    }
    let mut succession = Succession::default();
    succession.stands = app.node.succeed(node_id, term).await?;
    to_json(&succession)
}

/// Checks the URL in a field. Other nodes send requests to it, and write it to their logs.
fn checked(field: &str, text: String) -> Result<String, ErrorResponse> {
    let is_origin = |url: Url| {
        matches!(url.scheme(), "http" | "https") && url.as_str() == url.origin().ascii_serialization() + "/"
    };
    let is_plain = text.len() <= MAX_URL_BYTES && text.bytes().all(|byte| byte.is_ascii_graphic());
    if is_plain && !secrets::contains(&text) && Url::parse(&text).is_ok_and(is_origin) {
        return Ok(text);
    }
    // The text may contain a password, so the error does not repeat it.
    Err(ErrorResponse::bad_request(format!(
        "`{field}` is not the URL of a detector; expected http://HOST:PORT or https://HOST:PORT, with at most \
         {MAX_URL_BYTES} bytes"
    )))
}

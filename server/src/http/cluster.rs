//! Handles the requests for the status, the membership, the settings, the log and snapshots, and
//! the health probes.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::extract::{Extension, State};
use axum::http::Uri;
use axum::response::{AppendHeaders, IntoResponse as _, Response};
use quorate_api::cluster::{
    AbsentServer, ClusterStatus, DetailedStatus, MEMORY_FULL, MemberStatus, Membership, Snapshot,
};
use quorate_api::headers;
use quorate_api::log::{DetailedDelta, DetailedPage, LogQuery, LoggedDelta};
use quorate_api::membership::{self, Members, MembersChange, Transfer};
use quorate_api::problem::code;
use quorate_api::settings::SettingsChange;
use quorate_api::status::{CONFIRM, ServerState, ServerStatus};
use quorate_api::view::{Health, Replica, Standing};
use quorate_cluster::error::{Attempt, Code, NodeError};
use quorate_cluster::message::{MemberOp, MembersReply, MembersRequest, OptionalPorts};
use quorate_cluster::node::{self, MemoryUse, ReadLevel};
use quorate_machine::backups::{NEVER, Schedule};
use quorate_machine::delta::Delta;
use quorate_machine::{BACKUP_CONTINUOUS, BACKUP_KEEP, BACKUP_SCHEDULE, REPLACES, Settings};
use quorate_policy::membership::{Part, Watch, missing};
use quorate_ports::input::{self, Nothing};
use quorate_ports::{Caller, ErrorResponse};
use quorate_resolver::{Resolver, host_of};
use quorate_storage::identity::valid_name;
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::time::{Instant, timeout_at};

use super::{Answer, App, CHANGE_TIMEOUT, Shared, to_json};
use crate::backups::snapshot_file;
use crate::checkup::{STATE_FULL, is_state_full};
use crate::pipeline::deadline;
use crate::status::{describe, hash_difference, hex, own_status, role, seeking};

/// The number of deltas on a page of the log, unless the request sets a limit.
const LOG_LIMIT: u64 = 100;
const MAX_LOG_LIMIT: u64 = 1000;
/// How long a status waits for the confirmation of a primary.
const CONFIRMATION: Duration = Duration::from_secs(1);

/// `GET /v1/log`
pub(super) async fn log(State(app): Shared, Extension(caller): Extension<Caller>, uri: Uri) -> Answer {
    let params: LogQuery = input::params(&uri)?;
    let limit = params.limit.unwrap_or(LOG_LIMIT).clamp(1, MAX_LOG_LIMIT) as usize;
    app.pipeline.check_recent().await?;
    let (user, registry) = (app.pipeline.identify(&caller).await?, app.node.state().registry().clone());
    let shows = move |delta: &Delta<'_>| user.may_see(&registry, delta);
    let read = app.node.log_page(params.from.unwrap_or(1), limit, shows).await?;
    let mut page = DetailedPage::default();
    (page.oldest, page.next) = (Some(read.oldest), Some(read.next));
    for delta in read.deltas {
        let mut shown = DetailedDelta::default();
        shown.delta = LoggedDelta {
            revision: delta.revision,
            time_ms: (!delta.hidden).then_some(delta.time),
            session: Some(delta.session).filter(|_| !delta.hidden),
            sequence: Some(delta.sequence).filter(|_| !delta.hidden),
            service: delta.service,
            command: delta.command,
            principal: delta.principal,
            hidden: delta.hidden,
        };
        shown.fence = delta.fences.last().copied();
        if delta.fences.len() > 1 {
            shown.fences = delta.fences;
        }
        page.deltas.push(shown);
    }
    let page =
        serde_json::to_string(&page).map_err(|e| ErrorResponse::new(500, code::FAILED, e.to_string()))?;
    // The data of a service may contain a token, and so may any delta of release 0.2.0.
    let page = quorate_machine::secrets::redact(&page).into_owned();
    Ok(super::json(app.responses.admit(page.into_bytes())?))
}

/// `GET /v1/status`
pub(super) async fn status(State(app): Shared, uri: Uri) -> Answer {
    if uri.query().unwrap_or_default().split('&').any(|pair| pair.split_once('=') == Some((CONFIRM, "true")))
    {
        // The status needs no quorum.
        let _ = app.pipeline.confirm_primary(Instant::now() + app.node.patience(CONFIRMATION)).await;
    }
    to_json(&own_status(&app.node, app.options.pid, app.options.incarnation, app.options.insecure)?)
}

/// `GET /v1/cluster`
pub(super) async fn cluster(State(app): Shared) -> Answer {
    to_json(&detailed_status(&app).await?)
}

/// Asks the members and the global fault detector for their part of the status. This needs no majority.
pub(super) async fn detailed_status(app: &App) -> Result<DetailedStatus, NodeError> {
    let view = async {
        match &app.options.view {
            Some(view) => Some(view.get(&app.node).await),
            None => None,
        }
    };
    let (status, view) = tokio::join!(app.node.cluster_status(), view);
    let status = status?;
    let names = |voter: bool| -> Vec<String> {
        status.members.iter().filter(|m| m.voter == voter).map(|m| m.info.name.clone()).collect()
    };
    let head = status.members.iter().filter_map(|m| m.status.as_ref()).map(|s| s.last_log).max().unwrap_or(0);
    let leader = status.leader();
    let primary = status.members.iter().find(|member| Some(member.node_id) == leader);
    let primary = primary.and_then(|member| member.status.as_ref());
    let strays = primary.map(|primary| primary.strays.clone());
    let mut missing = missing_redundancy(&status, strays.as_deref().unwrap_or_default(), view.as_ref());
    missing.extend(hash_difference(&status));
    missing.extend(is_state_full(&app.pipeline).then(|| STATE_FULL.to_owned()));
    missing.extend(app.node.memory_use().is_ok_and(MemoryUse::is_full).then(|| MEMORY_FULL.to_owned()));
    let servers = status.members.iter().map(|member| MemberStatus {
        server: server(member, leader),
        lag: member.status.as_ref().map(|status| head.saturating_sub(status.applied)),
        reason: member.reason.clone(),
        voter: Some(member.voter),
        heard: primary.map(|primary| primary.heard.contains(&member.node_id)),
        silent_ms: primary.and_then(|primary| *primary.silent_ms.get(&member.node_id)?),
    });
    let view = view.and_then(Result::ok);
    let is_dead = |name: &String| {
        view.iter()
            .flat_map(|view| &view.members)
            .any(|seen| seen.name == *name && seen.state == Health::Dead)
    };
    let only_waits = !status.awaited.is_empty() && status.awaited.iter().all(is_dead);
    let mut detailed = DetailedStatus::default();
    detailed.absent = absent_servers(app, &status)?;
    let infos = status.members.iter().map(|member| &member.info);
    let unresolved = infos.filter(|info| Resolver::system().failure(host_of(&info.peer)).is_some());
    detailed.unresolved = unresolved.map(|info| info.name.clone()).collect();
    detailed.redis = addresses(&status, |ports| ports.redis);
    detailed.sentinel = addresses(&status, |ports| ports.sentinel);
    if status.joint {
        detailed.joint_voters = status.voter_sets.iter().cloned().map(Vec::from_iter).collect();
    }
    detailed.status = ClusterStatus {
        mode: status.settings.values.get("mode").cloned(),
        term: Some(status.term),
        settled: Some(status.repaired && missing.is_empty()),
        repaired: Some(status.repaired || only_waits),
        missing,
        membership: Membership {
            voters: names(true),
            learners: names(false),
            log_id: Some(status.membership),
            joint: status.joint,
        },
        servers: servers.collect(),
        strays,
        seeking: seeking(&app.node),
        cluster_id: Some(status.cluster_id),
        primary: status.primary,
        settings: status.settings.values,
        settings_revision: Some(status.settings.revision),
        view,
    };
    Ok(detailed)
}

/// Returns where clients reach an optional port, for each member that has it.
fn addresses(
    status: &node::ClusterStatus,
    port: fn(OptionalPorts) -> Option<SocketAddr>,
) -> BTreeMap<String, String> {
    let addresses = status.members.iter().filter_map(|member| {
        let address = match port(member.status.as_ref()?.ports)? {
            any if any.ip().is_unspecified() => format!("{}:{}", host_of(&member.info.url), any.port()),
            address => address.to_string(),
        };
        Some((member.info.name.clone(), address))
    });
    addresses.collect()
}

/// Lists the recorded absences, except those of servers that have just answered.
fn absent_servers(app: &App, status: &node::ClusterStatus) -> Result<Vec<AbsentServer>, NodeError> {
    let read = app
        .node
        .state()
        .read(|reader| Ok((reader.absences().map_err(std::io::Error::other)?, reader.uptime())));
    let (absences, uptime) = read.flatten().map_err(|e| NodeError::failed(Attempt::NotApplied, e))?;
    let mut servers = Vec::new();
    for (name, absence) in absences {
        let replicas = || status.members.iter().filter(|member| member.info.name == name);
        if replicas().all(|member| member.status.is_none()) {
            let mut server = AbsentServer::default();
            server.member = replicas().next().is_some();
            server.overdue =
                status.settings.remove_after().is_some_and(|limit| absence.has_lasted(limit, uptime));
            (server.name, server.url, server.since_ms) = (name, absence.url, absence.since);
            servers.push(server);
        }
    }
    Ok(servers)
}

/// Lists what the cluster needs to be fully redundant again, one sentence for each item.
fn missing_redundancy(
    status: &node::ClusterStatus,
    strays: &[String],
    view: Option<&Result<quorate_api::view::View, String>>,
) -> Vec<String> {
    let parts = status.members.iter().map(|member| Part {
        name: &member.info.name,
        witness: member.info.witness,
        voter: member.voter,
        ready: member.ready(),
        disk_low: member.status.as_ref().is_some_and(|status| status.disk_low),
    });
    let watch = match view {
        None => Watch::None,
        Some(Ok(view)) => Watch::View(view),
        Some(Err(error)) => Watch::Away(error),
    };
    missing(status.settings.target_size(), &parts.collect::<Vec<_>>(), strays, watch)
}

fn server(member: &node::MemberStatus, leader: Option<u64>) -> ServerStatus {
    let mut server = match &member.status {
        Some(status) => describe(status, member.voter, leader == Some(member.node_id)),
        None => ServerStatus {
            name: member.info.name.clone(),
            node_id: Some(member.node_id),
            url: Some(member.info.url.clone()),
            peer: Some(member.info.peer.clone()),
            role: Some(role(member.info.witness, member.voter, false)),
            state: Some(ServerState::Away),
            ready: Some(false),
            ..ServerStatus::default()
        },
    };
    if member.fenced {
        (server.state, server.ready) = (Some(ServerState::Fenced), Some(false));
    }
    server
}

/// Converts an operation. A `transfer` is refused, because it has a path of its own.
fn member_op(asked: &membership::MemberOp) -> Result<MemberOp, ErrorResponse> {
    use membership::MemberOp as Asked;
    match asked {
        Asked::Promote => Ok(MemberOp::Promote),
        Asked::Demote => Ok(MemberOp::Demote),
        Asked::Remove => Ok(MemberOp::Remove),
        Asked::Replace => Ok(MemberOp::Replace),
        Asked::Finish => Ok(MemberOp::Finish),
        Asked::TakeBack => Ok(MemberOp::TakeBack),
        Asked::Retire => Ok(MemberOp::Retire),
        Asked::Other(word) if word == "transfer" => Err(ErrorResponse::bad_request(
            "a leadership transfer does not change the membership; use POST /v1/cluster/transfer \
             {\"to\":NAME}",
        )),
        Asked::Other(word) => Err(ErrorResponse::bad_request(format!(
            "unknown op {word:?}; use promote, demote, remove, retire, replace, finish or take_back"
        ))),
    }
}

/// `POST /v1/cluster/members`
pub(super) async fn members(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let asked: MembersChange = parse(&app, body).await?;
    let act = asked.op.clone();
    change(&app, &caller, act.as_str(), members_request(asked)?).await
}

/// Checks that the operation has all fields that it needs, and no others.
fn members_request(change: MembersChange) -> Result<MembersRequest, ErrorResponse> {
    let MembersChange { op: asked, name, if_membership, node_id: node, by, if_settings } = change;
    let (op, word) = (member_op(&asked)?, asked.as_str());
    let names_one = op != MemberOp::Finish;
    let names_node = names_one && !matches!(op, MemberOp::TakeBack | MemberOp::Retire);
    let names_other = op == MemberOp::Replace;
    for (field, given, taken) in [
        ("name", name.is_some(), names_one),
        ("node_id", node.is_some(), names_node),
        ("by", by.is_some(), names_other),
    ] {
        if given && !taken {
            return Err(ErrorResponse::bad_request(format!(
                "`{word}` does not use the field `{field}`; leave it out"
            )));
        }
    }
    if names_other && by.is_none() {
        let text = "`replace` needs the field `by`: the node id of the learner that becomes a voter";
        return Err(ErrorResponse::bad_request(text));
    }
    let name = match name {
        Some(name) => checked_name(name)?,
        None if names_one => {
            return Err(ErrorResponse::bad_request(format!(
                "`{word}` needs the field `name`: the name of a server"
            )));
        }
        None => String::new(),
    };
    Ok(MembersRequest { op, name, if_membership, node, by, if_settings })
}

fn checked_name(name: String) -> Result<String, ErrorResponse> {
    if valid_name(&name) {
        return Ok(name);
    }
    let text = format!("{name:?} is not a valid server name; `quorate cluster members` lists the servers");
    Err(ErrorResponse::bad_request(text))
}

/// `POST /v1/cluster/transfer`
pub(super) async fn transfer(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let Transfer { to, if_membership, if_settings } = parse(&app, body).await?;
    // Without a name, the primary chooses the server.
    let name = to.map(checked_name).transpose()?.unwrap_or_default();
    let request =
        MembersRequest { if_membership, if_settings, ..MembersRequest::new(MemberOp::Transfer, name) };
    change(&app, &caller, "transfer", request).await
}

async fn change(app: &App, caller: &Caller, act: &str, request: MembersRequest) -> Answer {
    app.pipeline.primary().await?;
    app.pipeline.note(caller, act, &request.name).await?;
    let deadline = Instant::now() + CHANGE_TIMEOUT;
    // The steps of a change have their own time limits, whose sum is larger.
    match timeout_at(deadline, app.node.change_members(request, deadline)).await {
        Ok(reply) => {
            let MembersReply { membership, voters, learners, primary } = reply?;
            to_json(&Members { membership, voters, learners, primary })
        }
        Err(_) => {
            let text = format!(
                "the change took longer than {} s, and may still complete in part or as a whole; check it \
                 with `quorate cluster members`",
                CHANGE_TIMEOUT.as_secs()
            );
            Err(ErrorResponse::new(504, code::TIMEOUT, text).unknown())
        }
    }
}

/// `POST /v1/cluster/settings`
pub(super) async fn settings(State(app): Shared, Extension(caller): Extension<Caller>, body: Body) -> Answer {
    let SettingsChange(settings) = parse(&app, body).await?;
    // Settings are stored as strings.
    let text = |value| match value {
        Value::String(text) => text,
        number => number.to_string(),
    };
    let mut settings: Vec<(String, String)> =
        settings.into_iter().map(|(name, value)| (name, text(value))).collect();
    // Check all settings before the first one is changed.
    for (name, value) in &settings {
        Settings::check(name, value).map_err(ErrorResponse::bad_request)?;
        if name == REPLACES {
            app.backups.check_replaces(value).await?;
        }
        if name == BACKUP_SCHEDULE {
            app.pipeline.check_served().await?;
            if let Ok(Schedule { to, .. }) = value.parse() {
                app.backups.check_schedule(&to).await?;
            }
        }
    }
    app.pipeline.primary().await?;
    if check_version(&app, &settings).is_err() {
        // This server may not have applied `finalize` yet.
        app.node.read_point(ReadLevel::Linearizable, deadline()).await?;
        check_version(&app, &settings)?;
    }
    let set: Vec<String> = settings.iter().map(|(name, value)| format!("{name} {value}")).collect();
    app.pipeline.note(&caller, "set", &set.join(", ")).await?;
    let is_named = |wanted: &str| settings.iter().any(|(name, _)| name == wanted);
    if settings.iter().any(|(name, value)| name == BACKUP_SCHEDULE && value == NEVER) {
        settings.splice(..0, kept_retention(&app)?);
    } else if is_named(BACKUP_SCHEDULE) && !is_named(BACKUP_CONTINUOUS) && gets_archive(&app).await? {
        settings.insert(0, (BACKUP_CONTINUOUS.to_owned(), "on".to_owned()));
    }
    for (before, (name, value)) in settings.iter().enumerate() {
        let set = app.node.set(name, value, deadline()).await;
        set.map_err(|e| if before == 0 { e } else { e.after_a_part() })?;
    }
    let status = app.node.cluster_status().await.map_err(NodeError::after_a_part)?;
    let (settings, settings_revision) = (status.settings.values, status.settings.revision);
    to_json(&quorate_api::settings::Settings { settings, settings_revision })
}

/// The setting that preserves the retention of the schedule. Otherwise, a schedule that is turned off and on
/// would get the default, and delete backups.
fn kept_retention(app: &App) -> Result<Option<(String, String)>, ErrorResponse> {
    let schedule = app.pipeline.read_state(|reader| reader.settings())?.backup_schedule();
    Ok(schedule.map(|schedule| (BACKUP_KEEP.to_owned(), schedule.keep.to_string())))
}

/// A schedule gets an archive, unless it continues one whose archive was turned off.
async fn gets_archive(app: &App) -> Result<bool, ErrorResponse> {
    app.node.read_point(ReadLevel::Linearizable, deadline()).await?;
    let settings = app.pipeline.read_state(|reader| reader.settings())?;
    Ok(settings.backup_schedule().is_none() || !settings.values.contains_key(BACKUP_CONTINUOUS))
}

fn check_version(app: &App, settings: &[(String, String)]) -> Result<(), ErrorResponse> {
    let version = app.pipeline.read_state(|reader| Ok(reader.versions().cluster))?;
    settings
        .iter()
        .try_for_each(|(name, _)| Settings::check_version(name, version))
        .map_err(ErrorResponse::bad_request)
}

/// `POST /v1/cluster/snapshot`: writes this server's state to a snapshot file.
pub(super) async fn snapshot(State(app): Shared, body: Body) -> Answer {
    // This is not noted in the audit log, because it must also work without a majority.
    let Nothing {} = parse(&app, body).await?;
    let (path, meta) = snapshot_file(&app.node).await?;
    let (fs, file) = (Arc::clone(app.node.state().fs()), path.clone());
    // Return an absolute path, because the client may have another working directory.
    let read = move || Ok((fs.canonicalize(&file)?, fs.metadata(&file)?.len));
    let (path, bytes) = app.node.state().blocking().run(read).await.flatten().unwrap_or((path, 0));
    to_json(&Snapshot {
        server: app.node.name().to_owned(),
        file: path.display().to_string(),
        bytes,
        revision: meta.revision,
        state_hash: hex(meta.hash),
    })
}

/// `GET /healthz`: the process is alive. A restart would not help if only the primary is missing,
/// so this does not depend on it. Fault detectors use this request as their heartbeat.
pub(super) async fn healthz(State(app): Shared, uri: Uri) -> Response {
    let standing = if app.node.is_removed() { Standing::Removed } else { Standing::Member };
    let (node_id, cluster_id) = (app.node.node_id(), app.node.cluster_id().to_owned());
    app.options.alive(&uri, Some(Replica { node_id, cluster_id, standing }), app.node.leading_term())
}

/// `GET /readyz`: the server [is ready](node::Node::ready), and a node has its vote. The other servers
/// learn its Redis and Sentinel ports from the answer.
pub(super) async fn readyz(State(app): Shared) -> Answer {
    check_ready(&app).map_err(|reason| match app.pipeline.is_secured() {
        // Strangers may ask, too, and the reason can contain the names and addresses of servers.
        true => ErrorResponse::new(
            503,
            code::NOT_READY,
            "this server is not ready. `quorate cluster status` shows the reason",
        ),
        false => ErrorResponse::not_ready(reason),
    })?;
    let OptionalPorts { redis, sentinel } = app.node.ports();
    let header =
        |name: &'static str, port: Option<SocketAddr>| AppendHeaders(port.map(|at| (name, at.to_string())));
    Ok((header(headers::REDIS, redis), header(headers::SENTINEL, sentinel), "ready\n").into_response())
}

fn check_ready(app: &App) -> Result<(), NodeError> {
    app.node.check_ready()?;
    // A roll-out stops the next node when this one is ready.
    if app.options.is_managed && app.node.awaits_vote()? {
        let text = "this server has caught up, but does not vote yet. The manager promotes it; do not stop \
                    another server until then";
        return Err(NodeError::not_applied(Code::NotReady, text));
    }
    Ok(())
}

pub(super) async fn parse<T: DeserializeOwned>(app: &App, body: Body) -> Result<T, ErrorResponse> {
    input::json(&app.bodies.read(body).await?)
}

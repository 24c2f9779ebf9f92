//! `GET /metrics` and `GET /v1/cluster/activity`.
//!
//! A scrape reads the gauges, and adds what `crate::metrics` has measured. It needs no primary, and its
//! work does not grow with the data.

mod jobs;

use std::sync::atomic::Ordering;

use axum::extract::State;
use axum::http::Uri;
use axum::response::IntoResponse as _;
use prometheus_client::metrics::gauge::ConstGauge;
use quorate_api::activity::{Activity, ActivityQuery};
use quorate_api::cluster::DetailedStatus;
use quorate_api::status::ServerState;
use quorate_cluster::message::NodeStatus;
use quorate_cluster::node::Node;
use quorate_ports::metrics::Scrape;
use quorate_ports::{ErrorResponse, input};
use quorate_service::Service as _;
use quorate_services::locks::{Locks, census};
use quorate_storage::fs::UNKNOWN_SPACE;
use quorate_storage::ram::Ram;

use super::cluster::detailed_status;
use super::{Answer, App, Shared, to_json};
use crate::backups::Backups;
use crate::checkup::state_size;
use crate::pipeline::{Pipeline, RequestError, failed};
use crate::tolerance::failures_tolerated;

/// `GET /v1/cluster/activity`
pub(super) async fn activity(State(app): Shared, uri: Uri) -> Answer {
    let query: ActivityQuery = input::params(&uri)?;
    let mut activity = Activity::default();
    activity.server = app.node.name().to_owned();
    activity.samples = app.pipeline.metrics().entries.samples(query.after);
    to_json(&activity)
}

/// `GET /metrics`
pub(super) async fn metrics(State(app): Shared) -> Answer {
    let (cluster, tables) = tokio::join!(detailed_status(&app), app.pipeline.metrics().tables.bytes());
    let (status, mut scrape) = (app.node.status()?, Scrape::default());
    add_replica(&mut scrape, &app.node, &status);
    // A server that was removed does not know the cluster's status.
    if let Ok(cluster) = cluster {
        add_cluster(&mut scrape, &app.node, &cluster);
    }
    add_machine(&mut scrape, &status);
    if let Some(bytes) = tables {
        scrape.gauge("tables_bytes", "Bytes of the tables' files, also while max-state-size is off", bytes);
    }
    add_state(&mut scrape, &app.pipeline)?;
    add_restore(&mut scrape, &app.backups)?;
    add_locks(&mut scrape, &app.pipeline).await?;
    jobs::add(&mut scrape, &app.pipeline)?;
    super::panics::add_metric(&mut scrape, &app.pipeline)?;
    add_ports(&mut scrape, &app);
    app.pipeline.metrics().add_to(&mut scrape);
    Ok(scrape.into_response())
}

fn add_replica(scrape: &mut Scrape, node: &Node, status: &NodeStatus) {
    scrape.gauge("ready", "1 when the server has caught up and knows a primary", status.ready);
    scrape.gauge("primary", "1 on the primary", node.is_primary());
    scrape.gauge(
        "primary_known",
        "1 while the server is in contact with a primary, or is one",
        status.leader.is_some(),
    );
    scrape.gauge("term", "Raft term", status.term);
    scrape.add(
        "election_timeout_seconds",
        "Election timeout in force; it grows for ten minutes after a pause of a server or of the network",
        ConstGauge::new(node.election_timeout().as_secs_f64()),
    );
    scrape.gauge("revision", "Revision of the last applied command", status.revision);
    scrape.gauge("log_last_index", "Index of the last entry in the log", status.last_log);
    scrape.gauge("log_committed_index", "Index of the last committed entry", status.committed);
    scrape.gauge("log_applied_index", "Index of the last applied entry", status.applied);
    scrape.gauge("log_bytes", "Bytes of the log on disk", status.log_bytes);
    scrape.gauge("flushed_revision", "Revision of the last flush", status.flushed);
    let checkpoint = status.checkpoints.last().map_or(0, |last| last.number);
    scrape.gauge("checkpoint", "Number of the last checkpoint", checkpoint);
    scrape.gauge(
        "state_differs",
        "1 while the server's data differs from the majority's, until it has fetched a new copy; also 1 while \
         the voters' data differs and none has a majority",
        status.differs_at.or(node.no_majority_at()).is_some(),
    );
    scrape.gauge(
        "dirty_bytes",
        "Bytes of changed data that is not yet in the tables on disk",
        status.dirty_bytes,
    );
}

fn add_cluster(scrape: &mut Scrape, node: &Node, cluster: &DetailedStatus) {
    scrape.gauge(
        "settled",
        "1 when the cluster is repaired and fully redundant",
        cluster.settled == Some(true),
    );
    scrape.add(
        "failures_tolerated",
        "Voters that can fail at once before the cluster loses its majority; negative if it has lost it. \
         A voter with a full disk is no spare",
        ConstGauge::new(failures_tolerated(node, cluster)),
    );
    scrape.gauge("voters", "Members that vote", cluster.membership.voters.len() as u64);
    scrape.gauge("learners", "Members that do not vote", cluster.membership.learners.len() as u64);
    scrape.gauge(
        "absent_servers",
        "Servers that have neither returned nor been retired, including those that the manager has replaced",
        cluster.absent.len() as u64,
    );
    scrape.gauge(
        "unresolved_members",
        "Members whose names this server cannot look up in DNS, or not within a second",
        cluster.unresolved.len() as u64,
    );
    let peers = node.peers();
    let peers = || peers.iter().map(|(name, peer)| ([("peer", name.clone())], peer));
    let answers = |id| {
        cluster
            .servers
            .iter()
            .any(|member| member.node_id == Some(id) && member.state != Some(ServerState::Away))
    };
    scrape.gauges(
        "peer_up",
        "1 if the member `peer` has answered this server during the scrape",
        peers().map(|(labels, peer)| (labels, u64::from(answers(peer.node_id)))),
    );
    scrape.gauges(
        "peer_lag_entries",
        "On the primary: entries of its log that `peer` has not acknowledged",
        peers().filter_map(|(labels, peer)| Some((labels, peer.lag?))),
    );
    scrape.gauges(
        "peer_round_trip_seconds",
        "Time of the latest heartbeat or ping to `peer`, if it answers",
        peers().filter_map(|(labels, peer)| Some((labels, peer.round_trip?.as_secs_f64()))),
    );
}

/// Adds the disk, the clock and the memory.
fn add_machine(scrape: &mut Scrape, status: &NodeStatus) {
    if status.disk_free != UNKNOWN_SPACE {
        scrape.gauge("disk_free_bytes", "Free bytes on the disk", status.disk_free);
    }
    scrape.gauge(
        "disk_low",
        "1 when the disk has less free space than its reserve, so that a primary rejects writes",
        status.disk_low,
    );
    let ahead_ms = status.clock_ahead_ms.unwrap_or(0);
    scrape.gauge(
        "clock_ahead_seconds",
        "Seconds by which the server's clock is ahead, if that is so much that the clock is ignored; else 0",
        ahead_ms / 1000,
    );
    scrape.gauge("clock_ahead_ms", "The same as quorate_clock_ahead_seconds, in milliseconds", ahead_ms);
    let (memory, limit) = Ram::read().map_or((0, 0), |ram| (ram.used, ram.limit));
    scrape.gauge("memory_bytes", "Resident memory of the process that the kernel cannot drop", memory);
    scrape.gauge(
        "memory_limit_bytes",
        "The setting memory; else that of the machine, or the limit of the process's cgroup if lower",
        limit,
    );
}

/// Adds what the replicated state says about itself.
fn add_state(scrape: &mut Scrape, pipeline: &Pipeline) -> Result<(), RequestError> {
    let (size, limit) = state_size(pipeline)?.unwrap_or_default();
    scrape.gauge("state_size_bytes", "Bytes of data that max-state-size counts; 0 while it is off", size);
    scrape.gauge("state_size_limit_bytes", "The setting max-state-size; 0 while it is off", limit);
    let memory = pipeline.memory_use()?;
    scrape.gauge("data_memory_bytes", "Memory that the rows take, by an estimate", memory.data);
    scrape.gauge(
        "data_memory_limit_bytes",
        "Memory of the rows from which on the cluster refuses to add data; 0 if it never does",
        memory.limit.unwrap_or(0),
    );
    let (version, sessions) =
        pipeline.read_state(|reader| Ok((reader.versions().cluster, reader.session_count()?)))?;
    scrape.gauge("cluster_version", "The cluster version that was finalized", version);
    scrape.gauge("sessions", "Open sessions", sessions);
    let (backup, schedule) = pipeline.read_state(|reader| {
        Ok((reader.last_backup()?.unwrap_or_default(), reader.settings()?.backup_schedule()))
    })?;
    scrape.gauge(
        "backup_last_success_timestamp_seconds",
        "Time of the cluster's newest verified backup; 0 if there is none",
        backup.time / 1000,
    );
    scrape.gauge(
        "backup_age_seconds",
        "Age of the newest verified backup; the time since 1970 if there is none",
        // A backup from a clock that was ahead must not count as new until that time.
        pipeline.node().wall().abs_diff(backup.time) / 1000,
    );
    scrape.gauge("backup_size_bytes", "Compressed size of the newest verified backup", backup.bytes);
    scrape.gauge(
        "backup_interval_seconds",
        "Time between two scheduled backups; 0 without a schedule",
        schedule.map_or(0, |schedule| schedule.every.as_secs()),
    );
    scrape.gauge(
        "archive_age_seconds",
        "Time since the archive last had every change; 0 without an archive",
        pipeline
            .read_state(|reader| reader.archive_end())?
            .map_or(0, |end| pipeline.node().wall().abs_diff(end.time) / 1000),
    );
    Ok(())
}

/// Adds the result of the last check of the backup location.
fn add_restore(scrape: &mut Scrape, backups: &Backups) -> Result<(), ErrorResponse> {
    scrape.gauge(
        "restore_age_seconds",
        "How far back a restore would go now, from --restore-from or else from the schedule's location; the \
         time since 1970 if it would not give this cluster; 0 without either",
        backups.restore_age_ms()?.unwrap_or(0) / 1000,
    );
    scrape.gauge(
        "restore_conflict",
        "1 if another cluster, or a copy of this one, has written there too",
        backups.last_location_status().has_rival,
    );
    scrape.gauge(
        "restore_unconfirmed",
        "1 if the cluster was restored, and has not replaced its original in all backup locations",
        backups.unconfirmed_restore()?.is_some(),
    );
    Ok(())
}

async fn add_locks(scrape: &mut Scrape, pipeline: &Pipeline) -> Result<(), RequestError> {
    let count = || pipeline.read_state(|reader| reader.view(Locks::NAME, census::leases_and_claims));
    let mut holders = 0;
    // The first count reads the grants in small steps, and later writes keep it current. A cluster that
    // uses no locks is spared that work.
    if count()?.1 > 0 {
        let counts = pipeline.node().state().count_keys(&[census::grant_table()], |_, _, _| 0).await;
        holders = counts.map_err(|error| failed(pipeline.node(), error))?.values().sum();
    }
    let (leases, claims) = count()?;
    scrape.gauge("leases", "Leases, including those that have just ended", leases);
    scrape.gauge("lock_holders", "Claims that hold a lock", holders);
    // Another thread may have applied an entry between the two counts.
    scrape.gauge("lock_waiters", "Claims that wait for a lock", claims.saturating_sub(holders));
    Ok(())
}

fn add_ports(scrape: &mut Scrape, app: &App) {
    scrape.gauge(
        "certificate_expiry_timestamp_seconds",
        "Time at which the server's certificate from the cluster's CA expires; 0 if the cluster is not secured",
        app.node.keyring().map_or(0, |keys| keys.expires().as_secs()),
    );
    scrape.gauge(
        "http_certificate_expiry_timestamp_seconds",
        "Time at which the certificate of --http-cert expires; 0 if there is none",
        app.options.certificate.as_ref().map_or(0, |certificate| certificate.expires().as_secs()),
    );
    scrape.counter("http_requests", "HTTP requests", app.requests.load(Ordering::Relaxed));
    let errors = app.errors.load(Ordering::Relaxed);
    scrape.counter("http_errors", "HTTP responses with a status of 500 or above", errors);
    scrape.counter(
        "unauthenticated_requests",
        "Requests that were refused because they had no valid token",
        app.pipeline.auth_failures().requests(),
    );
    scrape.counters(
        "refusals",
        "Well-formed commands that were refused or have failed, and reads that were not confirmed, by `reason`",
        app.pipeline.refusals().counts().map(|(reason, count)| ([("reason", reason)], count)),
    );
    let insecure = app.options.insecure;
    scrape.gauge("insecure", "1 if other machines can connect although the cluster is not secured", insecure);
    let (connections, refused) = app.slots.counts();
    scrape.gauge("http_connections", "Open HTTP connections", connections as u64);
    scrape.counter(
        "http_connections_refused",
        "HTTP connections that were rejected because the connection limit was reached",
        refused,
    );
    scrape.gauge("watches", "Open watches and long polls", app.hub.open_watches() as u64);
    scrape.gauge("uptime_seconds", "Seconds since the start", app.started.elapsed().as_secs());
}

//! `GET /metrics`: the server's metrics in the text format of Prometheus.

use std::fmt::Write as _;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderValue, header};
use axum::response::Response;
use quorate_ports::outlet;
use quorate_storage::ram::Ram;

use super::{Answer, Shared};
use crate::checkup::state_size;

/// `GET /metrics`
pub(super) async fn metrics(State(app): Shared) -> Answer {
    let status = app.node.status()?;
    let mut text = String::with_capacity(4096);
    let mut metric = |name: &str, kind: &str, help: &str, value: u64| {
        // Writing to a String cannot fail.
        let _ = write!(
            text,
            "# HELP quorate_{name} {help}\n# TYPE quorate_{name} {kind}\nquorate_{name} {value}\n"
        );
    };
    metric("ready", "gauge", "1 when the server has caught up and knows a primary", status.ready.into());
    metric("primary", "gauge", "1 on the primary", app.node.is_primary().into());
    metric("term", "gauge", "Raft term", status.term);
    metric("revision", "gauge", "Revision of the last applied command", status.revision);
    metric("log_last_index", "gauge", "Index of the last entry in the log", status.last_log);
    metric("log_committed_index", "gauge", "Index of the last committed entry", status.committed);
    metric("log_applied_index", "gauge", "Index of the last applied entry", status.applied);
    metric("log_bytes", "gauge", "Bytes of the log on disk", status.log_bytes);
    metric("flushed_revision", "gauge", "Revision of the last flush", status.flushed);
    let checkpoint = status.checkpoints.last();
    metric("checkpoint", "gauge", "Number of the last checkpoint", checkpoint.map_or(0, |last| last.number));
    metric(
        "state_differs",
        "gauge",
        "1 while the server's data differs from the majority's, until it has fetched a new copy; also 1 while the voters' data differs and none has a majority",
        status.differs_at.or(app.node.no_majority_at()).is_some().into(),
    );
    metric(
        "dirty_bytes",
        "gauge",
        "Bytes of changed data that is not yet in the tables on disk",
        status.dirty_bytes,
    );
    metric("disk_free_bytes", "gauge", "Free bytes on the disk", status.disk_free);
    metric(
        "disk_low",
        "gauge",
        "1 when the disk has less free space than disk-reserve, so that a primary rejects writes",
        status.disk_low.into(),
    );
    metric(
        "clock_ahead_seconds",
        "gauge",
        "Seconds by which the server's clock is ahead, if that is so much that the clock is ignored; else 0",
        status.clock_ahead_ms.unwrap_or(0) / 1000,
    );
    metric(
        "clock_ahead_ms",
        "gauge",
        "The same as quorate_clock_ahead_seconds, in milliseconds",
        status.clock_ahead_ms.unwrap_or(0),
    );
    let (memory, memory_limit) = Ram::read().map_or((0, 0), |ram| (ram.used, ram.limit));
    metric("memory_bytes", "gauge", "Resident memory of the process that the kernel cannot drop", memory);
    metric(
        "memory_limit_bytes",
        "gauge",
        "Memory of the machine, or the limit of the process's cgroup if that is lower",
        memory_limit,
    );
    let (state, state_limit) = state_size(&app.pipeline)?.unwrap_or_default();
    metric("state_size_bytes", "gauge", "Bytes of data that max-state-size counts; 0 while it is off", state);
    metric("state_size_limit_bytes", "gauge", "The setting max-state-size; 0 while it is off", state_limit);
    metric(
        "http_certificate_expiry_timestamp_seconds",
        "gauge",
        "Time at which the certificate of --http-cert expires; 0 if there is none",
        app.options.certificate.as_ref().map_or(0, |certificate| certificate.expires().as_secs()),
    );
    let (version, backup) = app
        .pipeline
        .look(|reader| Ok((reader.versions().cluster, reader.last_backup()?.unwrap_or_default())))?;
    metric("cluster_version", "gauge", "The cluster version that was finalized", version.into());
    metric(
        "backup_last_success_timestamp_seconds",
        "gauge",
        "Time of the cluster's newest verified backup; 0 if there is none",
        backup.time / 1000,
    );
    metric(
        "backup_age_seconds",
        "gauge",
        "Age of the newest verified backup; the time since 1970 if there is none",
        // A backup from a clock that was ahead must not count as new until that time.
        app.node.wall().abs_diff(backup.time) / 1000,
    );
    metric("backup_size_bytes", "gauge", "Compressed size of the newest verified backup", backup.bytes);
    metric("http_requests_total", "counter", "HTTP requests", app.requests.load(Ordering::Relaxed));
    metric(
        "http_errors_total",
        "counter",
        "HTTP responses with a status of 500 or above",
        app.errors.load(Ordering::Relaxed),
    );
    metric(
        "unauthenticated_requests_total",
        "counter",
        "Requests that were refused because they had no valid token",
        app.pipeline.auth_failures().requests(),
    );
    metric(
        "insecure",
        "gauge",
        "1 if other machines can connect although the cluster is not secured",
        app.options.insecure.into(),
    );
    let (connections, refused) = app.slots.counts();
    metric("http_connections", "gauge", "Open HTTP connections", connections as u64);
    metric(
        "http_connections_refused_total",
        "counter",
        "HTTP connections that were rejected because the connection limit was reached",
        refused,
    );
    metric("watches", "gauge", "Open watches and long polls", app.hub.open_watches() as u64);
    metric("uptime_seconds", "gauge", "Seconds since the start", app.started.elapsed().as_secs());
    text.push_str(&outlet::lost_lines());
    let mut response = Response::new(Body::from(text));
    let kind = HeaderValue::from_static("text/plain; version=0.0.4");
    response.headers_mut().insert(header::CONTENT_TYPE, kind);
    Ok(response)
}

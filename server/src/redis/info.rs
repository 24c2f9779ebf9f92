//! `INFO` and `ROLE`. A field of Redis that has no true value here is left out.

use std::fmt::{Display, Write as _};
use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_redis::{REDIS_VERSION, Reply};
use quorate_service::{Level, Names, Service as _};
use quorate_services::keyspace::Size;
use quorate_services::redis::Redis;
use quorate_storage::ram::Ram;
use tokio::time::timeout;

use super::listeners::{Endpoint, Mode};
use super::sentinel::run_id;
use super::shared::Shared;
use crate::access::User;
use crate::pipeline::RequestError;

/// How long `INFO` without arguments counts keys. Some clients wait for it when they connect.
const COUNT_PATIENCE: Duration = Duration::from_millis(50);

/// Writes the fields of a section.
type Section = fn(&Shared, &mut Text) -> Result<(), RequestError>;

/// The sections after `Server` that are ready at once.
const SECTIONS: &[(&str, Section)] = &[
    ("Clients", clients),
    ("Memory", memory),
    ("Persistence", persistence),
    ("Stats", stats),
    ("Replication", replication),
    ("Cluster", cluster),
];
const SECTIONS_OF_SENTINEL: &[(&str, Section)] = &[("Clients", clients), ("Stats", stats)];

#[derive(Default)]
struct Text(String);

impl Text {
    fn section(&mut self, name: &str) {
        let gap = if self.0.is_empty() { "" } else { "\r\n" };
        self.0.extend([gap, "# ", name, "\r\n"]);
    }

    fn field(&mut self, name: impl Display, value: impl Display) {
        // Writing to a String cannot fail.
        let _ = write!(self.0, "{name}:{value}\r\n");
    }

    /// Writes a number of bytes, and then the same for people.
    fn size(&mut self, name: &str, bytes: u64) {
        self.field(name, bytes);
        self.field(format_args!("{name}_human"), format_args!("{:.2}M", bytes as f64 / f64::from(1 << 20)));
    }
}

/// The reply to `INFO`, with the default sections or with the given ones.
pub(super) async fn info(
    port: &Shared,
    endpoint: Endpoint,
    user: &User,
    sections: &[&[u8]],
) -> Result<Reply, RequestError> {
    let names = |name: &str| sections.iter().any(|section| section.eq_ignore_ascii_case(name.as_bytes()));
    let wants = |name: &str| names(name) || names("all") || names("everything");
    let is_default = sections.is_empty() || names("default");
    let mut text = Text::default();
    if is_default || wants("Server") {
        text.section("Server");
        server(port, endpoint, &mut text);
    }
    let is_sentinel = endpoint.mode == Mode::Sentinel;
    for &(name, write) in if is_sentinel { SECTIONS_OF_SENTINEL } else { SECTIONS } {
        if is_default || wants(name) {
            text.section(name);
            write(port, &mut text)?;
        }
    }
    if is_sentinel {
        if is_default || wants("Sentinel") {
            text.section("Sentinel");
            sentinel(port, &mut text);
        }
        // Redis Sentinel sends a plain string, also in RESP3.
        return Ok(Reply::bulk(text.0));
    }
    if wants("Commandstats") {
        text.section("Commandstats");
        commands(port, &mut text);
    }
    if (is_default || wants("Keyspace")) && user.check(Redis::NAME, Names::All, Level::Read).is_ok() {
        let patience = if wants("Keyspace") { Duration::MAX } else { COUNT_PATIENCE };
        if let Ok(sizes) = timeout(patience, port.reads.sizes()).await {
            text.section("Keyspace");
            keyspace(&sizes?, &mut text);
        }
    }
    Ok(Reply::Verbatim(text.0))
}

fn server(port: &Shared, endpoint: Endpoint, text: &mut Text) {
    let (node, uptime) = (port.pipeline.node(), port.stats.started.elapsed().as_secs());
    text.field("redis_version", REDIS_VERSION);
    text.field("redis_mode", endpoint.mode.as_str());
    text.field("os", std::env::consts::OS);
    text.field("arch_bits", usize::BITS);
    text.field("process_id", std::process::id());
    text.field("run_id", run_id(node, node.node_id()));
    text.field("tcp_port", endpoint.address.port());
    text.field("server_time_usec", node.wall().saturating_mul(1_000));
    text.field("uptime_in_seconds", uptime);
    text.field("uptime_in_days", uptime / 86_400);
    text.field("quorate_version", env!("CARGO_PKG_VERSION"));
    text.field("quorate_server", node.name());
    text.field("quorate_cluster", node.cluster_id());
}

fn sentinel(port: &Shared, text: &mut Text) {
    let masters = port.sentinel.summaries();
    text.field("sentinel_masters", masters.len());
    text.field("sentinel_tilt", 0);
    text.field("sentinel_running_scripts", 0);
    text.field("sentinel_scripts_queue_length", 0);
    for (number, master) in masters.iter().enumerate() {
        text.field(format_args!("master{number}"), master);
    }
}

fn clients(port: &Shared, text: &mut Text) -> Result<(), RequestError> {
    text.field("connected_clients", port.slots.counts().0);
    text.field("maxclients", port.limits.slots);
    // No command waits for a key.
    text.field("blocked_clients", 0);
    Ok(())
}

fn memory(port: &Shared, text: &mut Text) -> Result<(), RequestError> {
    if let Some(Ram { used, limit }) = Ram::read() {
        text.size("used_memory", used);
        text.field("total_system_memory", limit);
    }
    if let Some(bytes) = port.pipeline.read_state(|reader| Ok(reader.state_size()))? {
        text.field("used_memory_dataset", bytes);
    }
    text.field("number_of_cached_scripts", port.scripts.cached());
    text.size("maxmemory", port.max_memory()?);
    text.field("maxmemory_policy", "noeviction");
    Ok(())
}

fn persistence(port: &Shared, text: &mut Text) -> Result<(), RequestError> {
    let node = port.pipeline.node();
    text.field("loading", u8::from(!node.ready()));
    text.field("aof_enabled", 1);
    text.field("aof_current_size", node.status()?.log_bytes);
    Ok(())
}

fn stats(port: &Shared, text: &mut Text) -> Result<(), RequestError> {
    let totals = port.stats.totals().clone();
    text.field("total_connections_received", port.clients.opened());
    text.field("total_commands_processed", totals.commands.values().map(|(calls, _)| calls).sum::<usize>());
    text.field("total_net_input_bytes", totals.input_bytes);
    text.field("total_net_output_bytes", totals.output_bytes);
    text.field("rejected_connections", port.slots.counts().1);
    text.field("evicted_keys", 0);
    text.field("keyspace_hits", port.reads.hits.load(Ordering::Relaxed));
    text.field("keyspace_misses", port.reads.misses.load(Ordering::Relaxed));
    text.field("total_error_replies", totals.errors);
    Ok(())
}

fn replication(port: &Shared, text: &mut Text) -> Result<(), RequestError> {
    let node = port.pipeline.node();
    let status = node.status()?;
    if node.serves() {
        text.field("role", "master");
    } else {
        text.field("role", "slave");
        if let Some((host, port)) = port.sentinel.primary_address() {
            text.field("master_host", host);
            text.field("master_port", port);
        }
        text.field("master_link_status", if status.leader.is_some() { "up" } else { "down" });
    }
    text.field("connected_slaves", status.heard.iter().filter(|id| **id != status.node_id).count());
    text.field("master_repl_offset", status.revision);
    text.field("quorate_primary", node.primary_name().unwrap_or_default());
    Ok(())
}

fn cluster(_: &Shared, text: &mut Text) -> Result<(), RequestError> {
    text.field("cluster_enabled", 0);
    Ok(())
}

fn commands(port: &Shared, text: &mut Text) {
    let commands = port.stats.totals().commands.clone();
    for (name, (calls, time)) in commands {
        let (usec, name) = (time.as_micros(), name.to_ascii_lowercase());
        let each = usec as f64 / calls as f64;
        text.field(
            format_args!("cmdstat_{name}"),
            format_args!("calls={calls},usec={usec},usec_per_call={each:.2}"),
        );
    }
}

fn keyspace(sizes: &[Size], text: &mut Text) {
    for (database, Size { keys, expires, .. }) in sizes.iter().enumerate().filter(|(_, size)| size.keys > 0) {
        // Programs expect `avg_ttl`. In Redis, too, it is 0 if there is no estimate.
        text.field(format_args!("db{database}"), format_args!("keys={keys},expires={expires},avg_ttl=0"));
    }
}

/// The reply to `ROLE`. Every server that takes writes is a master, and the offset is the revision.
pub(super) fn role(port: &Shared, mode: Mode) -> Result<Reply, RequestError> {
    if mode == Mode::Sentinel {
        let names = port.sentinel.names().into_iter().map(Reply::bulk).collect();
        return Ok(Reply::Array(vec![Reply::bulk("sentinel"), Reply::Array(names)]));
    }
    let revision = Reply::Integer(port.pipeline.read_state(|reader| Ok(reader.revision()))?.cast_signed());
    if port.pipeline.node().serves() {
        return Ok(Reply::Array(vec![Reply::bulk("master"), revision, Reply::Array(Vec::new())]));
    }
    let primary = port.sentinel.primary_address();
    let state = Reply::bulk(if primary.is_some() { "connected" } else { "connect" });
    let (host, port) = primary.unwrap_or_default();
    Ok(Reply::Array(vec![
        Reply::bulk("slave"),
        Reply::bulk(host),
        Reply::Integer(port.into()),
        state,
        revision,
    ]))
}

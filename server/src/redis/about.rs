//! What never changes about the port: the replies to `HELLO`, `COMMAND`, `CONFIG` and `FUNCTION`.

use quorate_ports::slots::Limits;
use quorate_redis::{
    COMMANDS, DATABASES, MAX_VALUE_BYTES, Protocol, REDIS_VERSION, Reply, Spec, glob_matches,
};

use super::clients::version_of;
use super::command::subcommand;
use super::errors::{quote, unknown_subcommand};

/// Maximum number of names that `COMMAND INFO` and `CONFIG GET` take.
const MAX_NAMES: usize = 128;
/// A longer pattern matches no setting.
const MAX_PATTERN: usize = 256;

/// The reply to `HELLO`.
pub(super) fn hello(protocol: Protocol, connection: i64) -> Reply {
    let entries = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(version_of(protocol))),
        ("id", Reply::Integer(connection)),
        ("mode", Reply::bulk("standalone")),
        ("role", Reply::bulk("master")),
        ("modules", Reply::Array(Vec::new())),
    ];
    Reply::Map(entries.into_iter().map(|(key, value)| (Reply::bulk(key), value)).collect())
}

/// The settings of Redis that have a true value here.
fn settings(limits: Limits) -> [(&'static str, String); 10] {
    [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", limits.slots.to_string()),
        ("maxmemory", "0".to_owned()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", MAX_VALUE_BYTES.to_string()),
        ("save", String::new()),
        ("timeout", limits.silence.to_string()),
    ]
}

/// The reply to `CONFIG`. `SET` succeeds only if it changes nothing.
pub(super) fn config(arguments: &[&[u8]], limits: Limits) -> Reply {
    let (name, rest) = subcommand(arguments);
    let settings = settings(limits);
    match (&*name, rest.as_chunks()) {
        (b"GET", _) if (1..=MAX_NAMES).contains(&rest.len()) => {
            let patterns = rest.iter().filter(|pattern| pattern.len() <= MAX_PATTERN);
            let patterns: Vec<_> = patterns.map(|pattern| pattern.to_ascii_lowercase()).collect();
            let is_wanted =
                |name: &str| patterns.iter().any(|pattern| glob_matches(pattern, name.as_bytes()));
            let found = settings.into_iter().filter(|(name, _)| is_wanted(name));
            Reply::Map(found.map(|(name, value)| (Reply::bulk(name), Reply::bulk(value))).collect())
        }
        (b"SET", (pairs @ [_, ..], [])) => {
            let is_set = |[name, value]: &[&[u8]; 2]| {
                settings
                    .iter()
                    .any(|set| name.eq_ignore_ascii_case(set.0.as_bytes()) && *value == set.1.as_bytes())
            };
            pairs.iter().find(|pair| !is_set(pair)).map_or(Reply::OK, |[name, _]| {
                Reply::error(format!(
                    "CONFIG SET failed: '{}' cannot be changed here; `quorate cluster set` changes the \
                     cluster's settings",
                    quote(name)
                ))
            })
        }
        _ => unknown_subcommand("CONFIG", arguments, "GET and SET"),
    }
}

/// The reply to `COMMAND`.
pub(super) fn command(arguments: &[&[u8]]) -> Reply {
    let (name, rest) = subcommand(arguments);
    match (&*name, rest.len()) {
        (b"" | b"INFO", 0) => Reply::Array(COMMANDS.iter().map(describe).collect()),
        (b"COUNT", 0) => Reply::Integer(COMMANDS.len() as i64),
        (b"LIST", 0) => Reply::Array(COMMANDS.iter().map(name_of).collect()),
        (b"INFO", ..=MAX_NAMES) => {
            let find =
                |name: &[u8]| COMMANDS.iter().find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()));
            Reply::Array(rest.iter().map(|name| find(name).map_or(Reply::Null, describe)).collect())
        }
        // redis-cli asks for these at its start, for hints while typing.
        (b"DOCS", _) => Reply::Map(Vec::new()),
        _ => unknown_subcommand("COMMAND", arguments, "COUNT, DOCS, INFO and LIST"),
    }
}

fn name_of(spec: &Spec) -> Reply {
    Reply::bulk(spec.name.to_ascii_lowercase())
}

fn describe(spec: &Spec) -> Reply {
    let (first, last, step) = spec.keys;
    let flags = Reply::Array(spec.flags.iter().copied().map(Reply::simple).collect());
    let keys = [first, last, step].map(Reply::Integer);
    Reply::Array([name_of(spec), Reply::Integer(spec.arity), flags].into_iter().chain(keys).collect())
}

/// The reply to `FUNCTION`. Test suites remove all functions before they begin.
pub(super) fn function(arguments: &[&[u8]]) -> Reply {
    match &*subcommand(arguments).0 {
        b"FLUSH" => Reply::OK,
        b"LIST" => Reply::Array(Vec::new()),
        _ => Reply::error("FUNCTION is not supported: there are no functions; use EVAL"),
    }
}

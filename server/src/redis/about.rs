//! What the port is and can do: the replies to `HELLO`, `COMMAND`, `CONFIG` and `FUNCTION`.

use quorate_ports::slots::Limits;
use quorate_redis::{
    COMMANDS, DATABASES, MAX_VALUE_BYTES, Protocol, REDIS_VERSION, Reply, Spec, glob_matches,
};

use super::clients::version_of;
use super::command::subcommand;
use super::errors::{quote, unknown_subcommand};
use super::listeners::Mode;
use super::shared::Shared;

/// Maximum number of names that `COMMAND INFO` and `CONFIG GET` take.
const MAX_NAMES: usize = 128;
/// A longer pattern matches no setting.
const MAX_PATTERN: usize = 256;

/// The reply to `HELLO`.
pub(super) fn hello(port: &Shared, mode: Mode, protocol: Protocol, connection: i64) -> Reply {
    let role = if port.pipeline.node().serves() { "master" } else { "replica" };
    let entries = [
        ("server", Reply::bulk("redis")),
        ("version", Reply::bulk(REDIS_VERSION)),
        ("proto", Reply::Integer(version_of(protocol))),
        ("id", Reply::Integer(connection)),
        ("mode", Reply::bulk(mode.as_str())),
        ("role", Reply::bulk(role)),
        ("modules", Reply::Array(Vec::new())),
    ];
    map(entries.into_iter().filter(|(key, _)| *key != "role" || mode == Mode::Standalone))
}

fn map(entries: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(entries.into_iter().map(|(key, value)| (Reply::bulk(key), value)).collect())
}

/// The settings of Redis that have a true value here.
fn settings(limits: Limits, max_memory: u64) -> [(&'static str, String); 10] {
    [
        ("appendfsync", "always".to_owned()),
        ("appendonly", "yes".to_owned()),
        ("databases", DATABASES.to_string()),
        ("maxclients", limits.slots.to_string()),
        ("maxmemory", max_memory.to_string()),
        ("maxmemory-policy", "noeviction".to_owned()),
        ("notify-keyspace-events", String::new()),
        ("proto-max-bulk-len", MAX_VALUE_BYTES.to_string()),
        ("save", String::new()),
        ("timeout", limits.silence.to_string()),
    ]
}

/// The reply to `CONFIG`. `SET` succeeds only if it changes nothing.
pub(super) fn config(arguments: &[&[u8]], limits: Limits, max_memory: u64) -> Reply {
    let (name, rest) = subcommand(arguments);
    let settings = settings(limits, max_memory);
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
pub(super) fn command(mode: Mode, arguments: &[&[u8]]) -> Reply {
    let commands = || COMMANDS.iter().filter(move |spec| mode.has(spec));
    let (name, rest) = subcommand(arguments);
    match (&*name, rest.len()) {
        (b"" | b"INFO", 0) => Reply::Array(commands().map(describe).collect()),
        (b"COUNT", 0) => Reply::Integer(commands().count() as i64),
        (b"LIST", 0) => Reply::Array(commands().map(name_of).collect()),
        (b"INFO", ..=MAX_NAMES) => {
            let find = |name: &[u8]| commands().find(|spec| name.eq_ignore_ascii_case(spec.name.as_bytes()));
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

fn flags(names: &[&'static str]) -> Reply {
    Reply::Set(names.iter().copied().map(Reply::simple).collect())
}

/// The ten fields of Redis 7. Clients pick them by position.
fn describe(spec: &Spec) -> Reply {
    let (first, last, step) = spec.keys;
    let categories = [
        (spec.has("readonly"), "@read"),
        (spec.has("write"), "@write"),
        (spec.has("fast"), "@fast"),
        (!spec.has("fast"), "@slow"),
        (spec.has("admin"), "@dangerous"),
        (spec.has("movablekeys"), "@scripting"),
    ];
    let categories = Vec::from_iter(categories.into_iter().filter_map(|(has, name)| has.then_some(name)));
    let (tips, subcommands) = (Reply::Set(Vec::new()), Reply::Set(Vec::new()));
    Reply::Array(vec![
        name_of(spec),
        Reply::Integer(spec.arity),
        flags(spec.flags),
        Reply::Integer(first),
        Reply::Integer(last),
        Reply::Integer(step),
        flags(&categories),
        tips,
        Reply::Set(key_specification(spec).into_iter().collect()),
        subcommands,
    ])
}

/// Describes where the keys of a command are, and the most that it does with them.
fn key_specification(spec: &Spec) -> Option<Reply> {
    let rule = |kind: &'static str, fields: &[(&'static str, i64)]| {
        let fields = map(fields.iter().map(|(name, number)| (*name, Reply::Integer(*number))));
        map([("type", Reply::bulk(kind)), ("spec", fields)])
    };
    let is_script = spec.has("movablekeys");
    let (first, find) = match spec.keys {
        _ if is_script => (2, rule("keynum", &[("keynumidx", 0), ("firstkey", 1), ("keystep", 1)])),
        (0, ..) => return None,
        (first, last, step) => {
            let last = if last < 0 { last } else { last - first };
            (first, rule("range", &[("lastkey", last), ("keystep", step), ("limit", 0)]))
        }
    };
    let writes = spec.has("write") || (is_script && !spec.has("readonly"));
    let access = if writes { flags(&["RW", "access", "update"]) } else { flags(&["RO", "access"]) };
    Some(map([("flags", access), ("begin_search", rule("index", &[("index", first)])), ("find_keys", find)]))
}

/// The reply to `FUNCTION`. Test suites remove all functions before they begin.
pub(super) fn function(arguments: &[&[u8]]) -> Reply {
    match &*subcommand(arguments).0 {
        b"FLUSH" => Reply::OK,
        b"LIST" => Reply::Array(Vec::new()),
        _ => Reply::error("FUNCTION is not supported: there are no functions; use EVAL"),
    }
}

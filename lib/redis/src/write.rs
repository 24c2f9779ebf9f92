//! Runs the commands that may change keys.
//!
//! A command checks everything before its first write, so an error reply means that nothing changed.

use std::cmp::Ordering;

use bytes::Bytes;

use crate::call::{Action, Call, Condition, ExpireIf, NewTtl, Word, Write};
use crate::float;
use crate::keyspace::{Entry, Key, Keyspace, Value};
use crate::limits::{MAX_KEY_BYTES, check_value};
use crate::read::{digest, lookup, query, value_or_null};
use crate::reply::Reply;
use crate::time::{Expiry, Now, Time, Unit};

/// Runs a call. It need not come from the parser. The errors of Redis are replies; `Err` comes only
/// from `keys`.
pub fn execute<K: Keyspace>(keys: &mut K, call: &Call) -> Result<Reply, K::Error> {
    let database = call.database;
    let write = match &call.action {
        Action::Read(read) => return query(keys, database, read),
        Action::Write(write) => write,
    };
    if let Err(error) = call.check() {
        return Ok(error);
    }
    let here = |name| Key { database, name };
    match write {
        Write::Increase { key, by } => modify(keys, here(key), |value| increase(value, *by)),
        Write::IncreaseFloat { key, by } => increase_float(keys, here(key), by),
        Write::Set { key, value, only_if, ttl, get } => match lifetime(*ttl, keys.now(), "set") {
            Ok(lifetime) => set(keys, here(key), value, only_if, lifetime, *get),
            Err(error) => Ok(error),
        },
        Write::SetExpiring { key, value, time } => {
            let command = if time.unit == Unit::Ex { "setex" } else { "psetex" };
            match lifetime(NewTtl::Set(*time), keys.now(), command) {
                Ok(lifetime) => set(keys, here(key), value, &Condition::Always, lifetime, false),
                Err(error) => Ok(error),
            }
        }
        Write::SetAll { pairs, only_new } => {
            for (key, _) in pairs.iter().filter(|_| *only_new) {
                if keys.get(here(key))?.is_some() {
                    return Ok(Reply::Integer(0));
                }
            }
            for (key, value) in pairs {
                keys.put(here(key), Value::Bytes(value.0.clone()), Expiry::Never)?;
            }
            Ok(if *only_new { Reply::Integer(1) } else { Reply::OK })
        }
        Write::SetRange { key, value, .. } if value.is_empty() => {
            Ok(Reply::Integer(keys.get(here(key))?.map_or(0, |entry| entry.value.bytes().len() as i64)))
        }
        Write::SetRange { key, offset, value } => {
            let offset = usize::try_from(*offset).unwrap_or(usize::MAX);
            modify(keys, here(key), |previous| overwrite(previous, Some(offset), value))
        }
        Write::Append { key, value } => modify(keys, here(key), |previous| overwrite(previous, None, value)),
        Write::GetDelete { key } => {
            let entry = lookup(keys, here(key))?;
            if entry.is_some() {
                keys.remove(here(key))?;
            }
            Ok(value_or_null(entry))
        }
        Write::GetExpire { key, ttl } => get_expire(keys, here(key), *ttl),
        Write::Delete { keys: names } => {
            let mut possible = names.iter().filter(|name| name.len() <= MAX_KEY_BYTES);
            possible
                .try_fold(0, |count, key| Ok(count + i64::from(keys.remove(here(key))?)))
                .map(Reply::Integer)
        }
        Write::DeleteIf { key, only_if } => {
            let holds = lookup(keys, here(key))?.is_some_and(|entry| holds(only_if, Some(&entry.value)));
            Ok(Reply::Integer((holds && keys.remove(here(key))?).into()))
        }
        Write::Expire { key, time, only_if } => expire(keys, here(key), *time, *only_if),
        Write::Persist { key } => match lookup(keys, here(key))? {
            Some(Entry { value, deadline: Some(_) }) => {
                keys.put(here(key), value, Expiry::Never).map(|()| Reply::Integer(1))
            }
            _ => Ok(Reply::Integer(0)),
        },
        Write::Rename { key, to, replace } => rename(keys, here(key), here(to), *replace),
        Write::Copy { key, to, database, replace } => {
            copy(keys, here(key), Key { database: *database, name: to }, *replace)
        }
        Write::Move { key, database } => {
            let reply = copy(keys, here(key), Key { database: *database, name: key }, false)?;
            if reply == Reply::Integer(1) {
                keys.remove(here(key))?;
            }
            Ok(reply)
        }
        Write::Flush { all } => keys.flush((!all).then_some(database)).map(|()| Reply::OK),
    }
}

/// The new value of a key and the reply, or an error.
type Modified = Result<(Value, Reply), Reply>;

/// Changes the value of a key, and keeps its deadline.
fn modify<K: Keyspace>(
    keys: &mut K,
    key: Key<'_>,
    change: impl FnOnce(Option<Value>) -> Modified,
) -> Result<Reply, K::Error> {
    let mut reply = Reply::Null;
    keys.update(key, |previous| {
        let value;
        (value, reply) =
            change(previous).map_or_else(|error| (None, error), |(new, reply)| (Some(new), reply));
        value
    })?;
    Ok(reply)
}

fn increase(value: Option<Value>, by: i64) -> Modified {
    let before = value.map_or(Some(0), |value| value.number()).ok_or_else(Reply::not_an_integer)?;
    let after =
        before.checked_add(by).ok_or_else(|| Reply::error("increment or decrement would overflow"))?;
    Ok((Value::Number(after), Reply::Integer(after)))
}

fn increase_float<K: Keyspace>(keys: &mut K, key: Key<'_>, by: &[u8]) -> Result<Reply, K::Error> {
    let mut steps = 0;
    let reply = modify(keys, key, |value| {
        let sum = Bytes::from(float::add(&value.unwrap_or(Value::Number(0)).bytes(), by, &mut steps)?);
        Ok((Value::Bytes(sum.clone()), Reply::Bulk(sum)))
    })?;
    keys.spend(steps).map(|()| reply)
}

/// Writes `part` at `offset`, or at the end. A gap is filled with zero bytes.
fn overwrite(value: Option<Value>, offset: Option<usize>, part: &[u8]) -> Modified {
    let mut bytes = Vec::from(value.map(Value::into_bytes).unwrap_or_default());
    let start = offset.unwrap_or(bytes.len());
    let end = start.saturating_add(part.len());
    check_value(end)?;
    let length = bytes.len().max(end);
    bytes.resize(length, 0);
    bytes[start..end].copy_from_slice(part);
    Ok((Value::Bytes(bytes.into()), Reply::Integer(length as i64)))
}

/// The expiry that a write gives its key; `None` if the key expires at once.
type Lifetime = Option<Expiry>;

fn lifetime(ttl: NewTtl, now: Now, command: &str) -> Result<Lifetime, Reply> {
    match ttl {
        NewTtl::Keep => Ok(Some(Expiry::Keep)),
        NewTtl::Remove => Ok(Some(Expiry::Never)),
        NewTtl::Set(time) if time.amount > 0 && time.unix(now).is_some() => Ok(time.expiry(now)),
        NewTtl::Set(_) => Err(invalid_time(command)),
        NewTtl::NotANumber => Err(Reply::not_an_integer()),
    }
}

fn invalid_time(command: &str) -> Reply {
    Reply::error(format!("invalid expire time in '{command}' command"))
}

fn store<K: Keyspace>(keys: &mut K, key: Key<'_>, value: Value, lifetime: Lifetime) -> Result<(), K::Error> {
    match lifetime {
        Some(expiry) => keys.put(key, value, expiry),
        None => keys.remove(key).map(drop),
    }
}

fn holds(condition: &Condition, value: Option<&Value>) -> bool {
    let equals = |wanted: &[u8]| value.is_some_and(|value| *value.bytes() == *wanted);
    let hashes_to =
        |wanted: &[u8]| value.is_some_and(|value| wanted.eq_ignore_ascii_case(digest(value).as_bytes()));
    match condition {
        Condition::Always => true,
        Condition::Absent => value.is_none(),
        Condition::Present => value.is_some(),
        Condition::Equal(wanted) => equals(wanted),
        Condition::NotEqual(unwanted) => !equals(unwanted),
        Condition::DigestEqual(wanted) => hashes_to(wanted),
        Condition::DigestNotEqual(unwanted) => !hashes_to(unwanted),
    }
}

fn set<K: Keyspace>(
    keys: &mut K,
    key: Key<'_>,
    value: &Word,
    only_if: &Condition,
    lifetime: Lifetime,
    get: bool,
) -> Result<Reply, K::Error> {
    // A plain `SET` reads nothing, so it adds no condition to a script's transaction.
    let previous = if get || *only_if != Condition::Always { keys.get(key)? } else { None };
    let holds = holds(only_if, previous.as_ref().map(|entry| &entry.value));
    if holds {
        store(keys, key, Value::Bytes(value.0.clone()), lifetime)?;
    }
    Ok(match (get, holds) {
        (true, _) => value_or_null(previous),
        (false, true) => Reply::OK,
        (false, false) => Reply::Null,
    })
}

fn get_expire<K: Keyspace>(keys: &mut K, key: Key<'_>, ttl: NewTtl) -> Result<Reply, K::Error> {
    let Some(entry) = lookup(keys, key)? else { return Ok(Reply::Null) };
    match lifetime(ttl, keys.now(), "getex") {
        Err(error) => return Ok(error),
        Ok(Some(Expiry::Keep)) => {}
        Ok(Some(Expiry::Never)) if entry.deadline.is_none() => {}
        Ok(lifetime) => store(keys, key, entry.value.clone(), lifetime)?,
    }
    Ok(value_or_null(Some(entry)))
}

fn expire<K: Keyspace>(keys: &mut K, key: Key<'_>, time: Time, only_if: ExpireIf) -> Result<Reply, K::Error> {
    let now = keys.now();
    if time.unix(now).is_none() {
        return Ok(invalid_time(match time.unit {
            Unit::Ex => "expire",
            Unit::Px => "pexpire",
            Unit::ExAt => "expireat",
            Unit::PxAt => "pexpireat",
        }));
    }
    let Some(entry) = lookup(keys, key)? else { return Ok(Reply::Integer(0)) };
    let order = entry.deadline.map(|deadline| time.compare(deadline, now));
    let holds = match only_if {
        ExpireIf::Always => true,
        ExpireIf::Persistent => order.is_none(),
        ExpireIf::Expiring => order.is_some(),
        ExpireIf::Later => order == Some(Ordering::Greater),
        ExpireIf::Earlier => order.is_none_or(Ordering::is_lt),
        ExpireIf::ExpiringAndEarlier => order == Some(Ordering::Less),
    };
    if holds {
        store(keys, key, entry.value, time.expiry(now))?;
    }
    Ok(Reply::Integer(holds.into()))
}

/// Gives `to` the value and the deadline of `entry`. Returns whether it did.
fn put_entry<K: Keyspace>(keys: &mut K, to: Key<'_>, entry: Entry, replace: bool) -> Result<bool, K::Error> {
    if !replace && keys.get(to)?.is_some() {
        return Ok(false);
    }
    keys.put(to, entry.value, entry.deadline.map_or(Expiry::Never, Expiry::Until))?;
    Ok(true)
}

fn rename<K: Keyspace>(keys: &mut K, from: Key<'_>, to: Key<'_>, replace: bool) -> Result<Reply, K::Error> {
    let Some(entry) = lookup(keys, from)? else { return Ok(Reply::error("no such key")) };
    let is_renamed = from != to && put_entry(keys, to, entry, replace)?;
    if is_renamed {
        keys.remove(from)?;
    }
    Ok(if replace { Reply::OK } else { Reply::Integer(is_renamed.into()) })
}

fn copy<K: Keyspace>(keys: &mut K, from: Key<'_>, to: Key<'_>, replace: bool) -> Result<Reply, K::Error> {
    if from == to {
        return Ok(Reply::error("source and destination objects are the same"));
    }
    let Some(entry) = lookup(keys, from)? else { return Ok(Reply::Integer(0)) };
    Ok(Reply::Integer(put_entry(keys, to, entry, replace)?.into()))
}

//! Reads the strings of a running Redis. The keys are not of one moment, because Redis has no such read.

use std::time::Duration;

use quorate_services::records::{Name, Record};
use redis::{Connection, RedisError};

use super::spool::Spool;

/// Time limit for the connection, and for each reply.
const LIMIT: Duration = Duration::from_secs(30);
/// How many keys one `SCAN` should return. Each value may have 1 MiB.
const PAGE: usize = 200;
const MAX_VALUE_BYTES: usize = 1 << 20;

pub(super) fn read(text: &str, spool: &mut Spool) -> Result<(), String> {
    let url = reqwest::Url::parse(text).ok().filter(|url| url.scheme() == "redis");
    let mut url =
        url.ok_or("the URL must be like redis://HOST:PORT or redis://HOST:PORT/N. For TLS, use a tunnel")?;
    if let (None, Ok(password)) = (url.password(), std::env::var("REDISCLI_AUTH")) {
        url.set_password(Some(&password.replace('%', "%25"))).map_err(|()| "the URL has no host")?;
    }
    let mut connection = connect(url.as_str()).map_err(|error| error.to_string())?;
    if redis::cmd("PING").exec(&mut connection).is_err_and(|error| error.code() == Some("NOAUTH")) {
        return Err("it needs a password; put that into REDISCLI_AUTH".to_owned());
    }
    let databases = match url.path().trim_matches('/') {
        "" => databases(&mut connection)
            .map_err(|error| format!("cannot list its databases: {error}. Name one with /N in the URL"))?,
        number => vec![number.parse().map_err(|_| "the database in the URL is not a number")?],
    };
    let info: String = redis::cmd("INFO").arg("cluster").query(&mut connection).unwrap_or_default();
    if info.contains("cluster_enabled:1") {
        let cause = "keys of other nodes: this is one node of a Redis Cluster, so import each master";
        spool.skip("the other nodes of this Redis Cluster", cause)?;
    }
    for database in databases {
        if database != 0 {
            redis::cmd("SELECT").arg(database).exec(&mut connection).map_err(|error| error.to_string())?;
        }
        let mut cursor = 0;
        loop {
            let page = redis::cmd("SCAN").arg(cursor).arg("COUNT").arg(PAGE).query(&mut connection);
            let (next, mut keys): (u64, Vec<Vec<u8>>) = page.map_err(|error| error.to_string())?;
            keys.retain(|key| spool.wants(key));
            read_keys(&mut connection, u8::try_from(database).unwrap_or(u8::MAX), keys, spool)?;
            cursor = next;
            if cursor == 0 {
                break;
            }
        }
    }
    Ok(())
}

fn connect(url: &str) -> Result<Connection, RedisError> {
    let connection = redis::Client::open(url)?.get_connection_with_timeout(LIMIT)?;
    connection.set_read_timeout(Some(LIMIT))?;
    connection.set_write_timeout(Some(LIMIT))?;
    Ok(connection)
}

/// The databases that have keys, in ascending order.
fn databases(connection: &mut Connection) -> Result<Vec<u32>, RedisError> {
    let info: String = redis::cmd("INFO").arg("keyspace").query(connection)?;
    Ok(info.lines().filter_map(|line| line.strip_prefix("db")?.split_once(':')?.0.parse().ok()).collect())
}

fn read_keys(
    connection: &mut Connection,
    database: u8,
    keys: Vec<Vec<u8>>,
    spool: &mut Spool,
) -> Result<(), String> {
    let (mut types, mut reads, mut strings) = (redis::pipe(), redis::pipe(), Vec::new());
    if keys.is_empty() {
        return Ok(());
    }
    for key in &keys {
        types.cmd("TYPE").arg(key);
    }
    let types: Vec<String> = types.query(connection).map_err(|error| error.to_string())?;
    for (key, kind) in keys.into_iter().zip(types) {
        match kind.as_str() {
            "string" => {
                // One byte more than a value may have. Redis allows 512 MiB.
                reads.cmd("GETRANGE").arg(&key).arg(0).arg(MAX_VALUE_BYTES).cmd("PTTL").arg(&key);
                strings.push(key);
            }
            "none" => spool.leave_out("keys that have ended meanwhile"),
            other => {
                let name = Name::Redis(database, key.into()).to_string();
                let cause = format!("{name:.120}: its type is {other:.40?}, and Quorate stores only strings");
                spool.skip(&format!("keys of the type {other:.40?}"), &cause)?;
            }
        }
    }
    if strings.is_empty() {
        return Ok(());
    }
    let values: Vec<(Vec<u8>, i64)> = reads.query(connection).map_err(|error| error.to_string())?;
    for (key, (value, ttl_ms)) in strings.into_iter().zip(values) {
        if matches!(ttl_ms, -2 | 0) {
            spool.leave_out("keys that have ended meanwhile");
            continue;
        }
        let name = Name::Redis(database, key.into());
        let record = match value.len() {
            ..=MAX_VALUE_BYTES => Record::new(name.clone(), value.into(), ttl_ms.try_into().ok()),
            _ => Err("the value is larger than 1 MiB".to_owned()),
        };
        spool.add("redis", record.map_err(|cause| format!("{:.120}: {cause}", name.to_string())))?;
    }
    Ok(())
}

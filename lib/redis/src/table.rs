//! The commands of the port, and those of Redis that it refuses.

use crate::reply::Reply;

/// The version of Redis that the port claims to be. Clients choose their commands by it.
pub const REDIS_VERSION: &str = "7.2.0";

/// A description of a command, for the check of its arguments and for `COMMAND`.
#[derive(Debug, PartialEq, Eq)]
pub struct Spec {
    /// In upper case.
    pub name: &'static str,
    /// The number of words with the command; if negative, the minimum.
    pub arity: i64,
    /// The flags that `COMMAND` shows.
    pub flags: &'static [&'static str],
    /// The first key, the last one from the start or from the end, and the step between keys.
    pub keys: (i64, i64, i64),
}

impl Spec {
    /// Whether the command has this flag.
    pub fn has(&self, flag: &str) -> bool {
        self.flags.contains(&flag)
    }
}

const READ: &[&str] = &["readonly", "fast"];
const LIST: &[&str] = &["readonly"];
const WRITE: &[&str] = &["write", "fast"];
const FLUSH: &[&str] = &["write", "admin"];
const PLAIN: &[&str] = &["fast", "loading", "stale"];
const SCRIPT: &[&str] = &["noscript", "movablekeys"];
const SCRIPT_RO: &[&str] = &["readonly", "noscript", "movablekeys"];
const OTHER: &[&str] = &["noscript", "fast", "loading", "stale"];

const NO_KEYS: (i64, i64, i64) = (0, 0, 0);
const ONE_KEY: (i64, i64, i64) = (1, 1, 1);
const TWO_KEYS: (i64, i64, i64) = (1, 2, 1);
const ALL_KEYS: (i64, i64, i64) = (1, -1, 1);
const PAIRS: (i64, i64, i64) = (1, -1, 2);

const fn spec(name: &'static str, arity: i64, flags: &'static [&'static str], keys: (i64, i64, i64)) -> Spec {
    Spec { name, arity, flags, keys }
}

/// All commands. The most frequent ones come first.
pub static COMMANDS: &[Spec] = &[
    spec("GET", 2, READ, ONE_KEY),
    spec("SET", -3, WRITE, ONE_KEY),
    spec("INCR", 2, WRITE, ONE_KEY),
    spec("INCRBY", 3, WRITE, ONE_KEY),
    spec("EVALSHA", -3, SCRIPT, NO_KEYS),
    spec("EVAL", -3, SCRIPT, NO_KEYS),
    spec("EXPIRE", -3, WRITE, ONE_KEY),
    spec("PEXPIRE", -3, WRITE, ONE_KEY),
    spec("TTL", 2, READ, ONE_KEY),
    spec("PTTL", 2, READ, ONE_KEY),
    spec("DEL", -2, WRITE, ALL_KEYS),
    spec("MULTI", 1, OTHER, NO_KEYS),
    spec("EXEC", 1, OTHER, NO_KEYS),
    // Strings.
    spec("APPEND", 3, WRITE, ONE_KEY),
    spec("DECR", 2, WRITE, ONE_KEY),
    spec("DECRBY", 3, WRITE, ONE_KEY),
    spec("DELEX", -2, WRITE, ONE_KEY),
    spec("DELIFEQ", 3, WRITE, ONE_KEY),
    spec("DIGEST", 2, READ, ONE_KEY),
    spec("GETDEL", 2, WRITE, ONE_KEY),
    spec("GETEX", -2, WRITE, ONE_KEY),
    spec("GETRANGE", 4, READ, ONE_KEY),
    spec("GETSET", 3, WRITE, ONE_KEY),
    spec("INCRBYFLOAT", 3, WRITE, ONE_KEY),
    spec("MGET", -2, READ, ALL_KEYS),
    spec("MSET", -3, WRITE, PAIRS),
    spec("MSETNX", -3, WRITE, PAIRS),
    spec("PSETEX", 4, WRITE, ONE_KEY),
    spec("SETEX", 4, WRITE, ONE_KEY),
    spec("SETNX", 3, WRITE, ONE_KEY),
    spec("SETRANGE", 4, WRITE, ONE_KEY),
    spec("STRLEN", 2, READ, ONE_KEY),
    spec("SUBSTR", 4, READ, ONE_KEY),
    // Keys.
    spec("COPY", -3, WRITE, TWO_KEYS),
    spec("DBSIZE", 1, READ, NO_KEYS),
    spec("EXISTS", -2, READ, ALL_KEYS),
    spec("EXPIREAT", -3, WRITE, ONE_KEY),
    spec("EXPIRETIME", 2, READ, ONE_KEY),
    spec("FLUSHALL", -1, FLUSH, NO_KEYS),
    spec("FLUSHDB", -1, FLUSH, NO_KEYS),
    spec("KEYS", 2, LIST, NO_KEYS),
    spec("MOVE", 3, WRITE, ONE_KEY),
    spec("PERSIST", 2, WRITE, ONE_KEY),
    spec("PEXPIREAT", -3, WRITE, ONE_KEY),
    spec("PEXPIRETIME", 2, READ, ONE_KEY),
    spec("RANDOMKEY", 1, LIST, NO_KEYS),
    spec("RENAME", 3, WRITE, TWO_KEYS),
    spec("RENAMENX", 3, WRITE, TWO_KEYS),
    spec("SCAN", -2, LIST, NO_KEYS),
    spec("TOUCH", -2, READ, ALL_KEYS),
    spec("TYPE", 2, READ, ONE_KEY),
    spec("UNLINK", -2, WRITE, ALL_KEYS),
    // Transactions and scripts.
    spec("DISCARD", 1, OTHER, NO_KEYS),
    spec("EVALSHA_RO", -3, SCRIPT_RO, NO_KEYS),
    spec("EVAL_RO", -3, SCRIPT_RO, NO_KEYS),
    spec("FUNCTION", -2, OTHER, NO_KEYS),
    spec("SCRIPT", -2, OTHER, NO_KEYS),
    spec("UNWATCH", 1, OTHER, NO_KEYS),
    spec("WATCH", -2, OTHER, ALL_KEYS),
    // The connection and the server.
    spec("AUTH", -2, OTHER, NO_KEYS),
    spec("CLIENT", -2, OTHER, NO_KEYS),
    spec("CLUSTER", -2, OTHER, NO_KEYS),
    spec("COMMAND", -1, OTHER, NO_KEYS),
    spec("CONFIG", -2, OTHER, NO_KEYS),
    spec("ECHO", 2, PLAIN, NO_KEYS),
    spec("HELLO", -1, OTHER, NO_KEYS),
    spec("INFO", -1, OTHER, NO_KEYS),
    spec("PING", -1, PLAIN, NO_KEYS),
    spec("QUIT", -1, OTHER, NO_KEYS),
    spec("QUORATE", -2, OTHER, NO_KEYS),
    spec("RESET", 1, OTHER, NO_KEYS),
    spec("ROLE", 1, OTHER, NO_KEYS),
    spec("SELECT", 2, PLAIN, NO_KEYS),
    spec("TIME", 1, PLAIN, NO_KEYS),
    spec("WAIT", 3, OTHER, NO_KEYS),
    spec("WAITAOF", 4, OTHER, NO_KEYS),
    // Sentinel. Its channels are the only ones.
    spec("PSUBSCRIBE", -2, OTHER, NO_KEYS),
    spec("PUNSUBSCRIBE", -1, OTHER, NO_KEYS),
    spec("SENTINEL", -2, OTHER, NO_KEYS),
    spec("SUBSCRIBE", -2, OTHER, NO_KEYS),
    spec("UNSUBSCRIBE", -1, OTHER, NO_KEYS),
];

/// Commands of Redis that stay out, with the reason.
const UNSUPPORTED: &[(&str, &str)] = &[
    (
        "all keys are strings, and there are no lists",
        "BLMOVE BLMPOP BLPOP BRPOP BRPOPLPUSH LINDEX LINSERT LLEN LMOVE LMPOP LPOP LPOS LPUSH LPUSHX LRANGE \
         LREM LSET LTRIM RPOP RPOPLPUSH RPUSH RPUSHX SORT SORT_RO",
    ),
    (
        "all keys are strings, and there are no sets",
        "SADD SCARD SDIFF SDIFFSTORE SINTER SINTERCARD SINTERSTORE SISMEMBER SMEMBERS SMISMEMBER SMOVE SPOP \
         SRANDMEMBER SREM SSCAN SUNION SUNIONSTORE",
    ),
    (
        "all keys are strings, and there are no sorted sets",
        "BZMPOP BZPOPMAX BZPOPMIN ZADD ZCARD ZCOUNT ZDIFF ZDIFFSTORE ZINCRBY ZINTER ZINTERCARD ZINTERSTORE \
         ZLEXCOUNT ZMPOP ZMSCORE ZPOPMAX ZPOPMIN ZRANDMEMBER ZRANGE ZRANGEBYLEX ZRANGEBYSCORE ZRANGESTORE \
         ZRANK ZREM ZREMRANGEBYLEX ZREMRANGEBYRANK ZREMRANGEBYSCORE ZREVRANGE ZREVRANGEBYLEX \
         ZREVRANGEBYSCORE ZREVRANK ZSCAN ZSCORE ZUNION ZUNIONSTORE",
    ),
    (
        "all keys are strings, and there are no hashes",
        "HDEL HEXISTS HEXPIRE HGET HGETALL HGETDEL HGETEX HINCRBY HINCRBYFLOAT HKEYS HLEN HMGET HMSET \
         HPERSIST HPEXPIRE HPTTL HRANDFIELD HSCAN HSET HSETEX HSETNX HSTRLEN HTTL HVALS",
    ),
    (
        "all keys are strings, and there are no streams",
        "XACK XADD XAUTOCLAIM XCLAIM XDEL XGROUP XINFO XLEN XPENDING XRANGE XREAD XREADGROUP XREVRANGE \
         XSETID XTRIM",
    ),
    (
        "there are no channels; GET /v1/watch on the HTTP port sends the changes of keys",
        "MONITOR PUBLISH PUBSUB SPUBLISH SSUBSCRIBE SUNSUBSCRIBE",
    ),
    ("there are no functions; use EVAL", "FCALL FCALL_RO"),
];

/// Why a command is refused before its arguments are parsed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Rejected {
    /// There is no such command. The caller words the error, because the name may be a secret.
    Unknown,
    /// Redis has the command, and Quorate does not. The error gives the reason.
    Unsupported(Reply),
    /// The command has too few or too many arguments. See [`Reply::wrong_arity`].
    Arity(&'static Spec),
}

/// Finds the command that the first word names, and checks the number of its arguments.
pub fn find(words: &[&[u8]]) -> Result<&'static Spec, Rejected> {
    let name = words.first().copied().unwrap_or_default();
    let is_named = |known: &str| name.eq_ignore_ascii_case(known.as_bytes());
    let Some(spec) = COMMANDS.iter().find(|spec| is_named(spec.name)) else {
        let unsupported = UNSUPPORTED.iter().find_map(|(reason, names)| {
            let name = names.split(' ').find(|name| is_named(name))?;
            Some(Reply::error(format!("{name} is not supported: {reason}")))
        });
        return Err(unsupported.map_or(Rejected::Unknown, Rejected::Unsupported));
    };
    let (given, arity) = (words.len() as i64, spec.arity);
    if given == arity || arity < 0 && given >= -arity { Ok(spec) } else { Err(Rejected::Arity(spec)) }
}

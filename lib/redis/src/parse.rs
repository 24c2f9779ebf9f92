//! Turns the words of a request into a [`Call`]. If several arguments are wrong, the error is the one
//! that Redis reports first.

use crate::call::{Action, Call, Condition, ExpireIf, KeyName, NewTtl, Read, Scan, Word, Write};
use crate::keyspace::{Database, whole_number};
use crate::limits::{DATABASES, no_such_database};
use crate::reply::Reply;
use crate::table::Spec;
use crate::time::{Time, Unit};

/// The number of keys that `SCAN` visits by default.
const DEFAULT_SCAN_COUNT: u32 = 10;

/// A parsed command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Parsed {
    /// A command for the interpreter.
    Call(Call),
    /// The reply to a command that needs no state: `PING` or `ECHO`.
    Reply(Reply),
    /// `SELECT`.
    Select(Database),
    /// A command for the connection or the server, which the caller parses. Scripts cannot use it.
    Other,
}

impl Spec {
    /// Parses the words for which [`find`](crate::find) has returned this command. `database` is the
    /// one that the client has selected.
    pub fn parse(&self, database: Database, words: &[&[u8]]) -> Result<Parsed, Reply> {
        let arguments = words.get(1..).unwrap_or_default();
        let action = if self.has("write") {
            Action::Write(write(self.name, database, arguments)?)
        } else if let Some(read) = read(self.name, arguments)? {
            Action::Read(read)
        } else {
            return other(self.name, arguments);
        };
        let call = Call { database, action };
        call.check()?;
        Ok(Parsed::Call(call))
    }
}

fn other(name: &str, arguments: &[&[u8]]) -> Result<Parsed, Reply> {
    Ok(match (name, arguments) {
        ("PING", []) => Parsed::Reply(Reply::simple("PONG")),
        ("PING" | "ECHO", [text]) => Parsed::Reply(Reply::bulk(text.to_vec())),
        ("PING", _) => return Err(Reply::wrong_arity(name)),
        ("SELECT", [number]) => Parsed::Select(database(number)?),
        _ => Parsed::Other,
    })
}

fn read(name: &str, arguments: &[&[u8]]) -> Result<Option<Read>, Reply> {
    Ok(Some(match (name, arguments) {
        ("GET", [key]) => Read::Get { key: owned(key) },
        ("MGET", keys) => Read::GetAll { keys: all_owned(keys) },
        ("GETRANGE" | "SUBSTR", [key, start, end]) => {
            Read::GetRange { key: owned(key), start: integer(start)?, end: integer(end)? }
        }
        ("STRLEN", [key]) => Read::Length { key: owned(key) },
        ("DIGEST", [key]) => Read::Digest { key: owned(key) },
        ("EXISTS" | "TOUCH", keys) => Read::Exists { keys: all_owned(keys) },
        ("TYPE", [key]) => Read::Type { key: owned(key) },
        ("TTL", [key]) => Read::Ttl { key: owned(key), unit: Unit::Ex },
        ("PTTL", [key]) => Read::Ttl { key: owned(key), unit: Unit::Px },
        ("EXPIRETIME", [key]) => Read::Ttl { key: owned(key), unit: Unit::ExAt },
        ("PEXPIRETIME", [key]) => Read::Ttl { key: owned(key), unit: Unit::PxAt },
        ("KEYS", [pattern]) => Read::Keys { pattern: owned(pattern) },
        ("SCAN", [cursor, options @ ..]) => Read::Scan(scan(cursor, options)?),
        ("RANDOMKEY", []) => Read::RandomKey,
        ("DBSIZE", []) => Read::Size,
        ("TIME", []) => Read::Time,
        _ => return Ok(None),
    }))
}

fn write(name: &str, selected: Database, arguments: &[&[u8]]) -> Result<Write, Reply> {
    Ok(match (name, arguments) {
        ("INCR", [key]) => Write::Increase { key: owned(key), by: 1 },
        ("DECR", [key]) => Write::Increase { key: owned(key), by: -1 },
        ("INCRBY", [key, by]) => Write::Increase { key: owned(key), by: integer(by)? },
        ("DECRBY", [key, by]) => {
            let by = integer(by)?.checked_neg().ok_or_else(|| Reply::error("decrement would overflow"))?;
            Write::Increase { key: owned(key), by }
        }
        ("INCRBYFLOAT", [key, by]) => Write::IncreaseFloat { key: owned(key), by: owned(by) },
        ("SET", [key, value, options @ ..]) => set(key, value, options)?,
        ("GETSET", [key, value]) => set(key, value, &[b"GET"])?,
        ("SETEX" | "PSETEX", [key, amount, value]) => {
            let unit = if name == "SETEX" { Unit::Ex } else { Unit::Px };
            let time = Time { amount: integer(amount)?, unit };
            Write::SetExpiring { key: owned(key), value: owned(value), time }
        }
        ("MSET" | "MSETNX" | "SETNX", words) if words.len() % 2 == 0 => {
            let pairs = words.as_chunks().0.iter().map(|[key, value]| (owned(key), owned(value))).collect();
            Write::SetAll { pairs, only_new: name != "MSET" }
        }
        ("SETRANGE", [key, offset, value]) => {
            let offset = integer(offset)?.try_into().map_err(|_| Reply::error("offset is out of range"))?;
            Write::SetRange { key: owned(key), offset, value: owned(value) }
        }
        ("APPEND", [key, value]) => Write::Append { key: owned(key), value: owned(value) },
        ("GETDEL", [key]) => Write::GetDelete { key: owned(key) },
        ("GETEX", [key, options @ ..]) => get_expire(key, options)?,
        ("DEL" | "UNLINK", keys) | ("DELEX", keys @ [_]) => Write::Delete { keys: all_owned(keys) },
        ("DELIFEQ", [key, value]) => {
            Write::DeleteIf { key: owned(key), only_if: Condition::Equal(Box::new(owned(value))) }
        }
        ("DELEX", [key, option, operand]) => {
            let compare = comparison(option)
                .ok_or_else(|| Reply::error("Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"))?;
            Write::DeleteIf { key: owned(key), only_if: compare(Box::new(owned(operand))) }
        }
        ("EXPIRE", [key, amount, options @ ..]) => expire(key, amount, Unit::Ex, options)?,
        ("PEXPIRE", [key, amount, options @ ..]) => expire(key, amount, Unit::Px, options)?,
        ("EXPIREAT", [key, amount, options @ ..]) => expire(key, amount, Unit::ExAt, options)?,
        ("PEXPIREAT", [key, amount, options @ ..]) => expire(key, amount, Unit::PxAt, options)?,
        ("PERSIST", [key]) => Write::Persist { key: owned(key) },
        ("RENAME" | "RENAMENX", [key, to]) => {
            Write::Rename { key: owned(key), to: owned(to), replace: name == "RENAME" }
        }
        ("COPY", [key, to, options @ ..]) => copy(key, to, selected, options)?,
        ("MOVE", [key, number]) => Write::Move { key: owned(key), database: database(number)? },
        ("FLUSHDB" | "FLUSHALL", options) => flush(name == "FLUSHALL", options)?,
        _ => return Err(Reply::wrong_arity(name)),
    })
}

/// Parses an argument that must be a whole number.
pub fn integer(word: &[u8]) -> Result<i64, Reply> {
    whole_number(word).ok_or_else(Reply::not_an_integer)
}

fn database(word: &[u8]) -> Result<Database, Reply> {
    integer(word)?.try_into().ok().filter(|number| *number < DATABASES).ok_or_else(no_such_database)
}

fn owned<'a, T: From<&'a [u8]>>(word: &'a [u8]) -> T {
    word.into()
}

fn all_owned(words: &[&[u8]]) -> Vec<KeyName> {
    words.iter().map(|word| owned(word)).collect()
}

fn is(word: &[u8], option: &str) -> bool {
    word.eq_ignore_ascii_case(option.as_bytes())
}

/// Finds the meaning of an option.
fn meaning<T, const N: usize>(word: &[u8], options: [(&str, T); N]) -> Option<T> {
    options.into_iter().find(|(option, _)| is(word, option)).map(|(_, meaning)| meaning)
}

/// Takes the argument of an option.
fn operand<'a>(words: &mut std::slice::Iter<'_, &'a [u8]>) -> Result<&'a [u8], Reply> {
    words.next().copied().ok_or_else(Reply::syntax_error)
}

fn comparison(word: &[u8]) -> Option<fn(Box<Word>) -> Condition> {
    meaning(
        word,
        [
            ("IFEQ", Condition::Equal as fn(Box<Word>) -> Condition),
            ("IFNE", Condition::NotEqual),
            ("IFDEQ", Condition::DigestEqual),
            ("IFDNE", Condition::DigestNotEqual),
        ],
    )
}

/// Options that exclude each other. An option may be repeated, and then its last argument counts.
struct Choice<'a, T> {
    option: Option<&'a [u8]>,
    value: T,
}

impl<'a, T> Choice<'a, T> {
    fn new(default: T) -> Self {
        Self { option: None, value: default }
    }

    fn choose(&mut self, option: &'a [u8], value: T) -> Result<(), Reply> {
        if self.option.is_some_and(|earlier| !earlier.eq_ignore_ascii_case(option)) {
            return Err(Reply::syntax_error());
        }
        *self = Self { option: Some(option), value };
        Ok(())
    }
}

/// Parses `EX`, `PX`, `EXAT` or `PXAT`, and takes its argument.
fn new_ttl(option: &[u8], rest: &mut std::slice::Iter<'_, &[u8]>) -> Result<NewTtl, Reply> {
    let units = [("EX", Unit::Ex), ("PX", Unit::Px), ("EXAT", Unit::ExAt), ("PXAT", Unit::PxAt)];
    let unit = meaning(option, units).ok_or_else(Reply::syntax_error)?;
    Ok(whole_number(operand(rest)?).map_or(NewTtl::NotANumber, |amount| NewTtl::Set(Time { amount, unit })))
}

fn set(key: &[u8], value: &[u8], options: &[&[u8]]) -> Result<Write, Reply> {
    let (mut only_if, mut ttl, mut get) =
        (Choice::new(Condition::Always), Choice::new(NewTtl::Remove), false);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if let Some(condition) = meaning(option, [("NX", Condition::Absent), ("XX", Condition::Present)]) {
            only_if.choose(option, condition)?;
        } else if let Some(compare) = comparison(option) {
            only_if.choose(option, compare(Box::new(owned(operand(&mut options)?))))?;
        } else if is(option, "GET") {
            get = true;
        } else if is(option, "KEEPTTL") {
            ttl.choose(option, NewTtl::Keep)?;
        } else {
            ttl.choose(option, new_ttl(option, &mut options)?)?;
        }
    }
    if ttl.value == NewTtl::NotANumber {
        return Err(Reply::not_an_integer());
    }
    Ok(Write::Set { key: owned(key), value: owned(value), only_if: only_if.value, ttl: ttl.value, get })
}

fn get_expire(key: &[u8], options: &[&[u8]]) -> Result<Write, Reply> {
    let mut ttl = Choice::new(NewTtl::Keep);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        let new = if is(option, "PERSIST") { NewTtl::Remove } else { new_ttl(option, &mut options)? };
        ttl.choose(option, new)?;
    }
    Ok(Write::GetExpire { key: owned(key), ttl: ttl.value })
}

fn expire(key: &[u8], amount: &[u8], unit: Unit, options: &[&[u8]]) -> Result<Write, Reply> {
    const OPTIONS: [&str; 4] = ["NX", "XX", "GT", "LT"];
    if let Some(word) = options.iter().find(|word| !OPTIONS.iter().any(|option| is(word, option))) {
        // A long word is not cut, which would disguise a token.
        let shown = if word.len() <= 128 { String::from_utf8_lossy(word) } else { "of that length".into() };
        return Err(Reply::error(format!("Unsupported option {shown}")));
    }
    let [nx, xx, gt, lt] = OPTIONS.map(|option| options.iter().any(|word| is(word, option)));
    if nx && (xx || gt || lt) {
        return Err(Reply::error("NX and XX, GT or LT options at the same time are not compatible"));
    }
    let only_if = match (xx, gt, lt) {
        (_, true, true) => return Err(Reply::error("GT and LT options at the same time are not compatible")),
        (_, true, false) => ExpireIf::Later,
        (true, false, true) => ExpireIf::ExpiringAndEarlier,
        (false, false, true) => ExpireIf::Earlier,
        (true, false, false) => ExpireIf::Expiring,
        (false, false, false) if nx => ExpireIf::Persistent,
        (false, false, false) => ExpireIf::Always,
    };
    Ok(Write::Expire { key: owned(key), time: Time { amount: integer(amount)?, unit }, only_if })
}

fn copy(key: &[u8], to: &[u8], selected: Database, options: &[&[u8]]) -> Result<Write, Reply> {
    let (mut target, mut replace) = (selected, false);
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is(option, "REPLACE") {
            replace = true;
        } else if is(option, "DB") {
            target = database(operand(&mut options)?)?;
        } else {
            return Err(Reply::syntax_error());
        }
    }
    Ok(Write::Copy { key: owned(key), to: owned(to), database: target, replace })
}

fn flush(all: bool, options: &[&[u8]]) -> Result<Write, Reply> {
    match options {
        [] => Ok(Write::Flush { all }),
        [option] if is(option, "SYNC") || is(option, "ASYNC") => Ok(Write::Flush { all }),
        _ => Err(Reply::syntax_error()),
    }
}

fn scan(cursor: &[u8], options: &[&[u8]]) -> Result<Scan, Reply> {
    let cursor = std::str::from_utf8(cursor).ok().and_then(|text| text.parse().ok());
    let cursor = cursor.ok_or_else(|| Reply::error("invalid cursor"))?;
    let mut scan = Scan { cursor, pattern: owned(b"*"), count: DEFAULT_SCAN_COUNT, strings: true };
    let mut options = options.iter();
    while let Some(option) = options.next() {
        let argument = operand(&mut options)?;
        if is(option, "MATCH") {
            scan.pattern = owned(argument);
        } else if is(option, "TYPE") {
            scan.strings = is(argument, "string");
        } else if is(option, "COUNT") && integer(argument)? >= 1 {
            scan.count = integer(argument)?.try_into().unwrap_or(u32::MAX);
        } else {
            return Err(Reply::syntax_error());
        }
    }
    Ok(scan)
}

//! What a comparison with redis-server cannot show: clocks, limits, newer commands, permissions and
//! the stored form. `tests/it/redis/differential/` compares the rest.

use std::collections::BTreeMap;
use std::convert::Infallible;

use super::limits::MAX_LISTED_KEYS;
use super::*;

/// Keys in memory, with clocks that a test moves.
struct Memory {
    entries: BTreeMap<(Database, Bytes), Entry>,
    now: Now,
    steps: usize,
}

impl Lookup for Memory {
    type Error = Infallible;

    fn now(&self) -> Now {
        self.now
    }

    fn get(&mut self, key: Key<'_>) -> Result<Option<Entry>, Infallible> {
        let is_alive =
            |entry: &Entry| entry.deadline.is_none_or(|deadline| deadline.uptime > self.now.uptime);
        Ok(self.entries.get(&owned(key)).cloned().filter(is_alive))
    }

    fn scan(
        &mut self,
        database: Database,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Page, Infallible> {
        let names = self.entries.keys().filter(|key| key.0 == database).map(|(_, name)| name);
        let wanted = names.filter(|name| name.starts_with(prefix) && Some(&name[..]) > after);
        let keys: Vec<Bytes> = wanted.take(limit).cloned().collect();
        Ok(Page { next: keys.get(limit - 1).cloned(), keys })
    }

    fn spend(&mut self, steps: usize) -> Result<(), Infallible> {
        self.steps += steps;
        Ok(())
    }
}

impl Keyspace for Memory {
    fn put(&mut self, key: Key<'_>, value: Value, expiry: Expiry) -> Result<(), Infallible> {
        assert!(value.bytes().len() <= MAX_VALUE_BYTES);
        let deadline = expiry.deadline(self.now, self.get(key)?.and_then(|entry| entry.deadline));
        self.entries.insert(owned(key), Entry { value, deadline });
        Ok(())
    }

    fn remove(&mut self, key: Key<'_>) -> Result<bool, Infallible> {
        let existed = self.get(key)?.is_some();
        self.entries.remove(&owned(key));
        Ok(existed)
    }

    fn flush(&mut self, database: Option<Database>) -> Result<(), Infallible> {
        self.entries.retain(|key, _| database.is_some_and(|database| key.0 != database));
        Ok(())
    }
}

fn owned(key: Key<'_>) -> (Database, Bytes) {
    assert!(key.database < DATABASES && key.name.len() <= MAX_KEY_BYTES);
    (key.database, Bytes::copy_from_slice(key.name))
}

fn parse(line: &str) -> Result<Call, Reply> {
    let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    match find(&words).expect("a known command").parse(0, &words)? {
        Parsed::Call(call) => Ok(call),
        other => panic!("{line}: {other:?}"),
    }
}

fn show(reply: Reply) -> String {
    match reply {
        Reply::Simple(text) => text.into(),
        Reply::Error(text) => text,
        Reply::Integer(number) => number.to_string(),
        Reply::Bulk(bytes) => format!("'{}'", bytes.escape_ascii()),
        Reply::Null => "nil".to_owned(),
        Reply::Array(items) => format!("[{}]", items.into_iter().map(show).collect::<Vec<_>>().join(" ")),
        other => panic!("no command returns {other:?}"),
    }
}

impl Memory {
    fn new() -> Self {
        Self { entries: BTreeMap::new(), now: Now { uptime: 500, unix: 1_700_000_000_250 }, steps: 0 }
    }

    fn pass(&mut self, uptime: u64, unix: u64) {
        self.now = Now { uptime: self.now.uptime + uptime, unix: self.now.unix + unix };
    }

    fn say(&mut self, line: &str) -> String {
        show(parse(line).map_or_else(|error| error, |call| execute(self, &call).unwrap()))
    }

    #[track_caller]
    fn check(&mut self, exchanges: &[(&str, &str)]) {
        for (line, expected) in exchanges {
            assert_eq!(self.say(line), *expected, "{line:.100}");
        }
    }
}

#[test]
fn a_ttl_runs_on_the_uptime() {
    let mut keys = Memory::new();
    keys.check(&[
        ("SET a 1 EX 10", "OK"),
        ("PEXPIRETIME a", "1700000010250"),
        ("TIME", "['1700000000' '250000']"),
    ]);
    keys.pass(2_500, 60_000);
    keys.check(&[("INCR a", "2"), ("RENAME a b", "OK"), ("PTTL b", "7500"), ("TTL b", "8")]);
    keys.check(&[("PEXPIRE b 7500 GT", "0"), ("PEXPIRE b 7500 LT", "0"), ("PEXPIRE b 7499 XX LT", "1")]);
    keys.pass(7_499, 0);
    keys.check(&[("TTL b", "-2"), ("INCR b", "1"), ("TTL b", "-1")]);
}

#[test]
fn an_absolute_deadline_is_returned_as_given_until_an_outage_moves_it() {
    let mut keys = Memory::new();
    keys.check(&[("SET a 1 PXAT 1700000100000", "OK"), ("PTTL a", "99750"), ("COPY a b", "1")]);
    keys.pass(1_000, 1_007);
    keys.check(&[("PEXPIRETIME b", "1700000100000"), ("EXPIREAT a 1700000100 LT", "0")]);
    keys.pass(0, 30_000);
    keys.check(&[("PEXPIRETIME a", "1700000130007"), ("EXPIRETIME a", "1700000130")]);
    keys.check(&[("PEXPIREAT a 9223372036854775807", "1"), ("PEXPIRETIME a", "9223372036854775807")]);
    keys.check(&[("GETEX a EXAT 1700000031", "'1'"), ("EXISTS a", "0")]);
}

/// Redis 7.0 lacks these commands and options.
#[test]
fn values_and_digests_are_conditions() {
    Memory::new().check(&[
        ("SET a 1 IFEQ 1", "nil"),
        ("SET a 1 IFNE 1", "OK"),
        ("INCR a", "2"),
        ("SET a 3 IFNE 2 GET", "'2'"),
        ("SET a 3 IFEQ 2 GET EX 5", "'2'"),
        ("SET a 4 IFEQ 3 NX", "ERR syntax error"),
        ("DELIFEQ a 2", "0"),
        ("DELEX a IFNE 3", "0"),
        ("DELEX a ifeq 3", "1"),
        ("DELEX a IFNE 3", "0"),
        ("DIGEST a", "nil"),
        ("SET a ", "OK"),
        ("DIGEST a", "'2d06800538d394c2'"),
        ("SET a x IFDNE 2d06800538d394c2", "nil"),
        ("DELEX a IFDEQ 2D06800538D394C2", "1"),
        ("DELEX a", "0"),
        ("DELEX a IFEQ", "ERR wrong number of arguments for 'delex' command"),
        ("DELEX a IF 3", "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
    ]);
}

/// On other processors, Redis has other digits.
#[test]
fn floats_have_the_digits_of_redis_on_x86() {
    let (invalid, infinite) =
        ("ERR value is not a valid float", "ERR increment would produce NaN or Infinity");
    for (value, by, expected) in [
        ("0.1", "0.2", "'0.3'"),
        ("10.5", "0.1", "'10.6'"),
        ("1000", "0.1", "'1000.09999999999999998'"),
        ("5.0e3", "2.0E+2", "'5200'"),
        ("-.5", "+5.", "'4.5'"),
        ("0x1.8p1", "0", "'3'"),
        ("0", "-1e-18", "'0'"),
        ("18446744073709551616", "1", "'18446744073709551616'"),
        ("18446744073709551616", "3", "'18446744073709551620'"),
        ("1", "0e99999999999999999999", "'1'"),
        ("1e4932", "1e4932", infinite),
        ("1", "-Inf", infinite),
        ("1", "1e4933", invalid),
        ("1", "1e-4952", invalid),
        ("1", "1e99999999999999999999", invalid),
        ("1_0", "1", invalid),
        ("1", "nan", invalid),
        ("1", ".", invalid),
        ("", "1", invalid),
    ] {
        Memory::new().check(&[(&format!("SET a {value}"), "OK"), (&format!("INCRBYFLOAT a {by}"), expected)]);
    }
}

#[test]
fn a_key_above_the_limit_is_absent_and_cannot_be_created() {
    let mut keys = Memory::new();
    let long = "k".repeat(MAX_KEY_BYTES + 1);
    let refused = "ERR the key has 1025 bytes, and may have at most 1024";
    keys.check(&[(&format!("SET {} 1", &long[1..]), "OK"), ("SET a 1", "OK")]);
    for (line, expected) in [
        ("MGET # a", "[nil '1']"),
        ("EXISTS # a", "1"),
        ("DEL #", "0"),
        ("GETDEL #", "nil"),
        ("EXPIRE # 0", "0"),
        ("MOVE # 1", "0"),
        ("RENAME # a", "ERR no such key"),
        ("RENAME a #", refused),
        ("MSET a 2 # 2", refused),
        ("INCR #", refused),
        ("GET a", "'1'"),
    ] {
        keys.check(&[(&line.replace('#', &long), expected)]);
    }
}

#[test]
fn values_and_replies_have_limits() {
    let too_long =
        "ERR string exceeds maximum allowed size: the value has 1048577 bytes, and may have at most 1048576";
    let mut keys = Memory::new();
    keys.check(&[
        ("SETRANGE a 1048575 x", "1048576"),
        ("APPEND a x", too_long),
        ("SETRANGE b 1048576 x", too_long),
        (&format!("SET b {}", "x".repeat(MAX_VALUE_BYTES + 1)), too_long),
        ("EXISTS b", "0"),
        ("GETRANGE a -2 9223372036854775807", "'\\x00x'"),
        ("MGET a a a a a", "ERR the values have more than 4194304 bytes; ask for fewer keys at a time"),
        (
            &format!("DEL{}", " a".repeat(MAX_KEYS + 1)),
            "ERR a command takes at most 10000 keys; send several commands",
        ),
        (&format!("DEL{}", " a".repeat(MAX_KEYS)), "1"),
    ]);
}

#[test]
fn a_call_that_no_parser_made_is_checked_too() {
    let key = || KeyName::from(&b"a"[..]);
    for (database, action) in [
        (DATABASES, Action::Read(Read::Get { key: key() })),
        (DATABASES, Action::Write(Write::Increase { key: key(), by: 1 })),
        (0, Action::Write(Write::Move { key: key(), database: DATABASES })),
        (0, Action::Write(Write::SetRange { key: key(), offset: u64::MAX, value: Word("a".into()) })),
    ] {
        let call = Call { database, action };
        assert!(matches!(execute(&mut Memory::new(), &call), Ok(Reply::Error(_))), "{call:?}");
    }
}

#[test]
fn listing_in_one_call_has_a_limit() {
    let mut keys = Memory::new();
    keys.check(&[("RANDOMKEY", "nil"), ("SET a 1", "OK"), ("RANDOMKEY", "'a'"), ("FLUSHDB", "OK")]);
    let pairs: String = (0..MAX_LISTED_KEYS).map(|number| format!(" k{number} 1")).collect();
    keys.check(&[(&format!("MSET{pairs}"), "OK"), ("DBSIZE", "10000"), ("SET other 1", "OK")]);
    assert!(keys.say("KEYS *").starts_with("ERR a transaction or script lists at most 10000 keys"));
    keys.check(&[(
        "KEYS k?999",
        "['k1999' 'k2999' 'k3999' 'k4999' 'k5999' 'k6999' 'k7999' 'k8999' 'k9999']",
    )]);
    keys.check(&[("SCAN 0 MATCH o* COUNT 1", "['0' ['other']]"), ("SCAN 0 TYPE list", "['0' []]")]);
}

#[test]
fn a_costly_pattern_ends_pages_early_and_skips_no_key() {
    let mut keys = Memory::new();
    for number in 0..20 {
        keys.say(&format!("SET {}b{number} 1", "a".repeat(1_000)));
    }
    let pattern = Word(format!("*{}b*", "a".repeat(500)).into());
    let scan = Scan { cursor: 0, pattern, count: 1_000, strings: true };
    let (mut sizes, mut after) = (Vec::new(), None);
    while sizes.is_empty() || after.is_some() {
        let page = scan_page(&mut keys, 0, &scan, after.as_deref()).unwrap();
        sizes.push(page.keys.len());
        after = page.next;
    }
    assert_eq!(sizes, [9, 9, 2]);
    assert!(keys.steps > 20 * 500 * 500, "{}", keys.steps);
}

#[test]
fn a_call_names_the_keys_that_it_uses() {
    for (line, expected) in [
        ("MGET a b", "read 0:a, read 0:b"),
        ("MSET a 1 b 2", "write 0:a, write 0:b"),
        ("COPY a b DB 3", "read 0:a, write 3:b"),
        ("MOVE a 3", "write 0:a, write 3:a"),
        ("RENAME a b", "write 0:a, write 0:b"),
        ("GETEX a", "write 0:a"),
        ("SCAN 0 MATCH app:?*", "read 0:app:*"),
        ("DBSIZE", "read 0:*"),
        ("TIME", ""),
    ] {
        let mut accesses = Vec::new();
        parse(line).unwrap().visit_accesses(|Access { database, target, writes }| {
            let keys = match target {
                Target::Key(key) => key.escape_ascii().to_string(),
                Target::Prefix(prefix) => format!("{}*", prefix.escape_ascii()),
            };
            accesses.push(format!("{} {database}:{keys}", if writes { "write" } else { "read" }));
        });
        assert_eq!(accesses.join(", "), expected, "{line}");
    }
}

#[test]
fn every_command_on_keys_has_a_parser() {
    for spec in COMMANDS.iter().filter(|spec| !spec.has("noscript")) {
        let words = vec![b"1".as_slice(); spec.arity.unsigned_abs() as usize];
        assert!(spec.parse(0, &words).is_ok_and(|parsed| parsed != Parsed::Other), "{}", spec.name);
    }
}

#[test]
fn other_types_are_refused_with_the_reason() {
    let error = Reply::error("HSET is not supported: all keys are strings, and there are no hashes");
    assert_eq!(find(&[b"hset"]), Err(Rejected::Unsupported(error)));
    assert_eq!(find(&[b""]), Err(Rejected::Unknown));
}

#[test]
fn json_shows_text_as_text_and_other_bytes_as_base64() {
    let action =
        Action::Write(Write::Append { key: "ä".as_bytes().into(), value: Word(vec![0x80, 0xff, 0].into()) });
    let json = r#"{"write":{"append":{"key":"ä","value":{"base64":"gP8A"}}}}"#;
    assert_eq!(serde_json::to_string(&action).unwrap(), json);
    assert_eq!(serde_json::from_str::<Action>(json).unwrap(), action);
    assert!(serde_json::from_str::<Action>(&json.replace("gP8A", "?")).is_err());
}

/// Logs contain these bytes: the database, 0 for a read or 1 for a write, the variant, and its fields.
#[test]
fn calls_keep_their_stored_form() {
    for (line, expected) in [
        ("GET k", &b"\0\0\x00\x01k"[..]),
        ("MGET k", b"\0\0\x01\x01\x01k"),
        ("GETRANGE k 1 -1", b"\0\0\x02\x01k\x02\x01"),
        ("STRLEN k", b"\0\0\x03\x01k"),
        ("DIGEST k", b"\0\0\x04\x01k"),
        ("EXISTS k", b"\0\0\x05\x01\x01k"),
        ("TYPE k", b"\0\0\x06\x01k"),
        ("PEXPIRETIME k", b"\0\0\x07\x01k\x03"),
        ("KEYS k", b"\0\0\x08\x01k"),
        ("SCAN 0", b"\0\0\x09\0\x01*\x0a\x01"),
        ("RANDOMKEY", b"\0\0\x0a"),
        ("DBSIZE", b"\0\0\x0b"),
        ("TIME", b"\0\0\x0c"),
        ("INCR k", b"\0\x01\x00\x01k\x02"),
        ("INCRBYFLOAT k 1", b"\0\x01\x01\x01k\x011"),
        ("SET k v NX EXAT 2 GET", b"\0\x01\x02\x01k\x01v\x01\x02\x04\x02\x01"),
        ("PSETEX k 2 v", b"\0\x01\x03\x01k\x01v\x04\x01"),
        ("MSETNX k v", b"\0\x01\x04\x01\x01k\x01v\x01"),
        ("SETRANGE k 2 v", b"\0\x01\x05\x01k\x02\x01v"),
        ("APPEND k v", b"\0\x01\x06\x01k\x01v"),
        ("GETDEL k", b"\0\x01\x07\x01k"),
        ("GETEX k PERSIST", b"\0\x01\x08\x01k\x01"),
        ("DEL k", b"\0\x01\x09\x01\x01k"),
        ("DELEX k IFDNE v", b"\0\x01\x0a\x01k\x06\x01v"),
        ("EXPIRE k 2 XX LT", b"\0\x01\x0b\x01k\x04\x00\x05"),
        ("PERSIST k", b"\0\x01\x0c\x01k"),
        ("RENAME k v", b"\0\x01\x0d\x01k\x01v\x01"),
        ("COPY k v DB 2", b"\0\x01\x0e\x01k\x01v\x02\x00"),
        ("MOVE k 2", b"\0\x01\x0f\x01k\x02"),
        ("FLUSHALL", b"\0\x01\x10\x01"),
    ] {
        let stored =
            bincode::serde::encode_to_vec(parse(line).unwrap(), bincode::config::standard()).unwrap();
        assert_eq!(stored, expected, "{line}");
    }
}

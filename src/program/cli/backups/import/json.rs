//! Reads the output of `quorate export` or `kv list --values --json`, of `consul kv export`, or of `etcdctl get --prefix -w json`.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{BufRead, BufReader};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate_services::records::{HEADER, Record, Trailer};
use quorate_text::{Line, Reader};
use serde::de::{DeserializeSeed, Error as _, IgnoredAny, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::Value;

use super::spool::Spool;
use super::text::MAX_KEY_BYTES;

/// Reads JSON Lines. Those of an export must be complete, but a person may write keys alone.
pub(super) fn lines(input: impl BufRead, spool: &mut Spool) -> Result<(), String> {
    // The number of keys since the first line of an export.
    let mut in_export = None;
    let mut input = Reader::new(input);
    for number in 1_u64.. {
        let wrong = |cause: &str| format!("line {number}: {cause}");
        let line = match input.line(MAX_KEY_BYTES).map_err(|error| error.to_string())? {
            None => break,
            Some(Line::Text(line)) => line,
            Some(Line::TooLong(_)) => return Err(wrong("it is longer than 8 MiB")),
        };
        match serde_json::from_str::<Record>(&line) {
            Ok(record) => {
                in_export = in_export.map(|keys| keys + 1);
                if spool.wants(record.name().bytes()) {
                    let record = spool.mark_if_shared(record);
                    spool.push(&record)?;
                }
            }
            Err(_) if line.trim().is_empty() => {}
            Err(error) if let Some((kind, name)) = key_in(&line) => {
                in_export = in_export.map(|keys| keys + 1);
                spool.unused_bytes.set(0);
                // A name in base64 may have any prefix.
                if name.as_str().is_none_or(|name| spool.wants(name.as_bytes())) {
                    spool.add(kind, Err(wrong(&without_position(&error))))?;
                }
            }
            Err(error) => match (serde_json::from_str(&line), header(&line), in_export.take()) {
                (Ok(Trailer::End(summary)), _, Some(keys)) if summary.keys == keys => {}
                (Ok(Trailer::End(summary)), _, keys) => {
                    let found = keys
                        .map_or("its first line is missing".to_owned(), |keys| format!("{keys} are there"));
                    let hint = "If you have edited it, delete its first and its last line";
                    return Err(wrong(&format!("the export had {} keys, but {found}. {hint}", summary.keys)));
                }
                (Ok(Trailer::Error(cause)), ..) => {
                    return Err(wrong(&format!("the export has failed: {cause}")));
                }
                (_, Some(true), None) => {
                    in_export = Some(0_u64);
                    spool.begin_export();
                }
                (_, Some(true), Some(_)) => return Err(wrong("the export before this line was cut off")),
                (_, Some(false), _) => {
                    return Err(wrong("a newer version of Quorate has written this export"));
                }
                (_, None, Some(_)) if error.is_eof() => return Err(wrong("the export was cut off")),
                (_, None, _) => {
                    let cause = serde_json::from_str::<Value>(&line).err().unwrap_or(error);
                    return Err(wrong(&without_position(&cause)));
                }
            },
        }
    }
    in_export.map_or(Ok(()), |keys| Err(format!("the export was cut off after {keys} keys")))
}

/// The type and the name of the key in a line that has the right fields, each of the right JSON type.
fn key_in(line: &str) -> Option<(&'static str, Value)> {
    let line: Value = serde_json::from_str(line).ok()?;
    let kind = ["key", "counter", "register", "redis"].into_iter().find(|kind| line.get(kind).is_some())?;
    let is_bytes = |value: &Value| {
        value.is_string() || value["base64"].as_str().is_some_and(|text| BASE64_STANDARD.decode(text).is_ok())
    };
    let fits = line.as_object()?.iter().all(|(field, value)| match (field.as_str(), kind) {
        ("value", "counter") => value.is_number(),
        ("value", "key") if value.is_number() => true,
        ("ttl_ms" | "as_of_ms" | "mod_revision" | "lease", _) | ("database", "redis") => {
            value.is_number() || value.is_null()
        }
        (field, _) => ["value", kind].contains(&field) && is_bytes(value),
    });
    (fits && line.get("value").is_some()).then(|| (kind, line[kind].clone()))
}

/// Whether the first line of an export has the known format; `None` for any other line.
fn header(line: &str) -> Option<bool> {
    let line: Value =
        serde_json::from_str(line).ok().filter(|line: &Value| line.get("quorate_export").is_some())?;
    Some(serde_json::from_str::<Value>(HEADER).is_ok_and(|known| known == line))
}

fn without_position(error: &serde_json::Error) -> String {
    let text = error.to_string();
    text.rsplit_once(" at line ").map_or(&*text, |(cause, _)| cause).to_owned()
}

pub(super) fn consul(input: impl BufRead, spool: &mut Spool) -> Result<(), String> {
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(input));
    Pairs { spool, is_etcd: false }
        .deserialize(&mut json)
        .and_then(|()| json.end())
        .map_err(|error| error.to_string())
}

pub(super) fn etcd(input: impl BufRead, spool: &mut Spool) -> Result<(), String> {
    let mut json = serde_json::Deserializer::from_reader(BufReader::new(input));
    json.deserialize_map(Range(spool)).and_then(|()| json.end()).map_err(|error| error.to_string())
}

/// A key of Consul or etcd. The value is in base64, and so is etcd's key.
#[derive(Deserialize)]
struct Pair {
    key: String,
    value: Option<String>,
    /// Consul always writes this field, and etcd never.
    flags: Option<u64>,
    /// A number, or a text with `--hex`.
    lease: Option<Value>,
    #[serde(flatten)]
    other_fields: BTreeMap<String, IgnoredAny>,
}

/// A list of [`Pair`]s, which are added to the spool one by one.
struct Pairs<'a> {
    spool: &'a mut Spool,
    is_etcd: bool,
}

impl Pairs<'_> {
    fn add(&mut self, pair: Pair) -> Result<(), String> {
        let may_have_other_value = pair.value.is_none() && !pair.other_fields.is_empty();
        // Plain values such as `8080` are valid base64 too.
        if !self.is_etcd && (pair.flags.is_none() || may_have_other_value) {
            return Err(
                "this is not the output of `consul kv export`, which has `flags` and values in base64. \
                        For plain values, use CSV, or lines such as {\"key\":\"port\",\"value\":\"8080\"}"
                    .to_owned(),
            );
        }
        let decode = |text: &str, what| {
            BASE64_STANDARD.decode(text).map_err(|_| format!("the {what} is not in base64"))
        };
        let name = if self.is_etcd { decode(&pair.key, "key")? } else { pair.key.into_bytes() };
        if !self.spool.wants(&name) {
            return Ok(());
        }
        let named = |cause: String| format!("the key \"{:.80}\": {cause}", name.escape_ascii().to_string());
        if pair.lease.is_some_and(|lease| lease != 0 && lease != "0") {
            return self
                .spool
                .skip("keys that belong to a lease", &named("it belongs to a lease".to_owned()));
        }
        if pair.flags.is_some_and(|flags| flags != 0) {
            self.spool
                .skip("the flags of Consul's keys", &named("Quorate cannot store its flags".to_owned()))?;
        }
        let value = decode(&pair.value.unwrap_or_default(), "value").map_err(named)?;
        let text = str::from_utf8(&name).map_err(|_| "a name must be UTF-8".to_owned());
        let record = text.and_then(|text| Record::untyped(text.to_owned(), value.into(), None));
        self.spool.add("register", record.map_err(named))
    }
}

impl<'de> DeserializeSeed<'de> for Pairs<'_> {
    type Value = ();

    fn deserialize<D: Deserializer<'de>>(self, deserializer: D) -> Result<(), D::Error> {
        deserializer.deserialize_seq(self)
    }
}

impl<'de> Visitor<'de> for Pairs<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of objects with `key` and `value`")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut pairs: A) -> Result<(), A::Error> {
        let mut has_value = false;
        let writer = if self.is_etcd { "etcdctl get -w json" } else { "consul kv export" };
        let unlike = |error: A::Error| {
            A::Error::custom(format!("this is not a list as `{writer}` writes it: {error}"))
        };
        while let Some(pair) = pairs.next_element::<Pair>().map_err(unlike)? {
            has_value |= pair.value.is_some();
            self.add(pair).map_err(A::Error::custom)?;
        }
        // Etcd also omits a value that is empty, so only the lack of all values is suspect.
        if self.is_etcd && self.spool.keys > 0 && !has_value && !self.spool.skips_invalid {
            return Err(A::Error::custom(
                "no key has a value; run etcdctl without --keys-only. If all values are empty, add --skip-invalid",
            ));
        }
        Ok(())
    }
}

/// etcd's answer to a request for a range of keys.
struct Range<'a>(&'a mut Spool);

impl<'de> Visitor<'de> for Range<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the output of `etcdctl get --prefix -w json`")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut fields: A) -> Result<(), A::Error> {
        let mut has_keys = false;
        // Etcd leaves out `kvs` only for an empty range.
        let mut looks_empty = true;
        while let Some(field) = fields.next_key::<String>()? {
            match field.as_str() {
                "kvs" => {
                    fields.next_value_seed(Pairs { spool: self.0, is_etcd: true })?;
                    has_keys = true;
                }
                "more" if fields.next_value()? => {
                    return Err(A::Error::custom("etcd has more keys; run etcdctl without --limit"));
                }
                "more" => {}
                "count" => looks_empty &= fields.next_value::<Value>()? == 0,
                other => {
                    fields.next_value::<IgnoredAny>()?;
                    looks_empty &= other == "header";
                }
            }
        }
        match has_keys || looks_empty {
            true => Ok(()),
            false => {
                Err(A::Error::custom("it lacks `kvs`, so it is not the output of `etcdctl get -w json`"))
            }
        }
    }
}

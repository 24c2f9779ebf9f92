//! What each format gives, and which input is refused.

use quorate_services::records::{Name, Record};
use serde_json::{Value, json};

use super::*;

/// The keys as JSON, and what was left out.
fn read(input: impl AsRef<[u8]>, prefix: &str) -> Result<(Value, Value), String> {
    let mut spool = Spool::new(prefix.to_owned(), false).unwrap();
    read_text(input.as_ref(), &mut spool)?;
    let left_out = json!(spool.left_out);
    let records = spool.into_batches().unwrap().take().unwrap().unwrap_or_default();
    Ok((records.iter().map(with_kind).collect(), left_out))
}

/// The line of a key, with the kind that it gets.
fn with_kind(record: &Record) -> Value {
    let kind = if matches!(record.name(), Name::Counter(_)) { "counter" } else { "register" };
    json!(record).to_string().replacen(r#"{"key":"#, &format!(r#"{{"{kind}":"#), 1).parse().unwrap()
}

fn refused(input: impl AsRef<[u8]>, cause: &str) {
    let error = read(input, "").unwrap_err();
    assert!(error.contains(cause), "{error}");
}

#[test]
fn an_export_must_be_complete() {
    let lines = [
        r#"{"quorate_export":1}"#,
        r#"{"counter":"a","value":1}"#,
        r#"{"redis":"b","database":2,"value":{"base64":"/w=="},"ttl_ms":5}"#,
        r#"{"end":{"keys":2}}"#,
    ];
    let whole = lines.join("\n");
    assert_eq!(read(&whole, "").unwrap().0.to_string(), format!("[{},{}]", lines[1], lines[2]));
    assert_eq!(read(&whole, "b").unwrap().1, json!({"keys without the prefix": 1}));
    assert_eq!(read(lines[1..3].join("\r\n"), ""), read(&whole, ""));
    for length in 0..whole.len() {
        assert!(read(&whole[..length], "").is_err(), "{}", &whole[..length]);
    }
    refused(lines[1..].join("\n"), "line 3");
    refused([lines[0], lines[1], lines[3]].join("\n"), "line 3");
    refused([lines[0], &whole].join("\n"), "cut off");
    refused(r#"{"quorate_export":2}"#, "newer");
}

#[test]
fn a_key_that_no_cluster_can_store_names_its_line() {
    let large = json!({"register": "a", "value": "x".repeat((1 << 20) + 1)}).to_string();
    for bad in [
        r#"{"counter":"a","value":"1"}"#,
        r#"{"register":"a","value":1}"#,
        r#"{"register":"","value":""}"#,
        r#"{"counter":"a","value":1,"ttl_ms":0}"#,
        r#"{"counter":"a","value":1,"ttl":5}"#,
        r#"{"counter":"a","database":1,"value":1}"#,
        r#"{"redis":"a","database":16,"value":""}"#,
        &large,
    ] {
        refused(format!("{{\"counter\":\"a\",\"value\":1}}\n\n{bad}"), "line 3: ");
    }
    refused(format!("{{\"register\":\"{}", "x".repeat(9 << 20)), "8 MiB");
}

#[test]
fn a_sheet_means_the_same_however_it_was_saved() {
    let keys = json!([
        {"counter": "a", "value": 12},
        {"register": "b", "value": "007", "ttl_ms": 90_000},
        {"register": "c", "value": "12", "ttl_ms": 120_000},
        {"register": "grün", "value": ""},
    ]);
    let sheet = "Name,Value,type,TTL\na,12,,\nb,007,,90\n,,,\nc,12,Register,2m\ngrün,";
    let utf16 = Vec::from_iter(
        format!("\u{feff}{}", sheet.replace(',', "\t")).encode_utf16().flat_map(u16::to_le_bytes),
    );
    let texts = [
        sheet.to_owned(),
        format!("\u{feff}{}\r\n", sheet.replace('\n', "\r\n")),
        sheet.replace('\n', "\r"),
        format!("sep=;\n{}", sheet.replace(',', ";")),
        sheet.replace(',', ", "),
    ];
    for input in texts.map(String::into_bytes).into_iter().chain([utf16]) {
        assert_eq!(read(&input, ""), Ok((keys.clone(), json!({}))), "{}", input.escape_ascii());
    }
    let (keys, _) = read("note;value;name\n;\" x;\ny\";a\n", "").unwrap();
    assert_eq!(keys, json!([{"register": "a", "value": " x;\ny"}]));
    for sheet in ["name,value,lifetime\nk,v,60", "name,value,note\nk,1,000"] {
        refused(sheet, "line 2");
    }
}

#[test]
fn a_row_that_could_be_misread_names_its_line() {
    for row in ["b,1,5,,x", "b", "b,\"open\nc,1", "b,1.5,counter", "b,1,list", "b,1,,soon", "b,1,,0", ",1"] {
        refused(format!("name,value,type,ttl\r\na,\"two\r\nlines\"\r\n\r\n{row}\r\n"), "line 5: ");
    }
    refused("a,1\n", "first row");
    refused(b"name,value\ngr\xfcn,1\n", "line 2");
}

#[test]
fn consul_and_etcd_give_keys_as_kv_set_would() {
    let keys = json!([{"counter": "a/b", "value": 12}, {"register": "a/", "value": ""}]);
    let consul = r#"[{"key":"a/b","flags":0,"value":"MTI="},{"key":"a/","flags":0,"value":""}]"#;
    assert_eq!(read(consul, ""), Ok((keys.clone(), json!({}))));
    let etcd = r#"{"header":{"revision":4},"kvs":[{"key":"YS9i","version":1,"value":"MTI="},{"key":"YS8="}],"count":2}"#;
    assert_eq!(read(etcd, ""), Ok((keys, json!({}))));
    for text in [consul, etcd] {
        refused(&text[..text.len() - 1], "line 1");
    }
    refused(r#"{"header":{},"kvs":[],"more":true}"#, "--limit");
    refused(r#"{"header":{},"kvs":[{"key":"/w=="}]}"#, "UTF-8");
}

#[test]
fn json_that_only_resembles_that_of_consul_is_refused() {
    refused(r#"[{"key":"port","value":"8080"}]"#, "consul kv export");
    refused(r#"[{"key":"port","flags":0,"val":"8080"}]"#, "consul kv export");
    refused(r#"[["port","8080",0,0]]"#, "sequence");
}

#[test]
fn json_without_the_keys_of_etcd_is_refused_unless_the_range_is_empty() {
    for text in [r#"{"count":2,"items":[]}"#, r#"{"header":"x","rows":[1]}"#, r#"{"header":{},"count":5}"#] {
        refused(text, "`kvs`");
    }
    for text in [r#"{"header":{"revision":4}}"#, r#"{"header":{},"count":0}"#] {
        assert_eq!(read(text, ""), Ok((json!([]), json!({}))));
    }
}

#[test]
fn invalid_keys_can_be_skipped_but_broken_input_cannot() {
    let skipping = |input: &str| {
        let mut spool = Spool::new(String::new(), true).unwrap();
        read_text(input.as_bytes(), &mut spool).map(|()| json!([spool.types, spool.left_out]))
    };
    let export = [
        r#"{"quorate_export":1}"#,
        r#"{"register":"","value":"x"}"#,
        r#"{"register":"a","value":"x"}"#,
        r#"{"end":{"keys":2}}"#,
    ];
    for input in [
        &export.join("\n"),
        "name,value\n,x\na,\"x\"",
        r#"[{"key":"","flags":0},{"key":"a","flags":0}]"#,
        r#"{"kvs":[{"key":"/w=="},{"key":"YS8="}]}"#,
    ] {
        assert_eq!(skipping(input), Ok(json!([{"register": 1}, {"invalid keys of the type register": 1}])));
        assert!(skipping(&input[..input.len() - 1]).is_err(), "{input}");
        refused(input, "--skip-invalid");
    }
}

#[test]
fn a_zero_byte_is_refused() {
    refused("sep=\0\n", "line 1 is not valid UTF-8");
    refused("name,value\nb,\0\nc,1", "line 2 is not valid UTF-8");
}

#[test]
fn an_error_names_what_surrounds_or_breaks_json() {
    let key = r#"{"counter":"a","value":1}"#;
    refused(format!("```json\n{key}\n```"), "```json");
    refused(format!("[{key}]"), "consul kv export");
    refused(r#"{"end":{"keys":1},}"#, "trailing comma");
}

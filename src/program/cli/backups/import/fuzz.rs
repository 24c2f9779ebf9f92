//! The fuzz target for the files that `quorate import` reads.

use super::read_text;
use super::spool::Spool;

/// Returns whether `input` can be imported. If so, all its keys must come back from the spool.
pub fn run(input: &[u8]) -> bool {
    let mut spool = Spool::new(String::new(), false).expect("a temporary file");
    if read_text(input, &mut spool).is_err() {
        return false;
    }
    let (keys, mut batches) = (spool.keys, spool.into_batches().expect("a temporary file"));
    let batches = std::iter::from_fn(|| batches.take().expect("keys that were checked"));
    assert_eq!(batches.flatten().count() as u64, keys);
    true
}

/// Returns a valid input of each format.
pub fn samples() -> Vec<Vec<u8>> {
    let export = r#"{"quorate_export":1}
{"counter":"a","value":1}
{"register":"b","value":"c","ttl_ms":5}
{"redis":{"base64":"/w=="},"database":2,"value":{"base64":"/w=="}}
{"end":{"keys":3}}"#;
    let consul = r#"[{"key":"a","flags":0,"value":"MQ=="}]"#;
    let etcd = r#"{"header":{},"kvs":[{"key":"YQ==","value":"MQ==","lease":0}],"more":false,"count":1}"#;
    let sheet = "\u{feff}sep=;\r\nname;value;type;ttl\r\na;1;counter;5m\r\nb;\"c\"\"\n\";;7\r\n";
    [export, consul, etcd, sheet].map(Vec::from).into()
}

#[test]
fn the_samples_are_accepted() {
    samples().iter().for_each(|sample| assert!(run(sample), "{}", sample.escape_ascii()));
}

//! The fuzz target for the manifests, records and names in a destination.

use serde_json::{Value, json};

use crate::format::{self, Contents};
use crate::{Credentials, Listing, Location, Stored, Takeover};

/// Returns whether the lines of `input` have a newest backup. Each is a manifest or a record in JSON,
/// without its checksum.
pub fn run(input: &[u8]) -> bool {
    let _ = format::decode::<Contents>(input);
    let location = Location::open("/backups", &Credentials::default()).expect("a path");
    let mut listing = Listing::default();
    for line in String::from_utf8_lossy(input).lines() {
        let _ = format::parse_name(line);
        let Ok(object) = serde_json::from_str::<Value>(line) else { continue };
        let file = format::encode(&object).expect("JSON");
        if let Some(contents) = format::decode::<Contents>(file.as_bytes()) {
            let backup = Stored { location: location.child(&format::name(&contents.manifest)), contents };
            let _ = (backup.describe(), backup.entry());
            listing.add(backup);
        } else if let Some(takeover) = format::decode::<Takeover>(file.as_bytes()) {
            let id = takeover.successor.cluster_id.clone();
            listing.line_mut(&id).takeover = Some(takeover);
        }
    }
    for line in listing.lines() {
        let _ = (line.spans(), line.bytes(), line.start(), listing.descendants(line.cluster_id()));
    }
    listing.lineage().and_then(|lineage| lineage.newest()).is_ok()
}

/// Returns a valid input.
pub fn sample() -> Vec<u8> {
    let at = |cluster: &str, revision: u64| json!({"cluster_id": cluster.repeat(12), "revision": revision});
    let ancestry = json!({"parent": at("a", 2), "copy_of": null});
    let manifest = |cluster: &str, revision: u64, ancestry: &Value| {
        json!({
            "format": 1, "cluster_id": cluster.repeat(12), "revision": revision, "state_hash": "ff",
            "services": {"counter": 1}, "time_ms": 4, "run": 5, "ancestry": ancestry,
            "blocks": [{"bytes": 4, "checksum": "ff"}, {"bytes": 4, "checksum": "ff"}],
        })
    };
    let takeover = json!({
        "successor": at("b", 9), "ancestry": ancestry, "replaces": at("a", 2), "at": null, "keeps_tokens": true,
    });
    let lines = [manifest("a", 2, &Value::Null), takeover, manifest("b", 10, &ancestry)];
    let name = "20261229T033940.204Z-f797852e8053-1";
    format!("{}\n{name}", lines.map(|line| line.to_string()).join("\n")).into_bytes()
}

#[test]
fn the_sample_is_accepted() {
    assert!(run(&sample()));
}

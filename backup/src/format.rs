//! The names and the bytes of a backup's objects.

use chrono::{DateTime, NaiveDateTime};
use quorate_api::backup::Manifest;
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

/// The version of the format that this build writes.
pub const FORMAT: u32 = 1;
pub(crate) const MANIFEST: &str = "manifest.json";
/// The size of a block before compression. It bounds the memory that a backup needs.
pub(crate) const BLOCK_BYTES: usize = 8 << 20;
/// The largest compressed block: data that cannot be compressed grows a little.
pub(crate) const MAX_STORED_BLOCK_BYTES: u64 = 9 << 20;
/// The largest manifest. It can list the blocks of more than 1 TiB.
pub(crate) const MAX_MANIFEST_BYTES: u64 = 16 << 20;
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

/// The content of the manifest's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Contents {
    #[serde(flatten)]
    pub(crate) manifest: Manifest,
    pub(crate) blocks: Vec<Block>,
}

/// The size and the checksum of a compressed block.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Block {
    pub(crate) bytes: u64,
    checksum: String,
}

impl Block {
    pub(crate) const EXTENSION: &str = "zst";

    pub(crate) fn of(compressed: &[u8]) -> Self {
        Self { bytes: compressed.len() as u64, checksum: checksum(compressed) }
    }

    pub(crate) fn name(number: usize) -> String {
        format!("{number:06}.{}", Self::EXTENSION)
    }
}

impl Contents {
    /// Writes JSON whose first line has the checksum of all other lines.
    pub(crate) fn encode(&self) -> serde_json::Result<String> {
        let json = serde_json::to_string_pretty(self)? + "\n";
        let rest = json.trim_start_matches("{\n");
        Ok(format!("{}\n{rest}", first_line(rest)))
    }

    /// Returns `None` if any byte is damaged. Ignores fields that later builds have added.
    pub(crate) fn decode(bytes: &[u8]) -> Option<Self> {
        let (first, rest) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
        serde_json::from_slice(bytes).ok().filter(|_| first == first_line(rest))
    }
}

fn first_line(rest: &str) -> String {
    format!("{{ \"checksum\": \"{}\",", checksum(rest.as_bytes()))
}

fn checksum(bytes: &[u8]) -> String {
    format!("{:032x}", xxh3_128(bytes))
}

/// The name of a backup: `TIME-CLUSTER`, and `-RUN` if it is scheduled. The time is that of
/// the writer's clock, so the names do not say which backup is the newest.
pub(crate) fn name(manifest: &Manifest) -> String {
    let time = DateTime::from_timestamp_millis(manifest.time_ms.cast_signed()).unwrap_or_default();
    let run = manifest.run.map(|run| format!("-{run}")).unwrap_or_default();
    format!("{}-{:.12}{run}", time.format(TIME), manifest.cluster_id)
}

/// Returns the beginning of the cluster id, and the run. `None` if no backup has such a name.
pub(crate) fn parse_name(name: &str) -> Option<(&str, Option<u64>)> {
    let mut parts = name.splitn(3, '-');
    NaiveDateTime::parse_from_str(parts.next()?, TIME).ok()?;
    let cluster = parts.next().filter(|cluster| cluster.len() == 12)?;
    Some((cluster, parts.next().and_then(|run| run.parse().ok())))
}

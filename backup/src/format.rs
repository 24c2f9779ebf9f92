//! The names and the bytes of a backup's objects.

use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;
use quorate_api::backup::Manifest;
use serde::de::DeserializeOwned;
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
const SHORT_ID: usize = 12;
const TIME: &str = "%Y%m%dT%H%M%S%.3fZ";

/// The content of the manifest's file.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Contents {
    #[serde(flatten)]
    pub(crate) manifest: Manifest,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cluster_name: Option<String>,
    /// Absent up to release 0.4.0, and if the cluster was restored from a snapshot file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) ancestry: Option<Ancestry>,
    pub(crate) blocks: Vec<Block>,
}

/// A revision, and about its time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Point {
    /// The revision.
    pub revision: u64,
    /// Milliseconds since 1970.
    pub time_ms: u64,
}

/// A revision of one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The id of the cluster.
    pub cluster_id: String,
    /// The revision.
    pub revision: u64,
}

/// Where the first state of a cluster came from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ancestry {
    /// The fork; `None` if the cluster began empty.
    pub parent: Option<Position>,
    /// The id of the original, if the cluster is a clone or an unconfirmed restore.
    pub copy_of: Option<String>,
}

/// The record with which a cluster takes the place of another one in a location.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    /// The new cluster, and its first revision.
    pub successor: Position,
    /// Its parent is the replaced cluster, or one of that cluster's predecessors.
    pub ancestry: Ancestry,
    /// The replaced cluster, and the last revision that it had written here.
    pub replaces: Position,
    /// The value of `--at` that has chosen the fork.
    pub at: Option<String>,
    /// Whether the successor is known to have begun with its parent's tokens.
    pub keeps_tokens: bool,
    /// The writer's wall clock, in milliseconds since 1970.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_ms: Option<u64>,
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

/// Writes JSON whose first line has the checksum of all other lines.
pub(crate) fn encode(object: &impl Serialize) -> serde_json::Result<String> {
    let json = serde_json::to_string_pretty(object)? + "\n";
    let rest = json.trim_start_matches("{\n");
    Ok(format!("{}\n{rest}", first_line(rest)))
}

/// Returns `None` if any byte is damaged. Ignores fields that later builds have added.
pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let (first, rest) = std::str::from_utf8(bytes).ok()?.split_once('\n')?;
    if first != first_line(rest) {
        return None;
    }
    serde_json::from_slice(bytes).ok()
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
    let time = Timestamp::from_millisecond(manifest.time_ms.cast_signed()).unwrap_or_default();
    let run = manifest.run.map(|run| format!("-{run}")).unwrap_or_default();
    format!("{}-{:.12}{run}", time.strftime(TIME), manifest.cluster_id)
}

/// The beginning of a cluster's id, as the names of its objects have it.
pub fn short_id(cluster_id: &str) -> &str {
    cluster_id.get(..SHORT_ID).unwrap_or(cluster_id)
}

pub(crate) fn is_short_id(text: &str) -> bool {
    text.len() == SHORT_ID && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// What the name of a backup says.
#[derive(Debug, Clone)]
pub(crate) struct Name {
    pub(crate) time_ms: u64,
    pub(crate) cluster: String,
    pub(crate) run: Option<u64>,
}

/// Returns `None` if no backup has such a name.
pub(crate) fn parse_name(name: &str) -> Option<Name> {
    let mut parts = name.splitn(3, '-');
    let time = Offset::UTC.to_timestamp(DateTime::strptime(TIME, parts.next()?).ok()?).ok()?;
    Some(Name {
        time_ms: time.as_millisecond().try_into().ok()?,
        cluster: parts.next().filter(|cluster| is_short_id(cluster))?.to_owned(),
        run: parts.next().and_then(|run| run.parse().ok()),
    })
}

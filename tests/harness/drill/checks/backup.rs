//! The schedule still writes backups, and their end and random moments of the archive restore.

use std::time::Duration;

use quorate_api::backup::BackupStatus;
use quorate_api::paths::cluster::BACKUPS;
use quorate_harness::{Cluster, Setup, cli, ensure, story, within};
use rand::seq::IndexedRandom as _;
use serde_json::Value;

use super::{SETTLE_LIMIT, get};
use crate::load::Loads;
use crate::site::Site;

/// Time limit for reading a backup, without a replay.
const READ_LIMIT: Duration = Duration::from_secs(90);
/// Revisions per second. After pruning, an hour of the hard drill has over 30 million between two backups.
const SLOWEST_REPLAY: u64 = 20_000;

pub(super) async fn restores(site: &Site, loads: &Loads) -> Result<(), String> {
    let is_recent = async || {
        let status: BackupStatus = get(site, "S1", BACKUPS).await?;
        ensure(status.age_ms.is_some() && status.age_ms <= status.every_ms, status)
    };
    within(SETTLE_LIMIT, is_recent).await.map_err(|seen| format!("there is no recent one: {seen}"))?;
    // Otherwise it would delete backups during the restores.
    site.must("backup schedule --off").await;
    if site.has_archive().await {
        moments(site, loads).await?;
    }
    if site.is_buggy {
        mended_build_replays(site).await?;
    }

    let mut restored = Cluster::new(Setup { secured: true, ..Setup::bare(1) }).await;
    let mut restore = restored.server("S1").command(&["cluster", "restore"]);
    restore.arg(&site.backups).args(restored.server("S1").identity());
    cli::run(restore).await.ok()?;
    restored.use_keys_of("S1");
    restored.restart("S1").await;
    let origin = restored.own_status("S1").await?.predecessor.ok_or("the new cluster has no predecessor")?;
    site.timeline.say(format_args!("restored the backup of revision {}", origin.revision));
    loads.verify_restored(&restored.client().build().expect("a client"), origin.revision).await
}

/// The mended build reaches the archive's hashes from each backup that is left.
async fn mended_build_replays(site: &Site) -> Result<(), String> {
    let mut verify = cli::quorate_command();
    verify.args(["backup", "verify"]).arg(&site.backups).env("MENDED", "1");
    let verified = cli::run_within(10 * READ_LIMIT, verify).await.ok()?;
    site.timeline.say(format_args!("the mended build says: {}", verified.text().trim()));
    let panics = site.must("cluster panics").await.stdout;
    let count = panics.lines().find(|line| line.contains("in apply")).ok_or("no command has panicked")?;
    site.timeline.say(count.trim_start_matches("# "));
    Ok(())
}

async fn moments(site: &Site, loads: &Loads) -> Result<(), String> {
    let read = async |words: &[&str], replayed: u64| {
        let mut command = cli::quorate_command();
        command.args(words).arg(&site.backups);
        cli::run_within(READ_LIMIT + Duration::from_secs(replayed / SLOWEST_REPLAY), command).await.ok()
    };
    let span = |backup: &Value| {
        Some(backup["manifest"]["revision"].as_u64()?..=backup["archive_until"]["revision"].as_u64()?)
    };
    let backups: Vec<Value> = read(&["backup", "list", "--json"], 0).await?.parse();
    let spans = Vec::from_iter(backups.iter().filter_map(span));
    let count = if story::quick() || site.has_much_data() { 3 } else { 20 };
    for _ in 0..count {
        let span = spans.choose(&mut rand::rng()).ok_or("no backup has an archive")?;
        let revision = rand::random_range(span.clone());
        let words = ["export", "--prefix", "probe/", "--at", &revision.to_string(), "--from"];
        let export = read(&words, revision - span.start()).await?.stdout;
        let value =
            export.lines().find_map(|line| serde_json::from_str::<Value>(line).ok()?["value"].as_i64());
        loads.check_probe_at(revision, value.unwrap_or(0))?;
    }
    site.timeline.say(format_args!("restored {count} random moments of the archive"));
    Ok(())
}

//! The schedule still writes backups, and the last one restores.

use quorate_api::backup::BackupStatus;
use quorate_api::paths::cluster::BACKUPS;
use quorate_harness::{Cluster, Setup, cli, ensure, within};

use super::{SETTLE_LIMIT, get};
use crate::load::Loads;
use crate::site::Site;

pub(super) async fn restores(site: &Site, loads: &Loads) -> Result<(), String> {
    let is_recent = async || {
        let status: BackupStatus = get(site, "S1", BACKUPS).await?;
        ensure(status.age_ms.is_some() && status.age_ms <= status.every_ms, status)
    };
    within(SETTLE_LIMIT, is_recent).await.map_err(|seen| format!("there is no recent one: {seen}"))?;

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

//! Deletes unused snapshot files while the disk is below its reserve. They are only copies.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use quorate_storage::state_machine::State;
use tokio::time::Instant;

use crate::node::requests::admission::Admission;
use crate::node::shared::core::Core;

/// A complete file stays this long, so that its reader can open it. An open file stays readable.
const INTERVAL: Duration = Duration::from_secs(1);
/// An incomplete file that has not grown for this long belongs to an interrupted transfer.
const ABANDONED: Duration = Duration::from_secs(60);

/// When each file was first seen with its length.
type Seen = BTreeMap<(PathBuf, u64), Instant>;

pub(crate) async fn run(core: Arc<Core>, admission: Arc<Admission>, state: State) {
    let mut seen = Seen::new();
    loop {
        core.pace(INTERVAL).await;
        let before = std::mem::take(&mut seen);
        if !admission.disk.is_low() {
            continue;
        }
        let swept = state.clone();
        let now = Instant::now();
        match state.blocking().run(move || sweep(&swept, &before, now)).await.flatten() {
            Ok(left) => seen = left,
            Err(error) => tracing::debug!(%error, "snapshot files not deleted"),
        }
    }
}

/// Deletes the files that are unchanged for long enough, and returns the others.
fn sweep(state: &State, before: &Seen, now: Instant) -> io::Result<Seen> {
    let fs = state.fs();
    let dir = state.snapshots_dir();
    let mut left = Seen::new();
    for name in fs.names(&dir)? {
        let path = dir.join(name?);
        let patience = match path.extension().and_then(|extension| extension.to_str()) {
            Some("snapshot") => INTERVAL,
            // A received file does not grow either while the server checks it, which takes long if it is large.
            Some("tmp") if state.write_time().is_some() => Duration::MAX,
            Some("tmp") => ABANDONED,
            _ => continue,
        };
        let file = (path.clone(), fs.metadata(&path)?.len);
        let since = before.get(&file).copied().unwrap_or(now);
        if now - since < patience {
            left.insert(file, since);
        } else {
            fs.remove_file(&path)?;
            tracing::info!(file = %path.display(), "snapshot file deleted to free disk space");
        }
    }
    Ok(left)
}

//! What a node needs for long work before its server can start: a bootstrap, or a recovery.

use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use quorate_agent::node::Stage;
use quorate_agent::process::signals::Signals;
use tokio::sync::watch;

use crate::cli::connection::connect::runtime;
use crate::cli::text::output::CliError;
use crate::node::systemd;

/// Interval at which a waiting node shows systemd that it lives, and checks again.
pub(super) const PULSE: Duration = Duration::from_secs(1);

/// Runs `work`. Returns `None` if a signal has stopped it.
pub(super) fn until_stopped<T>(
    work: impl Future<Output = Result<T, CliError>>,
) -> Result<Option<T>, CliError> {
    runtime()?.block_on(async {
        let mut signals = Signals::listen()
            .map_err(|error| CliError::failed(format!("cannot listen for signals: {error}")))?;
        tokio::select! {
            biased;
            () = signals.stop() => Ok(None),
            done = work => done.map(Some),
            never = feed_watchdog() => match never {},
        }
    })
}

/// Tells systemd that the node is ready and lives. It must not end a wait, or hold back the start of the other
/// machines.
pub(super) async fn feed_watchdog() -> Infallible {
    let (stage, stages) = watch::channel(Stage::Started);
    let pulse = async {
        loop {
            stage.send_replace(Stage::Started);
            tokio::time::sleep(PULSE).await;
        }
    };
    tokio::select! {
        never = systemd::notify(stages) => never,
        never = pulse => never,
    }
}

/// From now on, this process keeps temporary files in `dir`, unless TMPDIR is set. A container may have no
/// other place.
pub(super) fn use_for_temporary_files(dir: &Path) -> io::Result<()> {
    if dir.exists() {
        fs::remove_dir_all(dir)?;
    }
    if std::env::var_os("TMPDIR").is_none() {
        fs::create_dir(dir)?;
        // It fails only if it was called before.
        let _ = tempfile::env::override_temp_dir(dir);
    }
    Ok(())
}

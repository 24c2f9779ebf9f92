//! Notifies systemd: readiness, the watchdog and the shutdown (`man sd_notify`).

use std::convert::Infallible;
use std::time::{Duration, Instant};

use quorate_agent::node::Stage;
use sd_notify::NotifyState;
use tokio::sync::watch;

/// A node is ready after this time even if its server still replays its log, or cannot start. Otherwise
/// systemd would end a long replay, and begin it again.
const READY_AT_LAST: Duration = Duration::from_secs(15);
/// The watchdog is fed this many times within its limit.
const FEEDS: u32 = 4;

/// Sends the notifications, if a service manager wants them. The local fault detector sets `stage` in each turn
/// of its loop, so the watchdog starves if that loop hangs. Readiness needs no quorum: after a power cut, the first
/// machine must start without the others.
pub(crate) async fn notify(mut stage: watch::Receiver<Stage>) -> Infallible {
    let feed = sd_notify::watchdog_enabled().map(|limit| limit / FEEDS);
    let begun = Instant::now();
    let (mut is_ready, mut fed) = (false, begun);
    while stage.changed().await.is_ok() {
        let now = *stage.borrow_and_update();
        if now == Stage::Stopping {
            send(NotifyState::Stopping).await;
            break;
        }
        if !is_ready && (now == Stage::Started || begun.elapsed() >= READY_AT_LAST) {
            is_ready = send(NotifyState::Ready).await;
        }
        if feed.is_some_and(|feed| fed.elapsed() >= feed) && send(NotifyState::Watchdog).await {
            fed = Instant::now();
        }
    }
    std::future::pending().await
}

/// Returns whether the message was sent.
async fn send(state: NotifyState<'static>) -> bool {
    // A busy service manager must not delay heartbeats.
    let sent = tokio::task::spawn_blocking(move || sd_notify::notify(&[state])).await;
    let sent = sent.map_err(std::io::Error::other).flatten();
    sent.inspect_err(|error| tracing::debug!(%error, "cannot notify systemd")).is_ok()
}

//! Sends reports on the server to the global fault detector.

use std::convert::Infallible;
use std::future::pending;
use std::time::Instant;

use quorate_api::paths;
use quorate_ports::client::{Client, chain};
use quorate_ports::identity::Kind;
use quorate_ports::probe::mistaken;
use reqwest::StatusCode;
use tokio::sync::watch;

use super::LfdArgs;
use super::http::{Heard, Published};
use crate::detectors::gfd::BEAT_LIMIT;
use crate::detectors::recurring::RecurringProblem;
use crate::detectors::{aligned_interval, detail};

/// Why a report was not delivered.
enum NotDelivered {
    /// The global detector rejects the report, or another process uses its address. An operator
    /// must act.
    Refused(String),
    /// The global detector does not answer.
    Away(String),
}

/// Reports each change at once. While no heartbeat arrives from the global detector, repeats the
/// report at each heartbeat interval: the global detector may have restarted, and it learns about
/// this one from the report.
pub(super) async fn run(
    args: LfdArgs,
    client: Client,
    published: watch::Sender<Published>,
    gfd_heard: watch::Receiver<Option<Heard>>,
) -> Infallible {
    let mut changes = published.subscribe();
    let mut problem = RecurringProblem::default();
    loop {
        let sent = send(&args, &client, &mut changes).await;
        let was_refused = published.borrow().refused.is_some();
        published.send_if_modified(|published| {
            published.refused = match &sent {
                Err(NotDelivered::Refused(why)) => Some(why.clone()),
                Err(NotDelivered::Away(_)) | Ok(()) => None,
            };
            // The global detector does not need this change.
            false
        });
        // Logs after the update, so that `GET /v1/lfd` already agrees with the log.
        let (now, gfd) = (Instant::now(), &args.gfd);
        match &sent {
            Ok(()) => match problem.ended() {
                true if was_refused => tracing::info!(%gfd, "global fault detector accepts reports again"),
                true => tracing::info!(%gfd, "global fault detector reachable again"),
                false => {}
            },
            Err(NotDelivered::Refused(why)) => {
                if problem.found(why, now) {
                    tracing::error!(%gfd, why, "reports rejected by the global fault detector");
                }
            }
            // The error may differ from attempt to attempt, for example while a machine starts.
            Err(NotDelivered::Away(error)) => {
                if problem.found("unreachable", now) {
                    tracing::warn!(error, %gfd, "global fault detector unreachable, retrying");
                }
            }
        }
        let mut beats = aligned_interval(args.heartbeat);
        beats.tick().await;
        loop {
            tokio::select! {
                changed = changes.changed() => match changed {
                    Ok(()) => break,
                    // The detector is shutting down.
                    Err(_) => pending().await,
                },
                _ = beats.tick() => {
                    let unheard = gfd_heard.borrow().is_none_or(|heard| heard.at.elapsed() > args.timeout);
                    if unheard || sent.is_err() {
                        break;
                    }
                }
            }
        }
    }
}

async fn send(
    args: &LfdArgs,
    client: &Client,
    changes: &mut watch::Receiver<Published>,
) -> Result<(), NotDelivered> {
    let report = changes.borrow_and_update().server.clone();
    let url = paths::url(&args.gfd, paths::gfd::REPORT);
    let limit = args.timeout.max(BEAT_LIMIT);
    let other = async || {
        let what = mistaken(client, &args.gfd, Kind::Gfd, limit).await;
        what.map(|what| NotDelivered::Refused(format!("--gfd: {what}")))
    };
    let answer = match client.send(client.post(&url).json(&report).timeout(limit)).await {
        Ok(answer) => answer,
        Err(error) => {
            let away = NotDelivered::Away(chain(&error));
            return Err(if error.is_timeout() { away } else { other().await.unwrap_or(away) });
        }
    };
    let status = answer.status();
    if status == StatusCode::NO_CONTENT {
        return Ok(());
    }
    let why = detail(answer).await;
    if matches!(status, StatusCode::TOO_MANY_REQUESTS | StatusCode::SERVICE_UNAVAILABLE) {
        return Err(NotDelivered::Away(why));
    }
    Err(other().await.unwrap_or(NotDelivered::Refused(why)))
}

//! The processes of the local and the global fault detector. `quorate_policy::detect` contains
//! their decisions as pure code.

pub mod gfd;
pub(crate) mod guard;
pub(crate) mod keys;
pub mod lfd;
pub(crate) mod recurring;
mod states;
mod watchers;
pub mod web;

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

use axum::http::HeaderMap;
use bytes::Bytes;
use quorate_api::problem::Problem;
use quorate_api::view::Heartbeat;
use quorate_ports::bind_hint;
use quorate_ports::client::Client;
use quorate_ports::identity::{self, Kind};
use quorate_ports::socket::Listener;
use quorate_tls::KeyError;
use reqwest::Url;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval_at};

use crate::host::Host;
use crate::process::runtime::Runtime;

/// Number of times per heartbeat interval that a detector checks whether a late peer is dead.
const CHECKS: u32 = 5;

/// The reason why a detector or manager stopped or did not start.
#[derive(Debug, thiserror::Error)]
pub enum DetectorError {
    /// The process cannot listen on an address.
    #[error("cannot listen on {address}: {error}. {hint}", hint = bind_hint(.error))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        error: io::Error,
    },
    /// Another kind of process uses an address that a flag names.
    #[error("{flag}: {what}. Give the --listen address of the right process")]
    Mistaken {
        /// The flag with the address.
        flag: &'static str,
        /// The process at the address, and the expected one.
        what: String,
    },
    /// Another detector already uses the server's directory.
    #[error(
        "another local fault detector on this host already monitors the server in {0}. Stop that detector \
         first, or give this one's server another directory (--data)"
    )]
    Claimed(String),
    /// The keys in a server's directory cannot be used.
    #[error("cannot use the keys in {0}: {1}")]
    Keys(String, KeyError),
    /// A system call failed.
    #[error("{what}: {error}")]
    System {
        /// The operation that failed, such as `cannot start the runtime`.
        what: &'static str,
        /// The system's error.
        error: io::Error,
    },
}

/// Runs a detector or manager on a runtime with a single thread.
///
/// # Errors
/// [`DetectorError`].
pub fn run(detector: impl Future<Output = Result<(), DetectorError>>) -> Result<(), DetectorError> {
    Runtime::on_this_thread()
        .map_err(|error| DetectorError::System { what: "cannot start the runtime", error })?
        .block_on(detector)
}

type BeatError = Box<dyn std::error::Error + Send + Sync>;

/// A timer that ticks at once, and then at the multiples of `period` on the wall clock as it is set now.
/// So the timers of a process fire together. To wake up costs an idle process more than its work.
pub(crate) fn aligned_interval(period: Duration) -> Interval {
    let (now, wall) = (Instant::now(), SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
    let passed = Duration::from_nanos_u128(wall.as_nanos() % period.as_nanos());
    let mut ticks = interval_at(now.checked_sub(passed).unwrap_or(now), period);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
    ticks
}

/// Sends a heartbeat, and returns the headers and the body of the answer.
async fn beat(
    client: &Client,
    from: Kind,
    url: &Url,
    path: &str,
    beat: &Heartbeat,
    limit: Duration,
) -> Result<(HeaderMap, Bytes), BeatError> {
    let mut url = url.join(path)?;
    url.set_query(Some(&serde_urlencoded::to_string(beat)?));
    let answer = client.send(identity::signed(client.get(&url), from).timeout(limit)).await?;
    // A process that refuses heartbeats is probably not the expected one.
    let answer = answer.error_for_status().inspect_err(|_| client.disconnect(&url))?;
    Ok((answer.headers().clone(), answer.bytes().await?))
}

/// Returns the URL of a process in a secured cluster. Addresses in flags have no scheme, so `url` may
/// begin with `http://`.
pub fn over_tls(url: &str) -> String {
    url.replacen("http://", "https://", 1)
}

/// Describes an error response: its status and its detail.
pub async fn refused(answer: reqwest::Response) -> String {
    format!("{}: {}", answer.status(), detail(answer).await)
}

/// Returns the detail of an error response, if a Quorate process sent it.
pub(crate) async fn detail(answer: reqwest::Response) -> String {
    match answer.json::<Problem>().await {
        Ok(problem) if !problem.detail.is_empty() => problem.detail,
        _ => "the process at this address does not know the request; check the address".to_owned(),
    }
}

pub(crate) async fn listen(
    host: &impl Host,
    address: SocketAddr,
) -> Result<(Listener, SocketAddr), DetectorError> {
    host.listen(address).await.map_err(|error| DetectorError::Listen { address, error })
}

/// Waits for a signal to stop. The handlers are registered when this function is called. A program
/// calls it before it reports its start, because a signal may follow that report at once.
pub fn terminated<H: Host>(host: &H) -> Result<impl Future<Output = ()> + use<H>, DetectorError> {
    host.terminated().map_err(|error| DetectorError::System { what: "cannot listen for signals", error })
}

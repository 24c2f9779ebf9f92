//! The scenarios of `scripts/soak/vm.sh`. Emulation is slow, so they raise all timeouts, and measure no speed.

mod guest;
pub(crate) mod kubernetes;
mod kubernetes_site;
pub(crate) mod systemd;

use std::time::Duration;

use quorate_api::cluster::DetailedStatus;
use quorate_api::doctor::Findings;
use quorate_harness::cli::{self, Run};
use quorate_harness::{Load, ensure, within};

use crate::operator::shell;

/// Time limit for each command, request and wait.
const LIMIT: Duration = Duration::from_secs(1_200);
/// The settings of all nodes.
const TIMEOUTS: [(&str, &str); 4] = [
    ("QUORATE_HEARTBEAT", "1s"),
    ("QUORATE_ELECTION_TIMEOUT", "2s"),
    ("QUORATE_DETECTOR_HEARTBEAT", "2s"),
    ("QUORATE_DETECTOR_TIMEOUT", "10s"),
];

/// Runs a command line outside the guest.
async fn host(line: &str) -> Run {
    cli::run_within(LIMIT, shell(&[], line)).await
}

async fn eventually<T>(what: &str, probe: impl AsyncFn() -> Result<T, String>) -> T {
    let slowly = async || {
        tokio::time::sleep(Duration::from_secs(2)).await;
        probe().await
    };
    within(LIMIT, slowly).await.unwrap_or_else(|seen| panic!("timed out: {what}: {seen}"))
}

async fn progress(load: &Load) {
    let goal = load.count() + 10;
    eventually("the clients add", async || ensure(load.count() >= goal, load.count())).await;
}

/// Waits until the cluster has exactly `count` servers, which all vote. `ask` prints its status.
async fn settled(count: usize, ask: impl AsyncFn() -> Run) -> DetailedStatus {
    eventually(&format!("{count} voters are settled"), async || {
        let status: DetailedStatus = ask().await.ok()?.parse();
        let sizes = (status.servers.len(), status.membership.voters.len(), status.absent.len());
        ensure(status.settled == Some(true) && sizes == (count, count, 0), &status).map(|()| status)
    })
    .await
}

/// Waits until the doctor advises a recovery, and returns its commands as one script.
async fn recovery_commands(doctor: impl AsyncFn() -> Run) -> String {
    eventually("the doctor advises a recovery", async || {
        let run = doctor().await;
        ensure(run.stdout.contains("QUORATE_RECOVER="), run.text())?;
        Ok(run.parse::<Findings>().findings[0].commands.join("\n"))
    })
    .await
}

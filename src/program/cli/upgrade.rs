//! The commands of a rolling upgrade: `quorate cluster safe-to-stop` and `upgrade`.

use std::thread::sleep;
use std::time::{Duration, Instant};

use clap::Subcommand;
use quorate_api::cluster::{ClusterStatus, MEMORY_FULL, MemberStatus};
use quorate_api::status::Role;
use quorate_api::version::ClusterVersion;
use quorate_client::{Client, Error};
use quorate_cluster::node::CAUGHT_UP;
use serde::Serialize;

use super::connect::{Connection, runtime};
use super::output::{CliError, Exit, Output, Printed};
use super::status::{table, trimmed};
use super::terminal::{cell, whole};
use crate::node::store::Store;

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeAction {
    /// Show which version each server runs, and the remaining upgrade steps
    #[command(after_help = "Example:\n  quorate cluster upgrade status")]
    Status,
    /// Enable the new version's features. Afterwards, the old version no longer starts
    #[command(after_help = "Example:\n  quorate cluster upgrade finalize")]
    Finalize,
}

impl UpgradeAction {
    pub(super) async fn perform(&self, client: &Client) -> Result<Printed, Error> {
        let reply = match self {
            Self::Status => client.version().await?,
            Self::Finalize => {
                let reply = client.finalize_upgrade().await?;
                warn_if_full(client).await;
                reply
            }
        };
        Ok(Printed::new(render(&reply), reply.body))
    }
}

/// Cluster version 5 limits the data by the memory, which older data may exceed.
async fn warn_if_full(client: &Client) {
    if client.cluster().await.is_ok_and(|status| status.data.missing.iter().any(|it| it == MEMORY_FULL)) {
        Output::note(&format!(
            "warning: {MEMORY_FULL}, so the cluster refuses to add more. Add memory, or run `quorate cluster set \
             limit-by-memory off`"
        ));
    }
}

fn render(status: &ClusterVersion) -> String {
    let mut rows = table(&["server", "program", "supports cluster version"]);
    for server in &status.servers {
        let supports = server.supports.map_or("-".to_owned(), |version| version.to_string());
        rows.add_row([cell(&server.name), cell(server.build.as_deref().unwrap_or("-")), supports]);
    }
    let next = match (status.pending.join(", "), status.obstacles.join("\n")) {
        (_, obstacles) if !obstacles.is_empty() => obstacles,
        (pending, _) if pending.is_empty() => "there is nothing left to finalize".to_owned(),
        (pending, _) => format!("to use {pending}, run `quorate cluster upgrade finalize`"),
    };
    format!("{}\nthe cluster version is {}\n{}", trimmed(&rows), status.version, whole(next))
}

/// Pause between two questions of `safe-to-stop --wait`.
const PAUSE: Duration = Duration::from_millis(500);
/// It ends after this time without a primary, which is far longer than an election.
const LEADERLESS: Duration = Duration::from_secs(10);

/// What `safe-to-stop --json` prints.
#[derive(Serialize)]
struct Verdict {
    safe: bool,
    reason: String,
}

pub(super) fn safe_to_stop(
    connection: &Connection,
    name: Option<String>,
    wait: Duration,
    linger: Duration,
) -> Result<Exit, CliError> {
    let own = || Some(Store::of(connection.node.as_ref()?).settings().ok()??.name);
    let name = name.or_else(own).ok_or_else(|| {
        CliError::usage(
            "name the server, or run this on its node; if you are logged in there, add --data DIR",
        )
    })?;
    let (runtime, client) = (runtime()?, connection.builder().build()?);
    let (begun, mut led) = (Instant::now(), Instant::now());
    let mut told = None;
    let judged = loop {
        let status = runtime.block_on(client.cluster());
        if status.as_ref().is_ok_and(|status| status.primary.is_some()) {
            led = Instant::now();
        }
        let judged = status.map(|status| judge(&status.data, &name));
        if matches!(judged, Ok(Ok(_))) || begun.elapsed() >= wait || led.elapsed() >= LEADERLESS {
            break judged?;
        }
        if let Ok(Err(reason)) = judged
            && told.as_ref() != Some(&reason)
        {
            Output::note(&format!("waiting: {}", told.insert(reason)));
        }
        sleep(PAUSE);
    };
    if judged.is_ok() {
        sleep(linger);
    }
    let (safe, Ok(reason) | Err(reason)) = (judged.is_ok(), judged);
    let text = format!("{}: {}", if safe { "yes" } else { "no" }, whole(reason.clone()));
    connection.output().reply(&Printed::local(text, &Verdict { safe, reason }))?;
    Ok(if safe { Exit::Done } else { Exit::Failed })
}

/// Says why the server `name` may stop, or why not.
fn judge(status: &ClusterStatus, name: &str) -> Result<String, String> {
    if status.servers.iter().all(|member| member.server.name != name) {
        let name = quorate_machine::secrets::redact(name);
        return Err(format!("no member is called {name}; `quorate cluster members` lists them"));
    }
    if status.primary.is_none() {
        return Err("the cluster has no primary; `quorate doctor` shows why".to_owned());
    }
    if status.membership.joint {
        return Err("a membership change is in progress; wait until it is finished".to_owned());
    }
    let voters: Vec<_> = status.servers.iter().filter(|member| member.voter == Some(true)).collect();
    let (fit, unfit): (Vec<&MemberStatus>, Vec<_>) =
        voters.iter().filter(|member| member.server.name != name).partition(|member| {
            let is_current = member.heard == Some(true) && member.lag.is_some_and(|lag| lag <= CAUGHT_UP);
            is_current && member.server.ready == Some(true) && member.server.disk_low != Some(true)
        });
    let count = format!("{} of {} voters remain without {name}", fit.len(), voters.len());
    if fit.len() * 2 > voters.len() && fit.iter().any(|member| member.server.role != Some(Role::Witness)) {
        return Ok(count);
    }
    let unfit: Vec<&str> = unfit.iter().map(|member| member.server.name.as_str()).collect();
    Err(match unfit.is_empty() {
        true => format!("only {count}. Add a server or a witness first"),
        false => format!("only {count}. Down, behind or out of disk space: {}", unfit.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use quorate_api::status::ServerStatus;

    use super::*;

    #[test]
    fn a_server_may_stop_if_a_majority_of_fit_voters_remains() {
        let member = |name: &str| MemberStatus {
            server: ServerStatus { name: name.to_owned(), ready: Some(true), ..ServerStatus::default() },
            voter: Some(name != "learner"),
            heard: Some(true),
            lag: Some(0),
            ..MemberStatus::default()
        };
        let names = ["S1", "S2", "S3", "learner"];
        let healthy = ClusterStatus {
            primary: Some("S1".to_owned()),
            servers: names.map(member).into(),
            ..ClusterStatus::default()
        };
        let after = |change: fn(&mut ClusterStatus)| {
            let mut status = healthy.clone();
            change(&mut status);
            names.into_iter().filter(|name| judge(&status, name).is_ok()).collect::<Vec<_>>()
        };
        assert_eq!(after(|_| ()), names);
        assert_eq!(after(|status| status.servers[2].heard = Some(false)), ["S3", "learner"]);
        assert_eq!(after(|status| status.servers[2].lag = Some(CAUGHT_UP + 1)), ["S3", "learner"]);
        assert_eq!(after(|status| drop(status.servers.remove(2))), ["learner"]);
        assert!(after(|status| status.membership.joint = true).is_empty());
        assert!(after(|status| status.primary = None).is_empty());
    }
}

//! `quorate recover plan`: compares the remaining servers. It changes nothing.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use clap::Args;
use futures_util::future::{join, join_all};
use quorate_client::Client;
use quorate_machine::Registry;
use quorate_policy::epochs::Locations;
use quorate_text::shell;
use serde::Serialize;

use super::backups::Comparison;
use super::remains::{self, Remains};
use super::survivor::{Survivor, membership_id};
use crate::cli::connection::admin::AdminFlags;
use crate::cli::text::output::{CliError, Printed};
use crate::cli::text::status::{table, trimmed};
use crate::cli::text::terminal::{cell, whole};
use crate::config::Config;

const EXAMPLE: &str = "\
Examples:
  quorate recover plan /var/lib/quorate
  quorate recover plan --servers 10.0.0.1:8001

The command changes nothing. It copies each directory to TMPDIR to read it.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct Flags {
    /// Data directories of stopped servers. With --servers, running servers are queried too [default:
    /// query only the running servers]
    #[arg(value_name = "DIR")]
    dirs: Vec<PathBuf>,
    #[command(flatten)]
    connect: AdminFlags,
}

/// What `--json` prints.
#[derive(Serialize)]
struct Plan<'a> {
    servers: &'a [Survivor],
    /// The server to recover; absent if a majority remains.
    survivor: Option<&'a Survivor>,
    /// The members that were not found, or that cannot continue.
    destroyed: Vec<&'a str>,
    /// The command that mends damaged logs. It comes before any recovery.
    #[serde(skip_serializing_if = "Option::is_none")]
    mend: Option<String>,
    /// How the scheduled backups compare with the survivor.
    #[serde(skip_serializing_if = "Option::is_none")]
    backups: Option<String>,
    /// The directories whose logs a recovery also takes entries from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    copies: Vec<PathBuf>,
    #[serde(skip)]
    remains: &'a Remains,
}

pub(super) async fn run(flags: Flags, config: &Config, registry: &Registry) -> Result<(), CliError> {
    let asks = flags.dirs.is_empty() || flags.connect.given() == Some("--servers");
    let connection =
        if asks { flags.connect.resolve(config)? } else { flags.connect.resolve_offline(config)? };
    let mut servers = if asks {
        running(&connection.builder().build()?, &connection.target.servers).await?
    } else {
        Vec::new()
    };
    let mut remains = Remains::default();
    for dir in &flags.dirs {
        servers.extend(remains.inspect(dir, &flags.dirs, registry).await?);
    }
    let best = best_of(&servers)?;
    let runs = |id| servers.iter().any(|server| server.node_id == id && server.defect.is_none());
    let newest = servers.iter().max_by_key(|server| server.membership).unwrap_or(best);
    let is_needed = best.replaced_by.is_some() || !newest.has_quorum(runs);
    let mend = servers.iter().any(|server| server.needs_mending).then(|| {
        let dirs = Vec::from_iter(flags.dirs.iter().map(shell::path));
        format!("quorate recover mend {}", dirs.join(" "))
    });
    let recovers = is_needed && mend.is_none();
    let copies = if recovers { remains.copies(&best.cluster_id, &servers) } else { Vec::new() };
    remains::extend(&mut servers, &copies, registry).await?;

    let best = best_of(&servers)?;
    let runs = |id| servers.iter().any(|server| server.node_id == id && server.defect.is_none());
    let lost = best.members.iter().filter(|(id, name)| !runs(*id) && *name != best.name);
    let destroyed = Vec::from_iter(lost.map(|(_, name)| name.as_str()).collect::<BTreeSet<_>>());
    let survivor = recovers.then_some(best);
    let backups = match survivor.filter(|best| best.replaced_by.is_none()).and_then(Survivor::scheduled_to) {
        Some(to) => Some(compare_backups(best, &to).await),
        None => None,
    };
    let plan = Plan { servers: &servers, survivor, destroyed, mend, backups, copies, remains: &remains };
    let own_dir = connection.node.as_deref().filter(|_| connection.node_name().as_ref() == Some(&best.name));
    let text = format!("{}\n\n{}", plan.table(), whole(plan.advice(own_dir).join("\n")));
    connection.output().reply(&Printed::local(text, &plan))?;
    Ok(())
}

/// Fails unless there are servers, and all of one cluster.
fn best_of(servers: &[Survivor]) -> Result<&Survivor, CliError> {
    let best = Survivor::best(servers).ok_or_else(|| {
        CliError::failed(
            "no server has usable data. If other servers' directories exist, name them too. Otherwise restore a \
             backup: `quorate cluster restore`",
        )
    })?;
    match servers.iter().find(|other| other.cluster_id != best.cluster_id) {
        Some(other) => Err(CliError::failed(format!(
            "{} belongs to cluster {}, but {} to cluster {}. Name only servers of one cluster",
            best.name, best.cluster_id, other.name, other.cluster_id
        ))),
        None => Ok(best),
    }
}

async fn compare_backups(survivor: &Survivor, to: &str) -> String {
    match Comparison::of(survivor, to).await {
        Ok(comparison) => comparison.describe(to),
        Err(error) => format!("The backups cannot be compared: {}.", error.message),
    }
}

/// Asks the `given` servers, and all members that any answer names. A server that was away has an old
/// membership, so the newest one counts for all.
async fn running(client: &Client, given: &[String]) -> Result<Vec<Survivor>, CliError> {
    let first = client.detailed_cluster().await.map_err(|error| {
        CliError::failed(format!(
            "{error}\nIf no server runs, name their data directories: `quorate recover plan DIR…`"
        ))
    })?;
    let mut reports = vec![first.data];
    let (mut asked, mut answers) = (BTreeSet::new(), BTreeMap::new());
    loop {
        let named =
            reports.iter().flat_map(|report| &report.servers).filter_map(|member| member.url.as_ref());
        let urls: Vec<String> =
            named.chain(given).filter(|url| asked.insert((*url).clone())).cloned().collect();
        if urls.is_empty() {
            break;
        }
        let asking = urls.iter().map(|url| join(client.status_of(url), client.cluster_of(url)));
        for (own, report) in join_all(asking).await {
            // A server can have several URLs.
            answers.extend(own.map(|own| ((own.data.cluster_id.clone(), own.data.server.node_id), own.data)));
            reports.extend(report.map(|report| report.data));
        }
    }
    reports.sort_by_key(|report| Reverse(membership_id(report)));
    let found: Vec<_> = answers.into_values().map(|own| Survivor::running(own, &reports[0])).collect();
    let mut alive =
        reports.iter().flat_map(|report| &report.servers).filter(|server| server.revision.is_some());
    match alive.find(|server| found.iter().all(|found| Some(found.node_id) != server.node_id)) {
        Some(server) => Err(CliError::failed(format!(
            "{} runs, but this machine cannot reach it. Run the command on another machine",
            server.name
        ))),
        None => Ok(found),
    }
}

impl Plan<'_> {
    fn table(&self) -> String {
        let mut rows = table(&[
            "server",
            "term",
            "last log",
            "applied",
            "revision",
            "state hash",
            "checkpoint",
            "directory",
        ]);
        for server in self.servers {
            rows.add_row([
                cell(&server.name),
                server.term.to_string(),
                format!("{}-{}", server.last_log.0, server.last_log.1),
                server.applied.to_string(),
                server.revision.to_string(),
                format!("{:.8}", cell(&server.state_hash)),
                server.checkpoint.as_ref().map_or("-".to_owned(), |last| last.number.to_string()),
                cell(server.dir.as_deref().unwrap_or("(running)")),
            ]);
        }
        trimmed(&rows)
    }

    /// `own_dir` is the survivor's directory, if it is the node on this machine.
    fn advice(&self, own_dir: Option<&Path>) -> Vec<String> {
        let mut lines = Vec::from_iter(self.servers.iter().flat_map(Survivor::warnings));
        if let Some(command) = &self.mend {
            let damaged = self.servers.iter().filter(|server| server.needs_mending);
            lines.extend(
                damaged.map(|server| {
                    format!("{}: it is damaged, but can be mended without a loss.", server.name)
                }),
            );
            lines.push("Run this on each of these machines, and start the servers:".to_owned());
            lines.push(format!("  {command}"));
            return lines;
        }
        let Some(best) = self.survivor else {
            lines.push("No recovery is needed, because a majority of the voters remains.".to_owned());
            lines.push(
                "Start the dead servers. One that has lost its data joins with an empty directory."
                    .to_owned(),
            );
            return lines;
        };
        let (name, destroyed) = (&best.name, self.destroyed.join(","));
        let dir = best.dir.as_deref().map(Path::new).or(own_dir).map_or("DIR".to_owned(), shell::path);
        let mut command = format!("  quorate recover apply --data {dir} --accept-loss");
        for copy in self.copies.iter().filter(|copy| best.dir.as_deref().map(Path::new) != Some(copy)) {
            command += &format!(" --copy {}", shell::path(copy));
        }
        let elsewhere = self.remains.log_only_names();
        if !elsewhere.is_empty() {
            lines.push(format!(
                "Only the log of {} is here. First run this plan on each machine that has the rest: if its \
                 directory can be mended, a recovery may be needless.",
                elsewhere.join(",")
            ));
        }
        if let Some(Locations { epoch, current, .. }) = &best.replaced_by {
            lines.push(format!(
                "Cluster {} has replaced this one. A recovery stops it, and loses all its writes.",
                epoch.owner
            ));
            command += &format!(" --replaces {}", epoch.confirmation(current));
        } else if !destroyed.is_empty() {
            lines.push(format!(
                "No majority remains. Lost: {destroyed}. If you can bring them back, do that instead."
            ));
            command += &format!(" {}", shell::flag("--destroyed", &destroyed));
        }
        for other in self.servers.iter().filter(|other| best.contradicts(other)) {
            lines.push(format!(
                "Warning: {name} and {} had different data at their last checkpoint. One of them is wrong.",
                other.name
            ));
        }
        if best.is_cut && self.servers.len() + self.remains.without_tables() < best.members.len() {
            lines.push(
                "Another server may have these entries. Name a copy of each server's identity.json and log/ too."
                    .to_owned(),
            );
        }
        lines.extend(self.backups.clone());
        let reason = if self.servers.len() == 1 {
            "it is the only server left"
        } else {
            "no other server has a more recent log"
        };
        lines.extend([
            format!("Recover {name}, because {reason}."),
            best.promise(),
            format!("Stop all servers, detectors and managers. Then run this on the machine of {name}:"),
            command,
        ]);
        if best.dir.is_none() && !best.witness {
            lines.push(format!(
                "Or, if all other members are nodes with --peers that run without data, keep the CA: restart \
                 {name} with QUORATE_RECOVER={}:{name}:{}",
                best.cluster_id, best.revision
            ));
        }
        lines
    }
}

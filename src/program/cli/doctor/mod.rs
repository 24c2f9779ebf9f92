//! `quorate doctor`: collects facts about a cluster or about data directories, and prints findings.

mod offline;

use std::path::PathBuf;

use clap::Args;
use futures_util::future::join_all;
use quorate_api::doctor::{Finding, Findings};
use quorate_api::problem::code;
use quorate_client::{Client, Error};
use quorate_machine::Registry;
use quorate_server::doctor::{Facts, Silence, checkup_limit};

use super::connection::admin::AdminFlags;
use super::connection::connect::runtime;
use super::text::output::{CliError, Exit, Output, Printed};
use super::text::terminal::whole;
use crate::config::Config;

const EXAMPLE: &str = "\
Examples:
  quorate doctor
  quorate doctor --offline /var/lib/quorate

Each server measures its disk and its connections for two seconds.
Exit codes: 0 no findings; 1 findings, or the check itself failed.";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct DoctorArgs {
    /// Check the data directories of stopped servers, using copies in TMPDIR [default: check the
    /// running cluster]
    #[arg(long, value_name = "DIR", num_args = 1.., conflicts_with_all = ["servers", "data", "secret_file"])]
    offline: Vec<PathBuf>,
    #[command(flatten)]
    connect: AdminFlags,
}

pub(crate) fn run(arguments: DoctorArgs, config: &Config, registry: &Registry) -> Result<Exit, CliError> {
    let connection = match arguments.offline.is_empty() {
        true => arguments.connect.resolve(config)?,
        false => arguments.connect.resolve_offline(config)?,
    };
    let runtime = runtime()?;
    let findings = match arguments.offline.is_empty() {
        true => {
            let facts = runtime.block_on(collect(&connection.builder().build()?))?;
            // No finding, because this mode is a valid choice.
            if facts.reports.iter().any(|report| report.restores_unattended) {
                Output::note(
                    "advice: give the nodes --restore-mode ask. With auto, empty peers replace this cluster whenever it \
                     does not answer in its backup location",
                );
            }
            Facts { server: connection.node_name(), data: connection.node.clone(), ..facts }.findings()
        }
        false => runtime.block_on(offline::findings(&arguments.offline, registry))?,
    };
    let (text, exit) = match findings.is_empty() {
        true => ("no findings".to_owned(), Exit::Done),
        false => (findings.iter().map(Finding::to_string).collect::<Vec<_>>().join("\n\n"), Exit::Failed),
    };
    let mut report = Findings::default();
    report.findings = findings;
    connection.output().reply(&Printed::local(whole(text), &report))?;
    Ok(exit)
}

async fn collect(client: &Client) -> Result<Facts, Error> {
    let (cluster, version, backups) =
        tokio::try_join!(client.detailed_cluster(), client.version(), client.backups())?;
    let (cluster, absent) = (cluster.data.status, cluster.data.absent);
    let nodes = client.nodes().await?.data.nodes;
    // This only selects the advice.
    let dev = match nodes.iter().any(|node| node.detectors.is_some()) {
        true => None,
        false => client.health().await.ok().and_then(|overview| overview.data.dev),
    };
    let urls: Vec<_> =
        cluster.servers.iter().filter_map(|member| Some((member, member.url.as_ref()?))).collect();
    let checkups = urls
        .iter()
        .map(|(member, url)| async move { client.with_timeout(checkup_limit(member)).checkup(url).await });
    let answers = join_all(checkups).await;
    let (mut reports, mut silent) = (Vec::new(), Vec::new());
    for ((member, url), answer) in urls.into_iter().zip(answers) {
        let report = match answer {
            Ok(checkup) => serde_json::from_str(&checkup.body).map_err(|error| error.to_string()),
            Err(error) if error.code() == Some(code::FORBIDDEN) => return Err(error),
            // Without the client's own advice, which is for a cluster that is down.
            Err(Error::NotApplied(failure) | Error::Unknown(failure)) => {
                Err(failure.tried.last().map_or(&failure.cause, |tried| &tried.cause).clone())
            }
            Err(error) => Err(error.to_string()),
        };
        match report {
            Ok(report) => reports.push(report),
            Err(cause) => {
                let server = member.name.clone();
                let evidence = format!("this machine gets no measurements from {server} at {url}: {cause}");
                silent.push(Silence { server, evidence });
            }
        }
    }
    let (version, backups) = (version.data, backups.data);
    Ok(Facts { cluster, absent, version, backups, nodes, dev, reports, silent, ..Facts::default() })
}

//! `quorate recover apply`: checks a person's statement that the majority is lost, and recovers a survivor.

use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use quorate_cluster::node::Consent;
use quorate_machine::{Registry, Succession};
use quorate_policy::epochs::Confirmation;
use quorate_resolver::Resolver;
use quorate_server::Server;
use quorate_server::restore::scratch;
use quorate_storage::identity;
use quorate_storage::offline::{Exchange, Inspection, OldCluster};
use quorate_storage::raft_types::NodeInfo;
use quorate_text::shell;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};

use super::challenge::Terms;
use super::mend::check_one_cluster;
use super::replace::{self, Replaced};
use super::survivor::Survivor;
use crate::cli::directory::founding::login;
use crate::cli::directory::handover::write_for_owner;
use crate::cli::text::output::{CliError, Output};
use crate::config::{self, Config};
use crate::node::known_servers;
use crate::server::args::is_secured;
use crate::server::keep_private;

const EXAMPLE: &str = "\
Examples:
  quorate recover apply --data /var/lib/quorate --drill
  quorate recover apply --data /var/lib/quorate --destroyed S2,S3 --accept-loss

Stop the server first, and run the command as the server's user or as root. The old files are kept
in DIR/set-aside. Tokens stay valid, but a secured cluster gets a new CA.";

/// A server that accepts no connection within this time does not answer.
const CONNECT_LIMIT: Duration = Duration::from_secs(3);
/// Time limit for the server of a drill to become ready, and to stop.
const DRILL_LIMIT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(super) struct Flags {
    /// Data directory of the server that `quorate recover plan` recommends (required)
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Servers that will never run with their data again (required, except with --drill or --replaces)
    #[arg(long, value_name = "NAME,…", value_delimiter = ',')]
    destroyed: Vec<String>,
    /// Also take the entries in the log of this other server's directory. May be repeated
    #[arg(long = "copy", value_name = "DIR")]
    copies: Vec<PathBuf>,
    /// Accept the loss of writes that only the other servers had
    #[arg(long, required_unless_present = "drill")]
    accept_loss: bool,
    /// Return to these disks although a restore has replaced them, and lose all writes of that cluster.
    /// `quorate recover plan` prints the value
    #[arg(long, value_name = "ID:EPOCH")]
    replaces: Option<Confirmation>,
    /// Go on although the backup location cannot be used, because it is lost too
    #[arg(long)]
    ignore_backups: bool,
    /// Recover and start a temporary copy. Changes nothing, and contacts no other server
    #[arg(long)]
    drill: bool,
}

pub(super) async fn run(flags: Flags, config: &Config, registry: &Registry) -> Result<(), CliError> {
    let dir = &config.require("data", flags.data, config::path)?;
    keep_private();
    check_copies(dir, &flags.copies)?;
    if flags.drill {
        return drill(dir, &flags.copies, registry).await;
    }
    let consent = Consent { confirmation: flags.replaces, ..Consent::default() };
    let terms = Terms { consent, ignores_backups: flags.ignore_backups };
    write_for_owner(dir, recover(dir, &flags.copies, &flags.destroyed, &terms, registry)).await
}

/// A mistyped copy must not pass, because its entries would be lost.
fn check_copies(dir: &Path, copies: &[PathBuf]) -> Result<(), CliError> {
    if copies.is_empty() {
        return Ok(());
    }
    check_one_cluster(&[&[dir.to_owned()], copies].concat())?;
    match copies.iter().find(|copy| !copy.join("log").is_dir()) {
        Some(copy) => Err(CliError::usage(format!("--copy {} has no log/", copy.display()))),
        None => Ok(()),
    }
}

async fn recover(
    dir: &Path,
    copies: &[PathBuf],
    destroyed: &[String],
    terms: &Terms,
    registry: &Registry,
) -> Result<(), CliError> {
    let failed = replace::failed(dir);
    // On a volume that root owns, the files show who runs the server.
    let owner = dir.join(identity::FILE).metadata().or_else(|_| dir.metadata()).map_err(failed)?.uid();
    let user = rustix::process::geteuid();
    if !user.is_root() && ![0, user.as_raw()].contains(&owner) {
        return Err(CliError::failed(format!(
            "{} belongs to user {owner}. Run the command as that user, so that the server can use the new files",
            dir.display()
        )));
    }
    let exchange = Exchange::new(dir);
    if exchange.is_committed().map_err(failed)? {
        exchange.finish().map_err(failed)?;
        return Ok(Output::line(
            "Finished the interrupted recovery. Start the server, and run `quorate recover verify`.",
        )?);
    }

    let found = Inspection::for_recovery(dir, registry.clone(), copies).await.map_err(CliError::failed)?;
    let survivor = Survivor::stopped(dir, &found)?;
    let own = replace::own_info(dir, &found)?;
    let membership = found.membership.membership();
    let others: Vec<_> = membership.nodes().filter(|(_, info)| info.name != own.name).collect();
    // The other servers of a replaced cluster never start again, whatever they hold.
    let is_return = survivor.replaced_by.is_some();
    if !is_return
        && others.is_empty()
        && survivor.defect.is_none()
        && OldCluster::read(dir).map_err(failed)?.is_some()
    {
        return Ok(Output::line(&format!(
            "{} was recovered already. Start it, and run `quorate recover verify`.",
            own.name
        ))?);
    }
    if !is_return {
        check_destroyed(&survivor, &others, destroyed).await?;
    }

    survivor.warnings().for_each(|warning| Output::note(&warning));
    let Replaced { cluster_id, kept_in } =
        replace::replace(dir, found, &survivor, None, registry, terms).await?;
    let done = format!(
        "{} is now the only member of cluster {cluster_id}.\nIt continues cluster {} after revision {}.\nThe old files are in {}.",
        own.name,
        survivor.cluster_id,
        survivor.revision,
        kept_in.display()
    );
    Output::line(&format!("{done}\n\n{}", next_steps(dir, &own, &survivor)))
        .map_err(|error| CliError::unseen(&error))
}

/// Checks that the cluster cannot continue without the `destroyed` servers, and that no other server runs.
async fn check_destroyed(
    survivor: &Survivor,
    others: &[(&u64, &NodeInfo)],
    destroyed: &[String],
) -> Result<(), CliError> {
    let names: Vec<&str> = others.iter().map(|(_, info)| info.name.as_str()).collect();
    let members = match names.is_empty() {
        true => format!("{} is the only member", survivor.name),
        false => format!("the members besides {} are {}", survivor.name, names.join(",")),
    };
    if let Some(name) = destroyed.iter().find(|name| !names.contains(&name.as_str())) {
        return Err(CliError::usage(format!("--destroyed names {name}, but {members}")));
    }
    let left: Vec<_> = others.iter().filter(|(_, info)| !destroyed.contains(&info.name)).collect();
    let remains = |id| {
        id == survivor.node_id && survivor.defect.is_none() || left.iter().any(|(other, _)| **other == id)
    };
    if survivor.has_quorum(remains) {
        return Err(CliError::failed(format!(
            "a majority of the voters remains, so no recovery is needed: start them. If more servers are lost, \
             name them with --destroyed; {members}"
        )));
    }
    for (_, info) in others {
        // Outside the time limit, so that a slow name server does not hide a running server.
        let addresses = Resolver::system().socket_addresses(&info.peer).await.unwrap_or_default();
        // A server that hangs or is still starting accepts connections, but answers no request.
        if let Ok(Ok(_)) = timeout(CONNECT_LIMIT, TcpStream::connect(&*addresses)).await {
            return Err(CliError::failed(format!(
                "{info} still answers, so nothing was changed. Stop it. If it still has its data, include it \
                 in `quorate recover plan`"
            )));
        }
    }
    Ok(())
}

fn next_steps(dir: &Path, own: &NodeInfo, survivor: &Survivor) -> String {
    let NodeInfo { name, url, peer, witness } = own;
    let (data, listen) = (shell::path(dir), shell::quote(url.rsplit("://").next().unwrap_or(url)));
    let (named, peer) = (shell::flag("--name", name), shell::quote(peer));
    let role = if *witness { ", but without --role witness" } else { "" };
    let again = if *witness {
        format!("\n5. When three other servers run, restart {name} with --role witness.")
    } else {
        String::new()
    };
    let verify = format!("quorate recover verify --state-hash {}", survivor.state_hash);
    if let Ok(Some(_)) = known_servers(dir) {
        return next_steps_of_node(dir, &verify);
    }
    let (check, token, ca) = match login(url, dir) {
        Some(login) => (
            format!("{login}\n  {verify}"),
            " and a new token (`quorate token create --server`)",
            format!(" Clients need the new {data}/ca.pem."),
        ),
        None => (format!("{verify} --servers {}", shell::quote(url)), "", String::new()),
    };
    [
        format!("1. Start {name} with its usual flags{role}. For example:"),
        format!("  quorate server {named} --data {data} --listen {listen} --peer-listen {peer}"),
        format!("2. Check the new cluster:\n  {check}"),
        format!(
            "3. Start all other servers, a witness too, with empty directories, with --join {peer}{token}."
        ),
        "   Without a manager, promote each: `quorate cluster promote NAME`.".to_owned(),
        format!("4. Start the detectors and the manager again, and restart all clients.{ca}{again}"),
    ]
    .join("\n")
}

fn next_steps_of_node(dir: &Path, verify: &str) -> String {
    let data = shell::path(dir);
    let (join, ca) = match is_secured(dir) {
        Some(true) => (
            format!(
                "that this one prints:\n  quorate node token --data {data} --uses 2\nNodes with --secret-file, also \
                 this one, need the new secret instead:\n  quorate node secret --data {data}"
            ),
            format!(" They need the new {data}/ca.pem."),
        ),
        _ => ("`quorate node --join HOST --insecure`, where HOST is this machine.".to_owned(), String::new()),
    };
    [
        format!("1. Start this machine's node:\n  quorate node --data {data}"),
        format!("2. Check the new cluster:\n  {verify} --data {data}"),
        format!("3. Let the other machines join with empty directories. Use the command {join}"),
        format!("4. Restart all clients.{ca}"),
    ]
    .join("\n")
}

/// Recovers a copy, and starts it on free loopback ports.
async fn drill(dir: &Path, copies: &[PathBuf], registry: &Registry) -> Result<(), CliError> {
    let found = Inspection::for_recovery(dir, registry.clone(), copies).await.map_err(CliError::failed)?;
    let (survivor, copy) = (Survivor::stopped(dir, &found)?, scratch()?);
    let snapshot = found.snapshot().await.map_err(CliError::failed)?;
    let server = Server::builder(&survivor.name, copy.path()).services(registry.clone()).disk_reserve(0);
    let started = async {
        server.restore_cluster(&snapshot, Succession::default()).await?;
        server.bind().await?.start().await
    };
    let server = started.await.map_err(CliError::failed)?;
    let ready = timeout(DRILL_LIMIT, async {
        // Old data is not ready until `finalize`, which follows the recovery.
        while !server.node().is_in_sync() {
            sleep(Duration::from_millis(50)).await;
        }
    });
    if ready.await.is_err() {
        let reason = server.status().map_err(CliError::failed)?.reason.unwrap_or_default();
        return Err(CliError::failed(format!("the recovered copy did not become ready: {reason}")));
    }
    server.shutdown(DRILL_LIMIT).await.map_err(CliError::failed)?;
    Ok(Output::line(&format!(
        "The drill passed: a recovered copy of {} became ready. Nothing was changed.\n{}",
        survivor.name,
        Vec::from_iter(survivor.warnings().chain([survivor.promise()])).join("\n")
    ))?)
}

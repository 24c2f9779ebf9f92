//! `quorate cluster`: creates, inspects and changes a cluster.

mod change;
mod events;
mod follow;
pub(super) mod live;
mod log;
mod resize;
mod safe_to_stop;
mod sessions;
mod upgrade;
mod waiting;
mod watch;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::builder::{PossibleValue, StringValueParser, TypedValueParser};
use clap::{Args, Subcommand};
use quorate_api::cluster::Snapshot;
use quorate_client::{Client, Error, MembershipChange};
use quorate_machine::Registry;
use quorate_machine::Settings;
use serde_json::Value;

use self::change::Change;
use self::sessions::SessionsAction;
use self::upgrade::UpgradeAction;
use super::connection::admin::{self, AdminFlags};
use super::connection::connect::{Connection, runtime};
use super::directory::founding::{self, InitFlags, RestoreFlags};
use super::security::authority;
use super::text::output::{CliError, Exit, Printed};
use super::text::status;
use super::text::terminal::cell;
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate cluster status
  quorate cluster set mode active";
const INIT_EXAMPLE: &str = "\
Example:
  quorate cluster init --name S1 --data d1 --listen 127.0.0.1:8001 --peer-listen 127.0.0.1:9001

The command initializes the data directory, which must be empty or absent, and exits. Then start
`quorate server` with the same flags except --tls, and the other servers with --join. To join a
secured cluster, they also need --token-file.";
const ROTATE_EXAMPLE: &str = "\
Example:
  quorate cluster ca rotate
  quorate cluster ca rotate --finish

After the first command, copy the new file DIR/ca.pem from a server to all clients.";
const STATUS_EXAMPLE: &str = "\
Examples:
  quorate cluster status --json
  quorate cluster status --watch

Columns:
  state       alive; dead; no answer: only its detector reaches it; differs: its data differs from
              that of the majority, and is being replaced; fenced: it lost log entries, and serves
              no clients. In a pipe and in JSON, dead and no answer are both `away`
  ready       whether the server has caught up and knows a primary
  revision    number of the last change that the server has applied
  lag         number of log entries that the server has not applied yet
  checkpoint  number and hash of its last checkpoint, at which the servers compare their data
  snapshot    revision of its snapshot: the state that it has flushed, as it does at each checkpoint
  node        Raft node id; a server that lost its data gets a new one
  url, peer   addresses for clients and for the other servers

On a terminal, the output fits 100 columns: node, url and peer are below the table.";
/// Default timeout of membership changes. A change waits until a server has caught up, and for two
/// commits.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct ClusterArgs {
    #[command(flatten)]
    connect: AdminFlags,
    #[command(subcommand)]
    action: ClusterAction,
}

#[derive(Debug, Subcommand)]
enum ClusterAction {
    /// Create a cluster with one server
    #[command(after_help = INIT_EXAMPLE)]
    Init(InitFlags),
    /// Restore a backup as a new cluster with one server
    Restore(RestoreFlags),
    /// Show or rotate the certificate authority (CA) of a secured cluster
    #[command(subcommand, after_help = "Example:\n  quorate cluster ca show --data /var/lib/quorate")]
    Ca(CaAction),
    /// Show the servers, their roles and their progress
    #[command(after_help = STATUS_EXAMPLE)]
    Status {
        /// Refresh the status every second until Ctrl-C, even during outages. With --json, print one
        /// object per line
        #[arg(long)]
        watch: bool,
    },
    /// List the voters and learners, and their addresses
    #[command(after_help = "Example:\n  quorate cluster members")]
    Members,
    /// Show applied commands, the newest last
    #[command(after_help = "Examples:\n  quorate cluster log --limit 20\n  \
                      quorate cluster log --from 100 --limit 20\n  \
                      quorate cluster log --follow")]
    Log {
        /// Revision to start from; 0 is the oldest that the server has [default: show the newest commands]
        #[arg(long, value_name = "REVISION", value_parser = config::whole(0..=u64::MAX))]
        from: Option<u64>,
        /// Maximum number of commands, 1 or more; with --follow, limits only past ones [default: 100; with
        /// --from, all]
        #[arg(long, value_name = "N", value_parser = config::whole(1_u32..=u32::MAX))]
        limit: Option<u32>,
        /// Keep printing new commands until Ctrl-C, even across outages. With --json, print one command
        /// per line
        #[arg(long, short)]
        follow: bool,
    },
    /// Show elections, failures, repairs and changes, the newest last
    #[command(after_help = "Examples:\n  quorate cluster events\n  quorate cluster events --follow\n\n\
                      The command works even if only one server is up. Times are in UTC.")]
    Events {
        /// Maximum number of events, 1 or more; with --follow, limits only past ones [default: all; with
        /// --follow, 100]
        #[arg(long, value_name = "N", value_parser = config::whole(1_u32..=u32::MAX))]
        limit: Option<u32>,
        /// Keep printing new events until Ctrl-C, even across outages. With --json, print one event per line
        #[arg(long, short)]
        follow: bool,
    },
    /// Show the audit log of administrative actions, the newest last
    #[command(after_help = "Example:\n  quorate cluster audit\n\n\
                      Only secured clusters keep an audit log.")]
    Audit,
    /// Print the failed calls of your own services, as lines for a golden script
    #[command(after_help = "Example:\n  quorate cluster panics\n\n\
                      It prints the last failed call of each callback, until a new version of the service is finalized.")]
    Panics,
    /// List or close client sessions
    #[command(subcommand, after_help = "Example:\n  quorate cluster sessions list")]
    Sessions(SessionsAction),
    /// Promote a learner to voter
    #[command(after_help = "Example:\n  quorate cluster promote S4")]
    Promote(Change),
    /// Demote a voter to learner
    #[command(after_help = "Example:\n  quorate cluster demote S2\n\n\
                      It fails if the manager would promote the server again. Use `quorate cluster resize` then.")]
    Demote(Change),
    /// Remove a server from the cluster for good, whether it runs or is absent
    #[command(after_help = "Example:\n  quorate cluster remove S2\n\n\
                      The server exits, and its data directory never joins again. An empty directory may join\n\
                      under that name. After `quorate cluster resize --retire`, a server can return with its data.")]
    Remove(Change),
    /// Change the number of voters, and choose the servers that leave
    #[command(after_help = resize::HELP)]
    Resize(resize::Flags),
    /// Transfer leadership to another server
    #[command(after_help = "Example:\n  quorate cluster transfer S2")]
    Transfer {
        /// Name of the new primary [default: the cluster chooses]
        name: Option<String>,
        /// Make the change only if the membership still has this log id; see `quorate cluster
        /// members` [default: always]
        #[arg(long, value_name = "LOG_ID")]
        if_membership: Option<String>,
    },
    /// Write a snapshot of the data to a file on one server, and print its path
    #[command(after_help = "Example:\n  quorate cluster snapshot\n\n\
                      `quorate cluster restore` accepts the file. The next snapshot replaces it.")]
    Snapshot,
    /// Print the cluster version, which only `upgrade finalize` raises
    #[command(after_help = "Example:\n  quorate cluster version")]
    Version,
    /// Show or finalize an upgrade of the servers
    #[command(subcommand, after_help = "Example:\n  quorate cluster upgrade status")]
    Upgrade(UpgradeAction),
    /// Check that the cluster keeps working if a server stops now. Exit code 0: yes; 1: no
    #[command(after_help = safe_to_stop::HELP)]
    SafeToStop(safe_to_stop::Flags),
    /// Change a cluster-wide setting
    #[command(after_help = "\
Example:
  quorate cluster set mode active

Settings:
  backup-conflict      set by a cluster that finds later backups under its own id; none clears it
  backup-continuous    see `quorate backup schedule --continuous` [default: on]
  backup-keep          the retention with which `quorate backup schedule` resumes [default: none]
  backup-schedule      see `quorate backup schedule` [default: never]
  checkpoint-interval  how often the servers compare their states: a time from 100ms to 168h, a
                       number of revisions, or never [default: 60s]
  cluster-name         a name for people: 1 to 64 letters, digits, -, _ or . [default: none]
  event-retention      minimum time to keep events, so that watches can resume, 0s to 24h
                       [default: 20s]
  fence-original       whether a restored cluster stops its original in each backup location that it
                       reaches: on or off. The cluster sets done when it has [default: on]
  idempotency-ttl      how long idempotency keys last, 1m to 30d [default: 24h]
  limit-by-memory      whether the cluster rejects new data before the servers run out of memory:
                       on or off [default: on]
  max-events-size      maximum size of the retained events, 16MiB to 1GiB [default: 32MiB]
  max-state-size       data size at which the cluster starts to reject new data, such as 2GiB, or
                       off [default: off]
  mode                 active: all servers serve clients; passive: only the primary does
                       [default: active]
  principal-share      share of the sessions, watches, connections and cursors that one token may
                       hold, 1% to 100%, or off [default: off]
  redis-master-names   additional master names under which Sentinel clients find the primary, such
                       as cache,locks [default: none]
  remove-after         how long a dead voter keeps its vote if no server can replace it, or never.
                       At least three voters always remain [default: 24h]
  replaces             deprecated: it only accepts the id of a cluster that was already replaced
  restart              whether managers restart dead servers: always or never [default: always]
  stabilization        how long a server must be dead or ready before a manager changes its
                       membership, 100ms to 1h [default: 5s]
  target-size          number of voting data servers, 1 to 9 [default: 3]")]
    Set {
        /// Name of the setting
        #[arg(value_parser = SettingName)]
        name: String,
        /// New value
        #[arg(allow_hyphen_values = true)]
        value: String,
    },
}

#[derive(Debug, Subcommand)]
enum CaAction {
    /// Print the hash of the CA's key, as `quorate login` shows it. Run on a server's host
    #[command(after_help = "Example:\n  quorate cluster ca show --data /var/lib/quorate")]
    Show {
        /// The server's data directory (required)
        #[arg(long, value_name = "DIR")]
        data: Option<PathBuf>,
    },
    /// Replace the CA, for example if a server's disk was copied. All servers must be up
    #[command(after_help = ROTATE_EXAMPLE)]
    Rotate {
        /// Stop trusting the old CA. Allowed from two minutes after the first step
        #[arg(long)]
        finish: bool,
        /// Revoke the admin tokens from `quorate login --secret-file`, even if their job schedules then
        /// pause; false keeps them [default: revoke them, but fail if a schedule would pause]
        #[arg(long, requires = "finish", value_name = "BOOL")]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        revoke_logins: Option<bool>,
    },
}

/// Offers the known settings for completion and in the help. Accepts other names, too, because the
/// cluster may have a newer version.
#[derive(Debug, Clone)]
struct SettingName;

impl TypedValueParser for SettingName {
    type Value = String;

    fn parse_ref(
        &self,
        command: &clap::Command,
        argument: Option<&clap::Arg>,
        value: &OsStr,
    ) -> Result<String, clap::Error> {
        StringValueParser::new().parse_ref(command, argument, value)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        Some(Box::new(Settings::names().map(PossibleValue::new)))
    }
}

pub(crate) fn run(
    arguments: ClusterArgs,
    file: Option<&Path>,
    registry: &Registry,
) -> Result<Exit, CliError> {
    let local = match arguments.action {
        ClusterAction::Init(_) => Some("init"),
        ClusterAction::Restore(_) => Some("restore"),
        ClusterAction::Ca(CaAction::Show { .. }) => Some("ca show"),
        _ => None,
    };
    if let Some((command, flag)) = local.zip(arguments.connect.given()) {
        return Err(CliError::usage(format!(
            "{flag} has no effect on `cluster {command}`, which connects to no server"
        )));
    }
    let server = || Config::load(file, "server");
    let config = || Config::load(file, "cluster");
    match arguments.action {
        ClusterAction::Ca(CaAction::Show { data }) => authority::show(data, &server()?)?,
        ClusterAction::Init(flags) => founding::init(flags, &server()?, registry)?,
        ClusterAction::Restore(flags) => founding::restore(flags, &server()?, registry)?,
        ClusterAction::SafeToStop(flags) => {
            return safe_to_stop::run(flags, &arguments.connect.resolve(&config()?)?);
        }
        ClusterAction::Resize(flags) => {
            resize::run(&flags, arguments.connect.resolve_with(&config()?, CHANGE_TIMEOUT))?;
        }
        ClusterAction::Ca(CaAction::Rotate { finish: true, revoke_logins }) => {
            authority::finish(&arguments.connect.resolve_with(&config()?, CHANGE_TIMEOUT)?, revoke_logins)?;
        }
        ClusterAction::Status { watch: true } => {
            live::run(&arguments.connect.resolve(&config()?)?, watch::run)?
        }
        ClusterAction::Log { follow: true, from: Some(_), limit: Some(_) } => {
            return Err(CliError::usage(
                "--limit has no effect with --from and --follow, which print all commands from that revision on",
            ));
        }
        ClusterAction::Log { follow: true, from, limit } => {
            let limit = limit.unwrap_or(log::LIMIT);
            live::run(&arguments.connect.resolve(&config()?)?, async |live| {
                follow::run(live, from, limit).await
            })?;
        }
        ClusterAction::Log { follow: false, from: Some(from), limit: None } => {
            log::print_from(&arguments.connect.resolve(&config()?)?, from)?;
        }
        ClusterAction::Sessions(SessionsAction::List(list)) => {
            list.run(&arguments.connect.resolve(&config()?)?)?;
        }
        ClusterAction::Events { follow: true, limit } => {
            let limit = limit.unwrap_or(events::LIMIT);
            live::run(&arguments.connect.resolve(&config()?)?, async |live| {
                events::follow(live, limit).await
            })?;
        }
        _ => return request(arguments, file),
    }
    Ok(Exit::Done)
}

/// Sends a request to the cluster, and prints the answer.
fn request(arguments: ClusterArgs, file: Option<&Path>) -> Result<Exit, CliError> {
    let config = Config::load(file, "cluster")?;
    let moves_members = matches!(
        arguments.action,
        ClusterAction::Promote(_)
            | ClusterAction::Demote(_)
            | ClusterAction::Remove(_)
            | ClusterAction::Transfer { .. }
            | ClusterAction::Ca(_)
    );
    let changes = moves_members
        || matches!(
            arguments.action,
            ClusterAction::Set { .. }
                | ClusterAction::Sessions(SessionsAction::Close(_))
                | ClusterAction::Snapshot
                | ClusterAction::Upgrade(UpgradeAction::Finalize { .. })
        );
    let connection = if moves_members {
        arguments.connect.resolve_with(&config, CHANGE_TIMEOUT)?
    } else {
        arguments.connect.resolve(&config)?
    };
    let client = connection.builder().build()?;
    super::log_to_stderr("warn")?;
    let runtime = runtime()?;
    let refusal = match &arguments.action {
        ClusterAction::Promote(change) => runtime.block_on(change.check_promotion(&client)),
        ClusterAction::Demote(change) => runtime.block_on(change.check_demotion(&client)),
        ClusterAction::Remove(change) => runtime.block_on(change.check_removal(&client)),
        ClusterAction::Log { from: Some(from @ 1..), .. } => {
            runtime.block_on(log::check_start(&client, *from))
        }
        _ => Ok(None),
    };
    match refusal {
        Ok(None) => {}
        Ok(Some(refusal)) => return Err(CliError::failed(refusal)),
        Err(error) => return Err(report(&connection, error)?),
    }
    match runtime.block_on(perform(&client, &arguments.action, connection.node.as_deref())) {
        Ok(printed) => match connection.output().reply(&printed) {
            Ok(_) => {}
            Err(error) if changes => return Err(CliError::unseen(&error)),
            Err(error) => return Err(error.into()),
        },
        Err(error) => return Err(report(&connection, error)?),
    }
    Ok(Exit::Done)
}

fn report(connection: &Connection, error: Error) -> Result<CliError, CliError> {
    connection.output().refusal(&error)?;
    Ok(admin::explain(connection, error))
}

async fn perform(client: &Client, action: &ClusterAction, node: Option<&Path>) -> Result<Printed, Error> {
    match action {
        // `run` has handled it.
        ClusterAction::Init(_)
        | ClusterAction::Restore(_)
        | ClusterAction::SafeToStop(_)
        | ClusterAction::Resize(_)
        | ClusterAction::Sessions(SessionsAction::List(_))
        | ClusterAction::Ca(CaAction::Show { .. } | CaAction::Rotate { finish: true, .. }) => {
            Ok(Printed::new(String::new(), String::new()))
        }
        ClusterAction::Ca(CaAction::Rotate { finish: false, .. }) => authority::begin(client).await,
        ClusterAction::Status { .. } => {
            let reply = client.detailed_cluster().await?;
            Ok(Printed::new(status::render(&reply, node), reply.body))
        }
        ClusterAction::Version => {
            let reply = client.version().await?;
            Ok(Printed::new(reply.version.to_string(), reply.body))
        }
        ClusterAction::Upgrade(action) => action.perform(client).await,
        ClusterAction::Sessions(SessionsAction::Close(action)) => action.perform(client).await,
        ClusterAction::Members => {
            let reply = client.cluster().await?;
            Ok(Printed::new(status::render_members(&reply), reply.body))
        }
        ClusterAction::Log { from, limit, .. } => log::read(client, *from, limit.unwrap_or(log::LIMIT)).await,
        ClusterAction::Events { limit, .. } => events::read(client, *limit).await,
        ClusterAction::Panics => {
            let reply = client.panics().await?;
            Ok(Printed::new(status::render_panics(&reply), reply.body))
        }
        ClusterAction::Audit => {
            let reply = client.audit().await?;
            Ok(Printed::new(status::render_audit(&reply), reply.body))
        }
        ClusterAction::Promote(change) => change.carry_out(client, MembershipChange::Promote).await,
        ClusterAction::Demote(change) => change.carry_out(client, MembershipChange::Demote).await,
        ClusterAction::Remove(change) => change.carry_out(client, MembershipChange::Remove).await,
        ClusterAction::Transfer { name, if_membership } => {
            let reply = client.transfer(name.as_deref(), if_membership.as_deref()).await?;
            let value = reply.primary.clone().unwrap_or_else(|| "transferred".to_owned());
            Ok(Printed::new(value, reply.body))
        }
        ClusterAction::Snapshot => {
            let reply = client.snapshot().await?;
            let Snapshot { server, file, revision, .. } = reply.data;
            let note = Some(format!("written by {} at revision {revision}", cell(&server)));
            Ok(Printed { note, ..Printed::new(file, reply.body) })
        }
        ClusterAction::Set { name, value } => {
            let value = setting_value(value);
            let reply = client.set_setting(name, &value).await?;
            Ok(Printed::new(format!("{name} = {}", plain(&value)), reply.body))
        }
    }
}

/// Parses `true` and `3` as JSON, and everything else as text. Fractions and large numbers also
/// stay text, so that a refusal repeats them as they were typed.
fn setting_value(text: &str) -> Value {
    let whole = serde_json::from_str(text).ok().filter(|value: &Value| !value.is_f64());
    whole.unwrap_or_else(|| Value::String(text.to_owned()))
}

/// Formats a JSON value, with strings unquoted.
fn plain(value: &Value) -> String {
    match value {
        Value::String(text) => cell(text),
        other => cell(&other.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_setting_keeps_the_typed_text() {
        assert_eq!(setting_value("3"), Value::from(3));
        assert_eq!(setting_value("true"), Value::Bool(true));
        for text in ["60s", "99999999999999999999", "1.50", "never"] {
            assert_eq!(setting_value(text), Value::from(text));
        }
    }
}

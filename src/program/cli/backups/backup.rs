//! `quorate backup`: creates, schedules, lists and verifies backups, and shows the archive.

mod list;
mod log;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use clap::{ArgAction, Args, Subcommand};
use quorate_api::backup::Created;
use quorate_api::settings::SettingsChange;
use quorate_backup::Depth;
use quorate_client::{Client, DEFAULT_TIMEOUT};
use quorate_machine::backups::{NEVER, Retention, Schedule};
use quorate_machine::{BACKUP_CONTINUOUS, BACKUP_KEEP, BACKUP_SCHEDULE, Registry};
use quorate_server::restore::{Catalog, Source, moment};

use super::source;
use crate::cli::connection::admin::AdminFlags;
use crate::cli::connection::connect::runtime;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::terminal::line;
use crate::config::{self, Config};

const EXAMPLE: &str = "\
Examples:
  quorate backup create /var/backups/quorate
  quorate backup schedule --every 1h --to s3://backups/quorate --keep 24h,7d,4w

A backup location (DEST) is a path, file:///PATH or s3://BUCKET/PATH. The servers write the backups,
so they use their own AWS_* variables and their own file systems. `list`, `verify` and `quorate
cluster restore` read the location directly.";

/// The default of `--keep` for the first schedule.
const KEEP: &str = "24h,7d,4w";

/// The default of `--timeout` for `create`.
const CREATE_TIMEOUT: Duration = Duration::from_secs(3_600);
/// The same for a new schedule, whose location the server tests first.
const SCHEDULE_TIMEOUT: Duration = Duration::from_secs(40);

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct BackupArgs {
    #[command(flatten)]
    connect: AdminFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Write and verify a backup on a server, and print its location (default timeout: 1h)
    #[command(after_help = EXAMPLE)]
    Create {
        /// Backup location to write to
        #[arg(value_name = "DEST")]
        to: String,
        /// Also without a majority: save what the server has, which may lack acknowledged writes
        #[arg(long)]
        stale: bool,
    },
    /// Verify a backup: rebuild its tables in TMPDIR, replay the archive, compare hashes
    #[command(after_help = "Example:\n  quorate backup verify /var/backups/quorate")]
    Verify {
        /// A backup, a backup location (its newest backup plus the archived log), or a snapshot file
        #[arg(value_name = "SRC")]
        source: String,
        /// Check all checksums, but do not rebuild the tables
        #[arg(long)]
        quick: bool,
        /// Fail unless this program could restore the newest state of SRC. With false, only check
        /// that the newest backup and its archive are intact
        #[arg(long, value_name = "BOOL", default_value_t = true, action = ArgAction::Set)]
        #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
        restorable: bool,
    },
    /// List a location's backups, newest last, and the ranges that its archive can restore
    #[command(after_help = "Example:\n  quorate backup list s3://backups/quorate")]
    List {
        /// Backup location to list [default: that of the schedule, or of the last backup]
        #[arg(value_name = "DEST")]
        from: Option<String>,
    },
    /// Print the archived commands: when they ran, who sent them, and what they changed
    #[command(after_help = format!("Example:\n  quorate backup log s3://backups/quorate --since 2h --prefix config/\n\n{}", moment::HELP))]
    Log(log::LogFlags),
    /// Schedule regular backups, which the primary writes. A change keeps what it does not name.
    /// Without flags, show the schedule
    #[command(after_help = EXAMPLE)]
    Schedule(ScheduleFlags),
}

#[derive(Debug, Args)]
struct ScheduleFlags {
    /// Interval between backups, at least 1s (required for a new schedule)
    #[arg(long, value_name = "TIME")]
    every: Option<String>,
    /// Backup location to write to (required for a new schedule)
    #[arg(long, value_name = "DEST")]
    to: Option<String>,
    /// Retention of scheduled backups. 24h keeps the newest backup of each of the last 24 hours;
    /// likewise d for days and w for weeks. A plain number N keeps the newest N [default: as in the
    /// current schedule, or 24h,7d,4w]
    #[arg(long, value_name = "LIST")]
    keep: Option<Retention>,
    /// Also archive the log there every few seconds, for point-in-time recovery [default: as in the
    /// current schedule, or true]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true)]
    #[arg(default_missing_value = "true", value_parser = config::truth)]
    continuous: Option<bool>,
    /// Turn off the schedule. Existing backups are kept
    #[arg(long, conflicts_with_all = ["every", "to", "keep", "continuous"])]
    off: bool,
}

impl ScheduleFlags {
    fn is_change(&self) -> bool {
        self.every.is_some() || self.to.is_some() || self.keep.is_some() || self.continuous.is_some()
    }
}

pub(crate) fn run(arguments: BackupArgs, config: &Config, registry: &Registry) -> Result<Exit, CliError> {
    let timeout = match arguments.action {
        Action::Create { .. } => CREATE_TIMEOUT,
        Action::Schedule(ref flags) if flags.is_change() => SCHEDULE_TIMEOUT,
        _ => DEFAULT_TIMEOUT,
    };
    let connection = match arguments.action {
        Action::Verify { .. } | Action::Log(_) | Action::List { from: Some(_) } => {
            arguments.connect.resolve_offline(config)?
        }
        _ => arguments.connect.resolve_with(config, timeout)?,
    };
    let client = connection.builder().build()?;
    crate::cli::log_to_stderr("warn")?;
    let mut exit = Exit::Done;
    let printed = runtime()?.block_on(async {
        let printed = match arguments.action {
            Action::Create { to, stale } => create(&client, &to, stale, connection.node_name()).await,
            Action::Verify { source, quick, restorable } => {
                verify(&source, quick, restorable, registry).await
            }
            Action::Log(flags) => return log::run(&flags, registry, connection.json).await.map(|()| None),
            Action::List { from } => {
                let location = list::location(&client, from).await?;
                let listing = location.listing(Depth::All).await?;
                if listing.lines().any(|line| !line.unreadable.is_empty()) {
                    exit = Exit::Failed;
                }
                Ok(list::print(&location, &listing))
            }
            Action::Schedule(flags) => schedule(&client, flags).await,
        };
        printed.map(Some)
    })?;
    if let Some(printed) = printed {
        connection.output().reply(&printed)?;
    }
    Ok(exit)
}

/// `own` is the node on this machine. The client asks it first.
async fn create(client: &Client, to: &str, stale: bool, own: Option<String>) -> Result<Printed, CliError> {
    let to = source::absolute(to)?;
    let reply =
        if stale { client.create_stale_backup(&to).await? } else { client.create_backup(&to).await? };
    let Created { backup, server, current } = reply.data;
    let path = Path::new(&backup.location);
    // On a node, a path means that machine. Another server may have answered, or may see other files.
    if own.is_some() && path.is_absolute() && path.try_exists().is_ok_and(|exists| !exists) {
        return Err(CliError::failed(format!(
            "{server} has written {} on its own file system, so the backup is not here. Copy it from there, \
             or choose a location that the machines share",
            line(&backup.location)
        )));
    }
    let mut note = format!(
        "written and verified by {server}: revision {}, {} bytes",
        backup.manifest.revision, backup.bytes
    );
    if !current {
        note += ", without the confirmation of a majority";
    }
    Ok(Printed { note: Some(note), ..Printed::new(line(&backup.location), reply.body) })
}

async fn verify(text: &str, quick: bool, restorable: bool, registry: &Registry) -> Result<Printed, CliError> {
    let location = source::location(text)?;
    let state = match source::single(&location, text).await? {
        Some(state) if quick => state,
        Some(state) => state.rebuild().map(|()| state)?,
        None if restorable => {
            let catalog = Catalog::open(&location, Depth::All).await?;
            catalog.check_restorable().await?.verify(quick, registry).await?
        }
        None => Catalog::open(&location, Depth::Recent).await?.verify(quick, registry).await?,
    };
    if restorable && !quick {
        state.check_services(registry)?;
    }
    Ok(verified(&state))
}

fn verified(state: &Source) -> Printed {
    let note = Some(state.notes.join("\n")).filter(|note| !note.is_empty());
    Printed { note, ..Printed::local(format!("verified {state}"), &state.backup) }
}

async fn schedule(client: &Client, flags: ScheduleFlags) -> Result<Printed, CliError> {
    let settings = client.cluster().await?.data.settings;
    if flags.off {
        return set_schedule(client, &settings, NEVER, None).await;
    }
    if !flags.is_change() {
        let value = line(schedule_of(&settings));
        let note = has_archive(&settings).then(|| "with an archive of the log".to_owned());
        return Ok(Printed { note, ..Printed::new(value, client.backups().await?.body) });
    }
    let stored: Option<Schedule> = schedule_of(&settings).parse().ok();
    let stored_every = schedule_of(&settings).split(' ').nth(1).map(str::to_owned);
    let every = flags.every.map(|every| every.replace(' ', "")).or(stored_every);
    let to = flags.to.as_deref().map(source::absolute).transpose()?;
    let Some((every, to)) = every.zip(to.or(stored.as_ref().map(|stored| stored.to.clone()))) else {
        return Err(CliError::usage("the cluster has no schedule yet, so give both --every and --to"));
    };
    let keep = flags.keep.or(stored.map(|stored| stored.keep));
    let keep = keep.or_else(|| settings.get(BACKUP_KEEP)?.parse().ok());
    let value =
        format!("every {every} keep {} to {to}", keep.map_or(KEEP.to_owned(), |keep| keep.to_string()));
    value.parse::<Schedule>().map_err(CliError::usage)?;
    let printed = set_schedule(client, &settings, &value, flags.continuous).await?;
    let note = "to check that every server can write there, run `quorate doctor`";
    Ok(Printed { note: Some(note.to_owned()), ..printed })
}

/// Changes the schedule and its archive in one request, so that a refusal changes neither.
async fn set_schedule(
    client: &Client,
    settings: &BTreeMap<String, String>,
    value: &str,
    continuous: Option<bool>,
) -> Result<Printed, CliError> {
    let mut change = SettingsChange::one(BACKUP_SCHEDULE, value);
    // Servers apply settings by name, so the archive is on before the first backup is due.
    if let Some(continuous) = continuous {
        change.0.insert(BACKUP_CONTINUOUS.to_owned(), if continuous { "on" } else { "off" }.into());
    }
    let reply = client.set_settings(&change).await?;
    if let Ok(Schedule { keep, .. }) = schedule_of(settings).parse()
        && value == NEVER
        && !reply.data.settings.contains_key(BACKUP_KEEP)
    {
        Output::note(&format!("to resume with the same retention, give --keep {keep}"));
    }
    note_change_of_archive(settings, &reply.data.settings);
    Ok(Printed::new(value.to_owned(), reply.body))
}

/// Says what it means that the archive has begun or ended between these settings.
pub(crate) fn note_change_of_archive(before: &BTreeMap<String, String>, after: &BTreeMap<String, String>) {
    match (has_archive(before), has_archive(after)) {
        (false, true) => Output::note(
            "the log is now archived beside the backups. Deleted values stay there for as long as the backups \
             before them, by default for weeks. `quorate backup schedule --continuous=false` ends that",
        ),
        (true, false) => Output::note(
            "the archive has ended, up to 5 s before now; its parts stay for as long as the backups before them",
        ),
        _ => {}
    }
}

fn schedule_of(settings: &BTreeMap<String, String>) -> &str {
    settings.get(BACKUP_SCHEDULE).map_or(NEVER, String::as_str)
}

fn has_archive(settings: &BTreeMap<String, String>) -> bool {
    schedule_of(settings) != NEVER && settings.get(BACKUP_CONTINUOUS).is_some_and(|value| value == "on")
}

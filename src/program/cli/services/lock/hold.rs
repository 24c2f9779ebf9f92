//! Gets a lock, runs a command under it, and releases it: `lock run` and `elect --as`.

use std::ffi::OsString;
use std::future::pending;
use std::io::{self, IsTerminal as _};
use std::os::unix::process::ExitStatusExt as _;
use std::time::Duration;

use quorate_client::{Client, Error, LockGuard, LockOptions};
use quorate_machine::span;
use tokio::time::{sleep, timeout};

use crate::cli::args::executable;
use crate::cli::connection::connect::{ConnectFlags, Connection, close, runtime};
use crate::cli::text::output::{CliError, Exit, Output};
use crate::config::Config;
use crate::supervisor::signals::{Signals, die_interrupted, exit_code};
use crate::supervisor::{Ended, Supervisor, Work};

/// How long the wait for the lock lasts before a user at a terminal gets a note.
const SILENT_WAIT: Duration = Duration::from_secs(1);
/// Maximum time to release a lock that is lost. The cluster is probably unreachable.
const LAST_RELEASE: Duration = Duration::from_millis(500);

/// A lock, and the command to run under it.
pub(super) struct Plan {
    pub(super) name: String,
    /// The options other than the TTL.
    pub(super) options: LockOptions,
    pub(super) work: Work,
}

/// Parses `--ttl`.
pub(super) fn ttl(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_secs(1)..=Duration::from_secs(24 * 60 * 60)))
}

pub(super) fn run(connect: ConnectFlags, config: &Config, plan: &Plan) -> Result<Exit, CliError> {
    executable::check(&plan.work.words)?;
    let connection = connect.clone().resolve(config)?;
    // The fencing token is valid only in the cluster that grants it.
    let variables = connect.variables(config, &connection.target)?;
    let client = connection.builder().build()?;
    // A stderr that blocks must not delay a renewal or a signal.
    // The guard's warning would only repeat this program's error.
    crate::cli::role_log("warn,quorate_client::locks::guard=error")?;
    runtime()?.block_on(async {
        let mut signals = Signals::new().map_err(|error| cannot_run(&error))?;
        let result = hold(&client, &connection, plan, variables, &mut signals).await;
        close(&client).await;
        if signals.is_interrupted(result.as_ref().map_or_else(|error| error.exit, |exit| *exit).code()) {
            if let Err(error) = &result {
                Output::error(&error.message);
            }
            die_interrupted();
        }
        result
    })
}

async fn hold(
    client: &Client,
    connection: &Connection,
    plan: &Plan,
    mut variables: Vec<(&str, OsString)>,
    signals: &mut Signals,
) -> Result<Exit, CliError> {
    let (name, options) = (&plan.name, plan.options.clone().ttl(plan.work.ttl));
    let mut interrupt = None;
    let give_up = async {
        tokio::select! {
            signal = signals.ending() => interrupt = Some(signal),
            () = note_the_wait(name) => {}
        }
    };
    let granted = client.lock_or_give_up(name, &options, give_up).await;
    match (granted, interrupt) {
        (granted, Some(signal)) => {
            if let Ok(Some(guard)) = granted {
                release(guard).await;
            }
            Ok(Exit::Other(exit_code(signal)))
        }
        (Ok(Some(guard)), None) => {
            let fences = connection.fences.under_lock(client.cluster_id(), guard.token());
            variables.extend(fences.into_iter().map(|(name, value)| (name, value.into())));
            run_under(guard, plan, variables, signals).await
        }
        (Ok(None), None) => Err(CliError::new(Exit::NoLock, format!("the lock {name:?} is not free"))),
        (Err(error), None) => {
            connection.output().refusal(&error)?;
            Err(not_granted(name, &error))
        }
    }
}

async fn run_under(
    guard: LockGuard,
    plan: &Plan,
    variables: Vec<(&str, OsString)>,
    signals: &mut Signals,
) -> Result<Exit, CliError> {
    let ended = match Supervisor::new(&plan.work, variables) {
        Ok(supervisor) => {
            supervisor.run(|| guard.remaining(), guard.lost(), || {}, Some(signals), Output::note).await
        }
        Err(error) => Err(error),
    };
    let (exit, cause) = match ended {
        Ok(Ended::Exited(status)) => {
            let code = status.signal().map_or(status.code().unwrap_or_default() as u8, exit_code);
            if release(guard).await {
                return Ok(Exit::Other(code));
            }
            let text = format!("lost the lock {:?} before the command exited with code {code}", plan.name);
            return Err(CliError::new(Exit::NoLock, text));
        }
        Ok(Ended::WatchdogDied) => (Exit::NoLock, "the watchdog process was killed".to_owned()),
        Ok(Ended::Lost | Ended::TimedOut) => match guard.error() {
            Some(error) => (Exit::Failed, error.to_string()),
            None => (Exit::NoLock, "it could not be renewed in time, or was released by force".to_owned()),
        },
        Err(error) => {
            release(guard).await;
            return Err(cannot_run(&error));
        }
    };
    // If this fails, the lease expires.
    let _ = timeout(LAST_RELEASE, guard.release()).await;
    Err(CliError::new(exit, format!("lost the lock {:?}, so the command was ended: {cause}", plan.name)))
}

/// Says at a terminal why nothing happens. Never returns.
async fn note_the_wait(name: &str) {
    sleep(SILENT_WAIT).await;
    if io::stderr().is_terminal() {
        Output::note(&format!("waiting for the lock {name:?}"));
    }
    pending().await
}

/// Returns false if the lock was lost before. A failure is only a warning, so that scripts still get the
/// exit code of the command.
async fn release(guard: LockGuard) -> bool {
    guard.finish().await.unwrap_or_else(|error| {
        Output::note(&format!("quorate: warning: cannot release the lock; it ends after its TTL: {error}"));
        true
    })
}

/// The exit code 75 invites a later attempt, so a refusal does not get it.
fn not_granted(name: &str, error: &Error) -> CliError {
    let exit = if error.refused().is_some() || error.is_lasting() { Exit::Failed } else { Exit::NoLock };
    CliError::new(exit, format!("cannot get the lock {name:?}: {error}"))
}

fn cannot_run(error: &io::Error) -> CliError {
    CliError::failed(format!("cannot run the command: {error}"))
}

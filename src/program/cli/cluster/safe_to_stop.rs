//! `quorate cluster safe-to-stop`: whether the cluster keeps working if one server stops now.

mod judge;
mod permit;
mod reservation;

use std::time::{Duration, Instant};

use clap::Args;
use quorate_client::{Client, Error, ErrorKind};
use serde::Serialize;
use tokio::time::sleep;

pub(super) use self::judge::is_fit;
use self::judge::{Answer, judge};
use self::reservation::Reservation;
use super::waiting::{PAUSE, WaitNotes};
use crate::cli::connection::connect::{Connection, runtime};
use crate::cli::text::output::{CliError, Exit, Printed};
use crate::cli::text::terminal::whole;
use crate::config;
use crate::node::store::Store;

pub(super) const HELP: &str = "\
Example:
  quorate cluster safe-to-stop S2 --reserve && systemctl restart quorate-node

Without --reserve, two callers can both get a yes. With it, --wait also gives up where waiting cannot
help: with fewer than three servers, and when all running voters have waited to stop for 60 s.";

/// `--wait` ends after this time without a primary, which is far longer than an election.
const LEADERLESS: Duration = Duration::from_secs(10);
/// With `--reserve`, it ends after this time without an answer: a slow cluster has a majority to protect.
const SILENT: Duration = Duration::from_secs(60);

#[derive(Debug, Args)]
pub(super) struct Flags {
    /// Name of the server [default: that of the node on this machine]
    name: Option<String>,
    /// Retry for up to this long until the answer is yes. Gives up after 10 s without a primary,
    /// because there is then no majority to protect. With --reserve, a silent cluster gets 60 s
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    wait: Option<Duration>,
    /// After a yes, wait this long before exiting, so that load balancers can drain the server
    #[arg(long, value_name = "TIME", value_parser = config::duration)]
    linger: Option<Duration>,
    /// After a yes, give other callers with this flag a no until the server has restarted, or for 60 s
    #[arg(long)]
    reserve: bool,
}

/// What `--json` prints.
#[derive(Serialize)]
struct StopSafety {
    safe: bool,
    reason: String,
}

pub(super) fn run(flags: Flags, connection: &Connection) -> Result<Exit, CliError> {
    let own = || Some(Store::of(connection.node.as_ref()?).settings().ok()??.name);
    let name = flags.name.clone().or_else(own).ok_or_else(|| {
        CliError::usage(
            "name the server, or run this on its node; if you are logged in there, add --data DIR",
        )
    })?;
    let client = connection.builder().build()?;
    let verdict = runtime()?.block_on(decide(&client, &name, &flags))?;
    let text = format!("{}: {}", if verdict.safe { "yes" } else { "no" }, whole(verdict.reason.clone()));
    connection.output().reply(&Printed::local(text, &verdict))?;
    Ok(if verdict.safe { Exit::Done } else { Exit::Failed })
}

async fn decide(client: &Client, name: &str, flags: &Flags) -> Result<StopSafety, Error> {
    let begun = Instant::now();
    let (mut last_led, mut maybe_led) = (begun, begun);
    let mut notes = WaitNotes::default();
    let mut reservation = flags.reserve.then(|| Reservation::new(client, name));
    loop {
        let status = client.detailed_cluster().await;
        match status.as_ref().map(|status| &status.primary).map_err(Error::kind) {
            Ok(Some(_)) => (last_led, maybe_led) = (Instant::now(), Instant::now()),
            Err(ErrorKind::NetworkTimeout | ErrorKind::TimedOut) if flags.reserve => {
                maybe_led = Instant::now()
            }
            Ok(None) | Err(_) => {}
        }
        let may_be_led = maybe_led.elapsed() < LEADERLESS && last_led.elapsed() < SILENT;
        let answer = match (status, &reservation) {
            (Ok(status), Some(reservation)) => reservation.ask(&status).await,
            (status, _) => status.map(|status| judge(&status, name)),
        };
        let may_wait = begun.elapsed() < flags.wait.unwrap_or_default() && may_be_led;
        match answer {
            Ok(Answer::Yes(reason)) => {
                tokio::select! {
                    () = sleep(flags.linger.unwrap_or_default()) => {}
                    never = permit::keep(client, name), if flags.reserve => match never {},
                }
                return Ok(StopSafety { safe: true, reason });
            }
            Ok(Answer::NotYet(reason)) if may_wait => notes.note(reason),
            Ok(Answer::NotYet(reason) | Answer::Never(reason)) => {
                return Ok(StopSafety { safe: false, reason });
            }
            Err(error) if may_wait => notes.note(error.to_string()),
            Err(error) => return Err(error),
        }
        if let Some(reservation) = &mut reservation
            && reservation.is_shutdown().await
        {
            let reason = "all running voters wait to stop, so the cluster is shutting down".to_owned();
            return Ok(StopSafety { safe: false, reason });
        }
        sleep(PAUSE).await;
    }
}

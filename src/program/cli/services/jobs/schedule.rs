//! `quorate jobs schedule`: adds, lists and removes the schedules that submit jobs.

use std::time::Duration;

use clap::{Args, Subcommand};
use quorate_client::{Client, Schedules};
use quorate_cluster::clock::{Clock as _, SystemClock};
use quorate_machine::span;
use quorate_server::slots;
use quorate_services::schedules::{MAX_EVERY_MS, MIN_EVERY_MS, Schedule, ScheduleRow, Timing};
use serde_json::json;

use super::options::JobFlags;
use super::{done, refused};
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::cli::text::status;
use crate::cli::text::terminal::cell;
use crate::config;

pub(super) const EXAMPLE: &str = "\
Examples:
  quorate jobs schedule add report --cron '0 3 * * *' --tz Europe/Berlin --queue reports daily
  quorate jobs schedule list
  quorate jobs schedule remove report

A schedule submits one job for each slot. After an outage, it submits one for all that it missed.";
const ADD_EXAMPLE: &str = "\
Examples:
  quorate jobs schedule add report --cron '0 3 * * *' --tz Europe/Berlin --queue reports daily
  quorate jobs schedule add sync --every 5m --queue sync --unique sync --unique-while-pending

A schedule runs with the rights of your access token, and pauses if that is revoked or expires. You
can repeat this command at each deployment: with the same timing, no slot is missed or repeated.";

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Add a schedule, or replace the one with this name
    #[command(after_help = ADD_EXAMPLE)]
    Add(Box<AddArgs>),
    /// List the schedules, with their next and last slots
    #[command(after_help = "Example:\n  quorate jobs schedule list")]
    List {
        /// List only the schedules of this queue [default: all queues]
        #[arg(long, value_parser = config::name)]
        queue: Option<String>,
    },
    /// Remove a schedule. The jobs that it has submitted stay
    #[command(after_help = "Example:\n  quorate jobs schedule remove report")]
    Remove(Selection),
    /// Keep a schedule from submitting jobs
    #[command(after_help = "Example:\n  quorate jobs schedule pause report")]
    Pause(Selection),
    /// Resume a paused schedule from its next slot, with the rights of your access token
    #[command(after_help = "Example:\n  quorate jobs schedule resume report")]
    Resume(Selection),
    /// Submit the job of a schedule now, and print its number
    #[command(after_help = "Example:\n  quorate jobs schedule run report")]
    Run(Selection),
}

#[derive(Debug, Args)]
pub(super) struct AddArgs {
    /// Name of the schedule, unique in the cluster
    #[arg(value_parser = config::name)]
    name: String,
    /// Payload of each job, up to 64 KiB of UTF-8 [default: empty]
    #[arg(allow_negative_numbers = true)]
    payload: Option<String>,
    /// Cron expression with five fields: minute, hour, day, month and weekday
    #[arg(long, value_name = "EXPR", required_unless_present = "every", conflicts_with = "every")]
    cron: Option<String>,
    /// With --cron: IANA time zone, such as Europe/Berlin [default: UTC]
    #[arg(long, value_name = "ZONE", requires = "cron", conflicts_with = "every")]
    tz: Option<String>,
    /// Instead of --cron: an interval, 1s to 3650d, counted from 1970
    #[arg(long, value_name = "TIME", value_parser = interval)]
    every: Option<Duration>,
    #[command(flatten)]
    job: JobFlags,
}

#[derive(Debug, Args)]
pub(super) struct Selection {
    /// Name of the schedule
    #[arg(value_parser = config::name)]
    name: String,
    /// Its queue, if your access token is limited to some queues [default: any queue]
    #[arg(long, value_parser = config::name)]
    queue: Option<String>,
}

fn interval(text: &str) -> Result<Duration, String> {
    span::parse_in(text, &(Duration::from_millis(MIN_EVERY_MS)..=Duration::from_millis(MAX_EVERY_MS)))
}

impl AddArgs {
    fn schedule(self, queue: &str) -> Result<Schedule, CliError> {
        self.job.check()?;
        let timing = match self.cron {
            Some(cron) => Timing::cron(cron, self.tz),
            None => Timing::every(self.every.unwrap_or_default().as_millis() as u64),
        };
        let job = self.job.complete(self.job.plain_job(queue, self.payload.unwrap_or_default()));
        Ok(Schedule::new(self.name, timing, job))
    }
}

/// `queue` is the default queue of a new schedule.
pub(super) async fn run(
    client: &Client,
    queue: &str,
    action: Action,
    output: Output,
) -> Result<Exit, CliError> {
    let of = |queue: Option<String>| queue.into_iter().fold(client.schedules(), Schedules::of_queue);
    let (word, reply) = match action {
        Action::Add(arguments) => {
            let schedule = arguments.schedule(queue)?;
            let timing = schedule.timing.clone();
            ("scheduled", client.schedules().add(schedule).await.inspect(|_| explain(&timing)))
        }
        Action::Run(Selection { name, queue }) => {
            return match of(queue).run(&name).await {
                Ok(reply) => {
                    if !reply.changed {
                        Output::note("nothing was submitted, because an earlier job has the unique key");
                    }
                    done(&Printed::new(reply.job.unwrap_or_default().to_string(), reply.body), output)
                }
                Err(error) => refused(error, output),
            };
        }
        Action::Remove(Selection { name, queue }) => ("removed", of(queue).remove(&name).await),
        Action::Pause(Selection { name, queue }) => ("paused", of(queue).pause(&name).await),
        Action::Resume(Selection { name, queue }) => ("resumed", of(queue).resume(&name).await),
        Action::List { queue } => {
            let all = match of(queue).list().await {
                Ok(all) => all,
                Err(error) => return refused(error, output),
            };
            output.reply(&Printed::new(table(&all), json!({ "schedules": all }).to_string()))?;
            return Ok(Exit::Done);
        }
    };
    match reply {
        Ok(reply) => done(&Printed::new(word.to_owned(), reply.body), output),
        Err(error) => refused(error, output),
    }
}

/// Shows what a cron expression means, because it is easy to get wrong.
fn explain(timing: &Timing) {
    if timing.cron.is_none() {
        return;
    }
    Output::note(&format!("next slots: {}", slots::preview(timing, SystemClock.wall(), 3).join(", ")));
}

fn table(schedules: &[ScheduleRow]) -> String {
    let mut table = status::table(&["schedule", "queue", "when", "last slot", "last job", "next slot"]);
    for schedule in schedules {
        let Timing { cron, tz, every_ms, .. } = &schedule.timing;
        let when = match cron {
            Some(cron) => format!("{cron} {}", tz.as_deref().unwrap_or("UTC")),
            None => format!("every {}", span::show(Duration::from_millis(every_ms.unwrap_or_default()))),
        };
        let next = match &schedule.error {
            Some(error) => format!("paused: {error}"),
            None if schedule.paused => "paused".to_owned(),
            None => schedule.next_ms.map_or_else(|| "being computed".to_owned(), status::utc),
        };
        table.add_row([
            cell(&schedule.name),
            cell(&schedule.job.queue),
            cell(&when),
            schedule.last_ms.map(status::utc).unwrap_or_default(),
            schedule.last_job.map(|job| job.to_string()).unwrap_or_default(),
            cell(&next),
        ]);
    }
    status::trimmed(&table)
}

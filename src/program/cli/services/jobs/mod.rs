//! `quorate jobs`: submits jobs, runs them, and shows their results.

mod clear;
mod command;
mod completion;
mod limit;
mod list;
mod options;
mod progress;
mod result;
mod ring;
mod schedule;
mod scratch;
mod show;
mod submit;
mod work;

use std::time::Duration;

use clap::{Args, Subcommand, ValueEnum};
use quorate_client::{Client, Error, JobState, Purged, Reply};
use serde_json::json;

use self::clear::Selection;
use self::list::ListArgs;
use self::show::{counted, describe, queue_table, word};
use crate::cli::connection::connect::{ConnectFlags, Connection, background_runtime, runtime};
use crate::cli::connection::delivery::DeliveryFlags;
use crate::cli::text::output::{CliError, Exit, Output, Printed};
use crate::config::{self, Config};
use quorate_services::jobs::{DEFAULT_QUEUE, State};
use quorate_services::queues::Paused;

const EXAMPLE: &str = "\
Examples:
  quorate jobs submit --queue mails 'to: ada'
  quorate jobs work --queue mails -- ./send-mail
  quorate jobs list --queue mails
  quorate jobs ring --queue mails

A job's command runs at least once: if a worker fails half way, another worker runs the command
again. Each job has one result.";
const RESULT_EXAMPLE: &str = "\
Examples:
  quorate jobs result 17
  quorate jobs result 17 --wait 30s

Exit code 1: the job is a dead letter or was cancelled. Exit code 3: it has not finished.";
const CANCEL_EXAMPLE: &str = "\
Examples:
  quorate jobs cancel 17
  quorate jobs cancel --queue mails
  quorate jobs cancel --queue mails --state delayed --yes

With --queue, the command cancels 1,000 jobs at a time. If it fails half way, run it again to cancel
the rest.";
const PURGE_EXAMPLE: &str = "\
Examples:
  quorate jobs purge --queue mails
  quorate jobs purge --queue mails --all";
const RING_EXAMPLE: &str = "\
Examples:
  quorate jobs ring --queue mails
  quorate jobs ring --queue mails --watch";

/// Added to the error if there is no queue of that name.
const QUEUES_HINT: &str = ". `quorate jobs queues` lists the queues";
const WORK_COPIES: &str = "a worker does not take --copies, because it would lose its lease and its job \
                           whenever a server is down. Use it with `quorate jobs submit`";

#[derive(Debug, Args)]
#[command(after_help = EXAMPLE)]
pub(crate) struct JobsArgs {
    #[command(flatten)]
    connect: ConnectFlags,
    #[command(flatten)]
    delivery: DeliveryFlags,
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    #[command(flatten)]
    Request(Request),
    /// Run a command for each job of a queue
    Work(work::WorkArgs),
    /// Show the workers of a queue, and each one's share of the keys
    #[command(after_help = RING_EXAMPLE)]
    Ring(ring::RingArgs),
}

/// A command that sends requests and prints the answer.
#[derive(Debug, Subcommand)]
enum Request {
    /// Submit a job to a queue, and print its number
    Submit(submit::SubmitArgs),
    /// Submit a job at fixed times or intervals
    #[command(subcommand, after_help = schedule::EXAMPLE)]
    Schedule(schedule::Action),
    /// Show the state of a job
    #[command(after_help = "Example:\n  quorate jobs status 17")]
    Status {
        /// Number of the job
        #[arg(value_parser = config::whole(0..=u64::MAX))]
        id: u64,
    },
    /// List jobs
    #[command(after_help = "Examples:\n  quorate jobs list --queue mails\n  quorate jobs list --state dead")]
    List(ListArgs),
    /// Print the result of a job
    #[command(after_help = RESULT_EXAMPLE)]
    Result {
        /// Number of the job
        #[arg(value_parser = config::whole(0..=u64::MAX))]
        id: u64,
        /// Wait up to this long for the job to finish [default: do not wait]
        #[arg(long, value_name = "TIME", value_parser = config::timeout)]
        wait: Option<Duration>,
    },
    /// Cancel a job or remove a dead letter, singly or for a whole queue
    #[command(after_help = CANCEL_EXAMPLE)]
    Cancel {
        /// Number of the job
        #[arg(required_unless_present = "queue", value_parser = config::whole(0..=u64::MAX))]
        id: Option<u64>,
        /// Cancel all jobs and remove all dead letters of this queue, after a confirmation
        #[arg(long, value_name = "QUEUE", conflicts_with = "id")]
        queue: Option<String>,
        /// With --queue: cancel only the jobs in this state
        #[arg(long, requires = "queue", conflicts_with = "id")]
        state: Option<StateName>,
        /// With --queue: do not ask for confirmation
        #[arg(long, requires = "queue", conflicts_with = "id")]
        yes: bool,
    },
    /// Requeue a dead letter or a cancelled job
    #[command(after_help = "Examples:\n  quorate jobs retry 17\n  quorate jobs retry --dead mails")]
    Retry {
        /// Number of the job
        #[arg(required_unless_present = "dead", value_parser = config::whole(0..=u64::MAX))]
        id: Option<u64>,
        /// Requeue all dead letters of this queue
        #[arg(long, value_name = "QUEUE", conflicts_with = "id")]
        dead: Option<String>,
    },
    /// List the dead letters: jobs that failed permanently
    #[command(after_help = "Example:\n  quorate jobs dead --queue mails")]
    Dead {
        /// List only dead letters of this queue [default: all queues]
        #[arg(long)]
        queue: Option<String>,
    },
    /// Delete the done and cancelled jobs of a queue, and the queue if no job is left
    #[command(after_help = PURGE_EXAMPLE)]
    Purge {
        /// Name of the queue
        #[arg(long, value_name = "QUEUE")]
        queue: Option<String>,
        /// Name of the queue, the same as --queue
        #[arg(value_name = "QUEUE", required_unless_present = "queue", conflicts_with = "queue")]
        named: Option<String>,
        /// First cancel all other jobs of the queue, after a confirmation
        #[arg(long)]
        all: bool,
        /// With --all: do not ask for confirmation
        #[arg(long, requires = "all")]
        yes: bool,
    },
    /// Pause a queue, so that it starts no more jobs
    #[command(after_help = "Example:\n  quorate jobs pause --queue mails\n\n\
                      Running jobs continue, and the queue still accepts new ones.")]
    Pause {
        /// Name of the queue [default: default]
        #[arg(long, value_parser = config::name)]
        queue: Option<String>,
    },
    /// Resume a paused queue
    #[command(after_help = "Example:\n  quorate jobs resume --queue mails")]
    Resume {
        /// Name of the queue [default: default]
        #[arg(long, value_parser = config::name)]
        queue: Option<String>,
    },
    /// Limit how often the jobs of a queue start, or those of each key
    #[command(after_help = limit::EXAMPLE)]
    Limit(limit::LimitArgs),
    /// List the queues, with the number of jobs in each state
    #[command(after_help = "Example:\n  quorate jobs queues\n\n\
                      The counts include done and cancelled jobs that have since been deleted.")]
    Queues,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum StateName {
    /// Waiting for an earlier job with the same key
    Waiting,
    /// Waiting for its start time, or for its next attempt
    Delayed,
    /// Waiting for a worker; with a key, for the worker that owns the key
    Ready,
    /// Running on a worker
    Running,
    /// Completed
    Done,
    /// Failed permanently: a dead letter
    Dead,
    /// Cancelled
    Cancelled,
}

impl From<StateName> for State {
    fn from(shown: StateName) -> Self {
        match shown {
            StateName::Waiting => Self::Waiting,
            StateName::Delayed => Self::Delayed,
            StateName::Ready => Self::Ready,
            StateName::Running => Self::Running,
            StateName::Done => Self::Done,
            StateName::Dead => Self::Dead,
            StateName::Cancelled => Self::Cancelled,
        }
    }
}

pub(crate) fn run(arguments: JobsArgs, config: &Config) -> Result<Exit, CliError> {
    match &arguments.action {
        Action::Work(_) => arguments.delivery.check(false).map_err(|_| CliError::usage(WORK_COPIES))?,
        Action::Ring(_) => arguments.delivery.check(false)?,
        Action::Request(request) => arguments.delivery.check(request.changes())?,
    }
    let connection = arguments.connect.clone().resolve(config)?;
    let variables = arguments.connect.variables(config, &connection.target)?;
    let set = config.pick("queue", None, config::parsed)?;
    // The queue of commands that name none.
    let queue: String = set.clone().unwrap_or_else(|| DEFAULT_QUEUE.to_owned());
    crate::cli::log_to_stderr("warn")?;
    let client = arguments.delivery.resolve(config)?.apply(&connection.builder().build()?);
    let output = connection.output();
    match arguments.action {
        Action::Work(arguments) => {
            let name = config.pick("name", arguments.name.clone(), config::parsed)?;
            let name: String = name.unwrap_or_else(work::default_name);
            background_runtime()?.block_on(work::run(
                &client,
                (&queue, &name),
                arguments,
                &connection,
                variables,
            ))
        }
        Action::Ring(arguments) => runtime()?.block_on(ring::show(&client, &queue, &arguments, output)),
        Action::Request(request) => runtime()?.block_on(async {
            let request = request.of_queue(set);
            let ended = perform(&client, request, &queue, &connection).await;
            crate::cli::connection::connect::close(&client).await;
            ended
        }),
    }
}

impl Request {
    fn changes(&self) -> bool {
        !matches!(
            self,
            Self::Status { .. }
                | Self::List(_)
                | Self::Result { .. }
                | Self::Dead { .. }
                | Self::Queues
                | Self::Schedule(schedule::Action::List { .. })
        )
    }

    /// Applies the configured queue to the commands that otherwise list the jobs of all queues.
    fn of_queue(mut self, set: Option<String>) -> Self {
        if let Self::List(ListArgs { queue, .. }) | Self::Dead { queue } = &mut self {
            *queue = queue.take().or(set);
        }
        self
    }
}

async fn perform(
    client: &Client,
    request: Request,
    queue: &str,
    connection: &Connection,
) -> Result<Exit, CliError> {
    let (jobs, output) = (client.jobs(), connection.output());
    let asked = match request {
        Request::Submit(arguments) => {
            return submit::run(client, queue, arguments, connection.timeout, output).await;
        }
        Request::Schedule(action) => return schedule::run(client, queue, action, output).await,
        Request::Limit(arguments) => return limit::run(&jobs, queue, arguments, output).await,
        Request::Result { id, wait } => {
            return match result::find(client, id, wait).await {
                Ok(job) => result::show(&job, output, CliError::from),
                Err(error) => refused(error, output),
            };
        }
        Request::Retry { dead: Some(queue), .. } => return clear::retry_dead(client, &queue, output).await,
        Request::Purge { queue, named, all, yes } => {
            let queue = queue.or(named).unwrap_or_default();
            return match all {
                true => clear::purge_all(client, Selection { queue, state: None, yes }, output).await,
                false => purged(jobs.purge(&queue).await, output),
            };
        }
        Request::Cancel { queue: Some(queue), state, yes, .. } => {
            return clear::cancel_queue(client, Selection { queue, state, yes }, output).await;
        }
        Request::Cancel { id, .. } => {
            return changed(jobs.cancel(id.unwrap_or_default()).await, output);
        }
        Request::Retry { id, dead: None } => {
            return changed(jobs.retry(id.unwrap_or_default()).await, output);
        }
        Request::Pause { queue: named } => {
            return paused(jobs.pause(named.as_deref().unwrap_or(queue)).await, output);
        }
        Request::Resume { queue: named } => {
            return paused(jobs.resume(named.as_deref().unwrap_or(queue)).await, output);
        }
        Request::Status { id } => jobs.status(id).await.map(|job| describe(&job)),
        Request::Queues => jobs
            .queue_statuses()
            .await
            .map(|queues| Printed::new(queue_table(&queues), json!({ "queues": queues }).to_string())),
        Request::Dead { queue } => return list::dead(&jobs, queue.as_deref(), connection.json).await,
        Request::List(wanted) => return list::jobs(&jobs, &wanted, connection.json).await,
    };
    match asked {
        Ok(printed) => {
            output.reply(&printed)?;
            Ok(Exit::Done)
        }
        Err(error) => refused(error, output),
    }
}

fn refused(error: Error, output: Output) -> Result<Exit, CliError> {
    output.refusal(&error)?;
    Err(explain(error))
}

fn explain(error: Error) -> CliError {
    let no_queue = error.is_refusal("unknown_queue");
    let mut error = CliError::from(error);
    if no_queue {
        error.message.push_str(QUEUES_HINT);
    }
    error
}

/// Prints the result of a change. If that fails, the exit code is not 1, because a script might
/// then repeat the change.
fn done(printed: &Printed, output: Output) -> Result<Exit, CliError> {
    output.reply(printed).map_err(|error| CliError::unseen(&error))?;
    Ok(Exit::Done)
}

fn changed(reply: Result<Reply<JobState>, Error>, output: Output) -> Result<Exit, CliError> {
    match reply {
        Ok(reply) => done(&Printed::new(word(reply.state), reply.body), output),
        Err(error) => refused(error, output),
    }
}

fn paused(reply: Result<Reply<Paused>, Error>, output: Output) -> Result<Exit, CliError> {
    match reply {
        Ok(reply) => {
            if reply.created {
                Output::note(&format!("the queue did not exist, and was created{QUEUES_HINT}"));
            }
            let word = if reply.paused { "paused" } else { "resumed" };
            done(&Printed::new(word.to_owned(), reply.body), output)
        }
        Err(error) => refused(error, output),
    }
}

fn purged(reply: Result<Reply<Purged>, Error>, output: Output) -> Result<Exit, CliError> {
    match reply {
        Ok(reply) => {
            let Purged { jobs, gone } = reply.data;
            let rest = if gone { " and the queue" } else { "; the queue is still in use" };
            Output::note(&format!("deleted {}{rest}", counted(jobs, "job")));
            done(&Printed::new(jobs.to_string(), reply.body), output)
        }
        Err(error) => refused(error, output),
    }
}

//! Formats jobs and queues as text.

use quorate_client::{JobResult, Reply};
use serde_json::json;

use super::limit;
use crate::cli::text::output::Printed;
use crate::cli::text::status;
use crate::cli::text::terminal::{self, cell};
use quorate_services::jobs::{QueueStatus, State, TracedJob};

/// Returns the name of a state, as in the API.
pub(super) fn word(state: State) -> String {
    json!(state).as_str().unwrap_or_default().to_owned()
}

/// Formats a number and a noun: `1 job`, `2 jobs`.
pub(super) fn counted(count: u64, what: &str) -> String {
    format!("{count} {what}{}", if count == 1 { "" } else { "s" })
}

/// The last column appears only if a queue is paused or limited.
pub(super) fn queue_table(queues: &[QueueStatus]) -> String {
    let mut titles = vec![
        "queue",
        "workers",
        "ready",
        "running",
        "waiting",
        "delayed",
        "done",
        "dead",
        "cancelled",
        "ring",
    ];
    titles.extend(queues.iter().any(|queue| queue.paused || queue.rates.is_some()).then_some("state"));
    let mut table = status::table(&titles);
    for QueueStatus { queue, paused, rates, .. } in queues {
        let jobs = queue.jobs;
        let counts =
            [jobs.ready, jobs.running, jobs.waiting, jobs.delayed, jobs.done, jobs.dead, jobs.cancelled];
        let row = [cell(&queue.name), queue.workers.to_string()].into_iter();
        let state =
            Vec::from_iter(paused.then(|| "paused".to_owned()).into_iter().chain(rates.map(limit::describe)));
        let words =
            [queue.phase.name().to_owned()].into_iter().chain((!state.is_empty()).then(|| state.join(", ")));
        table.add_row(row.chain(counts.map(|count| count.to_string())).chain(words));
    }
    status::trimmed(&table)
}

/// Formats the output of `quorate jobs status`.
pub(super) fn describe(found: &Reply<JobResult>) -> Printed {
    let traced = serde_json::from_str::<TracedJob>(&found.body).ok();
    let details = traced.as_ref().and_then(|job| job.details);
    let result_error = traced.as_ref().and_then(|job| job.result_error.clone());
    let traceback = traced.map(|job| job.traceback).filter(|text| !text.is_empty());
    let job = &found.job;
    let mut lines = vec![
        format!("job {} of queue {}: {}", job.id, cell(&job.queue), word(job.state)),
        format!("submitted  {}, priority {}", status::utc(job.submitted_ms), job.priority),
        format!("attempts   {} of {}", job.attempts, job.most_attempts),
    ];
    let mut add =
        |what: &str, text: Option<String>| lines.extend(text.map(|text| format!("{what:<10} {text}")));
    add("key", job.key.as_deref().map(cell));
    let count = |count: u32| (count > 0).then(|| counted(count.into(), "time"));
    add("slot", details.and_then(|details| details.slot_ms).map(status::utc));
    add("starts", details.filter(|details| details.at_most_once).map(|_| "at most once".to_owned()));
    add("postponed", details.and_then(|details| count(details.postponements)));
    add("restarted", details.and_then(|details| count(details.restarts)));
    add("due", (job.due_ms > job.submitted_ms).then(|| status::utc(job.due_ms)));
    add(
        "claimed",
        job.claimed_ms.map(|time| {
            format!(
                "{} by {}, token {}",
                status::utc(time),
                cell(job.worker.as_deref().unwrap_or("?")),
                job.token
            )
        }),
    );
    add("progress", Some(cell(&job.progress)).filter(|text| !text.is_empty()));
    add(
        if job.state == State::Done { "last error" } else { "error" },
        job.error.clone().map(terminal::whole),
    );
    add("ended", job.ended_ms.map(status::utc));
    add("payload", Some(cell(&found.payload)));
    add("result", found.result.as_deref().map(cell));
    add("no result", result_error.as_deref().map(cell));
    let mut body = json!(found.data);
    if let Some(cause) = result_error {
        body["result_error"] = json!(cause);
    }
    if let Some(details) = details {
        body["details"] = json!(details);
    }
    if let Some(traceback) = traceback {
        lines.push("traceback".to_owned());
        lines.extend(traceback.lines().map(|line| format!("  {}", terminal::line(line))));
        body["traceback"] = traceback.into();
    }
    Printed::new(lines.join("\n"), body.to_string())
}

//! The metrics of job queues and schedules.

use quorate_ports::metrics::Scrape;
use quorate_service::{Service as _, View};
use quorate_services::jobs::Jobs;
use quorate_services::jobs::census::{self, QueueCensus};
use quorate_services::queues::Queues;

use crate::pipeline::{Pipeline, RequestError};
use crate::schedules;

/// Maximum number of queues that get series of their own.
const MAX_QUEUES: usize = 200;

pub(super) fn add(scrape: &mut Scrape, pipeline: &Pipeline) -> Result<(), RequestError> {
    let (count, queues) = pipeline.read_state(|reader| {
        // The rows of an embedder's own service `jobs` have other types.
        let is_built_in = reader.versions().services.contains_key(Queues::NAME);
        let read = |view: &View<'_>| (census::count(view), census::first(view, MAX_QUEUES));
        if is_built_in { reader.view(Jobs::NAME, read) } else { Ok((0, Vec::new())) }
    })?;
    let now = pipeline.node().wall();
    let series = |value: &dyn Fn(&QueueCensus) -> u64| {
        Vec::from_iter(queues.iter().map(|queue| ([("queue", queue.name.clone())], value(queue))))
    };
    scrape.gauges(
        "queue_length",
        "Jobs of `queue` that are ready, delayed, or waiting for their key",
        series(&|queue| queue.jobs.ready + queue.jobs.delayed + queue.jobs.waiting),
    );
    scrape.gauges(
        "queue_oldest_job_age_seconds",
        "How long the oldest ready job of `queue` has been due; 0 if there is none",
        series(&|queue| queue.ready_since.map_or(0, |since| now.saturating_sub(since) / 1000)),
    );
    scrape.gauges(
        "queue_oldest_waiting_job_age_seconds",
        "How long the oldest job of `queue` has been due that waits for an earlier one with its key. It \
         looks at the next job of up to 512 keys",
        series(&|queue| queue.waiting_since.map_or(0, |since| now.saturating_sub(since) / 1000)),
    );
    scrape.gauges(
        "queue_oldest_handler_age_seconds",
        "How long the oldest handler of `queue` has run, also if it has timed out and still blocks its key",
        series(&|queue| queue.running_since.map_or(0, |since| now.saturating_sub(since) / 1000)),
    );
    scrape.gauges("queue_running", "Running jobs of `queue`", series(&|queue| queue.jobs.running));
    scrape.gauges("queue_dead_letters", "Dead letters of `queue`", series(&|queue| queue.jobs.dead));
    scrape.gauges("queue_workers", "Workers of `queue`", series(&|queue| queue.workers.into()));
    scrape.gauges("queue_paused", "1 while `queue` is paused", series(&|queue| queue.is_paused.into()));
    scrape.counters("queue_completions", "Jobs that `queue` has completed", series(&|queue| queue.jobs.done));
    scrape.counters("queue_failures", "Failed attempts in `queue`", series(&|queue| queue.failures));
    scrape.gauge(
        "queues_omitted",
        "Queues without metrics, because 200 others come before them by name",
        count.saturating_sub(MAX_QUEUES as u64),
    );
    let stopped = schedules::errors(pipeline)?.len() as u64;
    scrape.gauge("schedules_stopped", "Job schedules that do not fire because of an error", stopped);
    Ok(())
}

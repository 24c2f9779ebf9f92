//! The texts of the refusals of the service `jobs`.

use crate::names;

pub(super) fn text(key: &str) -> Option<&'static str> {
    Some(match key {
        "already_cancelled" => "job {job} was cancelled",
        "already_done" => "job {job} is done",
        "bad_attempts" => "{attempts} attempts; use 1 to {max}",
        "bad_backoff" => "the backoff is {backoff} ms; the maximum is {max} ms",
        "bad_backoff.limit" => "the maximum backoff is {limit} ms; use 1 to {max}",
        "bad_delay" => "the delay is {delay} ms; the maximum is {max} ms",
        "bad_lease" => "the lease is {lease} ms; use {min} to {max}",
        "bad_phase" => {
            "there is no phase {phase} of resize {epoch} to acknowledge; the ring is in phase {ring_phase} \
             of {ring_epoch}"
        }
        "bad_priority" => "the priority is {priority}; use 0 to {max}. Jobs with a higher one run first",
        "not_ended" => "job {job} has not ended, so it needs no retry",
        "queue_full.retry" => "the queue {queue} is full; wait, or cancel some jobs",
        "queue_full.submit" => {
            "the queue {queue} has {max} jobs that are not done, dead letters included; wait, or cancel \
             some"
        }
        "stale_token.cancelled" => "token {token} no longer holds job {job}: it was cancelled",
        "stale_token.dead" => "token {token} no longer holds job {job}: it is a dead letter",
        "stale_token.done" => "token {token} no longer holds job {job}: it is done",
        "stale_token.running" => {
            "token {token} no longer holds job {job}: {worker} runs it now, with token {current}"
        }
        "stale_token.waiting" => "token {token} no longer holds job {job}: it waits for another attempt",
        "too_large.payload" => {
            "the payload takes {bytes} bytes; the maximum is {max}. Store it elsewhere, and submit its \
             address"
        }
        "too_large.result" => {
            "the result takes {bytes} bytes; the maximum is {max}. Store it elsewhere, and give its address"
        }
        "too_large.running" => "a worker may list at most {max} jobs",
        "too_many_queues" => {
            "there are already {max} queues, the maximum; `purge` one that is no longer used"
        }
        "too_many_workers" => "{queue} already has {max} workers, the maximum; stop one first",
        "unique_taken" => {
            "job {successor} has taken the unique key since job {job} was cancelled; use that job"
        }
        "unknown_job" => {
            "there is no job {job}. It may have been deleted: each queue keeps only the last {kept} jobs \
             that have ended"
        }
        "unknown_member" => "there is no member {member}: it has left, or missed its lease. Join again",
        "unknown_queue" => "there is no queue {queue}; the first job or worker creates it",
        "worker_exists" => {
            "{queue} already has a worker {worker}. Use another name. If that worker is dead, its lease \
             ends in {left} ms"
        }
        _ => return names::refusal_text(key),
    })
}

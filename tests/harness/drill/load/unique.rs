//! Ten submitters of one unique key make one job. One key follows the other without a pause, so most
//! failovers fall between the submissions of a key.

use std::time::Duration;

use futures_util::future::try_join_all;
use quorate_client::{Client, NewJob};
use quorate_services::jobs::State;
use quorate_services::queues::Submitted;

use super::Verdict;
use super::actor::{Actor, pause};

/// Longer than any outage, but short enough that the keys do not pile up.
pub(super) const UNIQUE_FOR: Duration = Duration::from_mins(5);
/// When each submitter begins, in milliseconds. The first ones race for the key.
const DELAYS: [u64; 10] = [0, 0, 0, 0, 0, 400, 800, 1_200, 1_600, 2_000];

pub(super) async fn run(actor: &Actor) -> Verdict {
    let (jobs, submitters) = (actor.client.jobs(), DELAYS.map(|delay| (actor.access.client(), delay)));
    // A round that a full cluster has ended leaves its job behind.
    let queue = actor.key();
    while actor.goes_on() {
        let begin = actor.now();
        let key = begin.as_millis().to_string();
        let replies =
            try_join_all(submitters.iter().map(|(client, delay)| submit(actor, client, &key, *delay)))
                .await?;
        let ready = actor.insist(|| jobs.list(Some(&queue), Some(State::Ready), 0, 100)).await?.data.jobs;
        // Cancelling frees a key, so a delayed submission of an earlier round may have made another job.
        let queued = Vec::from_iter(ready.iter().filter(|job| job.key.as_ref() == Some(&key)));
        // The reply to the submission that created the job may be lost.
        let creators = replies.iter().filter(|reply| reply.created).count();
        if queued.len() != 1 || creators > 1 || replies.iter().any(|reply| reply.id != queued[0].id) {
            return Err(format!("the key {key} has the replies {replies:?}, and the jobs {queued:?}"));
        }
        actor.shared.timeline.sample(actor.name, begin, true);
        for job in &ready {
            while jobs.cancel(job.id).await.is_err_and(|error| error.refused().is_none()) {
                pause(200).await;
            }
        }
        // If this fails, the next purge deletes this job too.
        _ = jobs.purge(&queue).await;
    }
    Ok(())
}

async fn submit(actor: &Actor, client: &Client, key: &str, delay: u64) -> Verdict<Submitted> {
    pause(delay).await;
    let jobs = client.jobs();
    let job = NewJob { queue: actor.key(), key: Some(key.to_owned()), ..NewJob::default() };
    Ok(actor.insist(|| jobs.submit_unique(&job, key, Some(UNIQUE_FOR))).await?.data)
}

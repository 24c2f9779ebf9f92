//! A schedule of every second fires no slot twice, and each slot is fired or covered by one catch-up.

use quorate_client::Error;
use quorate_services::jobs::JobRow;
use quorate_services::queues::Enqueue;
use quorate_services::schedules::{Schedule, Timing};

use super::Verdict;
use super::actor::{Actor, pause};

pub(super) const NAME: &str = "schedule";
const EVERY_MS: u64 = 1_000;

pub(super) async fn run(actor: &Actor) -> Verdict {
    let schedules = actor.client.schedules().of_queue(NAME);
    // A round that replaces the schedule of a failed one keeps its slot.
    actor
        .insist(|| schedules.add(Schedule::new(NAME, Timing::every(EVERY_MS), Enqueue::new(NAME, ""))))
        .await?;
    follow(actor).await?;
    // The final checks need a cluster at rest.
    while let Err(Error::NotApplied(_) | Error::Unknown(_)) = schedules.remove(NAME).await {
        pause(200).await;
    }
    Ok(())
}

async fn follow(actor: &Actor) -> Verdict {
    let (jobs, mut last) = (actor.client.jobs(), None::<JobRow>);
    while actor.goes_on() {
        let (begin, after) = (actor.now(), last.as_ref().map_or(0, |job| job.id));
        pause(EVERY_MS).await;
        let fired = match jobs.list(Some(NAME), None, after, 1_000).await {
            Ok(page) => page.data.jobs,
            Err(error) => {
                actor.log(error);
                continue;
            }
        };
        for job in fired {
            last.iter().try_for_each(|last| check(last, &job))?;
            actor.shared.timeline.sample(actor.name, begin, true);
            // A job that stays because this fails is small.
            _ = jobs.cancel(job.id).await;
            last = Some(job);
        }
    }
    Ok(())
}

/// A job is due at its slot, and covers all slots until its submission.
fn check(job: &JobRow, next: &JobRow) -> Verdict {
    let fault = match next.due_ms {
        slot if slot <= job.due_ms => "a slot has fired twice",
        slot if slot > job.submitted_ms + EVERY_MS => "a slot was skipped",
        slot if slot > next.submitted_ms || !slot.is_multiple_of(EVERY_MS) => "a job has no slot",
        _ => return Ok(()),
    };
    Err(format!("{fault}: {job:?} is followed by {next:?}"))
}

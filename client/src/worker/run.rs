//! The main loop of a worker. It sends one command at a time, and each job's attendant sends its own.
//!
//! The worker asks for the next job while a completion is on its way, so that it does not wait for two commits in a
//! row.

use std::collections::BTreeSet;
use std::future::{Future, pending};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use quorate_api::service::Stamped;
use quorate_services::jobs::{Command, Jobs, MemberRow, Phase, Standing, State};
use tokio::sync::watch;
use tokio::time::{Interval, MissedTickBehavior, interval, sleep, timeout};

use super::attendant::{Attendant, Note};
use super::link::{Link, Taken, TakenJob, is_final};
use super::member::{EVERYTHING, Events, Held, Member, lost};
use super::task::Loss;
use super::{Attempt, LEAVE, PAUSE, Stop, Tally, Task, Worker, WorkerEvent};
use crate::locks::Moment;
use crate::{Client, Error, Position, Result};

/// The pause before the next attempt to join while another worker uses the name, or the queue is full.
const JOIN_PAUSE: Duration = Duration::from_millis(500);
/// The maximum interval between heartbeats. A worker sends three in each lease. With a long lease,
/// it sends more, because a heartbeat also shows changes whose events were missed.
const HEARTBEAT_MAX: Duration = Duration::from_secs(5);
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);

pub(super) struct Run<W, T> {
    worker: Worker,
    client: Client,
    heartbeats: Interval,
    /// Set before each heartbeat that must not wait for its time.
    owes_heartbeat: bool,
    /// Whether the queue may have become empty.
    may_be_empty: bool,
    stop: watch::Receiver<Stop>,
    work: W,
    on_event: T,
    tally: Tally,
    /// A random number by which the cluster distinguishes this worker from another one with the
    /// same client and name.
    number: u32,
    /// Whether the last request to the cluster has failed.
    in_trouble: bool,
    /// The refusal of a report that ends the worker.
    refusal: Option<Error>,
}

/// Why a membership has ended.
enum End {
    /// The worker has to stop.
    Stopped,
    /// The cluster has removed the worker from the queue.
    Evicted,
    /// The cluster has refused a request, and would refuse it again.
    Refused(Error),
}

/// Waits until the stop channel has a value above `known`, or for ever if the sender was dropped.
async fn stop_beyond(mut stop: watch::Receiver<Stop>, known: Stop) {
    if stop.wait_for(|stop| *stop > known).await.is_err() {
        pending::<()>().await;
    }
}

impl<W, F, T> Run<W, T>
where
    W: Fn(Task) -> F,
    F: Future<Output = Attempt> + Send + 'static,
    T: Fn(WorkerEvent),
{
    pub(super) fn new(worker: Worker, stop: watch::Receiver<Stop>, work: W, on_event: T) -> Self {
        let mut heartbeats = interval((worker.lease / 3).clamp(HEARTBEAT_MIN, HEARTBEAT_MAX));
        heartbeats.set_missed_tick_behavior(MissedTickBehavior::Delay);
        heartbeats.reset();
        // Half of the lease leaves time for a second attempt.
        let limit = worker.client.timeout.min(worker.lease / 2);
        let client = Client { copies: None, ..worker.client.with_timeout(limit) };
        Self {
            worker,
            client,
            heartbeats,
            owes_heartbeat: false,
            may_be_empty: false,
            stop,
            work,
            on_event,
            tally: Tally::default(),
            number: rand::random(),
            in_trouble: false,
            refusal: None,
        }
    }

    pub(super) async fn run(mut self) -> Result<Tally> {
        while let Some(mut member) = self.join().await? {
            let end = loop {
                if let Err(end) = self.step(&mut member).await {
                    break end;
                }
            };
            match end {
                End::Stopped => {
                    self.leave(&mut member, Loss::Stopped).await;
                    break;
                }
                End::Refused(error) => {
                    self.leave(&mut member, Loss::Taken(Loss::cause_of(&error))).await;
                    return Err(error);
                }
                End::Evicted => {
                    member.lose_all(Loss::Taken("its lease had expired"));
                    // Do not wait longer: other workers may already have the jobs.
                    let _ = timeout(self.worker.time_to_end(), self.await_jobs(&mut member)).await;
                    (self.on_event)(WorkerEvent::Evicted);
                }
            }
        }
        Ok(self.tally)
    }

    /// Joins the queue. Returns `None` if the worker has to stop before that.
    async fn join(&mut self) -> Result<Option<Member>> {
        let join = Command::Join {
            queue: self.worker.queue.clone(),
            worker: self.worker.name.clone(),
            lease_ms: u64::try_from(self.worker.lease.as_millis()).unwrap_or(u64::MAX),
            run: self.number.into(),
        };
        let jobs = self.client.service::<Jobs>();
        let mut is_reported = false;
        while *self.stop.borrow() == Stop::No {
            let sent = Moment::now();
            let joined = tokio::select! {
                joined = jobs.call::<Stamped<Standing>>(&join) => joined,
                () = stop_beyond(self.stop.clone(), Stop::AfterJob) => return Ok(None),
            };
            let pause = match joined {
                Ok(joined) => {
                    self.announce(WorkerEvent::Recovered);
                    let Stamped { data: standing, revision, .. } = joined.data;
                    self.announce(WorkerEvent::Joined(standing.member));
                    let queue = &self.worker.queue;
                    let events = Events::follow(self.client.clone(), queue, Position::after(revision));
                    let link =
                        Link { client: self.client.clone(), queue: queue.clone(), member: standing.member };
                    return Ok(Some(Member::new(link, &standing, sent, events)));
                }
                Err(error) if error.is_refusal("worker_exists") => {
                    if !std::mem::replace(&mut is_reported, true) {
                        self.announce(WorkerEvent::NameTaken(error.to_string()));
                    }
                    JOIN_PAUSE
                }
                // The workers of a killed process count until their leases end.
                Err(error) if error.is_refusal("too_many_workers") => {
                    self.announce(WorkerEvent::Trouble(error));
                    JOIN_PAUSE
                }
                Err(error) if error.is_lasting() || error.refused().is_some() && !error.awaits_token() => {
                    return Err(error);
                }
                Err(error) => {
                    self.announce(WorkerEvent::Trouble(error));
                    PAUSE
                }
            };
            sleep(pause).await;
        }
        Ok(None)
    }

    /// Passes an event on. Trouble and recovery are passed on only when they change the situation.
    fn announce(&mut self, event: WorkerEvent) {
        let is_news = match &event {
            WorkerEvent::Trouble(_) => !std::mem::replace(&mut self.in_trouble, true),
            WorkerEvent::Recovered => std::mem::take(&mut self.in_trouble),
            WorkerEvent::Ended { state, .. } => {
                self.tally.done += u64::from(*state == State::Done);
                self.tally.dead += u64::from(*state == State::Dead);
                self.announce(WorkerEvent::Recovered);
                true
            }
            WorkerEvent::Lost { id, cause } => {
                tracing::warn!(job = id, cause, "job lost");
                true
            }
            _ => true,
        };
        if is_news {
            (self.on_event)(event);
        }
    }

    fn handle_note(&mut self, member: &mut Member, note: Note) {
        match note {
            Note::Event(event) => self.announce(event),
            Note::Refused(error) => self.refusal = Some(error),
            Note::Overdue(token) => {
                if let Some(held) = member.jobs.get_mut(&token) {
                    held.is_overdue = true;
                }
            }
            Note::Completing(token) => drop(member.completing.insert(token)),
            Note::Finished { token, is_settled } => {
                member.completing.remove(&token);
                // A job that may have killed a worker limits the concurrency, and no event announces a free place.
                member.may_have_jobs =
                    member.may_have_jobs || member.jobs.values().any(|held| held.task.claim.attempt > 1);
                if let Some(held) = member.jobs.remove(&token)
                    && !is_settled
                    && !held.task.details.at_most_once
                    && held.task.shared.borrow().is_interrupted()
                {
                    member.interrupted.push(held);
                }
                // The heartbeat restarts or returns the job, or frees its key.
                self.owes_heartbeat |= !is_settled;
                self.may_be_empty = true;
            }
        }
    }

    /// Waits for `wanted`, and handles the notes that arrive meanwhile.
    async fn meanwhile<R>(&mut self, member: &mut Member, wanted: impl Future<Output = R>) -> Result<R, End> {
        let mut wanted = pin!(wanted);
        let mut stopped = pin!(stop_beyond(self.stop.clone(), Stop::AfterJob));
        loop {
            tokio::select! {
                done = &mut wanted => return Ok(done),
                Some(note) = member.notes.recv() => self.handle_note(member, note),
                () = &mut stopped => return Err(End::Stopped),
            }
        }
    }

    /// Sends a request of the member. Returns `None` after a temporary failure, and a pause.
    async fn request<R>(
        &mut self,
        member: &mut Member,
        request: impl Future<Output = Result<R>>,
    ) -> Result<Option<R>, End> {
        let result = self.meanwhile(member, request).await?;
        if result.as_ref().err().is_none_or(|error| is_final(error) && !error.is_lasting()) {
            self.announce(WorkerEvent::Recovered);
        }
        match result {
            Ok(reply) => Ok(Some(reply)),
            Err(error) if error.is_refusal("unknown_member") => Err(End::Evicted),
            Err(error) if is_final(&error) => Err(End::Refused(error)),
            Err(error) => {
                self.announce(WorkerEvent::Trouble(error));
                self.meanwhile(member, sleep(PAUSE)).await.map(|()| None)
            }
        }
    }

    /// Takes the next step. If there is nothing to do, waits for something to happen.
    async fn step(&mut self, member: &mut Member) -> Result<(), End> {
        // A busy worker never reaches the wait below.
        while let Ok(event) = member.events.inbox.try_recv() {
            member.handle_event(event);
        }
        while let Ok(note) = member.notes.try_recv() {
            self.handle_note(member, note);
        }
        if let Some(error) = self.refusal.take() {
            return Err(End::Refused(error));
        }
        let stop = *self.stop.borrow();
        let active = member.active().count();
        if stop == Stop::Now || stop == Stop::AfterJob && active == 0 {
            return Err(End::Stopped);
        }
        if let Some(asked) = member.asked.take() {
            return self.acknowledge(member, asked).await;
        }
        let is_due = self.heartbeats.tick().now_or_never().is_some();
        if std::mem::take(&mut self.owes_heartbeat) || is_due {
            return self.heartbeat(member, stop).await;
        }
        let free = (self.worker.concurrency as usize + member.completing.len()).saturating_sub(active);
        if stop == Stop::No && free > 0 && member.may_have_jobs {
            return self.take(member, free).await;
        }
        if self.worker.until_empty && active == 0 && std::mem::take(&mut self.may_be_empty) {
            let is_empty = is_empty(self.client.clone(), self.worker.queue.clone());
            return if self.meanwhile(member, is_empty).await? { Err(End::Stopped) } else { Ok(()) };
        }
        tokio::select! {
            Some(note) = member.notes.recv() => self.handle_note(member, note),
            event = member.events.next() => member.handle_event(event),
            _ = self.heartbeats.tick() => self.owes_heartbeat = true,
            () = stop_beyond(self.stop.clone(), stop) => {}
        }
        Ok(())
    }

    async fn take(&mut self, member: &mut Member, free: usize) -> Result<(), End> {
        let sent = Moment::now();
        let link = Arc::clone(&member.link);
        let take = link.take(member.after, u32::try_from(free).unwrap_or(u32::MAX));
        let completing = std::mem::take(&mut member.completing);
        // A job that ends meanwhile may set it again.
        member.may_have_jobs = false;
        let Some(taken) = self.request(member, take).await? else {
            member.may_have_jobs = true;
            return Ok(());
        };
        let Taken { jobs, after, has_more, standing, revision, .. } = taken;
        member.update_standing(&standing, sent);
        if !jobs.is_empty() {
            // Their handlers have ended, so a slow completion need not hold up the heartbeats or the new jobs.
            let _ = timeout(PAUSE, self.await_completions(member, &completing)).await;
        }
        // The end of the last job may have stopped the worker. It then returns the new jobs by leaving, if it may.
        let is_unwanted = !completing.is_empty()
            && *self.stop.borrow() != Stop::No
            && !jobs.iter().any(|job| job.details.at_most_once);
        if is_unwanted || !jobs.is_empty() && !self.has_time_to_begin(member) {
            // The next request returns the same jobs, if the worker still has them.
            member.may_have_jobs = true;
            return Ok(());
        }
        jobs.into_iter().for_each(|job| self.begin(member, job, revision));
        member.after = after;
        member.may_have_jobs |= has_more;
        member.nothing_at = if has_more { member.nothing_at } else { revision };
        self.may_be_empty = true;
        Ok(())
    }

    /// Handles notes until the jobs with these tokens have finished.
    async fn await_completions(&mut self, member: &mut Member, tokens: &BTreeSet<u64>) {
        for token in tokens {
            while member.jobs.contains_key(token)
                && let Some(note) = member.notes.recv().await
            {
                self.handle_note(member, note);
            }
        }
    }

    /// Work that needs time to stop must not begin near the end of the lease.
    fn has_time_to_begin(&self, member: &Member) -> bool {
        let needed = if self.worker.stop_grace.is_zero() { Duration::ZERO } else { self.worker.lease / 2 };
        member.remaining() > needed
    }

    /// Begins an interrupted attempt again, with the same token.
    fn restart(&mut self, member: &mut Member, held: &Held) {
        let latest = held.task.shared.borrow().progress.clone();
        let progress = if latest.is_empty() { held.task.last_progress.clone() } else { latest };
        let job = TakenJob { claim: held.task.claim.clone(), progress, details: held.task.details };
        self.begin(member, job, held.since);
    }

    fn begin(&mut self, member: &mut Member, job: TakenJob, since: u64) {
        let TakenJob { claim, progress: last_progress, details } = job;
        self.announce(WorkerEvent::Begun(claim.clone()));
        let token = claim.token;
        let task = Task {
            claim,
            last_progress,
            details,
            renewal: member.renewal.subscribe(),
            shared: Arc::default(),
        };
        let attendant =
            Attendant { link: Arc::clone(&member.link), task: task.clone(), notes: member.notifier.clone() };
        let attendant = attendant.spawn((self.work)(task.clone()), &self.worker);
        member.jobs.insert(token, Held { task, since, attendant, lost_at: None, is_overdue: false });
    }

    async fn heartbeat(&mut self, member: &mut Member, stop: Stop) -> Result<(), End> {
        if stop != Stop::No {
            member.interrupted.clear();
        }
        let mut renew =
            member.heartbeat(member.jobs.values().chain(&member.interrupted).map(|held| &held.task));
        let hangs = |held: &&Held| held.lost_at.is_some_and(|at| at.elapsed() > self.worker.time_to_end());
        renew.takes_jobs =
            stop == Stop::No && member.active().filter(hangs).count() < self.worker.concurrency as usize;
        let sent = Moment::now();
        let link = Arc::clone(&member.link);
        let Some(renewed) = self.request(member, link.renew(renew, false)).await? else {
            self.owes_heartbeat = true;
            return Ok(());
        };
        member.interrupted.retain(|held| !renewed.lost.contains(&held.task.claim.token));
        for token in renewed.lost {
            if let Some(held) = member.jobs.get_mut(&token) {
                held.lose(Loss::Taken("it was cancelled, or assigned to another worker"));
            }
        }
        // The event of a new job may have been missed.
        member.may_have_jobs |= renewed.has_more;
        member.update_standing(&renewed.standing, sent);
        if *self.stop.borrow() == Stop::No && self.has_time_to_begin(member) {
            for held in std::mem::take(&mut member.interrupted) {
                self.restart(member, &held);
            }
        }
        // Heartbeats come first, so no new job takes the place of an interrupted one.
        self.owes_heartbeat |= !member.interrupted.is_empty();
        self.may_be_empty = true;
        Ok(())
    }

    /// Acknowledges a phase. Before it acknowledges the second phase, it reports which slots the
    /// worker will lose.
    async fn acknowledge(&mut self, member: &mut Member, asked: (u64, Phase)) -> Result<(), End> {
        let link = Arc::clone(&member.link);
        if asked.1 == Phase::Synchronise {
            let own = self.meanwhile(member, own_row(&link)).await?;
            let unknown = vec![EVERYTHING];
            let next = own.as_ref().map_or(&unknown, |own| &own.next_owns);
            // If the ring cannot be read, report all slots as lost, and assume that the worker owns
            // all slots from now on.
            let gone = if own.is_some() { lost(&member.owns, next) } else { member.owns.clone() };
            if !gone.is_empty() {
                self.announce(WorkerEvent::SlotsLost(gone));
            }
            member.owns.clone_from(next);
        }
        let sent = Moment::now();
        let token = member.jobs.keys().next().copied().unwrap_or(0);
        match self.request(member, link.acknowledge(asked, token)).await {
            Ok(Some(standing)) => {
                member.acknowledged = asked;
                // After an eviction, a new member gets slots only once it has sent a heartbeat.
                self.owes_heartbeat |= member.owns.is_empty();
                // After a resize, there may be jobs for this worker.
                member.may_have_jobs = true;
                member.update_standing(&standing, sent);
                Ok(())
            }
            Ok(None) => {
                member.asked.get_or_insert(asked);
                Ok(())
            }
            // The phase is outdated. The next heartbeat returns the current one.
            Err(End::Refused(error)) if error.is_refusal("bad_phase") => Ok(()),
            Err(end) => Err(end),
        }
    }

    /// Waits until no job is active.
    async fn await_jobs(&mut self, member: &mut Member) {
        while member.active().next().is_some()
            && let Some(note) = member.notes.recv().await
        {
            self.handle_note(member, note);
        }
    }

    /// Ends the work on all jobs, records their progress, and leaves the queue.
    async fn leave(&mut self, member: &mut Member, loss: Loss) {
        let tasks = Vec::from_iter(member.jobs.values().map(|held| held.task.clone()));
        let link = Arc::clone(&member.link);
        member.lose_all(loss);
        // The process may be killed before its handlers have ended. So the cluster learns early that the
        // jobs are not to blame.
        let mut listed = member.heartbeat(tasks.iter());
        listed.last = true;
        let period = self.heartbeats.period();
        let keep_lease = async {
            sleep(HEARTBEAT_MIN).await;
            loop {
                // If the requests fail, the lease expires by itself.
                let _ = link.renew(listed.clone(), true).await;
                sleep(period).await;
            }
        };
        let has_ended = tokio::select! {
            ended = timeout(self.worker.time_to_end(), self.await_jobs(member)) => ended.is_ok(),
            never = keep_lease => never,
        };
        if !has_ended || !member.jobs.is_empty() {
            // A handler still runs. So do not leave: until the lease expires, no other worker gets its job
            // or the next one with its key. That costs no attempt.
            let mut renew = member.heartbeat(member.jobs.values().map(|held| &held.task));
            renew.takes_jobs = false;
            renew.last = true;
            let _ = timeout(LEAVE, link.renew(renew, true)).await;
            return;
        }
        let last = member.heartbeat(tasks.iter());
        let send = async {
            if !last.progress.is_empty() {
                let _ = link.renew(last, true).await;
            }
            let _ = link.leave().await;
        };
        let _ = timeout(LEAVE, send).await;
    }
}

async fn own_row(link: &Link) -> Option<MemberRow> {
    let ring = link.client.jobs().ring(&link.queue).await.ok()?;
    ring.data.workers.into_iter().find(|worker| worker.member == link.member)
}

/// Whether the queue has no jobs that a worker could execute now or later.
async fn is_empty(client: Client, queue: String) -> bool {
    let queue = client.jobs().queue(&queue).await.ok().flatten();
    queue.is_some_and(|queue| {
        queue.jobs.waiting + queue.jobs.delayed + queue.jobs.ready + queue.jobs.running == 0
    })
}

//! The main loop of a worker.

mod attempts;
mod outcomes;

use std::convert::Infallible;
use std::future::{Future, pending};
use std::pin::pin;
use std::time::Duration;

use quorate_api::service::Stamped;
use quorate_services::jobs::{Command, Jobs, MemberRow, Phase, Standing};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::sync::watch;
use tokio::task::JoinError;
use tokio::time::{Instant, Interval, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use super::member::{EVERYTHING, Events, Held, Member, lost};
use super::{Attempt, PAUSE, Stop, Tally, Task, Worker, WorkerEvent};
use crate::locks::Moment;
use crate::{Client, Error, Event, Position, Reply, Result};

/// The pause before the next attempt to join while another worker uses the name.
const NAME_PAUSE: Duration = Duration::from_millis(500);
/// The maximum interval between heartbeats. A worker sends three in each lease. With a long lease,
/// it sends more, because a heartbeat also shows changes whose events were missed.
const HEARTBEAT_MAX: Duration = Duration::from_secs(5);
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);
/// When a worker must stop at once, it waits this long for its work to end after the grace, and this
/// long for the replies to its last requests.
const LEAVE: Duration = Duration::from_secs(2);
/// Why a worker has lost its job by its own clock.
const NOT_RENEWED: &str = "its lease could not be renewed";

pub(super) struct Run<W, T> {
    worker: Worker,
    client: Client,
    heartbeats: Interval,
    stop: watch::Receiver<Stop>,
    work: W,
    on_event: T,
    tally: Tally,
    /// A random number by which the cluster distinguishes this worker from another one with the
    /// same client and name.
    number: u32,
    /// Whether the last request to the cluster has failed.
    in_trouble: bool,
}

/// Why a membership has ended.
enum End {
    /// The cluster has removed the worker from the queue.
    Evicted,
    /// The cluster has refused a request, and would refuse it again.
    Refused(Error),
}

/// What a waiting worker has to react to.
enum Happened {
    /// An event of the queue. `None`: some events may have been missed.
    Event(Option<Event>),
    /// A heartbeat is due.
    Heartbeat,
    /// The work on a lost job has ended.
    Ended,
    /// The work on the current job has ended.
    Outcome(Result<Attempt, JoinError>),
    /// The lease has expired.
    LeaseOver,
    /// The worker has to stop.
    Stop,
}

/// Waits until this time, or for ever if there is none.
async fn at(time: Option<Instant>) {
    match time {
        Some(time) => sleep_until(time).await,
        None => pending().await,
    }
}

/// Waits until the worker has to stop at once, or for ever if the sender was dropped.
async fn stopped_now(mut stop: watch::Receiver<Stop>) {
    if stop.wait_for(|stop| *stop == Stop::Now).await.is_err() {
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
        // Half of the lease leaves time for a second attempt.
        let limit = worker.client.timeout.min(worker.lease / 2);
        let client = Client { copies: None, ..worker.client.with_timeout(limit) };
        Self {
            worker,
            client,
            heartbeats,
            stop,
            work,
            on_event,
            tally: Tally::default(),
            number: rand::random(),
            in_trouble: false,
        }
    }

    pub(super) async fn run(mut self) -> Result<Tally> {
        while let Some(mut member) = self.join().await? {
            if self.serve(&mut member).await? {
                break;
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
                () = stopped_now(self.stop.clone()) => return Ok(None),
            };
            let pause = match joined {
                Ok(joined) => {
                    self.recovered();
                    let Stamped { data: standing, revision, .. } = joined.data;
                    (self.on_event)(WorkerEvent::Joined(standing.member));
                    let from = Position::after(revision);
                    let events = Events::follow(self.client.clone(), &self.worker.queue, from);
                    return Ok(Some(Member::new(&standing, sent, events)));
                }
                Err(error) if error.is_refusal("worker_exists") => {
                    if !std::mem::replace(&mut is_reported, true) {
                        (self.on_event)(WorkerEvent::NameTaken(error.to_string()));
                    }
                    NAME_PAUSE
                }
                Err(error) if error.is_lasting() || error.refused().is_some() && !error.awaits_token() => {
                    return Err(error);
                }
                Err(error) => {
                    self.trouble(error);
                    PAUSE
                }
            };
            sleep(pause).await;
        }
        Ok(None)
    }

    /// Reports that the cluster does not answer as expected, unless this was already reported.
    fn trouble(&mut self, error: Error) {
        if !std::mem::replace(&mut self.in_trouble, true) {
            (self.on_event)(WorkerEvent::Trouble(error));
        }
    }

    /// Reports that the cluster answers again, if it did not before.
    fn recovered(&mut self) {
        if std::mem::take(&mut self.in_trouble) {
            (self.on_event)(WorkerEvent::Recovered);
        }
    }

    /// Works until the membership ends. Returns whether the worker has to end, too.
    async fn serve(&mut self, member: &mut Member) -> Result<bool> {
        loop {
            match self.step(member).await {
                Ok(true) => return Ok(true),
                Ok(false) => {}
                Err(End::Refused(error)) => {
                    let cause = match error.is_wrong_cluster() {
                        true => "its cluster was replaced by another one",
                        false => "the cluster refuses this worker",
                    };
                    self.lose(member, cause);
                    self.leave(member).await;
                    return Err(error);
                }
                Err(End::Evicted) => {
                    self.lose(member, "its lease had expired");
                    (self.on_event)(WorkerEvent::Evicted);
                    if let Some(held) = member.ending.take() {
                        // Do not wait longer: other workers may already have the job.
                        let _ = timeout(self.time_to_end(), held.end()).await;
                    }
                    return Ok(false);
                }
            }
        }
    }

    /// How long the worker waits for work that it has told to stop.
    fn time_to_end(&self) -> Duration {
        self.worker.stop_grace.saturating_add(LEAVE)
    }

    /// Handles the loss of the current job, if there is one: reports it, and ends the work.
    fn lose(&self, member: &mut Member, cause: &str) {
        if let Some(held) = member.job.take() {
            (self.on_event)(WorkerEvent::Lost { id: held.claim.id, cause: cause.to_owned() });
            if held.outcome.is_none() {
                held.stop();
                member.ending = Some(held);
            }
        }
    }

    /// Updates the member with the standing in the reply to a request that was sent at `sent`.
    /// Handles the loss of the job.
    fn update_standing(&self, member: &mut Member, standing: &Standing, sent: Moment) {
        // Keep a job whose outcome is not yet acknowledged, and report it again: perhaps only the
        // reply was lost.
        let is_gone = |held: &Held| held.claim.token != standing.token && held.outcome.is_none();
        if member.job.as_ref().is_some_and(is_gone) {
            self.lose(member, "it was cancelled, or assigned to another worker");
        }
        member.update_standing(standing, sent);
    }

    /// Waits for `wanted`. If the lease expires in the meantime, the worker loses its job. Returns
    /// `None` if it has to stop at once.
    async fn meanwhile<R>(&self, member: &mut Member, wanted: impl Future<Output = R>) -> Option<R> {
        let mut wanted = pin!(wanted);
        loop {
            tokio::select! {
                done = &mut wanted => return Some(done),
                () = at(member.lease_end()) => self.lose(member, NOT_RENEWED),
                () = stopped_now(self.stop.clone()) => return None,
            }
        }
    }

    /// Takes the next step, in this order: leaves the queue, acknowledges a phase of the ring,
    /// reports the outcome of the job, or claims a new job. If there is nothing to do, waits for
    /// something to happen. Returns whether the worker has left the queue.
    async fn step(&mut self, member: &mut Member) -> Result<bool, End> {
        let stop = *self.stop.borrow_and_update();
        let is_free = member.job.is_none() && member.ending.is_none();
        if stop == Stop::Now || stop == Stop::AfterJob && is_free {
            self.leave(member).await;
            return Ok(true);
        }
        if let Some(asked) = member.asked.take() {
            return self.acknowledge(member, asked).await.map(|()| false);
        }
        if member.job.as_ref().is_some_and(|held| held.outcome.is_some()) {
            return self.report(member).await.map(|()| false);
        }
        if is_free && std::mem::take(&mut member.may_have_jobs) && self.claim(member).await? {
            return Ok(false);
        }
        match self.wait(member, stop).await {
            Happened::Event(Some(event)) => {
                if member.handle_event(event) {
                    self.lose(member, "it was cancelled");
                }
            }
            // Some events may have been missed.
            Happened::Event(None) => member.may_have_jobs = true,
            Happened::Ended => {
                member.ending = None;
                member.may_have_jobs = true;
            }
            Happened::Heartbeat => self.heartbeat(member).await?,
            Happened::Outcome(outcome) => {
                let outcome =
                    outcome.unwrap_or_else(|error| Err(format!("the work has panicked: {error}").into()));
                if let Some(held) = &mut member.job {
                    if let Err(failed) = &outcome {
                        tracing::warn!(job = held.claim.id, cause = failed.cause, "job handler failed");
                    }
                    held.set_outcome(outcome);
                }
                if member.job.as_ref().is_some_and(|held| held.shared.borrow().is_abandoned) {
                    self.lose(member, NOT_RENEWED);
                    member.may_have_jobs = true;
                }
            }
            Happened::LeaseOver => self.lose(member, NOT_RENEWED),
            Happened::Stop => {}
        }
        Ok(false)
    }

    /// Ends the work on the current job, records its progress, and leaves the queue.
    async fn leave(&mut self, member: &mut Member) {
        let mut commands = Vec::new();
        if let Some(held) = member.job.take().or(member.ending.take()) {
            let (token, shared) = (held.claim.token, held.shared.subscribe());
            let has_ended = tokio::select! {
                ended = timeout(self.time_to_end(), held.end()) => ended.is_ok(),
                never = self.keep_lease(member, token) => match never {},
            };
            if !has_ended {
                // The work has not ended. So do not leave: until the lease expires, no other worker
                // gets this job or the next one with its key.
                return;
            }
            let progress = shared.borrow().progress.clone();
            if !progress.is_empty() {
                commands.push(Command::Heartbeat { member: member.id, token, progress });
            }
        }
        commands.push(Command::Leave { member: member.id });
        let jobs = self.client.unfenced().service::<Jobs>();
        let send = async {
            for command in &commands {
                // If the requests fail, the lease expires by itself.
                let _ = jobs.call::<Value>(command).await;
            }
        };
        let _ = timeout(LEAVE, send).await;
    }

    /// Sends heartbeats while the main loop waits for something else.
    async fn keep_lease(&mut self, member: &mut Member, token: u64) -> Infallible {
        let jobs = Client { is_urgent: true, ..self.client.unfenced() }.service::<Jobs>();
        let heartbeat = Command::Heartbeat { member: member.id, token, progress: String::new() };
        loop {
            self.heartbeats.tick().await;
            let sent = Moment::now();
            if let Ok(standing) = jobs.call::<Standing>(&heartbeat).await {
                member.update_standing(&standing, sent);
            }
        }
    }

    /// Waits for something to happen. `stop` is the known value of the stop channel.
    async fn wait(&mut self, member: &mut Member, stop: Stop) -> Happened {
        let stopped = async {
            if self.stop.wait_for(|now| *now > stop).await.is_err() {
                // The sender was dropped, so the value cannot change any more.
                pending::<()>().await;
            }
        };
        let lease_end = member.lease_end();
        let work = async {
            match &mut member.job {
                Some(held) => (&mut held.work).await,
                None => pending().await,
            }
        };
        let ended = async {
            match &mut member.ending {
                // The outcome does not matter.
                Some(held) => drop((&mut held.work).await),
                None => pending().await,
            }
        };
        tokio::select! {
            outcome = work => Happened::Outcome(outcome),
            () = ended => Happened::Ended,
            event = member.events.next() => Happened::Event(event),
            _ = self.heartbeats.tick() => Happened::Heartbeat,
            () = at(lease_end) => Happened::LeaseOver,
            () = stopped => Happened::Stop,
        }
    }

    /// Sends a command of the member. Returns `None` after a temporary failure.
    async fn command<R: DeserializeOwned>(
        &mut self,
        member: &mut Member,
        command: Command,
    ) -> Result<Option<Reply<R>>, End> {
        let is_urgent = matches!(command, Command::Heartbeat { .. });
        let jobs = Client { is_urgent, ..self.client.clone() }.service::<Jobs>();
        let request = jobs.call(&command);
        let Some(result) = self.meanwhile(member, request).await else { return Ok(None) };
        self.judge(member, result).await
    }

    /// Decides what the result of a command means for the member. Returns `None` after a temporary
    /// failure, and a pause.
    async fn judge<R>(&mut self, member: &mut Member, result: Result<R>) -> Result<Option<R>, End> {
        let answered = result
            .as_ref()
            .map_or_else(|error| error.refused().is_some_and(|refused| refused.is_by_service()), |_| true);
        if answered {
            self.recovered();
        }
        match result {
            Ok(reply) => Ok(Some(reply)),
            Err(error) if error.is_refusal("unknown_member") => Err(End::Evicted),
            Err(error) if answered || error.is_lasting() => Err(End::Refused(error)),
            Err(error) => {
                self.trouble(error);
                self.meanwhile(member, sleep(PAUSE)).await;
                Ok(None)
            }
        }
    }

    /// Acknowledges a phase. Before it acknowledges the second phase, it reports which slots the
    /// worker will lose.
    async fn acknowledge(&mut self, member: &mut Member, (epoch, phase): (u64, Phase)) -> Result<(), End> {
        if phase == Phase::Synchronise {
            let row = self.own_row(member.id);
            let own = self.meanwhile(member, row).await.flatten();
            let unknown = vec![EVERYTHING];
            let next = own.as_ref().map_or(&unknown, |own| &own.next_owns);
            // If the ring cannot be read, report all slots as lost, and assume that the worker owns
            // all slots from now on.
            let gone = if own.is_some() { lost(&member.owns, next) } else { member.owns.clone() };
            if !gone.is_empty() {
                (self.on_event)(WorkerEvent::SlotsLost(gone));
            }
            member.owns.clone_from(next);
        }
        let acknowledge = Command::Acknowledge { member: member.id, epoch, phase, token: member.token() };
        let sent = Moment::now();
        match self.command::<Standing>(member, acknowledge).await {
            Ok(Some(standing)) => {
                member.acknowledged = (epoch, phase);
                // After a resize, there may be jobs for this worker.
                member.may_have_jobs = true;
                self.update_standing(member, &standing, sent);
                Ok(())
            }
            Ok(None) => {
                member.asked.get_or_insert((epoch, phase));
                Ok(())
            }
            // The phase is outdated. The next heartbeat returns the current one.
            Err(End::Refused(error)) if error.is_refusal("bad_phase") => Ok(()),
            Err(end) => Err(end),
        }
    }

    async fn own_row(&self, member: u64) -> Option<MemberRow> {
        let ring = self.client.jobs().ring(&self.worker.queue).await.ok()?;
        ring.data.workers.into_iter().find(|worker| worker.member == member)
    }

    async fn heartbeat(&mut self, member: &mut Member) -> Result<(), End> {
        let progress =
            member.job.as_ref().map_or_else(String::new, |held| held.shared.borrow().progress.clone());
        let heartbeat = Command::Heartbeat { member: member.id, token: member.token(), progress };
        let sent = Moment::now();
        let Some(standing) = self.command::<Standing>(member, heartbeat).await? else {
            return Ok(());
        };
        if let Some(held) = &mut member.job {
            held.owes_progress = false;
        }
        // The event of a new job may have been missed.
        member.may_have_jobs = true;
        self.update_standing(member, &standing, sent);
        Ok(())
    }
}

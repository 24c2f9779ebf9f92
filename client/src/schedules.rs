//! Schedules, which submit a job for each of their slots.

use quorate_services::schedules::{
    self as service, Changed, Command, Listed, Named, Query, Schedule, ScheduleRow,
};

use crate::{Client, ReadLevel, Reply, Result};

/// A handle on the job schedules.
#[derive(Debug, Clone)]
pub struct Schedules {
    client: Client,
    queue: Option<String>,
}

impl Client {
    /// Returns a handle on the schedules of all queues.
    ///
    /// ```no_run
    /// # async fn example(client: quorate_client::Client) -> quorate_client::Result<()> {
    /// use quorate_services::queues::Enqueue;
    /// use quorate_services::schedules::{Schedule, Timing};
    ///
    /// let nightly = Timing::cron("0 3 * * *", Some("Europe/Berlin".to_owned()));
    /// client.schedules().add(Schedule::new("report", nightly, Enqueue::new("reports", "daily"))).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn schedules(&self) -> Schedules {
        Schedules { client: self.clone(), queue: None }
    }
}

impl Schedules {
    /// Limits this handle to the schedules of one queue, so that a permission for that queue is enough.
    #[must_use]
    pub fn of_queue(self, queue: impl Into<String>) -> Self {
        Self { queue: Some(queue.into()), ..self }
    }

    /// Adds a schedule, or replaces the one with its name. It runs with the rights of this client's token.
    ///
    /// # Errors
    /// Refused with `bad_timing`, `schedule_exists` or `too_many_schedules`, or if the job is invalid.
    pub async fn add(&self, schedule: Schedule) -> Result<Reply<Changed>> {
        self.call(Command::Add(schedule)).await
    }

    /// Removes a schedule.
    ///
    /// # Errors
    /// Refused with `unknown_schedule`.
    pub async fn remove(&self, name: &str) -> Result<Reply<Changed>> {
        self.call(Command::Remove(self.named(name))).await
    }

    /// Keeps a schedule from firing.
    ///
    /// # Errors
    /// Refused with `unknown_schedule`.
    pub async fn pause(&self, name: &str) -> Result<Reply<Changed>> {
        self.call(Command::Pause(self.named(name))).await
    }

    /// Lets a paused schedule fire again, with the rights of this client's token.
    ///
    /// # Errors
    /// Refused with `unknown_schedule`.
    pub async fn resume(&self, name: &str) -> Result<Reply<Changed>> {
        self.call(Command::Resume(self.named(name))).await
    }

    /// Submits the job of a schedule now, even if that is paused.
    ///
    /// # Errors
    /// Refused with `unknown_schedule`, or as [`Jobs::submit`](crate::Jobs::submit).
    pub async fn run(&self, name: &str) -> Result<Reply<Changed>> {
        self.call(Command::Run(self.named(name))).await
    }

    /// Reads all schedules, sorted by name.
    ///
    /// # Errors
    /// As any query.
    pub async fn list(&self) -> Result<Vec<ScheduleRow>> {
        let schedules = self.client.service::<service::Schedules>();
        let mut all = Vec::new();
        let mut after = None;
        loop {
            let query = Query::List { queue: self.queue.clone(), after };
            let page = schedules.ask::<Listed>(&query, ReadLevel::Linearizable).await?.data;
            all.extend(page.schedules);
            match page.next {
                Some(next) => after = Some(next),
                None => return Ok(all),
            }
        }
    }

    fn named(&self, name: &str) -> Named {
        Named::new(name, self.queue.clone())
    }

    async fn call(&self, command: Command) -> Result<Reply<Changed>> {
        self.client.service::<service::Schedules>().call(&command).await
    }
}

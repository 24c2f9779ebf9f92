//! The data and the load of the hard drill: a million keys, large values, and batches at a fixed rate.

use std::cell::Cell;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use futures_util::future::join_all;
use quorate_harness::story;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, interval};

use crate::batches::{self, BATCH, CLIENTS, add, batch, client, insist, name, request, send, send_all};
use crate::site::Site;

const GROWTH_STEP: u64 = 50_000;
/// A cluster is full if it refuses a batch for so long. A flush or a snapshot takes room only for a while.
const FULL_FOR: Duration = Duration::from_secs(30);
const LARGE_VALUES: u64 = 200;
/// A server reads each of these texts from its disk when it replaces it.
const COLD_TEXTS: u64 = 60;
const MEASUREMENT: Duration = Duration::from_secs(12);
const BURST: Duration = Duration::from_secs(15);
/// The share of the capacity that arrives at all times.
const STEADY: f64 = 1.0 / 3.0;
/// At most this share of a burst may get neither a result nor a refusal in time.
const MAX_LATE: f64 = 0.1;

/// The keys that make the data grow.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Filling {
    Counters,
    /// Texts of 208 bytes. They lie in the tables, which each flush copies.
    Texts,
}

pub(crate) struct Ballast {
    keys: u64,
    /// Batches per second.
    capacity: Cell<f64>,
    /// The keys beyond the first ones that may exist.
    grown: Cell<u64>,
    /// Keeps the steady load out of a measurement.
    turn: Mutex<()>,
}

impl Ballast {
    /// Writes the data.
    pub(crate) async fn load(site: &Site) -> Self {
        let keys = if story::quick() { 50_000 } else { 1_000_000 };
        assert_eq!(send_all(site, 0..keys, add, Duration::ZERO).await, Ok(true), "no room for the keys");
        let (client, text) = (client(site), "x".repeat(250_000));
        let set = |n| format!(r#"{{"register":{{"set":{{"name":"ballast/{n}","text":"{text}"}}}}}}"#);
        for n in 0..LARGE_VALUES {
            assert_eq!(
                insist(site, &client, &batch(n..n + 1, set)).await,
                Ok(true),
                "no room for a large value"
            );
        }
        assert_eq!(insist(site, &client, &cold_texts()).await, Ok(true), "no room for the texts");
        Self { keys, capacity: Cell::new(0.0), grown: Cell::new(0), turn: Mutex::default() }
    }

    /// Measures the capacity. The other loads and the backups must run, because they take a part of it.
    pub(crate) async fn measure(&self, site: &Site) {
        let _turn = self.turn.lock().await;
        let (client, end) = (client(site), Instant::now() + MEASUREMENT);
        let closed_loop = async || {
            let mut done = 0_u32;
            while Instant::now() < end {
                done += u32::from(send(request(site, &client, self.adds())).await.0 == 200);
            }
            done
        };
        let done = join_all((0..CLIENTS).map(|_| closed_loop())).await.into_iter().sum::<u32>();
        self.capacity.set(f64::from(done) / MEASUREMENT.as_secs_f64());
        let adds = self.capacity.get() * BATCH as f64;
        site.timeline.say(format_args!("with {} keys, the capacity is {adds:.0} adds a second", self.keys));
    }

    /// Never returns.
    pub(crate) async fn press(&self, site: &Site) {
        let mut answers = JoinSet::new();
        loop {
            let _turn = self.turn.lock().await;
            // The CA may have changed.
            self.offer(site, STEADY, BURST, &mut answers).await;
            while answers.try_join_next().is_some() {}
        }
    }

    /// Raises the load to three times the capacity.
    pub(crate) async fn burst(&self, site: &Site) {
        let mut answers = JoinSet::new();
        self.offer(site, 3.0 - STEADY, BURST, &mut answers).await;
        let statuses = answers.join_all().await;
        let [done, refused] = [200, 429].map(|wanted| statuses.iter().filter(|it| **it == wanted).count());
        let late = statuses.len() - done - refused;
        let summary = format!("{done} batches were done, {refused} refused, and {late} not answered in time");
        if late as f64 > MAX_LATE * statuses.len() as f64 {
            site.timeline.violation("overload", summary);
        } else {
            site.timeline.say(format_args!("  {summary}"));
        }
    }

    /// Sends one batch, each of whose commands reads the disk. Its result does not matter.
    pub(crate) async fn read_disks(site: &Site) {
        send(request(site, &client(site), cold_texts())).await;
    }

    /// Adds keys until the cluster refuses them.
    pub(crate) async fn grow(&self, site: &Site, filling: Filling) -> Result<(), String> {
        let create = match filling {
            Filling::Counters => add,
            Filling::Texts => set,
        };
        // So many keys exceed the memory.
        while self.grown.get() < 8_000_000 {
            let first = self.keys + self.grown.replace(self.grown.get() + GROWTH_STEP);
            let has_room = send_all(site, first..first + GROWTH_STEP, create, FULL_FOR).await;
            if !has_room.map_err(|answer| format!("with about {first} keys, a batch gets {answer}"))? {
                site.timeline.say(format_args!("  full with about {first} keys"));
                return Ok(());
            }
        }
        Err("the cluster refuses no key".to_owned())
    }

    /// Deletes what [`Ballast::grow`] has added.
    pub(crate) async fn shrink(&self, site: &Site, filling: Filling) -> Result<(), String> {
        let service = match filling {
            Filling::Counters => "counter",
            Filling::Texts => "register",
        };
        let delete = |n| batches::delete(service, n);
        let deleted = send_all(site, self.keys..self.keys + self.grown.take(), delete, Duration::ZERO).await;
        let has_room = deleted.map_err(|answer| format!("a batch of deletes gets {answer}"))?;
        has_room.then_some(()).ok_or("a delete is refused".to_owned())
    }

    /// Sends batches at a `share` of the capacity, whatever their answers are.
    async fn offer(&self, site: &Site, share: f64, time: Duration, answers: &mut JoinSet<u16>) {
        let (client, end) = (client(site), Instant::now() + time);
        let mut due = interval(Duration::from_secs_f64(1.0 / (share * self.capacity.get())));
        while due.tick().await < end {
            let request = request(site, &client, self.adds());
            answers.spawn(async { send(request).await.0 });
        }
    }

    fn adds(&self) -> String {
        let first = rand::random_range(0..self.keys - BATCH);
        batch(first..first + BATCH, add)
    }
}

fn set(n: u64) -> String {
    // The tables are compressed.
    let text = BASE64_STANDARD.encode(rand::random::<[u8; 156]>());
    format!(r#"{{"register":{{"set":{{"name":"{}","text":"{text}"}}}}}}"#, name(n))
}

fn cold_texts() -> String {
    let text = name(rand::random()).repeat(64);
    batch(0..COLD_TEXTS, |n| format!(r#"{{"register":{{"set":{{"name":"cold/{n}","text":"{text}"}}}}}}"#))
}

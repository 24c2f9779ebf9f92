//! `demo`: starts a temporary cluster, kills servers under load, and checks that nothing was lost or
//! done twice. This file has the load and the checks; each mode has its own story.

mod active;
mod passive;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures_util::future::join_all;
use quorate_client::{Client, ReadLevel};

use super::cluster::Cluster;
use super::invocation::Invocation;
use super::name::{Name, listed};
use super::probe::voters_in;
use super::up::Up;
use super::{Error, PATIENCE, Result, cannot, fail, interruptible};

const WORKERS: usize = 4;
/// The time between two adds of a worker, which leaves a slow machine time for the repairs.
const PAUSE: Duration = Duration::from_millis(20);
const COUNTER: &str = "default";
const SERVERS: [Name; 3] = [Name::Server(1), Name::Server(2), Name::Server(3)];

/// Which story the demo tells.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Mode {
    Active,
    Passive,
}

/// Runs the demo, and removes its cluster whatever happens. `say` prints a line.
pub(crate) async fn demo(
    invocation: &Invocation,
    mode: Mode,
    base_port: Option<u16>,
    say: &dyn Fn(&str) -> Result,
) -> Result {
    let began = Instant::now();
    // Beside the user's cluster, because /tmp is often too small for the servers' disk reserve.
    let parent = invocation.dir.parent().unwrap_or(&invocation.dir);
    let mut builder = tempfile::Builder::new();
    builder.prefix("cluster-show.");
    let dir = std::fs::create_dir_all(parent).and_then(|()| builder.tempdir_in(parent));
    let dir = dir.or_else(|_| builder.tempdir()).map_err(cannot("create a directory in", parent))?;
    let mut invocation = invocation.with_dir(dir.path());
    // Otherwise a wiped server would get the whole log of this young cluster, and need no snapshot.
    invocation.keeps_no_log = mode == Mode::Passive;
    let mut cluster = Cluster::open(invocation).await?;
    let shown = interruptible(async {
        say("\n1. Start three servers and a witness with their detectors, and the manager")?;
        cluster.up(&Up { base_port, ..Up::default() }).await?;
        // Repairs begin earlier than by default, so that the demo is short.
        cluster.set("stabilization", "1s").await?;
        let client = Client::builder().servers(cluster.urls()).timeout(PATIENCE).build();
        let client = client.or_else(|error| fail(error.to_string()))?;
        Demo { cluster: &cluster, client, say, tally: RefCell::default(), longest_write: Cell::default() }
            .run(mode)
            .await
    })
    .await;
    cluster.kill_all(|_| true).await?;
    shown?;
    say(&format!("\nDone in {} s.", began.elapsed().as_secs()))
}

/// The outcomes of the workers' adds.
#[derive(Default)]
struct Tally {
    /// The value that each acknowledged add has returned.
    acknowledged: Vec<i64>,
    unknown: i64,
    refused: u64,
}

impl Tally {
    /// Checks that the counter has grown by each acknowledged add exactly once. Returns the proof.
    fn check(&self, before: i64, after: i64) -> Result<String> {
        let (adds, unknown) = (self.acknowledged.len() as i64, self.unknown);
        let distinct = self.acknowledged.iter().collect::<BTreeSet<_>>().len() as i64;
        let counter = format!("the counter is {after}");
        match after - before - adds {
            extra if extra < 0 => fail(format!("{counter}: {} acknowledged adds are lost", -extra)),
            extra if extra > unknown => {
                fail(format!("{counter}: {} adds were applied twice", extra - unknown))
            }
            _ if distinct < adds => {
                fail(format!("{adds} acknowledged adds returned only {distinct} different values"))
            }
            0 => Ok(format!("{counter} = {before} + {adds}: each acknowledged add is in it exactly once")),
            extra => {
                Ok(format!("{counter} = {before} + {adds} + {extra} of the adds whose outcome was unknown"))
            }
        }
    }
}

struct Demo<'a> {
    cluster: &'a Cluster,
    client: Client,
    say: &'a dyn Fn(&str) -> Result,
    /// `None` if the program has no counters, so that there are no workers.
    tally: RefCell<Option<Tally>>,
    longest_write: Cell<Duration>,
}

impl Demo<'_> {
    fn step(&self, text: &str) -> Result {
        (self.say)(&format!("\n{text}"))
    }

    fn ok(&self, text: &str) -> Result {
        (self.say)(&format!("  ok  {text}"))
    }

    async fn run(&self, mode: Mode) -> Result {
        for server in SERVERS {
            self.ok(&format!("{server} on {}", self.cluster.url(server)))?;
        }
        self.ok(&format!("all servers are voters and ready; the primary is {}", self.primary().await?))?;
        if mode == Mode::Passive {
            self.become_passive().await?;
        }
        self.step(&format!("2. Send a few commands, then start {WORKERS} workers that add 1 repeatedly"))?;
        let before = self.first_commands().await?;
        self.tally.replace(before.map(|_| Tally::default()));
        match mode {
            Mode::Active => self.under_load(self.lose_servers()).await?,
            Mode::Passive => self.fail_over_and_rebuild().await?,
        }
        self.step("6. Check that nothing was lost or done twice")?;
        if let Some((before, tally)) = before.zip(self.tally.take()) {
            self.check_counter(before, &tally).await?;
        }
        self.check_replicas().await
    }

    /// Runs the workers during `story`, and waits for their last replies.
    async fn under_load<T>(&self, story: impl Future<Output = Result<T>>) -> Result<T> {
        let is_over = Cell::new(self.tally.borrow().is_none());
        let workers = async {
            join_all((0..WORKERS).map(|_| self.work(&is_over))).await;
            Ok(())
        };
        let ((), outcome) = tokio::try_join!(workers, async { story.await.inspect(|_| is_over.set(true)) })?;
        Ok(outcome)
    }

    /// Returns the value of the counter, or `None` if the program refuses to count.
    async fn first_commands(&self) -> Result<Option<i64>> {
        let mut value = 0;
        for amount in [5, 3, -2] {
            value += amount;
            match self.client.counter(COUNTER).add(amount).await {
                Ok(reply) if reply.value == value => {
                    self.ok(&format!("quorate client add {amount} -> {value}"))?
                }
                Ok(reply) => return fail(format!("`add {amount}` returned {}, not {value}", reply.value)),
                Err(error) if error.refused().is_some() => {
                    (self.say)(&format!("  This program does not count ({error})."))?;
                    (self.say)("  So no workers run, and the demo writes a setting of the cluster instead.")?;
                    return Ok(None);
                }
                Err(error) => return fail(error.to_string()),
            }
        }
        Ok(Some(value))
    }

    async fn timed<T>(&self, write: impl Future<Output = T>) -> T {
        let begun = Instant::now();
        let outcome = write.await;
        self.longest_write.update(|longest| longest.max(begun.elapsed()));
        outcome
    }

    async fn work(&self, is_over: &Cell<bool>) {
        while !is_over.get() {
            let outcome = self.timed(async { self.client.counter(COUNTER).add(1).await }).await;
            if let Some(tally) = &mut *self.tally.borrow_mut() {
                match outcome {
                    Ok(reply) => tally.acknowledged.push(reply.value),
                    Err(error) if error.is_unknown() => tally.unknown += 1,
                    Err(_) => tally.refused += 1,
                }
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    async fn primary(&self) -> Result<Name> {
        self.cluster.until_some("there is a primary", async || self.cluster.primary().await).await
    }

    /// Waits until the cluster has acknowledged a write that began after this call.
    async fn progress(&self) -> Result<String> {
        let adds = || self.tally.borrow().as_ref().map(|tally| tally.acknowledged.len());
        let Some(before) = adds() else {
            self.timed(self.cluster.admin(&["cluster", "set", "target-size", "3"])).await?;
            return Ok("the cluster accepts writes".to_owned());
        };
        // Each worker may still get an earlier reply.
        self.cluster.until("adds are acknowledged", async || adds() > Some(before + WORKERS)).await?;
        Ok(format!("{} adds so far", adds().unwrap_or_default()))
    }

    /// Waits until the manager has made exactly these servers the voters, and writes continue.
    async fn repaired(&self, voters: &[Name]) -> Result<String> {
        let what = format!("the voters are {}", listed(voters));
        let is_done = async || {
            let status = self.cluster.status().await;
            status.is_some_and(|status| !status.membership.joint && voters_in(&status) == voters)
                && self.cluster.is_repaired().await
        };
        self.cluster.until(&what, is_done).await?;
        Ok(format!("{what}; the primary is {}; {}", self.primary().await?, self.progress().await?))
    }

    async fn check_counter(&self, before: i64, tally: &Tally) -> Result {
        let Tally { acknowledged, unknown, refused } = tally;
        let adds = acknowledged.len();
        (self.say)(&format!(
            "  adds acknowledged: {adds}   outcome unknown: {unknown}   refused: {refused}"
        ))?;
        let counter = self.client.counter(COUNTER).get(ReadLevel::Linearizable).await;
        let counter = counter.map_err(|error| Error::Failed(format!("cannot read the counter: {error}")))?;
        self.ok(&tally.check(before, counter.value)?)?;
        self.ok("each acknowledged add returned a different value")
    }

    async fn check_replicas(&self) -> Result {
        let agree = async || {
            let mut states = BTreeSet::new();
            for server in SERVERS {
                let status = self.cluster.status_of(server).await;
                states.insert(status.and_then(|own| own.server.revision.zip(own.server.state_hash)));
            }
            states.pop_first().flatten().filter(|_| states.is_empty())
        };
        let (revision, hash) = self.cluster.until_some("all replicas have the same state", agree).await?;
        self.ok(&format!("all three replicas are at revision {revision} with state hash {hash}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_check_finds_lost_and_repeated_adds() {
        let check = |acknowledged: &[i64], unknown, after| {
            let tally = Tally { acknowledged: acknowledged.to_vec(), unknown, refused: 0 };
            tally.check(6, after).map_err(|error| error.to_string())
        };
        assert!(check(&[7, 8], 0, 8).unwrap().contains("exactly once"));
        assert!(check(&[7, 8], 1, 9).unwrap().contains("6 + 2 + 1"));
        assert!(check(&[7, 8], 1, 7).unwrap_err().contains("1 acknowledged adds are lost"));
        assert!(check(&[7, 8], 1, 10).unwrap_err().contains("1 adds were applied twice"));
        assert!(check(&[7, 7], 0, 8).unwrap_err().contains("only 1 different values"));
    }
}

//! The clients that run throughout a drill, and check the guarantees on their own data.
//!
//! Each load repeats a *round*, which returns the evidence of a violation as its error. Rounds delete
//! their keys and forget their histories, so neither the state nor the time for checks grows.

mod actor;
mod adds;
mod bugs;
mod completions;
mod holders;
mod keys;
mod lists;
mod probe;
mod proxy;
mod redis;
mod registers;
mod schedule;
mod unique;
mod work;

use std::collections::BTreeSet;
use std::fmt::Display;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_client::Client;
use quorate_harness::{driver, ensure, within};
use tokio::task::JoinSet;

use self::Route::{Direct, Proxied};
use self::actor::{Actor, JobCount, Shared};
use crate::plan::Plan;
use crate::site::Site;

/// The load whose samples show when the cluster commits.
pub(crate) const PROBE: &str = "probe";
/// How long a load may stall in a settled cluster.
const RECOVERY: Duration = Duration::from_secs(45);
/// The rules that a load can break.
const GUARANTEES: &str = "clients get their guarantees";
const PROGRESS: &str = "loads make progress";

type Verdict<T = ()> = Result<T, String>;
type Round = fn(&Actor) -> BoxFuture<'_, Verdict>;

#[derive(Debug, Clone, Copy)]
enum Route {
    Direct,
    Proxied,
}

/// The name of a load, the services in which its token may write `NAME*`, and its round.
type Load = (&'static str, &'static [&'static str], Route, Round);

const LOADS: &[Load] = &[
    (PROBE, &["counter"], Direct, |actor| Box::pin(adds::probe(actor))),
    ("adds", &["counter"], Direct, |actor| Box::pin(adds::concurrent::<8>(actor))),
    ("proxied-adds", &["counter"], Proxied, |actor| Box::pin(adds::concurrent::<2>(actor))),
    ("python", &["counter"], Direct, |actor| Box::pin(adds::driven(actor))),
    ("python-asyncio", &["counter"], Proxied, |actor| Box::pin(adds::driven(actor))),
    ("typescript", &["counter"], Direct, |actor| Box::pin(adds::driven(actor))),
    ("redis", &["redis", "counter"], Direct, |actor| Box::pin(redis::increments(actor))),
    ("forbidden", &["counter"], Direct, |actor| Box::pin(adds::forbidden(actor))),
    ("watch", &[], Direct, |actor| Box::pin(adds::watch(actor))),
    ("proxied-watch", &[], Proxied, |actor| Box::pin(adds::watch(actor))),
    ("small-registers", &["register"], Direct, |actor| Box::pin(registers::race(actor, 16, 200))),
    ("large-registers", &["register"], Direct, |actor| Box::pin(registers::race(actor, 100_000, 1_500))),
    ("cold-registers", &["register"], Direct, |actor| Box::pin(registers::reread(actor))),
    ("expiry", &["counter"], Direct, |actor| Box::pin(keys::expire(actor))),
    ("transfers", &["counter"], Direct, |actor| Box::pin(keys::transfer(actor))),
    ("locks", &["locks", "counter"], Direct, |actor| Box::pin(work::locks(actor))),
    ("jobs", &["jobs"], Direct, |actor| Box::pin(work::jobs(actor))),
];

/// It runs during an upgrade too.
const LISTS: Load =
    (lists::NAME, &["counter", "redis", "register"], Direct, |actor| Box::pin(lists::run(actor)));

/// These need a recent cluster version or its command line, so they begin after an upgrade.
const NEWER_LOADS: &[Load] = &[
    (completions::NAME, &["jobs", "counter"], Direct, |actor| Box::pin(completions::run(actor))),
    ("unique", &["jobs"], Direct, |actor| Box::pin(unique::run(actor))),
    (schedule::NAME, &["jobs"], Direct, |actor| Box::pin(schedule::run(actor))),
    ("holder-cli", &["locks", "jobs"], Proxied, |actor| Box::pin(holders::commands(actor))),
    ("holder-python", &["locks", "jobs"], Proxied, |actor| Box::pin(holders::driven(actor))),
    ("holder-python-asyncio", &["locks", "jobs"], Proxied, |actor| Box::pin(holders::driven(actor))),
    ("holder-typescript", &["locks", "jobs"], Proxied, |actor| Box::pin(holders::driven(actor))),
];

/// Only with `--buggy`. An upgrade adds its service.
const BUGS: Load = (bugs::NAME, &[bugs::NAME], Direct, |actor| Box::pin(bugs::run(actor)));

pub(crate) struct Loads {
    shared: Arc<Shared>,
    names: BTreeSet<&'static str>,
    /// The loads that wait for the end of an upgrade.
    postponed: Option<&'static [Load]>,
    tasks: JoinSet<()>,
}

impl Loads {
    /// Returns when every load works.
    pub(crate) async fn start(site: &Site, plan: &Plan) -> Self {
        let (shared, mut tasks) = (Arc::new(Shared::new(site, plan)), JoinSet::new());
        registers::fill(&site.client().build().expect("a client")).await;
        if site.nginx.is_none() {
            let proxy = Actor::new(site, &shared, "proxy", &[], Direct).await;
            tasks.spawn(proxy::prepare(proxy, site.proxy_runs.subscribe()));
        }
        let mut loads = Self { shared, names: BTreeSet::new(), postponed: Some(NEWER_LOADS), tasks };
        for load in LOADS {
            loads.add(site, load, driver::missing(load.0).await).await;
        }
        loads.add(site, &LISTS, None::<&str>).await;
        loads.after(site).await;
        loads
    }

    /// Starts a load, unless something that it needs is `missing`.
    async fn add(
        &mut self,
        site: &Site,
        &(name, services, route, round): &Load,
        missing: Option<impl Display>,
    ) {
        if let Some(need) = missing {
            let part = format!("the load {name} (it needs {need})");
            println!("Left out: {part}");
            site.timeline.record().left_out.push(part);
            return;
        }
        self.names.insert(name);
        self.tasks.spawn(Actor::new(site, &self.shared, name, services, route).await.repeat(round));
    }

    async fn add_postponed(&mut self, site: &Site) {
        let Some(loads) = self.postponed.take_if(|_| !site.is_upgrading()) else { return };
        for load in loads {
            self.add(site, load, driver::missing(load.0.trim_start_matches(holders::PREFIX)).await).await;
        }
        if site.is_buggy {
            self.add(site, &BUGS, None::<&str>).await;
        }
    }

    /// Whether the drill must go on for `--jobs`. After a load has failed, they might never end.
    pub(crate) fn await_jobs(&self) -> bool {
        let Shared { jobs, timeline, .. } = &*self.shared;
        jobs.wanted.is_some_and(|wanted| jobs.counted.load(Relaxed) < wanted)
            && !timeline.record().violations.iter().any(|it| [GUARANTEES, PROGRESS].contains(&it.rule))
    }

    /// Waits until each load has succeeded with an operation that begins from now on.
    pub(crate) async fn after(&mut self, site: &Site) {
        self.add_postponed(site).await;
        let (since, mut stalled) = (site.timeline.now(), self.names.clone());
        let progress = within(RECOVERY, async || {
            for sample in site.timeline.record().samples.iter().rev().take_while(|sample| sample.end > since)
            {
                if sample.ok && sample.begin > since {
                    stalled.remove(sample.load);
                }
            }
            ensure(stalled.is_empty(), &stalled)
        });
        if let Err(stalled) = progress.await {
            site.timeline.violation(PROGRESS, format_args!("{stalled} stall; see loads.log"));
        }
    }

    /// Lets each load end and check its round.
    pub(crate) async fn finish(&self, site: &Site) {
        self.shared.stop.send_replace(true);
        if tokio::time::timeout(RECOVERY, self.shared.stop.closed()).await.is_err() {
            site.timeline.violation(PROGRESS, "a last round does not end; see loads.log");
        }
        if self.names.contains(lists::NAME) {
            let Shared { lists, dir, .. } = &*self.shared;
            let file = lists::history_file(dir);
            site.timeline.say(format!(
                "{} transactions on lists are in {}",
                lists.committed(),
                file.display()
            ));
            if let unused @ [_, ..] = &lists.unused_ways()[..] {
                site.timeline.violation(PROGRESS, format_args!("no transaction has committed as {unused:?}"));
            }
        }
        let JobCount { counted, worker_faults, .. } = &self.shared.jobs;
        if let (jobs @ 1.., faults) = (counted.load(Relaxed), worker_faults.load(Relaxed)) {
            site.timeline
                .say(format!("{jobs} jobs have added exactly {jobs}; kills and pauses of workers: {faults}"));
        }
    }

    /// Checks the value that the probe's counter had at a revision.
    pub(crate) fn check_probe_at(&self, revision: u64, value: i64) -> Verdict {
        self.shared.probe().check_at(revision, value)
    }

    /// Checks the data of a cluster that was restored from a backup of this revision.
    pub(crate) async fn verify_restored(&self, restored: &Client, revision: u64) -> Verdict {
        let unread = |error| format!("cannot read the restored data: {error}");
        let probe = probe::read_probe(restored).await.map_err(unread)?;
        self.check_probe_at(revision, probe.value)?;
        keys::check_sum(&keys::accounts(restored).await.map_err(unread)?.data)?;
        for number in registers::COLD {
            let read = registers::read_cold(restored, number).await.map_err(unread)?;
            registers::check_cold(number, &read.data)?;
        }
        Ok(())
    }
}

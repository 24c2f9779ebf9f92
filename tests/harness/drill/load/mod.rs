//! The clients that run throughout a drill, and check the guarantees on their own data.
//!
//! Each load repeats a *round*, which returns the evidence of a violation as its error. Rounds delete
//! their keys and forget their histories, so neither the state nor the time for checks grows.

mod actor;
mod adds;
mod keys;
mod probe;
mod proxy;
mod redis;
mod registers;
mod work;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use quorate_client::Client;
use quorate_harness::{driver, ensure, within};
use tokio::task::JoinSet;

use self::Route::{Direct, Proxied};
use self::actor::{Actor, Shared};
use crate::site::Site;

/// The load whose samples show when the cluster commits.
pub(crate) const PROBE: &str = "probe";
/// How long a load may stall in a settled cluster.
const RECOVERY: Duration = Duration::from_secs(45);

type Verdict<T = ()> = Result<T, String>;
type Round = fn(&Actor) -> BoxFuture<'_, Verdict>;

#[derive(Debug, Clone, Copy)]
enum Route {
    Direct,
    Proxied,
}

/// The name of each load, the services in which its token may write `NAME*`, and its round.
const LOADS: &[(&str, &[&str], Route, Round)] = &[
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

pub(crate) struct Loads {
    shared: Arc<Shared>,
    names: BTreeSet<&'static str>,
    _tasks: JoinSet<()>,
}

impl Loads {
    /// Returns when every load works.
    pub(crate) async fn start(site: &Site) -> Self {
        let (shared, mut names, mut tasks) = (Arc::new(Shared::new(site)), BTreeSet::new(), JoinSet::new());
        registers::fill(&site.client().build().expect("a client")).await;
        tasks.spawn(proxy::bind(Actor::new(site, &shared, "proxy", &[], Direct).await).await);
        for &(name, services, route, round) in LOADS {
            if let Some(need) = driver::missing(name).await {
                let part = format!("the load {name} (it needs {need})");
                println!("Left out: {part}");
                site.timeline.record().left_out.push(part);
                continue;
            }
            names.insert(name);
            tasks.spawn(Actor::new(site, &shared, name, services, route).await.repeat(round));
        }
        let loads = Self { shared, names, _tasks: tasks };
        loads.after(site).await;
        loads
    }

    /// Waits until each load has succeeded with an operation that begins from now on.
    pub(crate) async fn after(&self, site: &Site) {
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
            site.timeline.violation("loads make progress", format_args!("{stalled} stall; see loads.log"));
        }
    }

    /// Lets each load end and check its round.
    pub(crate) async fn finish(&self, site: &Site) {
        self.shared.stop.send_replace(true);
        if tokio::time::timeout(RECOVERY, self.shared.stop.closed()).await.is_err() {
            site.timeline.violation("loads make progress", "a last round does not end; see loads.log");
        }
    }

    /// Checks the data of a cluster that was restored from a backup of this revision.
    pub(crate) async fn verify_restored(&self, restored: &Client, revision: u64) -> Verdict {
        let unread = |error| format!("cannot read the restored data: {error}");
        let probe = probe::read_probe(restored).await.map_err(unread)?;
        self.shared.probe().check_at(revision, probe.value)?;
        keys::check_sum(&keys::accounts(restored).await.map_err(unread)?.data)?;
        for number in registers::COLD {
            let read = registers::read_cold(restored, number).await.map_err(unread)?;
            registers::check_cold(number, &read.data)?;
        }
        Ok(())
    }
}

//! Judges the cluster as its operator sees it. The loads check their own data.

mod backup;
mod diagnosis;
mod growth;
mod liveness;
mod logs;
mod replicas;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::cluster::DetailedStatus;
use quorate_api::paths;
use quorate_api::status::{OwnStatus, Role};
use quorate_harness::{ensure, within};
use serde::de::DeserializeOwned;
use tokio::time::{sleep, timeout};

use self::diagnosis::Diagnosis;
use self::growth::Growth;
use self::logs::Logs;
use self::replicas::Replicas;
use crate::load::Loads;
use crate::site::{MEMORY, Site};

const POLL: Duration = Duration::from_millis(500);
const ANSWER_LIMIT: Duration = Duration::from_secs(2);
/// The pause between two runs of the doctor in the calm drill.
const CHECKUP: Duration = Duration::from_secs(5);
const SETTLE_LIMIT: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct Checks {
    replicas: RefCell<Replicas>,
    logs: RefCell<Logs>,
    growth: RefCell<Growth>,
    diagnosis: Diagnosis,
    round_began: Cell<Duration>,
    /// The rules that this round has broken. Each counts once, however long that lasts.
    broken: RefCell<BTreeSet<&'static str>>,
}

impl Checks {
    pub(crate) fn start(site: &Site) -> Self {
        liveness::watch_host(&site.timeline, site.cluster.dir());
        Self::default()
    }

    /// Checks what must hold while the loads run. Never returns.
    pub(crate) async fn watch(&self, site: &Site) {
        loop {
            let statuses = self.poll(site).await;
            if liveness::is_stuck(&site.timeline.record(), site.cluster.names().len(), site.timeline.now()) {
                let reason = |it: OwnStatus| Some(format!("\n{}: {}", it.server.name, it.reason?));
                let limit = liveness::pause_limit(&site.timeline.record(), site.cluster.names().len());
                let mut detail = format!("{:?} have been healthy for {limit:?}", site.healthy());
                detail.extend(statuses.into_iter().filter_map(reason));
                self.report(site, "no commit", detail);
            }
        }
    }

    /// Checks that the servers of the hard drill keep their memory limit. Never returns.
    pub(crate) async fn watch_memory(&self, site: &Site) {
        let judge = |bytes| {
            if bytes > MEMORY {
                self.report(site, "out of memory", format!("a server had {} MiB", bytes >> 20));
            }
        };
        site.cluster.sample_memory(judge).await;
    }

    /// Checks that the doctor finds nothing, in the rounds of the calm drill that stop no machine. Never returns.
    pub(crate) async fn watch_findings(&self, site: &Site) {
        loop {
            sleep(CHECKUP).await;
            let since = self.round_began.get();
            let found = diagnosis::finds_nothing(site).await;
            if site.timeline.record().failures.iter().all(|failure| failure.end < since) {
                self.judge(site, "false finding", found);
            }
        }
    }

    /// Keeps the faults until the cluster has named them, and has committed if it must.
    pub(crate) async fn during(&self, site: &Site) {
        let began = site.timeline.now();
        if !site.is_upgrading() {
            self.judge(site, "fault not named", self.diagnosis.names_faults(site).await);
        }
        while site.healthy().len() > site.cluster.names().len() / 2
            && liveness::last_commit(&site.timeline.record()).is_none_or(|add| add.begin < began)
            && !self.broken.borrow().contains("no commit")
        {
            sleep(POLL).await;
        }
    }

    /// Ends a round whose faults are healed. Returns whether the cluster has settled.
    pub(crate) async fn after(&self, site: &Site) -> bool {
        let settled = within(SETTLE_LIMIT, async || settled(site).await).await;
        let is_settled = settled.is_ok();
        if is_settled && !site.is_upgrading() {
            self.judge(site, "not clean", self.diagnosis.is_clean(site).await);
            self.judge(site, "growth", self.growth.borrow_mut().measure(&site.cluster, site.has_much_data()));
        }
        self.review(site);
        self.judge(site, "not settled", settled);
        self.round_began.set(site.timeline.now());
        self.broken.take();
        is_settled
    }

    /// The loads must have ended.
    pub(crate) async fn finish(&self, site: &Site, loads: &Loads) {
        self.judge(site, "backup", backup::restores(site, loads).await);
        let level = within(SETTLE_LIMIT, async || {
            let revisions = Vec::from_iter(self.poll(site).await.iter().map(|it| it.server.revision));
            let all_answer = revisions.len() == site.cluster.names().len();
            ensure(all_answer && revisions.iter().all(|it| *it == revisions[0]), revisions)
        });
        self.judge(site, "revisions differ", level.await);
        self.review(site);
        site.timeline.say(self.growth.borrow());
    }

    /// Judges and returns the statuses of the servers that answer.
    async fn poll(&self, site: &Site) -> Vec<OwnStatus> {
        sleep(POLL).await;
        let (names, asked) = (site.cluster.names(), site.timeline.now());
        let answers = join_all(names.iter().map(|name| get(site, name, paths::STATUS))).await;
        let statuses: Vec<OwnStatus> = answers.into_iter().flatten().collect();
        for OwnStatus { server, .. } in &statuses {
            let seen = asked..site.timeline.now();
            site.timeline.record().answered(&server.name, asked);
            self.judge(site, "two primaries", self.replicas.borrow_mut().check_primary(server, seen));
            self.judge(site, "hashes differ", self.replicas.borrow_mut().check_hashes(server));
            // The last release removes a voter that restarts slowly.
            if server.role == Some(Role::Primary)
                && !site.is_upgrading()
                && let Ok(status) = get::<DetailedStatus>(site, &server.name, paths::CLUSTER).await
            {
                let kept =
                    replicas::check_voters(&site.timeline.record(), &names, &status.membership.voters, asked);
                self.judge(site, "voter removed", kept);
            }
        }
        statuses
    }

    /// Judges logs and elections. That waits for the round's end, when the host's stalls are known.
    fn review(&self, site: &Site) {
        for (rule, line) in self.logs.borrow_mut().read(site, self.round_began.get()) {
            self.report(site, rule, line);
        }
        let hand_over = "an election: a repaired log lacks entries for the archive";
        let mut hand_overs = std::iter::repeat_n(hand_over, self.logs.borrow().hand_overs);
        let mut adaptations =
            std::iter::repeat_n("an election: the weather has changed", liveness::WEATHER_ELECTIONS);
        for (term, time) in self.replicas.borrow_mut().elections.drain(..) {
            let excuse = |record: &_| match liveness::excuse_for_election(record, &time) {
                None if liveness::is_in_weather(record, &time) => adaptations.next(),
                excuse => excuse.or_else(|| hand_overs.next()),
            };
            if !site.timeline.record().excuse(excuse) {
                self.report(site, "election without a fault", format!("term {term} began in {time:.1?}"));
            }
        }
    }

    fn judge(&self, site: &Site, rule: &'static str, outcome: Result<(), String>) {
        outcome.unwrap_or_else(|detail| self.report(site, rule, detail));
    }

    fn report(&self, site: &Site, rule: &'static str, detail: impl Display) {
        if self.broken.borrow_mut().insert(rule) {
            let spans = site.timeline.record().spans.clone();
            let faults = spans.iter().filter(|span| span.end > self.round_began.get());
            let faults = String::from_iter(faults.map(|span| format!("[{span}] ")));
            site.timeline.violation(rule, format!("{faults}{detail}"));
        }
    }
}

async fn get<T: DeserializeOwned>(site: &Site, name: &str, path: &str) -> Result<T, String> {
    let url = site.cluster.url(name) + path;
    timeout(ANSWER_LIMIT, site.http().typed(&url)).await.map_err(|_| format!("{url} does not answer"))?
}

/// Every server must say so.
async fn settled(site: &Site) -> Result<(), String> {
    sleep(POLL).await;
    let names = site.cluster.names();
    for name in &names {
        let status: DetailedStatus = get(site, name, paths::CLUSTER).await?;
        let (voters, missing) = (&status.membership.voters, &status.missing);
        if status.settled != Some(true) || voters.len() != names.len() {
            return Err(format!("{name} reports the voters {voters:?}, and misses {missing:?}"));
        }
    }
    Ok(())
}

//! What systemd and an operator do to nodes, as the book describes it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_api::checkup::Report;
use quorate_api::paths::STATUS;
use quorate_api::paths::cluster::CHECKUP;
use quorate_api::status::{OwnStatus, Role};
use quorate_harness::{PATIENCE, Server, cli, ensure, program, until, within};
use serde_json::json;

use crate::schedule::Kind;
use crate::site::Site;
use crate::timeline::Trouble;

/// `RestartSec` of the systemd unit.
const RESTART: Duration = Duration::from_secs(2);

/// The time for a wiped machine to fetch a million keys, while the load goes on.
const HARD_CATCH_UP: Duration = Duration::from_mins(3);

/// Each server hands over up to four times before one accepts a gap in the archive.
const ARCHIVE_LIMIT: Duration = Duration::from_mins(2);

/// A server that waits to rejoin names this command, for the case that most servers wait.
const PLAN: &str = "recover plan";

pub(crate) struct Operator<'a> {
    site: &'a Site,
    /// The nodes that must not be restarted.
    stopped: RefCell<BTreeSet<String>>,
}

impl<'a> Operator<'a> {
    pub(crate) fn new(site: &'a Site) -> Self {
        Self { site, stopped: RefCell::default() }
    }

    /// `since` is the start of the last call, after which the nodes may have exited at any time.
    pub(crate) async fn restart_exited(&self, since: Duration) {
        let Site { timeline, cluster, .. } = self.site;
        let should_run = |name: &String| !self.stopped.borrow().contains(name);
        for name in cluster.names().into_iter().filter(should_run) {
            let Some(status) = cluster.server(&name).ended() else { continue };
            let may_exit = timeline.record().troubles(&name, since).contains(&Trouble::DiskFull);
            // After code 2, the unit would wait for a person.
            if !may_exit || status.code() == Some(2) {
                timeline.violation("node exited", format!("{name} ended with {status}"));
            }
            cluster.kill9(&name);
            tokio::time::sleep(RESTART).await;
            if should_run(&name) && !cluster.server(&name).runs() {
                cluster.start_server(&name);
            }
        }
    }

    pub(crate) fn keep_down<'n>(&self, name: &'n str) -> &'n str {
        self.stopped.borrow_mut().insert(name.to_owned());
        name
    }

    pub(crate) async fn stop(&self, kind: Kind, name: &str) {
        let Site { timeline, cluster, .. } = self.site;
        let is_healthy = self.site.healthy().iter().any(|other| other == name);
        timeline.failed(kind, self.keep_down(name), Trouble::Away);
        if cluster.server(name).runs() {
            let status = cluster.terminate(name).await;
            if is_healthy && !status.success() && !self.site.is_upgrading() {
                timeline.violation("unclean stop", format!("{name} ended with {status}"));
            }
        }
        cluster.kill9(name);
    }

    /// Starts or resumes the node.
    pub(crate) fn start(&self, kind: Kind, name: &str) {
        self.stopped.borrow_mut().remove(name);
        if self.site.cluster.server(name).runs() {
            self.site.cluster.resume(name)
        } else {
            self.site.cluster.power_on(name)
        }
        self.site.timeline.recovered(kind, name);
    }

    pub(crate) async fn upgrade(&self, machines: &[String]) {
        for name in machines {
            self.site.install(name, &program());
            self.restart(Kind::Upgrade, name).await;
        }
        self.site.finalize().await;
    }

    /// One step of a rolling restart.
    pub(crate) async fn restart(&self, kind: Kind, name: &str) {
        self.site.cluster.server(name).soon(&format!("cluster safe-to-stop {name}")).await;
        self.stop(kind, name).await;
        self.start(kind, name);
        self.until_votes(name).await;
    }

    /// Copies the disk of a paused node, and starts the copy with the same flags on the drill's own machine.
    pub(crate) async fn start_copy(&self, name: &str) -> Server {
        let Site { timeline, cluster, .. } = self.site;
        let mut copy = Server::new("copy", cluster.dir());
        copy.flags.clone_from(&cluster.server(name).flags);
        timeline.failed(Kind::Copy, name, Trouble::Away);
        cluster.pause(self.keep_down(name));
        let mut command = cli::command("cp");
        command.arg("-a").args([&cluster.server(name).data, &copy.data]);
        cli::run(command).await.expect(0);
        self.start(Kind::Copy, name);
        copy.start(copy.node(&[]));
        copy
    }

    pub(crate) async fn rejoin(&self, name: &str) {
        self.site.cluster.join(name, &self.site.healthy()[0]).await;
        self.until_votes(name).await;
        self.start(Kind::Wipe, name);
    }

    /// Starts all nodes after damage to their logs, and does what the product advises until all vote.
    pub(crate) async fn restore_service(&self, machines: &[String]) {
        let Site { timeline, cluster, .. } = self.site;
        let began = timeline.now();
        if !self.start_damaged(machines).await {
            timeline.record().recoveries += 1;
            join_all(machines.iter().map(|name| self.stop(Kind::DamagedLogs, name))).await;
            self.mend(machines).await;
            assert!(self.start_damaged(machines).await, "a dead end: most servers still wait to rejoin");
        }
        self.until_archived(began).await;
        for name in machines {
            self.until_votes(name).await;
        }
        // The book leaves it to the operator to delete these.
        for name in machines {
            let kept = ["log-damaged", "set-aside"].map(|dir| cluster.server(name).data.join(dir));
            for dir in kept.iter().filter(|dir| dir.exists()) {
                std::fs::remove_dir_all(dir).expect("the old files");
            }
        }
    }

    /// Starts the nodes. Returns true when all servers answer, and false when most advise [`PLAN`]. Each
    /// machine counts as healthy from its first answer on, so a majority must then commit.
    async fn start_damaged(&self, machines: &[String]) -> bool {
        let Site { timeline, cluster, .. } = self.site;
        for name in machines {
            self.start(Kind::DamagedLogs, name);
            timeline.failed(Kind::DamagedLogs, name, Trouble::DamagedLog);
        }
        let http = self.site.http();
        let ask = async |name: &String| {
            http.typed::<OwnStatus>(&(cluster.url(name) + STATUS)).await?;
            timeline.recovered(Kind::DamagedLogs, name);
            Ok::<_, String>(())
        };
        until("all servers answer, or most advise a recovery", async || {
            tokio::time::sleep(Duration::from_millis(200)).await;
            let answers = join_all(machines.iter().map(ask)).await;
            let errors = Vec::from_iter(answers.into_iter().filter_map(Result::err));
            let waiting = errors.iter().filter(|error| error.contains(PLAN)).count();
            ensure(errors.is_empty() || waiting * 2 > machines.len(), &errors).map(|()| errors.is_empty())
        })
        .await
    }

    /// Waits until the archive is newer than `time`. A repaired log begins at its last flush, so the
    /// servers may first pass the lead around, in search of one that has the archive's next entry.
    async fn until_archived(&self, time: Duration) {
        let Site { timeline, cluster, .. } = self.site;
        let http = self.site.http();
        let url = cluster.url("S1") + CHECKUP;
        let continues = within(ARCHIVE_LIMIT, async || {
            tokio::time::sleep(Duration::from_millis(500)).await;
            let elapsed = timeline.now() - time;
            let body = http.post(&url, &json!({})).await?.body;
            let report: Report = serde_json::from_str(&body).map_err(|_| &body)?;
            let age = report.archive_age_ms.map(Duration::from_millis);
            ensure(age.is_some_and(|age| age < elapsed), &body)
        });
        continues.await.unwrap_or_else(|seen| panic!("the archive stalls for {ARCHIVE_LIMIT:?}: {seen}"));
    }

    /// Runs the command that the plan prints for the stopped nodes. Each entry has an intact copy, so
    /// a plan that loses writes is a violation.
    async fn mend(&self, machines: &[String]) {
        let Site { timeline, cluster, .. } = self.site;
        let dirs = Vec::from_iter(machines.iter().map(|name| cluster.server(name).data.to_string_lossy()));
        let plan = async || cluster.cli(&format!("{PLAN} {}", dirs.join(" "))).await.expect(0).stdout;
        let advice = plan().await;
        let command = advice.lines().find_map(|line| line.strip_prefix("  quorate "));
        let Some(command) = command.filter(|command| command.starts_with("recover mend ")) else {
            panic!("a dead end: each entry has an intact copy, but the plan mends nothing\n{advice}");
        };
        timeline.say("  most servers wait to rejoin; running `quorate recover mend`");
        let mended = cluster.cli(command).await;
        if mended.code != 0 {
            // A majority may be mended all the same. The others then rejoin.
            timeline.say(format_args!("  {}", mended.says(PLAN).stderr.trim()));
            let advice = plan().await;
            assert!(advice.contains("No recovery is needed"), "a dead end after `recover mend`\n{advice}");
        }
    }

    /// Asks the server itself, because a wiped machine's old replica keeps its vote for a while.
    async fn until_votes(&self, name: &str) {
        let (http, url) = (self.site.http(), self.site.cluster.url(name) + STATUS);
        let limit = if self.site.has_much_data() { HARD_CATCH_UP } else { PATIENCE };
        let votes = within(limit, async || {
            let server = http.typed::<OwnStatus>(&url).await?.server;
            let votes = matches!(server.role, Some(Role::Primary | Role::Backup));
            ensure(votes && server.ready == Some(true), server)
        });
        votes.await.unwrap_or_else(|seen| panic!("{name} does not vote after {limit:?}: {seen}"));
    }
}

/// Ends the processes of [`Operator::start_copy`], and deletes its data.
pub(crate) fn remove_copy(copy: Server) {
    let data = copy.data.clone();
    drop(copy);
    std::fs::remove_dir_all(data).expect("the copy's directory");
}

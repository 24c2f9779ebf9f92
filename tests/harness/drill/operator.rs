//! What systemd and an operator do to nodes, as the book describes it.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use quorate_api::status::{OwnStatus, Role};
use quorate_harness::{PATIENCE, Server, cli, ensure, program, within};

use crate::schedule::Kind;
use crate::site::Site;
use crate::timeline::Trouble;

/// `RestartSec` of the systemd unit.
const RESTART: Duration = Duration::from_secs(2);

/// The time for a wiped machine to fetch a million keys, while the load goes on.
const HARD_CATCH_UP: Duration = Duration::from_mins(3);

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

    /// Asks the server itself, because a wiped machine's old replica keeps its vote for a while.
    async fn until_votes(&self, name: &str) {
        let (http, url) = (self.site.http(), format!("{}/v1/status", self.site.cluster.url(name)));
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

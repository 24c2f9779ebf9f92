//! `down`, and the commands for one process. Each returns the text that reports its result.

use std::time::Duration;

use quorate_api::cluster::ClusterStatus;
use quorate_api::paths;
use quorate_storage::fence::Fence;
use quorate_storage::identity::Identity;
use rustix::process::Signal;
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::cluster::{Cluster, output_of};
use super::invocation::saved_login_for;
use super::name::{Name, listed};
use super::probe::{spare_votes, voters_in};
use super::process::{self, Process};
use super::{PATIENCE, Result, fail, note, within};

/// How long a command waits for something that need not happen, such as an election.
const BRIEF: Duration = Duration::from_secs(5);

impl Cluster {
    pub(crate) async fn down(&self, clean: bool) -> Result<String> {
        let stopped = match self.running(Name::is_server).len() {
            0 => "No server is running.".to_owned(),
            1 => "Down: stopped 1 server.".to_owned(),
            count => format!("Down: stopped {count} servers."),
        };
        let dir = self.dir.path.display();
        if !clean {
            self.stop_all().await?;
            return Ok(match self.dir.servers()[..] {
                [] => stopped,
                _ => format!("{stopped}\nTheir data is in {dir}; {} starts them again.", self.hint("up")),
            });
        }
        // Without their data, the servers need no orderly shutdown.
        self.kill_all(|_| true).await?;
        if let Some(login) = saved_login_for(&self.dir.ca()) {
            note(&format!(
                "Your saved login is for this cluster. Client commands use it until you run `rm {}`.",
                quorate_text::shell::path(login)
            ));
        }
        Ok(match self.dir.delete()? {
            true if self.dir.path.exists() => {
                format!("{stopped}\nDeleted the cluster in {dir}. The other files there are kept.")
            }
            true => format!("{stopped}\nDeleted the cluster in {dir}."),
            false => stopped,
        })
    }

    pub(crate) async fn kill(&self, name: Name, stay: bool) -> Result<String> {
        let process = self.require_running(name)?;
        let mut back = format!("{} starts it again", self.hint(&format!("start {name}")));
        if self.dir.is_managed() && name.is_server() {
            if stay {
                self.hold(name).await?;
            } else {
                back = match self.missing(&[name.lfd(), Name::Gfd, Name::Rm]) {
                    Some(missing) => format!("the detectors restart it when {missing} runs again"),
                    None => "the detectors restart it".to_owned(),
                };
            }
        }
        let before = if stay && name.is_server() { self.any_status().await } else { None };
        process::kill(&[process]).await?;
        let next = before.map(|status| format!("\n{}", self.next_kill(&status))).unwrap_or_default();
        Ok(format!("Killed {name} (process {}); {back}.{next}", process.pid))
    }

    /// Says when the cluster can tolerate the loss of another server.
    fn next_kill(&self, status: &ClusterStatus) -> String {
        /// With fewer servers, no choice of voters tolerates a failure.
        const FEWEST: usize = 3;
        let mut alive = self.running(Name::is_server);
        alive.retain(|server| !server.is_paused());
        let voters = voters_in(status);
        let votes = alive.iter().filter(|server| voters.contains(&server.name)).count();
        match spare_votes(votes, voters.len()) {
            None => "The cluster has lost its quorum, and cannot write until a voter returns.".to_owned(),
            Some(1..) if !status.membership.joint => "You can kill the next server now.".to_owned(),
            _ if alive.len() >= FEWEST && self.missing(&[Name::Gfd, Name::Rm]).is_none() => format!(
                "Kill the next server only after the manager has changed the voters, in about {}.\n{} shows when.",
                status.settings.get("stabilization").map_or("a moment", String::as_str),
                self.hint("watch")
            ),
            _ => "Start a server before you kill the next one, or the cluster loses its quorum.".to_owned(),
        }
    }

    pub(crate) async fn pause(&self, name: Name) -> Result<String> {
        let process = self.require_running(name)?;
        process.signal(Signal::STOP)?;
        within(PATIENCE, async || process.is_paused() || !process.runs()).await;
        Ok(format!("Paused {name}; {} lets it continue.", self.hint(&format!("resume {name}"))))
    }

    pub(crate) fn resume(&self, name: Name) -> Result<String> {
        self.require_running(name)?.signal(Signal::CONT)?;
        Ok(format!("Resumed {name}."))
    }

    pub(crate) async fn start(&self, name: Name) -> Result<String> {
        self.require_known(name)?;
        self.refuse_removed(name)?;
        let (is_managed, server, lfd) = (self.dir.is_managed(), name.server(), name.lfd());
        if let Some(Process { pid, .. }) = self.process(name) {
            let detector = match is_managed && self.process(lfd).is_none() {
                true => format!("; its detector is not: {}", self.hint(&format!("start {lfd}"))),
                false => String::new(),
            };
            return fail(format!("{name} is already running, process {pid}{detector}"));
        }
        let _ports = self.claim_ports(self.options, &[server, if is_managed { lfd } else { server }]).await?;
        if !name.is_server() {
            if server.is_server() {
                self.admit(server).await?;
            }
            self.launch(name).await?;
            if matches!(name, Name::Gfd | Name::Rm)
                && self.dir.is_secured()
                && !self.dir.has_data(Name::WITNESS)
            {
                let start = self.hint(&format!("start {}", Name::WITNESS));
                return Ok(format!(
                    "Started {name}. It needs the witness's certificate, and waits for {start}."
                ));
            }
            // In a secured cluster, a detector answers only after its server has joined.
            within(BRIEF, async || self.process(name).is_none() || self.answers(name).await).await;
            self.require_alive(name).await?;
            return Ok(format!("Started {name}."));
        }
        self.refuse_paused(lfd)?;
        if !self.dir.names().into_iter().any(|server| self.dir.has_data(server)) {
            let up = self.hint("up");
            return fail(format!(
                "{name} has no data, and there is no server to join; {up} creates a cluster"
            ));
        }
        self.start_servers(&[name]).await?;
        self.wait_for(name).await
    }

    /// Waits until a server that was started is back in the cluster, as far as that is possible.
    async fn wait_for(&self, server: Name) -> Result<String> {
        self.require_alive(server).await?;
        // The dashboard shows the repair, and its next action must not wait for it.
        if self.invocation.is_inherited && self.dir.is_managed() {
            return Ok(format!("Started {server}."));
        }
        if !within(BRIEF, async || self.primary().await.is_some()).await {
            self.require_alive(server).await?;
            let status = self.hint("status");
            return Ok(format!(
                "Started {server}. The cluster has no primary; {status} shows which servers are dead."
            ));
        }
        if !self.dir.is_managed() {
            self.promote(server).await?;
            return Ok(format!("Started {server}; it is a voter and ready."));
        }
        self.until(&format!("{server} is ready"), async || self.is_ready(server).await).await?;
        if let Some(missing) = self.missing(&[Name::Gfd, Name::Rm]) {
            return Ok(format!(
                "Started {server}; it is ready. The cluster is not repaired until {missing} runs again."
            ));
        }
        let is_back = async || {
            (server == Name::WITNESS || self.all_vote(&[server]).await || self.is_spare(server).await)
                && self.is_repaired().await
        };
        self.until("the manager has finished its repairs", is_back).await?;
        Ok(format!("Started {server}; it is ready, and no repair is left to do."))
    }

    pub(crate) async fn wipe(&self, server: Name) -> Result<String> {
        self.require_known(server)?;
        self.dir.require_own_data(server)?;
        self.require_other_copies(server).await?;
        if self.process(server.lfd()).is_some() {
            self.hold(server).await?;
        }
        self.kill_all(|name| name == server).await?;
        self.dir.delete_data(server)?;
        if !self.urls().is_empty() && !within(BRIEF, async || self.primary().await.is_some()).await {
            note(&format!(
                "Without {server}, the other servers have no primary, and {server} cannot join until they have \
                 one. {} shows which servers are dead.",
                self.hint("status")
            ));
        }
        let start = self.hint(&format!("start {server}"));
        Ok(format!("Wiped {server}; after {start}, it joins the cluster as a new member."))
    }

    /// Fails unless a majority of the voters has data without `server`. Otherwise, no server could
    /// join any more.
    async fn require_other_copies(&self, server: Name) -> Result {
        let status = match self.status().await {
            None => self.find_status(|status| !status.membership.voters.is_empty()).await,
            status => status,
        };
        if status.is_none() && self.needs_recovery_without(server).await == Some(true) {
            return fail(format!(
                "nothing was deleted: without {server}, no majority of the voters would have data. Run {} first; \
                 {} deletes the whole cluster",
                self.hint("up"),
                self.hint("down --clean")
            ));
        }
        let voters = status.as_ref().map_or_else(|| self.dir.servers(), voters_in);
        let has_data = |voter: Name| {
            self.dir.has_data(voter) && !status.as_ref().is_some_and(|status| self.has_learner(voter, status))
        };
        let kept: Vec<Name> =
            voters.iter().copied().filter(|voter| *voter != server && has_data(*voter)).collect();
        if !voters.contains(&server) || spare_votes(kept.len(), voters.len()).is_some() {
            return Ok(());
        }
        fail(format!(
            "nothing was deleted: the voters are {}, and without {server} only {} would have data, which is \
             not a majority. Start the wiped servers, and wait until they vote; {} deletes the whole cluster",
            listed(&voters),
            if kept.is_empty() { "none".to_owned() } else { listed(&kept) },
            self.hint("down --clean")
        ))
    }

    /// Whether the replica in the server's directory has no vote. After a wipe, the lost one still votes under
    /// the same name until it is replaced.
    fn has_learner(&self, server: Name, status: &ClusterStatus) -> bool {
        let Ok(Some(identity)) = Identity::read(&self.dir.data(server)) else { return false };
        status
            .servers
            .iter()
            .any(|member| member.node_id == Some(identity.node_id) && member.voter == Some(false))
    }

    /// Judges a stopped cluster by the voters on its disks. Returns `None` if they cannot be read.
    async fn needs_recovery_without(&self, server: Name) -> Option<bool> {
        #[derive(Deserialize)]
        struct Plan {
            survivor: Option<IgnoredAny>,
        }

        let mut others = self.dir.names();
        others.retain(|other| other.is_server() && *other != server && self.dir.has_data(*other));
        if others.is_empty() {
            return None;
        }
        let mut plan = self.invocation.command();
        plan.args(["recover", "plan", "--json"]).args(others.into_iter().map(|other| self.dir.data(other)));
        let plan: Plan = serde_json::from_str(&output_of(&mut plan).await.ok()?).ok()?;
        Some(plan.survivor.is_some())
    }

    /// Makes the detector keep its server down once that has exited.
    async fn hold(&self, server: Name) -> Result {
        let lfd = server.lfd();
        if self.process(lfd).is_none() {
            let start = self.hint(&format!("start {lfd}"));
            return fail(format!("{lfd} is not running, so {server} cannot be kept down; run {start} first"));
        }
        self.refuse_paused(lfd)?;
        let what = format!("{lfd} agrees to keep {server} down");
        self.until(&what, async || self.tell_lfd(server, paths::lfd::HOLD).await).await
    }

    /// A server that was removed for good would exit at once.
    pub(super) fn refuse_removed(&self, name: Name) -> Result {
        if name.is_server()
            && matches!(Fence::read(&self.dir.data(name)), Ok(Some(Fence { removed: true, .. })))
        {
            let wipe = self.hint(&format!("wipe {name}"));
            return fail(format!(
                "{name} was removed from the cluster for good. To add it again, run {wipe} first"
            ));
        }
        Ok(())
    }

    /// A paused detector would carry out a request at some later time.
    fn refuse_paused(&self, lfd: Name) -> Result {
        if self.process(lfd).is_some_and(Process::is_paused) {
            return fail(format!("{lfd} is paused; run {} first", self.hint(&format!("resume {lfd}"))));
        }
        Ok(())
    }

    /// Lists those of the processes that are down or paused, if there are some.
    fn missing(&self, names: &[Name]) -> Option<String> {
        let is_missing = |name: &Name| self.process(*name).is_none_or(Process::is_paused);
        let missing: Vec<Name> = names.iter().copied().filter(is_missing).collect();
        (!missing.is_empty()).then(|| listed(&missing))
    }

    pub(super) fn require_known(&self, name: Name) -> Result {
        if !name.serves_clients() && !self.dir.is_managed() && !self.dir.servers().is_empty() {
            return fail(format!("there is no {name}: this cluster has only servers (--bare)"));
        }
        if !self.dir.names().contains(&name) {
            let (dir, up) = (self.dir.path.display(), self.hint("up N"));
            return fail(format!(
                "there is no {name} in {dir}; {up} creates a cluster with N servers, or adds servers"
            ));
        }
        Ok(())
    }

    fn require_running(&self, name: Name) -> Result<Process> {
        self.require_known(name)?;
        let start = self.hint(&format!("start {name}"));
        self.process(name).map_or_else(|| fail(format!("{name} is not running; {start} starts it")), Ok)
    }
}

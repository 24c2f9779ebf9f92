//! `safe-to-stop --reserve`: callers take turns, and do not wait where that cannot help.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_api::cluster::DetailedStatus;
use quorate_api::status::Role;
use quorate_client::{Client, Error, LockGuard, LockOptions};

use super::judge::{Answer, judge};
use super::permit::{self, Permit};

/// Each caller that waits holds this lock, with its server's name.
const WAITING: &str = "quorate/waiting-to-stop";
/// The fewest servers of which one can stop.
const MIN_SERVERS: usize = 3;

/// One caller that wants to stop the server `name`.
pub(super) struct Reservation<'a> {
    client: &'a Client,
    name: &'a str,
    announcement: Option<LockGuard>,
    all_wait_since: Option<Instant>,
}

impl<'a> Reservation<'a> {
    pub(super) fn new(client: &'a Client, name: &'a str) -> Self {
        Self { client, name, announcement: None, all_wait_since: None }
    }

    pub(super) async fn ask(&self, status: &DetailedStatus) -> Result<Answer, Error> {
        let name = self.name;
        let members = BTreeSet::from_iter(status.servers.iter().map(|member| member.name.as_str()));
        let votes = status.membership.voters.iter().any(|voter| voter == name);
        if status.primary.is_some() && members.contains(name) && !votes {
            return Ok(Answer::Yes(format!("{name} has no vote")));
        }
        // The manager may have removed a machine that will return.
        let absent = status.absent.iter().map(|server| server.name.as_str());
        let machines = BTreeSet::from_iter(members.iter().copied().chain(absent));
        // With a smaller target, the other machines are leaving, or get no vote. But a voter must not stop
        // before the votes have moved.
        let has_witness = status.servers.iter().any(|member| member.role == Some(Role::Witness));
        let target =
            status.settings.get("target-size").and_then(|size| size.parse().ok()).filter(|_| !has_witness);
        let target =
            target.filter(|size| !status.membership.joint && status.membership.voters.len() <= *size);
        let usable = machines.len().min(target.unwrap_or(usize::MAX));
        // This first read keeps a long wait from writing to the log twice a second.
        match judge(status, name) {
            Answer::Yes(_) => self.take_and_judge().await,
            Answer::NotYet(reason) if !members.contains(name) || usable < MIN_SERVERS => {
                Ok(Answer::Never(reason))
            }
            answer => Ok(answer),
        }
    }

    async fn take_and_judge(&self) -> Result<Answer, Error> {
        let permit = permit::take(self.client, self.name).await?;
        match &permit {
            Permit::HeldBy(other) => {
                return Ok(Answer::NotYet(format!(
                    "{other} has the permit to stop, and has not restarted yet"
                )));
            }
            Permit::Unavailable(why) => {
                return Ok(Answer::Never(format!(
                    "{why}, so it cannot store the permit. Leave out --reserve, and stop one server at a time"
                )));
            }
            Permit::New { .. } | Permit::Renewed => {}
        }
        let answer = self.client.cluster().await.map(|status| judge(&status, self.name));
        if let Permit::New { lease } = permit
            && !matches!(answer, Ok(Answer::Yes(_)))
        {
            self.client.locks().revoke_lease(lease).await?;
        }
        answer
    }

    /// Whether all running voters have waited to stop for as long as a permit lasts. Nothing then says that
    /// a stopped server will return. Call this only while waiting.
    pub(super) async fn is_shutdown(&mut self) -> bool {
        // After an error, the caller only goes on waiting.
        match self.all_wait().await {
            Ok(true) => self.all_wait_since.get_or_insert_with(Instant::now).elapsed() >= permit::LIFETIME,
            Ok(false) | Err(_) => {
                self.all_wait_since = None;
                false
            }
        }
    }

    async fn all_wait(&mut self) -> Result<bool, Error> {
        let status = self.client.cluster().await?;
        if status.primary.is_none() {
            return Ok(false);
        }
        if self.announcement.as_ref().is_none_or(LockGuard::is_lost) {
            let options = LockOptions::default().shared().value(self.name).wait(Duration::ZERO);
            self.announcement = self.client.lock_with(WAITING, &options).await?;
        }
        let waiting = self.client.locks().show(WAITING).await?.data.holders;
        let voters = status.servers.iter().filter(|member| member.voter == Some(true));
        let mut running = voters.filter(|voter| voter.heard != Some(false));
        Ok(running.all(|voter| waiting.iter().any(|caller| caller.value == voter.name)))
    }
}

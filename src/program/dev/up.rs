//! `up`: creates a cluster, or completes one.

use quorate_api::paths;
use quorate_api::status::Role;
use rustix::process::Signal;

use super::cluster::{Cluster, output_of};
use super::name::{Name, listed};
use super::options::Options;
use super::{Error, Result, fail, interruptible, note};

const DEFAULT_SERVERS: u8 = 3;

/// The arguments of `up`.
#[derive(Debug, Default)]
pub(crate) struct Up {
    pub(crate) servers: Option<u8>,
    pub(crate) bare: bool,
    pub(crate) tls: bool,
    pub(crate) mode: Option<String>,
    pub(crate) base_port: Option<u16>,
    pub(crate) redis: bool,
    pub(crate) text: bool,
    pub(crate) transcript: bool,
}

impl Cluster {
    /// Starts whatever does not run, and waits until all servers are ready and vote. The primary
    /// of a new cluster is S1.
    ///
    /// Checks everything before it changes anything. If it fails later, a cluster that was down is
    /// down again.
    pub(crate) async fn up(&mut self, up: &Up) -> Result {
        let existing = self.dir.servers();
        let count = up.servers.unwrap_or(if existing.is_empty() { DEFAULT_SERVERS } else { 0 });
        let is_wanted = |name: &Name| match name.server() {
            Name::Server(number @ 1..) if number > count && !existing.contains(&name.server()) => false,
            _ => !up.bare || name.serves_clients(),
        };
        let names: Vec<Name> = Name::all().filter(is_wanted).collect();
        let options = Options {
            base_port: up.base_port.unwrap_or(self.options.base_port),
            redis: up.redis || self.options.redis,
            text: up.text || self.options.text,
            transcript: up.transcript || self.options.transcript,
        };
        self.check(up, &names)?;
        let _ports = self.claim_ports(options, &names).await?;
        if options != self.options && !self.running(|_| true).is_empty() {
            note("Restarting the cluster with the new flags.");
            self.stop_all().await?;
        }
        let previous = std::mem::replace(&mut self.options, options);
        let was_down = self.running(|_| true).is_empty();
        let started = interruptible(self.start_all(up, &names)).await;
        if started.is_err() && was_down {
            self.kill_all(|_| true).await?;
            // The new flags may be the cause.
            self.dir.save(previous)?;
        }
        started
    }

    fn check(&self, up: &Up, names: &[Name]) -> Result {
        self.invocation.require_program()?;
        self.dir.require_unused()?;
        names.iter().try_for_each(|name| self.dir.require_own_data(*name))?;
        names.iter().try_for_each(|name| self.refuse_removed(*name))?;
        if let Some(process) = self.running(|name| up.bare && !name.is_server()).first() {
            return fail(format!(
                "this cluster has detectors, and {} is running; run {} first",
                process.name,
                self.hint("down")
            ));
        }
        let clean = self.hint("down --clean");
        if self.is_new() && self.dir.has_data(Name::WITNESS) {
            let data = quorate_text::shell::path(self.dir.data(Name::WITNESS));
            return fail(format!(
                "only the witness has data. Run `quorate recover plan {data}`, or delete the cluster: {clean}"
            ));
        }
        if self.is_new() && self.dir.is_secured() {
            return fail(format!(
                "the servers of this secured cluster have no data; {clean} deletes the rest"
            ));
        }
        if !self.is_new() && !self.dir.is_secured() && up.tls {
            return fail(format!(
                "this cluster is not secured, and cannot be secured later; {clean} deletes it"
            ));
        }
        Ok(())
    }

    fn is_new(&self) -> bool {
        !self.dir.servers().into_iter().any(|server| self.dir.has_data(server))
    }

    async fn start_all(&self, up: &Up, names: &[Name]) -> Result {
        let is_new = self.is_new();
        names.iter().try_for_each(|name| self.dir.create(*name))?;
        self.dir.save(self.options)?;
        self.dir.set_managed(!up.bare)?;
        if is_new {
            let mut init = self.invocation.command();
            self.add_identity(init.args(["cluster", "init"]), Name::FIRST);
            output_of(init.args(up.tls.then_some("--tls"))).await?;
            self.dir.collect_keys()?;
        }
        self.running(|_| true).iter().try_for_each(|process| process.signal(Signal::CONT))?;
        if !up.bare {
            self.launch(Name::Gfd).await?;
        }
        // Servers without data can join only when the others have a primary.
        let (old, new): (Vec<Name>, Vec<Name>) =
            names.iter().filter(|name| name.is_server()).partition(|server| self.dir.has_data(**server));
        self.start_servers(&old).await?;
        let elected = "there is a primary, which needs a majority of the voters with their data";
        self.until(elected, async || self.primary().await.is_some()).await?;
        let servers = self.dir.servers();
        if !up.bare {
            self.set("target-size", &servers.len().to_string()).await?;
        }
        if let Some(mode) = &up.mode {
            self.set("mode", mode).await?;
        }
        self.start_servers(&new).await?;
        // No server becomes ready then, and `finalize` needs them running.
        if self.awaits_finalize().await {
            if !up.bare {
                self.launch(Name::Rm).await?;
            }
            note(
                "This cluster's data is from an earlier release. It serves clients after `quorate cluster upgrade finalize`.",
            );
            return Ok(());
        }
        // A manager would first watch the new servers for some seconds.
        if up.bare || is_new {
            for server in &servers {
                self.promote(*server).await?;
            }
        }
        if !up.bare {
            self.launch(Name::Rm).await?;
            let is_complete = async || {
                self.is_repaired().await
                    && self.is_ready(Name::WITNESS).await
                    && self.all_vote(&servers).await
            };
            self.until(&format!("{} are voters and ready", listed(&servers)), is_complete).await?;
        }
        if is_new {
            self.let_first_lead(&servers).await?;
        }
        Ok(())
    }

    /// Makes S1 the primary, as scripts and examples expect of a new cluster. On a busy machine,
    /// another server may have won an election during the start.
    async fn let_first_lead(&self, servers: &[Name]) -> Result {
        let first = Name::FIRST.to_string();
        let mut refusal = String::new();
        let leads = async || {
            if self.primary().await.is_some_and(|primary| primary != Name::FIRST)
                && let Err(error) = self.admin(&["cluster", "transfer", &first]).await
            {
                refusal = format!("\n{error}");
            }
            self.all_vote(servers).await && self.primary().await == Some(Name::FIRST)
        };
        let led = self.until(&format!("{first} is the primary"), leads).await;
        led.map_err(|error| Error::Failed(format!("{error}{refusal}")))
    }

    /// Starts the servers that do not run, through their detectors if the cluster has some.
    pub(super) async fn start_servers(&self, servers: &[Name]) -> Result {
        let is_managed = self.dir.is_managed();
        for server in servers {
            self.admit(*server).await?;
            self.launch(if is_managed { server.lfd() } else { *server }).await?;
        }
        for server in servers.iter().filter(|_| is_managed) {
            // The detector may be holding its server down.
            self.until(&format!("{} answers", server.lfd()), async || {
                self.tell_lfd(*server, paths::lfd::LAUNCH).await
            })
            .await?;
        }
        Ok(())
    }

    /// Changes a setting of the cluster, unless it has this value already.
    pub(super) async fn set(&self, setting: &str, value: &str) -> Result {
        let settings = self.status().await.map(|status| status.settings).unwrap_or_default();
        if settings.get(setting).is_none_or(|old| old != value) {
            self.admin(&["cluster", "set", setting, value]).await?;
        }
        Ok(())
    }

    /// Makes a server a voter without a manager, and waits until it is ready.
    pub(super) async fn promote(&self, server: Name) -> Result {
        let mut refusal = String::new();
        let votes = async || {
            let role = self.status_of(server).await.and_then(|status| status.server.role);
            let is_joint = self.status().await.is_some_and(|status| status.membership.joint);
            // The primary refuses until the server has caught up.
            if needs_promotion(role.as_ref(), is_joint)
                && let Err(error) = self.admin(&["cluster", "promote", &server.to_string()]).await
            {
                refusal = format!("\n{error}");
            }
            self.all_vote(&[server]).await
        };
        let promoted = self.until(&format!("{server} is a voter and ready"), votes).await;
        promoted.map_err(|error| Error::Failed(format!("{error}{refusal}")))
    }
}

/// A joint membership needs two majorities until the next change finishes it, so then even a voter
/// is promoted.
fn needs_promotion(role: Option<&Role>, is_joint: bool) -> bool {
    is_joint || matches!(role, Some(Role::Learner | Role::Removed))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise, wiping the next server could stop the cluster.
    #[test]
    fn a_promotion_finishes_a_joint_membership() {
        assert!(needs_promotion(Some(&Role::Backup), true));
        assert!(!needs_promotion(Some(&Role::Backup), false));
        assert!(needs_promotion(Some(&Role::Removed), false));
    }
}

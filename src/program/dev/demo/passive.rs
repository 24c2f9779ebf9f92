//! The story of passive mode: only the primary serves, checkpoints pass, a follower takes over, and a
//! snapshot rebuilds a wiped server.

use quorate_api::events::{ClusterEvents, EventKind};
use quorate_api::log::LogPage;
use quorate_api::paths;
use quorate_api::problem::{Problem, code};
use quorate_api::status::Checkpoint;

use super::{Demo, SERVERS};
use crate::dev::Result;
use crate::dev::name::{Name, listed};

const CHECKPOINTS: usize = 3;

impl Demo<'_> {
    pub(super) async fn become_passive(&self) -> Result {
        self.cluster.set("mode", "passive").await?;
        self.cluster.set("checkpoint-interval", "1s").await?;
        self.ok("the mode is passive, with a checkpoint each second")?;
        self.check_followers_refuse(&SERVERS).await
    }

    pub(super) async fn fail_over_and_rebuild(&self) -> Result {
        let first_part = async {
            self.pass_checkpoints().await?;
            self.fail_over().await
        };
        let victim = self.under_load(first_part).await?;
        self.rebuild(victim).await
    }

    /// Checks that each of `servers` but the primary sends clients to the primary.
    async fn check_followers_refuse(&self, servers: &[Name]) -> Result {
        let refuse = async || {
            let primary = self.cluster.primary().await?;
            let followers = without(servers, primary);
            for follower in &followers {
                // Each program has sessions, whatever its services are.
                let answer = self.cluster.endpoint(*follower)?.send(paths::SESSIONS, true).await?;
                answer.json::<Problem>().await.ok().filter(|problem| problem.code == code::NOT_PRIMARY)?;
            }
            Some(format!(
                "only {primary} serves: a request to {} gets `not_primary`",
                listed(&followers).replace(' ', " or ")
            ))
        };
        self.ok(&self.cluster.until_some("the followers refuse clients", refuse).await?)
    }

    async fn pass_checkpoints(&self) -> Result {
        self.step("3. Pass checkpoints: all servers take a snapshot, and compare their states")?;
        let mut last = 0;
        for _ in 0..CHECKPOINTS {
            self.progress().await?;
            let next = async || self.shared_checkpoint(&SERVERS).await.filter(|next| next.number > last);
            let Checkpoint { number, revision, state_hash } =
                self.cluster.until_some("all servers have passed the next checkpoint", next).await?;
            self.ok(&format!("checkpoint {number}: revision {revision} is in all three snapshots, with hash {state_hash:.8}"))?;
            last = number;
        }
        Ok(())
    }

    /// Returns the last checkpoint, if all `servers` agree on it and have it in their snapshots.
    async fn shared_checkpoint(&self, servers: &[Name]) -> Option<Checkpoint> {
        let mut shared = None;
        for server in servers {
            let own = self.cluster.status_of(*server).await?.server;
            let last = own.checkpoint.filter(|last| own.flushed >= Some(last.revision))?;
            if *shared.get_or_insert_with(|| last.clone()) != last {
                return None;
            }
        }
        shared
    }

    /// Returns the former primary, which stays dead.
    async fn fail_over(&self) -> Result<Name> {
        let victim = self.primary().await?;
        let survivors = without(&SERVERS, victim);
        self.step(&format!("4. Kill the primary, {victim}, under load (kill -9), and keep it down"))?;
        self.longest_write.take();
        self.cluster.kill(victim, true).await?;
        self.progress().await?;
        let longest = self.longest_write.get().as_millis();
        let successor = self.primary().await?;
        self.ok(&format!("the follower {successor} took over; no write waited longer than {longest} ms"))?;
        self.check_followers_refuse(&survivors).await?;
        self.ok(&self.repaired(&[&survivors[..], &[Name::WITNESS]].concat()).await?)?;
        self.ok("W is a witness, which votes but serves no clients")?;
        Ok(victim)
    }

    /// The workers pause until the snapshot has arrived. The primary flushes before it sends one, so it would
    /// otherwise be far ahead of the checkpoint.
    async fn rebuild(&self, victim: Name) -> Result {
        self.step(&format!("5. Wipe the disk of {victim}, and start it again"))?;
        self.cluster.wipe(victim).await?;
        let survivors = without(&SERVERS, victim);
        let is_last = async || {
            let last = self.shared_checkpoint(&survivors).await?;
            for server in &survivors {
                self.log_of(*server).await.filter(|log| log.deltas.is_empty())?;
            }
            Some(last)
        };
        let last = self.cluster.until_some("a checkpoint has replaced the log", is_last).await?;
        self.ok(&format!(
            "the others have checkpoint {}, and have deleted the deltas up to revision {}",
            last.number, last.revision
        ))?;

        self.cluster.start_servers(&[victim]).await?;
        let installed = async || {
            let own = self.cluster.status_of(victim).await?.server;
            let ClusterEvents { mut events, .. } = self.cluster.get(victim, paths::cluster::EVENTS).await?;
            events.retain(|event| event.server == own.name);
            // Its old replica may have needed a snapshot too.
            let since_join = events.into_iter().rev().take_while(|event| event.kind != EventKind::Replaced);
            let rebuilt = since_join.filter(|event| event.kind == EventKind::Rebuilt).last()?;
            Some((rebuilt.cause, own.revision.filter(|revision| *revision >= last.revision)?))
        };
        let (cause, from) = self.cluster.until_some(&format!("{victim} has a snapshot"), installed).await?;
        self.ok(&format!("{victim} is a learner; {cause}"))?;

        let repaired = self.under_load(self.repaired(&SERVERS)).await?;
        let later = async || self.cluster.status_of(victim).await?.server.revision.filter(|now| *now > from);
        let to = self.cluster.until_some(&format!("{victim} applies deltas"), later).await?;
        self.ok(&format!("{victim} then applied the deltas after it, up to revision {to}"))?;
        self.ok(&repaired)
    }

    async fn log_of(&self, server: Name) -> Option<LogPage> {
        self.cluster.get(server, &format!("{}?limit=1", paths::LOG)).await
    }
}

fn without(servers: &[Name], left_out: Name) -> Vec<Name> {
    servers.iter().copied().filter(|server| *server != left_out).collect()
}

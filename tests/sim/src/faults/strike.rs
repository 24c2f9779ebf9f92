//! The moment at which a fault strikes: its victims, and what it needs to do its work.

use std::fmt::Display;
use std::time::Duration;

use rand::RngExt as _;
use rand::seq::SliceRandom as _;

use super::story::tell;
use crate::cluster::{Cluster, Machine};
use crate::world::{Rng, pick};

#[derive(Debug, Clone, Copy)]
pub(super) enum Victims {
    /// The machine that has reached the fault's mark, or else the primary.
    Busy,
    Primary,
    Witness,
    Any,
    /// The busy one and some others.
    Several,
    All,
}

impl Victims {
    pub(super) fn draw(rng: &mut Rng) -> Self {
        use Victims::{All, Any, Busy, Primary, Several};
        pick(rng, &[Busy, Busy, Busy, Busy, Primary, Any, Any, Any, Several, All])
    }

    /// Returns at least one machine.
    pub(super) fn choose(
        self,
        cluster: &Cluster,
        marked: Option<&'static Machine>,
        rng: &mut Rng,
    ) -> Vec<&'static Machine> {
        let mut machines = cluster.machines.clone();
        machines.shuffle(rng);
        let (first, count) = match self {
            Self::Busy => (marked.or(cluster.primary()), 1),
            Self::Primary => (cluster.primary(), 1),
            Self::Witness => (machines.iter().copied().find(|machine| machine.witness), 1),
            Self::Any => (None, 1),
            Self::Several => (marked.or(cluster.primary()), rng.random_range(1..=machines.len())),
            Self::All => (None, machines.len()),
        };
        machines.sort_by_key(|machine| first.is_none_or(|first| first.host != machine.host));
        machines.truncate(count);
        machines
    }
}

pub(super) struct Strike {
    pub(super) cluster: &'static Cluster,
    pub(super) victims: Vec<&'static Machine>,
    /// The time until the fault ends, unless the storm ends first.
    pub(super) lasts: Duration,
    pub(super) rng: Rng,
    pub(super) number: usize,
    /// Ends the fault's line in the story.
    pub(super) occasion: String,
}

impl Strike {
    /// Adds the line "VICTIMS: `what`" to the story. Call it before the fault takes effect.
    pub(super) fn tell(&self, what: impl Display) {
        let primary = self.cluster.primary().map(|primary| primary.host);
        let name = |victim: &&Machine| match Some(victim.host) == primary {
            true => format!("{} (primary)", victim.name()),
            false => victim.name().to_owned(),
        };
        let names: Vec<String> = self.victims.iter().map(name).collect();
        tell(Some(self.number), format_args!("{}: {what}{}", names.join(", "), self.occasion));
    }

    /// Waits until the fault ends.
    pub(super) async fn last(&self) {
        tokio::time::sleep(self.lasts).await;
        self.tell_end();
    }

    pub(super) fn tell_end(&self) {
        tell(Some(self.number), "ends");
    }
}

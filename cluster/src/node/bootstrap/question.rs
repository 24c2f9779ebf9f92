//! Asks a person to confirm the loss of a cluster, and describes the state that would return.
//!
//! Anybody who reaches the node can read the question, so it names no location.

use quorate_policy::epochs::{Challenger, Decision};

use super::backups::{Restore, Target};

pub(super) const IF_IT_LIVES: &str =
    "To join it, list its members in --peers. For a separate cluster, use --clone-from";

/// A challenge that needs a confirmation.
pub(super) struct Case<'a> {
    pub(super) challenger: &'a Challenger,
    pub(super) decision: &'a Decision,
    pub(super) restore: Option<Restore<'a>>,
    /// Whether another location has writes that the peers' source lacks.
    pub(super) misses_writes: bool,
}

impl Case<'_> {
    /// `peer` is the address of this node, which shows whether it is a pod.
    pub(super) fn question(&self, peer: &str) -> String {
        let confirmation = self.decision.confirmation();
        let how = match Vec::from_iter(peer.split(['.', ':']))[..] {
            [_, _, namespace, "svc", ..] => format!(
                "`helm -n {namespace} upgrade RELEASE CHART --reuse-values --no-hooks --set-string \
                 env.QUORATE_REPLACES={confirmation}`, and delete the pods"
            ),
            // The log would double a backslash.
            _ => format!(
                "`(echo; echo QUORATE_REPLACES={confirmation}) | sudo tee -a /etc/quorate/quorate.env && sudo \
                 systemctl restart quorate-node`"
            ),
        };
        let goal = if self.restore.is_some() { "restore it" } else { "start an empty cluster" };
        format!(
            "{}. {}. If it is lost, restart all peers with QUORATE_REPLACES={confirmation} to {goal}, for example: {how}",
            self.cause(),
            self.outcome().join(". ")
        )
    }

    fn cause(&self) -> String {
        let last = &self.decision.last;
        let owner = &last.owner;
        if self.challenger.names.iter().any(|name| last.refused.contains(name)) {
            format!("cluster {owner} has answered in its backup location. {IF_IT_LIVES}")
        } else if self.restore.is_some_and(|restore| restore.has_other_ca) {
            format!(
                "cluster {owner} has another CA than the secret, so its clients would need the output of `quorate \
                 node ca`. {IF_IT_LIVES}"
            )
        } else if last.has_left() || self.decision.is_partly_blind {
            format!(
                "cluster {owner} writes to another backup location, which cannot be read, so it may still run. A confirmation \
                 stops it without a challenge, once that location is back"
            )
        } else {
            format!("only a person can declare cluster {owner} lost")
        }
    }

    /// What a confirmation would lose, in sentences.
    fn outcome(&self) -> Vec<String> {
        let mut sentences = match self.restore {
            Some(restore) => self.restored_state(restore.target),
            None => vec!["It has no backup in --restore-from, so nothing would be restored".to_owned()],
        };
        for rival in &self.decision.rivals {
            sentences.push(format!(
                "Cluster {rival} owns one of its backup locations. A confirmation stops it too, without a challenge"
            ));
        }
        if self.misses_writes {
            sentences.push(
                "Another backup location has later writes. To keep them, give --restore-from the location of the \
                 cluster's last schedule"
                    .to_owned(),
            );
        }
        sentences
    }

    fn restored_state(&self, target: &Target) -> Vec<String> {
        let age = self.challenger.time_ms.saturating_sub(target.end_time) / 60_000;
        let mut sentences = Vec::new();
        if self.decision.last.owner == target.end.cluster_id {
            sentences.push(format!("Its backups end {age} min ago"));
        } else {
            sentences.push(format!(
                "It has no backup in --restore-from, so all its writes would be lost. Those of cluster {} end {age} \
                 min ago",
                target.end.cluster_id
            ));
        }
        if target.origin != target.end {
            let cause = match &target.at {
                Some(at) => format!("--at {at} is set (QUORATE_AT). Remove it for the newest state"),
                None => "an earlier restore went back to it".to_owned(),
            };
            sentences.push(format!(
                "The restore would discard all writes from revision {} to {}, because {cause}",
                target.origin.revision + 1,
                target.end.revision
            ));
        }
        sentences
    }
}

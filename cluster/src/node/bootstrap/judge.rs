//! Decides from the answers of one round whether a server bootstraps a cluster.

use super::Answers;
use super::obstacle::{Misfit, Obstacle};
use crate::message::bootstrap::{Candidate, Origin, Standing, View};

/// Returns all peers if they are empty, and can form one cluster with `own`.
pub(super) fn all_empty(own: &Candidate, answers: Answers) -> Result<Vec<Candidate>, Obstacle> {
    let mut all = Vec::<Candidate>::new();
    let mut reasons = Vec::new();
    for (peer, answer) in own.peers.iter().zip(answers) {
        match answer {
            Ok(Standing::Empty(other)) => {
                reasons.extend(
                    misfit(own, &other, &all).map(|misfit| Obstacle::Misfit { peer: peer.clone(), misfit }),
                );
                all.push(*other);
            }
            Ok(Standing::Entering | Standing::Member(_)) => {
                reasons.push(Obstacle::Entering { peer: peer.clone() });
            }
            Err(cause) => reasons.push(cause.into()),
        }
    }
    if !reasons.is_empty() {
        return Err(Obstacle::Several(reasons));
    }
    if all.iter().all(|other| other.wait != own.wait) {
        return Err(Obstacle::NotAPeer);
    }
    if all.iter().all(|other| other.member.info.witness) {
        return Err(Obstacle::OnlyWitnesses);
    }
    Ok(all)
}

/// Says why `other` cannot bootstrap a cluster with `own` and with the `earlier` peers.
fn misfit(own: &Candidate, other: &Candidate, earlier: &[Candidate]) -> Option<Misfit> {
    if other.peers != own.peers {
        Some(Misfit::Peers(other.peers.clone()))
    } else if other.clones != own.clones {
        Some(Misfit::Clones)
    } else if other.versions != own.versions {
        Some(Misfit::Version)
    } else if earlier.iter().any(|it| it.member.nonce == other.member.nonce) {
        Some(Misfit::Nonce)
    } else if earlier.iter().any(|it| it.member.info.name == other.member.info.name) {
        Some(Misfit::Name(other.member.info.name.clone()))
    } else {
        None
    }
}

/// What all peers must have found in the backups.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Agreement {
    /// Enough for a copy of the newest state, whose original may go on writing.
    Cluster,
    Revision,
}

/// Succeeds if `own` must bootstrap the cluster now. `view` is that of this round.
///
/// Each candidate has sent its view of an earlier round, `own` too. The founder is the one with the
/// lowest nonce, so peers with equal views choose the same.
pub(super) fn may_bootstrap(
    own: &Candidate,
    view: &View,
    all: &[Candidate],
    agreement: Agreement,
) -> Result<(), Obstacle> {
    let key = |origin: &Origin| {
        (origin.cluster_id.clone(), (agreement == Agreement::Revision).then_some(origin.revision))
    };
    let flag = if own.clones { "--clone-from or --restore-from" } else { "--restore-from" };
    let origin = view.origin.as_ref().map_err(|cause| Obstacle::Unreadable { flag, cause: cause.clone() })?;
    let disagreement = |(peer, other): (&String, &Candidate)| {
        let peer = peer.clone();
        let current = other.view.as_ref().filter(|theirs| theirs.waits == view.waits);
        match current.map(|theirs| &theirs.origin) {
            None => Some(Obstacle::NoView { peer }),
            Some(Err(cause)) => Some(Obstacle::UnreadableAt { peer, flag, cause: cause.clone() }),
            Some(Ok(theirs)) if theirs.as_ref().map(key) == origin.as_ref().map(key) => None,
            Some(Ok(theirs)) => Some(Obstacle::OtherBackups {
                peer,
                flag,
                theirs: describe(theirs.as_ref()),
                ours: describe(origin.as_ref()),
            }),
        }
    };
    let reasons = Vec::from_iter(own.peers.iter().zip(all).filter_map(disagreement));
    if !reasons.is_empty() {
        return Err(Obstacle::Several(reasons));
    }
    match own.peers.iter().zip(all).min_by_key(|(_, other)| other.member.nonce) {
        Some((peer, founder)) if founder.wait != own.wait => match &founder.question {
            Some(question) => Err(Obstacle::Question(question.clone())),
            None => Err(Obstacle::OtherFounder { peer: peer.clone() }),
        },
        _ => Ok(()),
    }
}

fn describe(origin: Option<&Origin>) -> String {
    origin
        .map_or("no backup".to_owned(), |it| format!("revision {} of cluster {}", it.revision, it.cluster_id))
}

#[cfg(test)]
mod tests {
    use quorate_storage::raft_types::NodeInfo;

    use super::*;
    use crate::message::bootstrap::{InitialMember, Nonce, WaitId};

    fn peers(view: &View) -> [Candidate; 3] {
        [1, 2, 3].map(|n| Candidate {
            member: InitialMember {
                nonce: Nonce(n),
                info: NodeInfo { name: format!("S{n}"), ..NodeInfo::default() },
            },
            wait: WaitId(n),
            peers: ["a", "b", "c"].map(str::to_owned).into(),
            versions: Default::default(),
            view: Some(view.clone()),
            clones: false,
            question: None,
        })
    }

    #[test]
    fn the_peers_of_a_copy_may_see_different_ends_of_the_archive() {
        let view = |revision| View {
            waits: Vec::new(),
            origin: Ok(Some(Origin { cluster_id: "x".to_owned(), revision })),
        };
        let all = peers(&view(7));
        let judged = [Agreement::Cluster, Agreement::Revision]
            .map(|it| may_bootstrap(&all[0], &view(9), &all, it).is_ok());
        assert_eq!(judged, [true, false]);
    }

    /// Three peers that agree, after `change`. Returns the judgment of the one at `own`.
    fn judged(own: usize, change: impl Fn(&mut [Candidate; 3])) -> Result<(), Obstacle> {
        let view = View { waits: vec![WaitId(1), WaitId(2), WaitId(3)], origin: Ok(None) };
        let mut all = peers(&view);
        let own = all[own].clone();
        change(&mut all);
        let all = all_empty(&own, all.map(|it| Ok(Standing::Empty(Box::new(it)))).into())?;
        may_bootstrap(
            &own,
            &View { waits: all.iter().map(|it| it.wait).collect(), ..view },
            &all,
            Agreement::Revision,
        )
    }

    #[test]
    fn only_one_of_the_peers_that_agree_founds() {
        assert_eq!([0, 1, 2].map(|own| judged(own, |_| ()).is_ok()), [true, false, false]);
    }

    #[test]
    fn any_difference_prevents_a_founding_and_names_the_peer() {
        fn set_origin(peer: &mut Candidate, origin: Result<Option<Origin>, String>) {
            peer.view.as_mut().unwrap().origin = origin;
        }
        let changes: [fn(&mut [Candidate; 3]); 9] = [
            |all| all[2].clones = true,
            |all| drop(all[2].peers.pop()),
            |all| all[2].versions.cluster += 1,
            |all| all[2].member.nonce = Nonce(2),
            |all| all[2].member.info.name = "S1".to_owned(),
            |all| all[2].view = None,
            |all| all[2].wait = WaitId(9),
            |all| set_origin(&mut all[2], Err("denied".to_owned())),
            |all| set_origin(&mut all[2], Ok(Some(Origin { cluster_id: "x".to_owned(), revision: 7 }))),
        ];
        for (number, change) in changes.into_iter().enumerate() {
            let reason = judged(0, change).unwrap_err().to_string();
            assert!(reason.split("; ").any(|it| it.starts_with("c ")), "{number}: {reason}");
        }
        assert!(judged(0, |all| all[0].wait = WaitId(9)).is_err(), "this node is not listed");
        assert!(judged(0, |all| all.iter_mut().for_each(|it| it.member.info.witness = true)).is_err());
    }
}

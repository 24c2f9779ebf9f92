//! Judges from the status alone whether a server may stop.

use quorate_api::cluster::{ClusterStatus, MemberStatus};
use quorate_api::status::Role;
use quorate_cluster::node::CAUGHT_UP;
use quorate_policy::quorum::Quorum;

/// Whether a server may stop, and why.
#[derive(Debug)]
pub(super) enum Answer {
    Yes(String),
    NotYet(String),
    /// Waiting cannot help.
    Never(String),
}

/// Whether the member can acknowledge the next write.
pub(in crate::cli::cluster) fn is_fit(member: &MemberStatus) -> bool {
    is_current(member) && has_room(member)
}

fn is_current(member: &MemberStatus) -> bool {
    member.heard == Some(true) && member.lag.is_some_and(|lag| lag <= CAUGHT_UP) && member.ready == Some(true)
}

fn has_room(member: &MemberStatus) -> bool {
    member.disk_low != Some(true)
}

pub(super) fn judge(status: &ClusterStatus, name: &str) -> Answer {
    if status.servers.iter().all(|member| member.name != name) {
        let name = quorate_machine::secrets::redact(name);
        return Answer::NotYet(format!("no member is called {name}; `quorate cluster members` lists them"));
    }
    if status.primary.is_none() {
        return Answer::NotYet("the cluster has no primary; `quorate doctor` shows why".to_owned());
    }
    if status.membership.joint {
        return Answer::NotYet("a membership change is in progress; wait until it is finished".to_owned());
    }
    let voters: Vec<_> = status.servers.iter().filter(|member| member.voter == Some(true)).collect();
    let witnesses = (0..voters.len()).filter(|at| voters[*at].role == Some(Role::Witness));
    let quorum = Quorum::of(0..voters.len()).with_witnesses(witnesses);
    // If writes have stopped anyway, restarts with larger disks must be possible.
    let has_stopped = !quorum.is_met(|at| has_room(voters[*at]));
    let counts = if has_stopped { is_current } else { is_fit };
    let (fit, unfit): (Vec<&MemberStatus>, Vec<_>) =
        voters.iter().filter(|member| member.name != name).partition(|member| counts(member));
    let count = format!("{} of {} voters remain without {name}", fit.len(), voters.len());
    if quorum.can_serve(|at| voters[*at].name != name && counts(voters[*at])) {
        return Answer::Yes(count);
    }
    let unfit: Vec<&str> = unfit.iter().map(|member| member.name.as_str()).collect();
    Answer::NotYet(match unfit.is_empty() {
        true => format!("only {count}. Add a server or a witness first"),
        false => format!("only {count}. Down, behind or out of disk space: {}", unfit.join(", ")),
    })
}

#[cfg(test)]
mod tests {
    use quorate_api::status::ServerStatus;

    use super::*;

    #[test]
    fn a_server_may_stop_if_a_majority_of_fit_voters_remains() {
        let member = |name: &str| MemberStatus {
            server: ServerStatus { name: name.to_owned(), ready: Some(true), ..ServerStatus::default() },
            voter: Some(name != "learner"),
            heard: Some(true),
            lag: Some(0),
            ..MemberStatus::default()
        };
        let names = ["S1", "S2", "S3", "learner"];
        let healthy = ClusterStatus {
            primary: Some("S1".to_owned()),
            servers: names.map(member).into(),
            ..ClusterStatus::default()
        };
        let after = |change: fn(&mut ClusterStatus)| {
            let mut status = healthy.clone();
            change(&mut status);
            Vec::from_iter(names.into_iter().filter(|name| matches!(judge(&status, name), Answer::Yes(_))))
        };
        assert_eq!(after(|_| ()), names);
        assert_eq!(after(|status| status.servers[2].heard = Some(false)), ["S3", "learner"]);
        assert_eq!(after(|status| status.servers[2].lag = Some(CAUGHT_UP + 1)), ["S3", "learner"]);
        assert_eq!(after(|status| drop(status.servers.remove(2))), ["learner"]);
        assert_eq!(after(|status| status.servers[2].server.disk_low = Some(true)), ["S3", "learner"]);
        assert_eq!(
            after(|status| status.servers.iter_mut().for_each(|it| it.server.disk_low = Some(true))),
            names
        );
        assert!(after(|status| status.membership.joint = true).is_empty());
        assert!(after(|status| status.primary = None).is_empty());
    }
}

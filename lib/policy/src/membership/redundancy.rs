//! Determines whether the cluster is fully redundant, and what is missing.
//!
//! If no server is available to replace a failed one, there may be nothing left to repair although
//! the cluster has too few servers. Then it is repaired, but not settled.

use quorate_api::view::View;

/// The facts about a member that matter for the redundancy.
#[derive(Debug, Clone, Copy)]
pub struct Part<'a> {
    /// The member's name.
    pub name: &'a str,
    /// Whether the member is a witness.
    pub witness: bool,
    /// Whether the member votes.
    pub voter: bool,
    /// Whether the member answers, has caught up, and knows a primary.
    pub ready: bool,
    /// Whether its disk has less free space than the reserve.
    pub disk_low: bool,
}

/// The state of the fault detectors.
#[derive(Debug, Clone, Copy)]
pub enum Watch<'a> {
    /// The cluster has no detectors.
    None,
    /// The global fault detector does not answer, for this reason.
    Away(&'a str),
    /// The view of the global fault detector.
    View(&'a View),
}

/// Lists what a cluster with a target size of `target` needs to be fully redundant: one sentence
/// for each item. The list is empty if nothing is missing. `strays` are the servers that were
/// removed but still run.
///
/// - A witness that votes counts like a data server, because it replaces one.
/// - If the cluster has a witness, it must be ready. If it has detectors, each member needs one.
/// - If the witness votes although a data server could, that data server is listed.
pub fn missing(target: usize, parts: &[Part<'_>], strays: &[String], watch: Watch<'_>) -> Vec<String> {
    let mut missing = Vec::new();
    for part in parts.iter().filter(|part| !part.ready) {
        let role = match (part.witness, part.voter) {
            (true, _) => "the witness",
            (_, true) => "a voter",
            _ => "a learner",
        };
        missing.push(format!("{} ({role}) is not ready", part.name));
    }
    for part in parts.iter().filter(|part| part.ready && part.disk_low) {
        missing.push(format!("{} has less free disk space than its reserve", part.name));
    }
    let voters = parts.iter().filter(|part| part.voter).count();
    if voters < target {
        missing.push(format!("{voters} of {target} servers vote"));
    }
    let witnesses = parts.iter().filter(|part| part.voter && part.witness).count();
    if witnesses > 0 && voters - witnesses < target {
        let learners = parts.iter().filter(|part| part.ready && !part.voter && !part.witness);
        for name in learners.map(|part| part.name).chain(strays.iter().map(String::as_str)) {
            missing.push(format!("{name} is running but does not vote yet; the witness votes in its place"));
        }
    }
    match watch {
        Watch::None => {}
        Watch::Away(why) => missing.push(format!("the view is not available: {why}")),
        Watch::View(view) => {
            // A machine that is off gets one sentence.
            for part in parts.iter().filter(|part| part.ready) {
                match view.member(part.name).filter(|member| !member.lfd_url.is_empty()) {
                    None => missing.push(format!(
                        "no local fault detector watches {}, so nothing launches it again if it exits",
                        part.name
                    )),
                    Some(member) if member.lfd_silent => missing.push(format!(
                        "{} is silent, so nothing launches {} again if it exits",
                        member.lfd, member.name
                    )),
                    Some(_) => {}
                }
            }
        }
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate_api::view::Health;
    use quorate_api::view::Viewed;

    fn part(name: &str) -> Part<'_> {
        Part { name, witness: false, voter: true, ready: true, disk_low: false }
    }

    fn watched(name: &str, lfd_silent: bool) -> Viewed {
        Viewed {
            name: name.to_owned(),
            lfd: format!("LFD{name}"),
            lfd_url: format!("http://lfd-{name}"),
            url: String::new(),
            state: Health::Alive,
            incarnation: 1,
            held: false,
            lfd_silent,
            since_ms: 0,
            origin: Default::default(),
            replica: None,
        }
    }

    #[test]
    fn each_missing_item_is_listed() {
        let witness = Part { witness: true, voter: false, ..part("W") };
        let three = [part("S1"), part("S2"), part("S3"), witness];
        let all = |silent: bool| View {
            revision: 1,
            members: ["S1", "S2", "S3", "W"].map(|name| watched(name, name == "W" && silent)).into(),
        };
        let none = Vec::<String>::new();
        assert_eq!(missing(3, &three, &[], Watch::None), none);
        assert_eq!(missing(3, &three, &[], Watch::View(&all(false))), none);
        let silent = missing(3, &three, &[], Watch::View(&all(true)));
        assert_eq!(silent, ["LFDW is silent, so nothing launches W again if it exits"]);
        let mut unknown = all(false);
        unknown.members.retain(|member| member.name != "W");
        let unknown = missing(3, &three, &[], Watch::View(&unknown));
        assert_eq!(unknown, ["no local fault detector watches W, so nothing launches it again if it exits"]);
        let mut without_detector = all(true);
        without_detector.members[3].lfd_url.clear();
        assert_eq!(missing(3, &three, &[], Watch::View(&without_detector)), unknown);
        assert_eq!(missing(3, &three, &[], Watch::Away("it hangs")), ["the view is not available: it hangs"]);
        let gone = [part("S1"), part("S2"), part("S3"), Part { ready: false, ..witness }];
        assert_eq!(missing(3, &gone, &[], Watch::None), ["W (the witness) is not ready"]);
        assert_eq!(missing(3, &gone, &[], Watch::View(&all(true))), ["W (the witness) is not ready"]);
        let full = [Part { disk_low: true, ..part("S1") }];
        assert_eq!(missing(1, &full, &[], Watch::None), ["S1 has less free disk space than its reserve"]);
        // The witness votes in the place of a data server.
        let stands_in = [part("S1"), part("S2"), Part { voter: true, ..witness }];
        let back = ["S3 is running but does not vote yet; the witness votes in its place"];
        assert_eq!(missing(3, &stands_in, &["S3".to_owned()], Watch::None), back);
        let learns = Part { voter: false, ..part("S3") };
        assert_eq!(missing(3, &[&stands_in[..], &[learns]].concat(), &[], Watch::None), back);
        let spare = Part { voter: false, ..part("S4") };
        assert_eq!(missing(3, &[&three[..], &[spare]].concat(), &[], Watch::None), none, "a spare");
        assert_eq!(missing(3, &stands_in, &[], Watch::None), none);
        assert_eq!(missing(3, &stands_in[1..], &[], Watch::None), ["2 of 3 servers vote"]);
    }
}

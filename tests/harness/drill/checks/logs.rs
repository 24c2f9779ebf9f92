//! A node relaunches its server and replaces a damaged replica, so only its log shows those events.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::site::Site;
use crate::timeline::Trouble;

#[derive(Default)]
pub(super) struct Logs {
    /// The number of lines that were read, by machine.
    read: BTreeMap<String, usize>,
    /// How many of the lines that were read last satisfy [`explains_election`].
    pub(super) hand_overs: usize,
}

impl Logs {
    /// Returns the new lines that break a rule. They were written after `since`.
    pub(super) fn read(&mut self, site: &Site, since: Duration) -> Vec<(&'static str, String)> {
        let mut found = Vec::new();
        self.hand_overs = 0;
        for name in site.cluster.names() {
            let troubles = site.timeline.record().troubles(&name, since);
            let read = self.read.entry(name.clone()).or_default();
            for line in site.cluster.server(&name).log().lines().skip(*read) {
                let steps_down = site.calm.is_some() && line.contains("stepping down");
                let rule = broken_rule(line, &troubles).or(steps_down.then_some("needless hand-over"));
                if !(site.is_buggy && rule == Some("panic") && is_contained(line)) {
                    found.extend(rule.map(|rule| (rule, format!("{name}: {line}"))));
                }
                self.hand_overs += usize::from(explains_election(line, &troubles));
                *read += 1;
            }
        }
        found
    }
}

/// Whether the line is about a primary that hands over because the repair of its log has purged entries
/// that the archive lacks.
pub(super) fn explains_election(line: &str, troubles: &[Trouble]) -> bool {
    troubles.contains(&Trouble::DamagedLog) && line.contains("the log lacks entries for the archive")
}

/// Whether the line is about a panic of the service `buggy` that has stopped no server.
fn is_contained(line: &str) -> bool {
    line.contains("call skipped") || (line.contains("a sown bug") && !line.contains("service panicked"))
}

pub(super) fn broken_rule(line: &str, troubles: &[Trouble]) -> Option<&'static str> {
    let was_stopped = !troubles.is_empty() && (line.contains("SIGKILL") || line.contains("exit status: 0"));
    let is_damaged = troubles.contains(&Trouble::Damaged);
    let may_end = was_stopped || is_damaged || troubles.contains(&Trouble::DiskFull);
    // A damaged log explains a rejoin, but neither other damage, nor a loss that only the primary notices.
    let is_about_log = line.contains("/log is damaged") || line.contains("the end of the log is missing");
    if troubles.contains(&Trouble::DamagedLog) && line.contains("this replica is lost") && is_about_log {
        return None;
    }
    let losses = [
        ("is damaged", "damaged files"),
        ("server fenced", "lost replica"),
        ("this replica is lost", "lost replica"),
    ];
    let rules = [
        ("state hash differs", "hashes differ"),
        ("panicked", "panic"),
        ("server hangs", "server hangs"),
        ("did not stop in time", "server hangs"),
    ];
    let rules = losses.into_iter().filter(|_| !is_damaged).chain(rules);
    let mut rules = rules.chain((!may_end).then_some(("server exited", "server ended")));
    rules.find(|(text, _)| line.contains(text)).map(|(_, rule)| rule)
}

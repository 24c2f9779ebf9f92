//! Adapts the advice of a finding, which is for separate processes, to other kinds of cluster.

use quorate_api::dev::{DevAction, DevProcess};
use quorate_api::doctor::Finding;

use super::finding::{
    NO_DETECTOR, NO_MANAGER, NO_PRIMARY, NOT_SETTLED, PARTLY_UNREACHABLE, TWO_VOTERS, UNREACHABLE,
};

/// Gives the advice for a cluster of nodes.
pub(super) fn for_nodes(finding: &mut Finding) {
    let fix = if NO_DETECTOR.is(finding) || NO_MANAGER.is(finding) {
        finding.cause =
            "A node is down or hangs, a firewall blocks the port of its LFD, or a server does not run \
                         as a node yet."
                .to_owned();
        "Start or restart `quorate node` on that machine, and check the firewall."
    } else if NOT_SETTLED.is(finding) || TWO_VOTERS.is(finding) {
        "Start the nodes that are down. For a new or wiped machine, `quorate node token` prints the join \
         command. `quorate rm explain` shows what the manager waits for."
    } else if UNREACHABLE.is(finding) {
        "Start `quorate node` on that machine, or correct its --host. If it is gone for good, replace it: \
         `quorate node token` prints the join command."
    } else if PARTLY_UNREACHABLE.is(finding) {
        "Read the node's log. Check its --host, and the firewalls."
    } else {
        return;
    };
    finding.fix = fix.to_owned();
}

/// Gives the advice for a cluster of `quorate dev`, with the commands that bring its processes back.
pub(super) fn for_dev(finding: &mut Finding, processes: &[DevProcess]) {
    let of_processes = [NO_PRIMARY, UNREACHABLE, PARTLY_UNREACHABLE, NOT_SETTLED, NO_DETECTOR, NO_MANAGER];
    // A paused detector refuses to start its server.
    let commands = [DevAction::Resume, DevAction::Start].into_iter().flat_map(|action| {
        let offered = processes.iter().flat_map(|process| &process.actions);
        offered.filter(move |offer| offer.action == action).map(|offer| offer.command.clone())
    });
    let commands: Vec<String> = commands.collect();
    let is_of_processes = of_processes.iter().any(|kind| kind.is(finding));
    if (is_of_processes || TWO_VOTERS.is(finding)) && !commands.is_empty() {
        finding.fix = "Start or resume the processes that do not run:".to_owned();
        finding.commands = commands;
    } else if is_of_processes && processes.iter().any(|process| !process.is_server) {
        finding.fix = "All processes run, so the cluster should recover within seconds. If it does not, see \
                       `quorate dev status` and `quorate dev logs NAME`."
            .to_owned();
    }
}

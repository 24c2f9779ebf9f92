//! Faults of processes, of the power and of clocks.

use std::time::Duration;

use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, SliceRandom as _};

use super::strike::Strike;
use crate::agent;
use crate::cluster::{Cluster, Machine};
use crate::world::Process;

/// Mostly longer than the detectors' timeout and `stabilization` together.
const STAGGER: Duration = Duration::from_secs(4);

/// Chooses a process on each victim: mostly the server, sometimes a detector or a manager.
fn choose(strike: &mut Strike) -> Vec<Process> {
    let any = strike.rng.random_ratio(1, 3);
    let choose = |victim: &&Machine| {
        let mut processes = victim.host.processes();
        processes
            .retain(|process| if any { process.name() != "init" } else { victim.server() == Some(*process) });
        processes.choose(&mut strike.rng).copied()
    };
    strike.victims.iter().filter_map(choose).collect()
}

fn names(processes: &[Process]) -> String {
    let names: Vec<&str> = processes.iter().map(|process| process.name()).collect();
    format!("[{}]", names.join(", "))
}

pub(super) fn kill(mut strike: Strike) {
    let processes = choose(&mut strike);
    strike.tell(format_args!("kill -9 of {}", names(&processes)));
    processes.into_iter().for_each(Process::kill);
}

pub(super) async fn pause(mut strike: Strike) {
    let processes = choose(&mut strike);
    strike.tell(format_args!("pause of {}", names(&processes)));
    processes.iter().copied().for_each(Process::pause);
    strike.last().await;
    processes.into_iter().for_each(Process::resume);
}

pub(super) async fn cut_power(strike: Strike) {
    strike.tell("power cut");
    strike.victims.iter().for_each(|victim| victim.cut_power());
    strike.last().await;
    strike.victims.iter().for_each(|victim| power_on(strike.cluster, victim));
}

/// Cuts the power of one machine, and that of the others when the manager has had time to act.
pub(super) async fn shut_down_staggered(mut strike: Strike) {
    strike.victims = strike.cluster.machines.clone();
    strike.victims.shuffle(&mut strike.rng);
    // The GFD and the manager stay, if they run on only some machines.
    strike.victims.sort_by_key(|victim| victim.host.processes().len());
    strike.tell(format_args!("power cut of the first, and after {STAGGER:?} of all"));
    strike.victims[0].cut_power();
    tokio::time::sleep(STAGGER).await;
    strike.victims[1..].iter().for_each(|victim| victim.cut_power());
}

/// Boots the machine, if it is off.
pub(crate) fn power_on(cluster: &'static Cluster, machine: &'static Machine) {
    if !machine.host.is_on() {
        machine.host.power_on();
        agent::boot(cluster, machine);
    }
}

/// The clock stays wrong until the end of the run: the cluster must not need a correct one.
pub(super) fn jump_clock(mut strike: Strike) {
    let limit = strike.cluster.config.jump.as_millis() as i64;
    let millis = strike.rng.random_range(-limit..=limit);
    strike.tell(format_args!("the wall clock is wrong by {millis:+} ms"));
    strike.victims.iter().for_each(|victim| victim.host.jump_clock(millis));
}

pub(super) fn drift_clock(mut strike: Strike) {
    let limit = strike.cluster.config.drift;
    let rate = 1.0 + strike.rng.random_range(-limit..=limit);
    strike.tell(format_args!("the clocks run at {rate:.4} times the true speed"));
    strike.victims.iter().for_each(|victim| victim.host.set_clock_rate(rate));
}

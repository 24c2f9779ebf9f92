//! Faults of disks. `quorate_storage::simulated` models their effects.

use std::path::Path;
use std::time::Duration;

use quorate_cluster::node::Node;
use quorate_storage::simulated::{Fault, Part, SimDisk};
use rand::RngExt as _;
use tokio::time::sleep;

use super::process::power_on;
use super::strike::Strike;
use crate::cluster::{DATA, Machine};
use crate::world::{Process, pick};

const OLDEST_COPY: Duration = Duration::from_millis(500);
/// The time for a restart, and for the first appends after it.
const RECOVERY: Duration = Duration::from_millis(1_500);

fn draw_part(strike: &mut Strike) -> (Part, &'static str) {
    pick(&mut strike.rng, &[(Part::Log, "the log"), (Part::Log, "the log"), (Part::Tables, "the tables")])
}

/// Applies `fault` to the victims' disks for the time of the strike.
async fn impair(strike: &Strike, fault: impl Fn(&SimDisk)) {
    strike.victims.iter().for_each(|victim| fault(&victim.disk));
    strike.last().await;
    strike.victims.iter().for_each(|victim| victim.heal_disk());
}

pub(super) async fn slow(mut strike: Strike) {
    let (part, name) = draw_part(&mut strike);
    let time = Duration::from_millis(pick(&mut strike.rng, &[50, 200, 700, 3_000]));
    strike.tell(format_args!("syncs of {name} take {time:?}"));
    impair(&strike, |disk| disk.set_sync_time(part, time)).await;
}

pub(super) async fn hang(mut strike: Strike) {
    let (part, name) = draw_part(&mut strike);
    // A server needs 2 s to notice.
    strike.lasts *= 4;
    strike.tell(format_args!("syncs of {name} hang"));
    impair(&strike, |disk| disk.set_hung(part, true)).await;
}

pub(super) async fn fail(mut strike: Strike) {
    if strike.rng.random_bool(0.5) {
        let (part, name) = draw_part(&mut strike);
        strike.tell(format_args!("writes to {name} fail"));
        return impair(&strike, |disk| disk.set_failing(part, true)).await;
    }
    let fault = pick(&mut strike.rng, &[Fault::WriteError, Fault::ReadError]);
    inject(strike, fault).await;
}

pub(super) async fn fill(mut strike: Strike) {
    let free = pick(&mut strike.rng, &[0, 8 << 10, 100 << 10, 1 << 20, 20 << 20]);
    strike.tell(format_args!("the disk has {free} bytes free"));
    impair(&strike, |disk| disk.set_free(Some(free))).await;
}

pub(super) async fn crash(mut strike: Strike) {
    let fault = pick(&mut strike.rng, &[Fault::Kill, Fault::PowerCut, Fault::TornWrite]);
    inject(strike, fault).await;
}

/// Lets one of the next operations fail. In half of the cases, it is one of a recovery.
async fn inject(mut strike: Strike, fault: Fault) {
    let recovers = strike.rng.random_bool(0.5);
    let after = strike.rng.random_range(0..if recovers { 30 } else { 10 });
    let context = if recovers { "after a crash" } else { "from now" };
    strike.tell(format_args!("{fault:?} at disk operation {after} {context}"));
    for victim in &strike.victims {
        if recovers && strike.rng.random_bool(0.5) {
            victim.cut_power();
            power_on(strike.cluster, victim);
        } else if recovers {
            victim.server().into_iter().for_each(Process::kill);
        }
        victim.disk.inject(after, fault);
    }
    // The restart needs a second.
    strike.lasts += Duration::from_secs(recovers.into());
    strike.last().await;
    strike.victims.iter().for_each(|victim| power_on(strike.cluster, victim));
}

/// Keeps one victim, if the others are a quorum without it: the product promises nothing when the
/// disks of a majority are lost.
fn choose_expendable(strike: &mut Strike) -> Option<&'static Machine> {
    strike.victims.truncate(1);
    let victim = strike.victims[0];
    let mut others = strike.cluster.machines.clone();
    others.retain(|machine| machine.host != victim.host);
    strike.cluster.stays_quorum(&others).then_some(victim)
}

pub(super) fn damage(strike: &mut Strike) {
    if let Some(victim) = choose_expendable(strike)
        && let Some(damage) = victim.lose_disk().damage(Path::new(DATA))
    {
        strike.tell(format_args!("kill -9, and {damage}"));
    }
}

/// Only the second start reads what the first one has made of the damaged file.
pub(super) async fn kill_after_damage(mut strike: Strike) {
    damage(&mut strike);
    sleep(RECOVERY).await;
    strike.tell("kill -9");
    strike.victims[0].server().into_iter().for_each(Process::kill);
}

pub(super) async fn wipe(mut strike: Strike) {
    let Some(victim) = choose_expendable(&mut strike) else { return };
    strike.tell("power cut, and an empty disk");
    victim.cut_power();
    victim.lose_disk().wipe();
    strike.last().await;
    power_on(strike.cluster, victim);
}

/// Replaces a server's disk with an older copy. The server itself cannot notice that.
///
/// The product promises nothing if a new primary needs the lost votes or entries (design/recovery.md). So no
/// vote or membership may have changed since the copy, and all other servers must have the entries.
pub(super) async fn revert(mut strike: Strike) {
    let cluster = strike.cluster;
    // Not mostly the primary: only a follower can be fenced.
    let victim = pick(&mut strike.rng, &cluster.machines);
    strike.victims = vec![victim];
    let standing = |node: &Node| (node.node_id(), node.state().log().mark().vote, node.voter_sets());
    let Some(before) = victim.inspect(standing) else { return };
    let (copy, age) = (victim.disk.copy(), strike.lasts.min(OLDEST_COPY));
    sleep(age).await;
    let Some(last) = victim.inspect(|node| node.state().log().mark().last) else { return };
    let has_entries = |node: &Node| node.state().log().synced().last >= last;
    if victim.inspect(standing).as_ref() == Some(&before)
        && cluster.machines.iter().all(|machine| machine.inspect(has_entries) == Some(true))
        && choose_expendable(&mut strike).is_some()
    {
        strike.tell(format_args!("kill -9, and a copy of the disk that is {age:?} old"));
        victim.revert_disk(copy, before.0);
    }
}

//! Clients that take locks, and write to the journal under their fences.
//!
//! Each is a process that is killed or paused at random times, also for longer than its TTL. It writes
//! on without a look at its timer, so only the fence can stop it.

use std::rc::Rc;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_client::{Client, LockGuard};
use quorate_services::locks::SHARED;
use rand::{random_bool, random_range};
use tokio::time::{sleep, timeout};

use super::super::mix::pick;
use super::{Coordination, LOCKS, with_permits};
use crate::ledger::Hold;
use crate::world::{self, trace};

/// A mutex, a semaphore, a reader-writer lock, and all of them at once.
const PERMITS: [&[u32]; 4] = [&[1], &[2], &[1, SHARED], &[1, 2, SHARED]];
const WAITS: [Duration; 4] = [Duration::ZERO, Duration::from_millis(400), Duration::MAX, Duration::MAX];
/// The longest time between two steps of a holder.
const STEP: Duration = Duration::from_millis(800);
/// The longest time between two disturbances of a holder.
const CALM: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(3);
/// So many writes at once that the client combines them.
const BURST: usize = 12;

/// What the holders of a seed take.
#[derive(Debug, Clone, Copy)]
struct Plan {
    locks: &'static [&'static str],
    permits: &'static [u32],
}

pub(super) async fn run(shared: Rc<Coordination>) {
    let locks: &'static [&'static str] = &LOCKS;
    let plan = Plan {
        locks: &locks[..random_range(1..=locks.len())],
        permits: PERMITS[random_range(0..PERMITS.len())],
    };
    trace!("{plan:?}");
    join_all((0..random_range(2..=4)).map(|number| disturb(&shared, plan, number))).await;
    shared.holders_have_ended.set(true);
}

/// Runs a holder until it ends by itself.
async fn disturb(shared: &Rc<Coordination>, plan: Plan, number: usize) {
    let spawn = || shared.host.spawn(&format!("holder{number}"), contend(Rc::clone(shared), plan));
    let mut holder = spawn();
    while timeout(random_range(Duration::ZERO..CALM), holder.exited()).await.is_err() {
        match random_range(0..5) {
            _ if shared.is_ending.get() => {}
            0 => {
                let lock = *pick(plan.locks);
                let forced = shared.client().locks().force_release(lock).await;
                trace!("forced release of {lock}: {:?}", forced.map(|reply| reply.released));
            }
            1 => {
                trace!("kill -9 of {holder}");
                holder.kill();
                holder = spawn();
            }
            _ => {
                trace!("pause of {holder}");
                holder.pause();
                sleep(random_range(Duration::ZERO..LONGEST_PAUSE)).await;
                holder.resume();
            }
        }
    }
}

/// The process of a holder.
async fn contend(shared: Rc<Coordination>, plan: Plan) {
    let (client, ttl) = (shared.client(), Duration::from_secs(random_range(1..=2)));
    while shared.pause(STEP).await {
        let (lock, options) =
            (*pick(plan.locks), with_permits(*pick(plan.permits)).ttl(ttl).wait(*pick(&WAITS)));
        match client.lock_with(lock, &options).await {
            Ok(Some(guard)) => hold(&shared, guard).await,
            outcome => trace!("{lock} is not granted: {outcome:?}"),
        }
    }
}

async fn hold(shared: &Coordination, guard: LockGuard) {
    let (token, fenced) = (guard.token(), guard.client().clone());
    trace!("{} is granted with token {token}", guard.name());
    let index = shared.ledger.borrow().holds.len();
    shared.ledger.borrow_mut().holds.push(Hold { token, time: world::now()..world::now() });
    for _ in 0..random_range(1..=3) {
        if guard.is_lost() {
            break;
        }
        shared.ledger.borrow_mut().holds[index].time.end = world::now() + guard.remaining();
        shared.pause(STEP).await;
        write(shared, &fenced).await;
    }
    {
        let end = &mut shared.ledger.borrow_mut().holds[index].time.end;
        *end = world::now().min(*end);
    }
    if random_bool(0.5) {
        let released = guard.release().await;
        trace!("grant {token} is released: {released:?}");
    } else {
        drop(guard);
    }
    if random_bool(0.2) {
        write(shared, &fenced).await;
    }
}

async fn write(shared: &Coordination, fenced: &Client) {
    let count = if random_bool(0.03) { BURST } else { 1 };
    // By itself, the client goes to the primary, so no fence would be forwarded.
    let client =
        if random_bool(0.3) { fenced.node(pick(&shared.cluster.machines).name()) } else { fenced.clone() };
    join_all((0..count).map(|_| shared.recorder.write(&client))).await;
}

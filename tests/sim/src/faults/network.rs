//! Faults of the network.

use std::time::Duration;

use quorate_cluster::sometimes::{ACKNOWLEDGEMENT, VOTE};
use rand::RngExt as _;
use rand::seq::IteratorRandom as _;
use tokio::time::sleep;

use super::strike::Strike;
use crate::world::net::{self, Link};
use crate::world::{self, Host, pick};

const HOLD_STEP: Duration = Duration::from_millis(10);

/// The links between the victims and some other hosts.
pub(super) struct Border {
    pub(super) victims: Vec<Host>,
    pub(super) others: Vec<Host>,
}

impl Border {
    /// Mostly the border to all other machines, so that clients still reach both sides.
    fn draw(strike: &mut Strike) -> Self {
        let machines: Vec<Host> = strike.cluster.machines.iter().map(|machine| machine.host).collect();
        let victims: Vec<Host> = strike.victims.iter().map(|victim| victim.host).collect();
        let mut others = match strike.rng.random_range(0..8) {
            0 => Host::all(),
            1 => Host::all().into_iter().filter(|host| !machines.contains(host)).collect(),
            2 => machines
                .iter()
                .copied()
                .filter(|host| *host != victims[0])
                .choose(&mut strike.rng)
                .into_iter()
                .collect(),
            _ => machines.clone(),
        };
        // Several victims stay together, unless there is nobody else to lose.
        let together = victims.len() < machines.len();
        others.retain(|host| *host != Host::current() && !(together && victims.contains(host)));
        Self { victims, others }
    }

    pub(super) fn names(&self) -> String {
        let names: Vec<&str> = self.others.iter().map(|host| host.name()).collect();
        format!("[{}]", names.join(", "))
    }

    pub(super) fn change(&self, way: Way, change: impl Fn(&mut Link)) {
        for (&victim, &other) in
            self.victims.iter().flat_map(|victim| self.others.iter().map(move |o| (victim, o)))
        {
            if way != Way::In {
                net::change_link(victim, other, &change);
            }
            if way != Way::Out {
                net::change_link(other, victim, &change);
            }
        }
    }
}

/// As the victims see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Way {
    In,
    Out,
    Both,
}

impl Way {
    fn draw(strike: &mut Strike) -> (Self, &'static str) {
        let both = (Self::Both, "to and from");
        pick(&mut strike.rng, &[(Self::In, "from"), (Self::Out, "to"), both, both])
    }
}

pub(super) async fn partition(mut strike: Strike) {
    let (border, (way, words)) = (Border::draw(&mut strike), Way::draw(&mut strike));
    strike.tell(format_args!("packets {words} {} are lost", border.names()));
    border.change(way, |link| link.cut = true);
    strike.last().await;
    border.change(way, |link| link.cut = false);
}

pub(super) async fn delay(mut strike: Strike) {
    let (border, (way, words)) = (Border::draw(&mut strike), Way::draw(&mut strike));
    let delay = Duration::from_millis(pick(&mut strike.rng, &[30, 200, 800, 3_000]));
    strike.tell(format_args!("each connection {words} {} is slower by up to {delay:?}", border.names()));
    border.change(way, |link| link.delay = delay);
    strike.last().await;
    border.change(way, |link| link.delay = Duration::ZERO);
}

/// The victims' last messages get through, but the replies stay in the network until shortly after
/// the next election, if there is one. Then they arrive, one connection after the other.
pub(super) async fn hold(mut strike: Strike) {
    let (border, timing) = (Border::draw(&mut strike), strike.cluster.config.timing);
    let mut up_to =
        |time: Duration| Duration::from_millis(strike.rng.random_range(0..=time.as_millis() as u64));
    let limit = 3 * timing.election.1 + up_to(2 * timing.election.1);
    let (lag, linger) = (up_to(timing.heartbeat), up_to(timing.election.0));
    let spread = up_to(timing.election.1);
    let out_later = spread + up_to(timing.election.1);
    strike.tell(format_args!("packets from {} are held, after {lag:?} also those to them", border.names()));
    // Each step extends the hold, so that it ends by itself when this future is dropped.
    let extend = async |way: Way, more: Duration| loop {
        let until = world::now() + 2 * HOLD_STEP + more;
        border.change(way, |link| (link.held_until, link.spread) = (until, spread));
        sleep(HOLD_STEP).await;
    };
    let election = async {
        world::next_mark(VOTE.name).await;
        world::next_mark(ACKNOWLEDGEMENT.name).await;
        sleep(linger).await;
    };
    tokio::select! {
        biased;
        () = extend(Way::In, Duration::ZERO) => {}
        () = async { sleep(lag).await; extend(Way::Out, out_later).await } => {}
        () = election => {}
        () = sleep(limit) => {}
    }
    strike.tell_end();
}

pub(super) fn reset(mut strike: Strike) {
    let percent = pick(&mut strike.rng, &[20, 50, 100]);
    strike.tell(format_args!("{percent} % of the connections are reset"));
    for victim in &strike.victims {
        net::reset_connections(victim.host, || strike.rng.random_ratio(percent, 100));
    }
}

/// Ends the faults of all links between `victims` and `others`.
pub(crate) fn heal_links(victims: Vec<Host>, others: Vec<Host>) {
    Border { victims, others }.change(Way::Both, |link| *link = Link::default());
}

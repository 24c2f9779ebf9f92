//! A machine on the network: a name, an address, clocks and a power switch.

use std::cell::RefCell;
use std::fmt;
use std::net::IpAddr;

use super::time::{Clock, Reading};

thread_local! {
    static HOSTS: RefCell<Vec<State>> = const { RefCell::new(Vec::new()) };
}

struct State {
    name: &'static str,
    clock: Clock,
    on: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host(u8);

impl Host {
    /// Adds a host that is on and has correct clocks.
    pub(crate) fn new(name: &str) -> Self {
        assert_eq!(Self::named(name), None, "there are two hosts {name}");
        HOSTS.with_borrow_mut(|hosts| {
            hosts.push(State { name: name.to_owned().leak(), clock: Clock::CORRECT, on: true });
            Self(u8::try_from(hosts.len()).expect("the hosts fit into one subnet"))
        })
    }

    pub(crate) fn all() -> Vec<Self> {
        (1..=HOSTS.with_borrow(Vec::len) as u8).map(Self).collect()
    }

    /// Ignores the case, as DNS does.
    pub(crate) fn named(name: &str) -> Option<Self> {
        Self::all().into_iter().find(|host| host.name().eq_ignore_ascii_case(name))
    }

    pub(crate) fn name(self) -> &'static str {
        self.with(|host| host.name)
    }

    pub(crate) fn ip(self) -> IpAddr {
        IpAddr::from([10, 0, 0, self.0])
    }

    pub(crate) fn is_on(self) -> bool {
        self.with(|host| host.on)
    }

    /// Lets both clocks run `rate` times as fast as the true time.
    pub(crate) fn set_clock_rate(self, rate: f64) {
        self.with(|host| host.clock.set_rate(rate));
    }

    /// Sets the wall clock `millis` ahead of where it would be without any jump.
    pub(crate) fn jump_clock(self, millis: i64) {
        self.with(|host| host.clock.jump(millis));
    }

    pub(super) fn clocks(self) -> Reading {
        self.with(|host| host.clock.read())
    }

    pub(super) fn set_on(self, on: bool) {
        self.with(|host| host.on = on);
    }

    fn with<R>(self, access: impl FnOnce(&mut State) -> R) -> R {
        HOSTS.with_borrow_mut(|hosts| access(&mut hosts[usize::from(self.0) - 1]))
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.name())
    }
}

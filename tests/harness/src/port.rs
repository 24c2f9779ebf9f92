//! Ports that no other test uses. Tests run in separate processes, so each locks a file for its port.

use std::fs::{self, File};
use std::net::{TcpListener, TcpStream};

/// Below the ports that the kernel uses for outgoing connections. Otherwise another process could
/// take the port of a server that is down. For the same reason, they are below those of
/// `quorate dev demo`, and of the tests of the clients and the dashboard.
const PORTS: std::ops::Range<u16> = 10_000..16_000;

/// The distances of the ports of `quorate dev` from its base port. S1 adds 1 to them, S2 adds 2, and
/// so on, except to those of the GFD and the manager.
pub mod dev {
    pub const REDIS: i16 = 6378 - 8000;
    pub const TEXT: i16 = -1000;
    pub const HTTP: i16 = 0;
    pub const GFD: i16 = 101;
    pub const RM: i16 = 102;
    pub const LFD: i16 = 200;
    pub const PEER: i16 = 1000;
}

#[derive(Debug)]
pub struct Port {
    pub number: u16,
    /// 127.0.0.1, or a host in another network namespace.
    pub host: String,
    _lock: Option<File>,
}

impl Port {
    pub fn reserve() -> Self {
        let mut ports = (0..1_000).filter_map(|_| Self::try_lock(rand::random_range(PORTS)));
        ports.find(|port| TcpListener::bind(port.address()).is_ok()).expect("a free port")
    }

    /// Reserves a base port for `quorate dev`, and with it all ports of that cluster.
    pub fn reserve_base() -> Self {
        let mut bases = (3000..3100).step_by(10).filter_map(Self::try_lock);
        let firsts = [dev::REDIS, dev::TEXT, dev::HTTP, dev::GFD - 1, dev::LFD, dev::PEER];
        let is_free =
            |base: &Self| firsts.iter().all(|first| (0..10).all(|n| base.plus(first + n).is_free()));
        bases.find(is_free).expect("free ports around 3000")
    }

    /// Waits until no other test holds the port `number`.
    pub fn wait_for(number: u16) -> Self {
        let lock = lock_file(number);
        lock.lock().expect("a lock on the port");
        Self { _lock: Some(lock), ..Self::fixed(number) }
    }

    /// A port without a reservation.
    pub fn fixed(number: u16) -> Self {
        Self { number, host: "127.0.0.1".to_owned(), _lock: None }
    }

    fn try_lock(number: u16) -> Option<Self> {
        let lock = lock_file(number);
        lock.try_lock().is_ok().then(|| Self { _lock: Some(lock), ..Self::fixed(number) })
    }

    /// The port at a distance from this base port.
    pub fn plus(&self, distance: i16) -> Self {
        Self::fixed(self.number.wrapping_add_signed(distance))
    }

    pub fn address(&self) -> String {
        format!("{}:{}", self.host, self.number)
    }

    /// Whether nothing listens on the port.
    pub fn is_free(&self) -> bool {
        TcpStream::connect(self.address()).is_err()
    }
}

fn lock_file(number: u16) -> File {
    let dir = crate::paths::scratch().join("ports");
    fs::create_dir_all(&dir).expect("a directory for the ports' locks");
    File::create(dir.join(number.to_string())).expect("a port's lock file")
}

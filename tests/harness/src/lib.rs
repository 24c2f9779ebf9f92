//! Runs real Quorate clusters for the integration tests, the scenarios, the drill and the benches.
//!
//! A [`Setup`] describes a [`Cluster`], and a [`Load`] checks that it applies each add once. The
//! crate contains no server code, so it can run any binary. Every wait polls, and a failure panics.
//! No process outlives the program that started it; see [`family`].

#![allow(missing_docs, reason = "the crate is not published, and many names say it all")]

pub mod checkers;
pub mod cli;
mod cluster;
pub mod disk;
pub mod dns;
pub mod driver;
pub mod family;
pub mod http;
pub mod linearizable;
pub mod lists;
pub mod load;
pub mod net;
mod paths;
pub mod port;
pub mod process;
pub mod relay;
pub mod resp;
mod server;
pub mod sink;
pub mod story;
pub mod usage;
mod wait;
pub mod wire;

pub use rustix::process::Signal;

pub use self::cluster::{Cluster, Setup, Shape};
pub use self::load::Load;
pub use self::paths::{example, program, root, temp_dir};
pub use self::port::Port;
pub use self::process::Process;
pub use self::server::Server;
pub use self::wait::{PATIENCE, POLL, ensure, until, within};

/// Returns the seed for a test's random choices: `QUORATE_SEED`, or a random one. Prints it, so that
/// a failed test can be run again with the same choices. The timing of the processes still differs.
pub fn seed() -> u64 {
    let seed =
        std::env::var("QUORATE_SEED").map_or_else(|_| rand::random(), |seed| seed.parse().expect("a number"));
    println!("QUORATE_SEED={seed}");
    seed
}

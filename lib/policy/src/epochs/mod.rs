//! Decides which cluster is the real one (design/identity.md).
//!
//! Each backup location has a sequence of numbered objects, the *epochs*. The last one names the cluster that
//! owns the location. A participant reads the last epoch, asks this module what to do, and creates the next
//! epoch only if no object has that number yet. So no two participants act on the same epoch.
//!
//! There are two kinds of participants, and each has one pure function:
//!
//! - A [`Challenger`] wants to take a cluster's place: empty peers, a recovery, or a manual restore. It writes a
//!   challenge, waits for an answer, and then names its own cluster as the owner.
//! - A [`Server`] answers challenges, fences the cluster that its own has replaced, and stops when it reads that
//!   it was replaced itself. It never challenges. See [`Locations::decide`].
//!
//! For example, peers that restore the lost cluster X as Y leave these epochs:
//!
//! ```text
//! 7  alive      owner X
//! 8  challenge  owner X, challengers [the peers]
//! 9  replaced   owner Y, former [X]
//! ```

mod challenger;
mod epoch;
#[cfg(test)]
mod model;
mod server;
#[cfg(test)]
mod tests;
mod trail;
mod writer;

use std::time::Duration;

pub use self::challenger::{Action, Challenger, Decision, OpenChallenge, Purpose, Stopwatch};
pub use self::epoch::{Confirmation, Epoch, Kind};
pub use self::server::{Contents, FormerLocation, Locations, Observation, Server, Step};
pub use self::trail::Trail;
pub use self::writer::{History, WriterTerm};

/// The time between two polls of a server in its backup location.
pub const POLL: Duration = Duration::from_secs(2);
/// How long a challenge stays open if there is other evidence of the loss.
pub const SHORT_WAIT: Duration = Duration::from_secs(6);
/// How long it stays open otherwise.
pub const LONG_WAIT: Duration = Duration::from_secs(150);

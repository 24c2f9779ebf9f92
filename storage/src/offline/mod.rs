//! Works on the data of a server that is not running: inspects a directory, replays entries
//! on a snapshot, creates the first directory of a new cluster from a snapshot, and exchanges the two.
//!
//! These functions block, because nothing else runs beside them.

mod exchange;
mod inspection;
mod replay;
mod successor;
mod tail;

pub use self::exchange::{Exchange, OldCluster};
pub use self::inspection::Inspection;
pub use self::replay::Replay;
pub use self::successor::{Restored, Successor, rebuild};
pub use self::tail::Tail;

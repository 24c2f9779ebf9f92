//! What Quorate adds to openraft's replication and elections.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `campaign` | starts elections | the election timer |
//! | `follower` | checks votes, heartbeats, entries and snapshots before openraft gets them | – |
//! | `snapshot_receiver` | receives a snapshot in chunks | – |
//! | `fencing` | stops servers that lost entries which they had acknowledged | the fence file |
//! | `leadership` | transfers leadership | – |
//! | `succession` | replaces a primary whose detector reports its death | – |

pub(super) mod campaign;
pub(super) mod fencing;
pub(super) mod follower;
pub(super) mod leadership;
pub(super) mod snapshot_receiver;
pub(super) mod succession;

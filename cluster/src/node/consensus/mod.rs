//! What Quorate adds to openraft's replication and elections.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `follower` | checks votes, heartbeats, entries and snapshots before openraft gets them | – |
//! | `snapshot_receiver` | receives a snapshot in chunks | – |
//! | `fencing` | stops servers that lost entries which they had acknowledged | the fence file |
//! | `leadership` | transfers leadership | – |
//! | `succession` | replaces a primary whose detector reports its death | – |
//! | `low_disk` | learns which voters are short of disk space; moves leadership to one with room | – |
//! | `hung_disk` | moves leadership away from a primary that cannot write | – |
//! | `slow_reads` | moves leadership away from a primary whose disk reads slowly | – |
//! | `closed_port` | moves leadership away from a primary to which the others cannot connect | – |
//! | `callers` | notes which peers send requests, for `closed_port` | – |
//! | `lag` | notices that a follower has fallen behind | – |
//! | `watchdog` | notices a command, query or hook that does not return | – |

pub(super) mod callers;
pub(super) mod closed_port;
pub(super) mod fencing;
pub(super) mod follower;
pub(super) mod hung_disk;
pub(super) mod lag;
pub(super) mod leadership;
pub(super) mod low_disk;
pub(super) mod slow_reads;
pub(super) mod snapshot_receiver;
pub(super) mod succession;
pub(super) mod watchdog;

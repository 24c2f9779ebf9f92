//! The data directory of a node: how the node gets one, opens it and watches it.
//!
//! | module | job |
//! |---|---|
//! | `open` | opens the directory, or sets a fenced replica aside |
//! | `join` | asks a cluster for a node id, and creates the directory |
//! | `copy_mark` | keeps a directory from starting once it is known to be a copy |
//! | `move_mark` | remembers that the directory has begun to move to another address |
//! | `predecessor` | after a recovery, stops the old cluster's servers that the directory lists |
//! | `file_watch` | checks that the files exist and that the log is writable |

pub(super) mod bootstrap_files;
pub(super) mod copy_mark;
pub(super) mod file_watch;
pub(super) mod join;
pub(super) mod move_mark;
pub(super) mod open;
pub(super) mod predecessor;

//! Background work that keeps the replica durable, small and equal to the others.
//!
//! | module | job | owns |
//! |---|---|---|
//! | `periodic` | flushes the tables, purges the log, logs checkpoints, catches up after a start | – |
//! | `ticks` | keeps the uptime running, and logs ticks | – |
//! | `checkpoints` | compares the state with the other servers, and repairs it | the state that the primary sent |
//! | `refusal_texts` | reconciles states of cluster version 1 that differ only in wording | – |

pub(super) mod checkpoints;
pub(super) mod periodic;
pub(super) mod refusal_texts;
pub(super) mod ticks;
